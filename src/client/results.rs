//! The results of requests.

pub(crate) mod context;
pub(crate) mod decided;
pub(crate) mod reading;
pub(crate) mod receipt;
