//! Groups of flags that several commands share.

pub(crate) mod access;
pub(crate) mod condition;
pub(crate) mod connection;
pub(crate) mod connection_settings;
pub(crate) mod connector;
pub(crate) mod entry;
pub(crate) mod local_path;
pub(crate) mod quorum;
pub(crate) mod redis;
pub(crate) mod saved_clusters;
pub(crate) mod scan_level;
