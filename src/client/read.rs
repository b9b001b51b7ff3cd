//! Reads, either direct from the replicas or through a coordinator.

pub(crate) mod direct;
