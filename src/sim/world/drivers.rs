//! Drivers advance the [`World`](super::event_loop::World), and check the state that it reaches.

pub(super) mod core_phase;
mod final_checks;
#[cfg(feature = "test-support")]
pub(crate) mod healthy_cluster;
pub(super) mod liveness;
mod outage;
pub(super) mod run;
pub(crate) mod scale;
pub(crate) mod scenario;
mod sessions;
