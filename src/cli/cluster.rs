//! The state of a cluster, for the commands that show it or wait for it to change.

pub(crate) mod access;
pub(crate) mod admission;
pub(crate) mod copying;
pub(crate) mod links;
pub(crate) mod replicas;
pub(crate) mod ring_change;
pub(crate) mod status;
pub(crate) mod wait;
