//! Runs operations on keys and formats their results, for one-shot commands, the shell and the lab.

pub(crate) mod answer;
pub(crate) mod atomic;
pub(crate) mod cluster_wait;
pub(crate) mod gc_status;
pub(crate) mod key_list;
mod lock;
pub(crate) mod oneshot;
pub(crate) mod session;
pub(crate) mod transaction;
