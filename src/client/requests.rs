//! The requests that an application builds and awaits, and their results. Each runs as one or more
//! [operations](crate::operation).

pub(crate) mod batch;
pub(crate) mod conditional_put;
pub(crate) mod context;
pub(crate) mod delete_prefix;
pub(crate) mod direct_read;
pub(crate) mod get;
pub mod held_lease;
pub(crate) mod insert;
pub(crate) mod inspect;
pub(crate) mod lease;
pub(crate) mod list;
pub(crate) mod map;
pub(crate) mod put;
pub(crate) mod reading;
pub(crate) mod receipt;
pub(crate) mod set;
pub(crate) mod update;
