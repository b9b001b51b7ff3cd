//! The parts of a get, and the other ways to read one key.

pub mod direct_read;
pub(super) mod explain;
pub(super) mod local_read;
pub(super) mod quorum_read;
pub(super) mod repair;
pub(super) mod staleness;
pub(super) mod write_back;
