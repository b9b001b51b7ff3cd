//! Code that anti-entropy sessions and rebuilds both use to compare two replicas.

pub mod env;
pub(super) mod listing;
pub(super) mod request;
pub(super) mod tree;
