//! The requests that an application builds and awaits. Each runs as one or more
//! [operations](crate::operation).

pub(crate) mod atomic_key;
mod batch;
pub(crate) mod conditional_put;
pub(crate) mod decisions;
pub(crate) mod delete_prefix;
pub(crate) mod get;
pub(crate) mod get_many;
mod idempotent_update;
pub(crate) mod insert;
pub(crate) mod inspect;
pub(crate) mod lease;
pub(crate) mod list;
pub(crate) mod map;
pub(crate) mod put;
pub(crate) mod set;
mod tentative;
pub(crate) mod transaction;
pub(crate) mod update;
pub(crate) mod when;
