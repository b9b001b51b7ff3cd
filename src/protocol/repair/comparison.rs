//! The tools with which anti-entropy sessions and rebuilds compare two replicas.

pub mod env;
pub(super) mod listing;
pub(super) mod request;
pub(super) mod tree;
