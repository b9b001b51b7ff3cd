//! The parts of a simulation. Each owns its state, and acts on the [`Cluster`](super::cluster::Cluster).

pub(super) mod aim;
pub(super) mod backups;
pub(super) mod clients;
pub(super) mod clock_faults;
pub(super) mod coverage_meter;
pub(super) mod dependencies;
pub(super) mod disk_faults;
pub(super) mod disk_io;
pub(super) mod duplicates;
pub(super) mod messages;
pub(super) mod meter;
pub(super) mod nemesis;
pub(super) mod processes;
pub(super) mod quorum_check;
pub(crate) mod recorder;
pub(super) mod schedule_runner;
mod taps;
mod zombies;
