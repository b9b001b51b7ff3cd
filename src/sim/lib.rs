//! The simulator, which runs whole clusters of the real [`Node`](starling_protocol::node::Node) in virtual
//! time.
//!
//! ```text
//!  seed ─▶ Swarm (faults)     ┌────────────────── World ───────────────────┐
//!      └─▶ Profile (clients) ─▶│ Workload ◀─ requests ─▶ Host: clock, disk, │─▶ Report: counts, trace hash,
//!                             │    │                    Node ◀─▶ Network   │   violations, trace of the failure
//!                             └────┼───────────────────────┼───────────────┘
//!                                  ▼                       ▼
//!                     History ─▶ starling_check       Observer ─▶ crate::invariants
//! ```
//!
//! A run has one thread, one seed, and one event queue ordered by (time, sequence number). The same seed gives
//! the same trace hash (a hash of all events) on every machine.
//!
//! A run has two phases. In the *safety* phase, clients read and write while faults come and go. In the
//! *liveness* phase, a random majority (the *core*) is healed first, and must serve requests while the other
//! nodes keep their faults. Then everything heals, and within a bounded time every node must serve, every
//! operation must succeed and every key must converge. [`starling_check::invariants`] checks the client
//! histories, and [`invariants`] checks nodes, disks and messages.
//!
//! A *host* is a simulated machine: a clock, a disk and, when it is up, a node process.
//!
//! The approach comes from FoundationDB and TigerBeetle's VOPR. Choosing different *kinds* of fault for each
//! seed is *swarm testing* (Groce et al., 2012).

pub mod campaign;
pub mod check_counts;
mod clock;
pub mod coverage;
mod disk;
pub mod failure_trace;
pub mod fault_filter;
pub mod faults;
mod host;
mod hosts;
pub mod invariants;
mod layout;
mod network;
mod observer;
pub mod options;
#[cfg(feature = "test-support")]
pub mod peers;
#[cfg(feature = "planted-bugs")]
pub mod planted;
mod platform;
pub mod probes;
pub mod replay;
pub mod report;
pub mod scale;
#[cfg(test)]
mod scenario_tests;
mod schedules;
mod short;
pub mod shrink;
mod slowdown;
mod trace;
mod workload;
mod world;

use starling_check::invariants::Invariant;
use starling_core::time::Moment;

use failure_trace::FailureTrace;
pub use options::{Options, Recording};
pub use report::Report;
pub use workload::live;
#[cfg(feature = "test-support")]
pub use world::healthy_cluster::{Failure, HealthyCluster};
pub use world::scenario::run_scenario;

/// Runs one seed and checks it.
///
/// With [`Options::twice`], the run is repeated and the traces are compared (invariant 18). A run that fails
/// is repeated once more to record the trace of the affected key, so successful runs do not pay for
/// recording.
#[must_use]
pub fn run(options: &Options) -> Report {
    with_failure_trace(run_checked(options))
}

/// Runs a seed and checks it, without building a failure trace.
#[must_use]
pub fn run_checked(options: &Options) -> Report {
    let mut report = world::run(options);
    if options.twice {
        let again = world::run(options);
        report.violations.extend(invariants::determinism::check(report.trace_hash, again.trace_hash));
        report.checked.insert(Invariant::Determinism, 1);
    }
    report
}

/// Adds the trace of the first violation, if there is one.
fn with_failure_trace(mut report: Report) -> Report {
    let Some(first) = report.violations.first() else { return report };
    let key = first.key.clone();
    // If a key has several violations, the earliest has the shortest trace.
    let of_key = report.violations.iter().filter(|other| other.key == key);
    let violation = of_key.min_by_key(|other| other.span.map_or(Moment::NEVER, |(_, until)| until));
    let violation = violation.unwrap_or(first).clone();
    let recording = key.map_or(Recording::Faults, Recording::Key);
    let again = world::run(&Options { recording, ..report.options.clone() });
    report.failure = Some(FailureTrace::of(&violation, &again));
    report
}

/// Unit tests use the binary's allocator, which makes the simulator faster.
#[cfg(test)]
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
