//! The simulator: whole clusters of the real [`Node`](crate::protocol::node::Node) in virtual time.
//!
//! ```text
//!  seed ─▶ Swarm (faults)     ┌────────────────── World ───────────────────┐
//!      └─▶ Profile (clients) ─▶│ Workload ◀─ requests ─▶ Host: clock, disk, │─▶ Report: counts, trace hash,
//!                             │    │                    Node ◀─▶ Network   │   violations, trace of the failure
//!                             └────┼───────────────────────┼───────────────┘
//!                                  ▼                       ▼
//!                     History ─▶ check::invariants    Observer ─▶ sim::invariants
//! ```
//!
//! There is one thread, one event heap ordered by (time, sequence), and one seed: the same seed gives the same
//! trace hash (a hash of all events) on every machine. A run has two phases. In *safety*, faults begin and end all the
//! time while clients read and write. In *liveness* first a random majority (the *core*) heals and has to serve while
//! the other nodes keep their faults; then everything heals, and within a bound of virtual time every node has to
//! serve, every operation to commit and every key to converge. Clients' histories are checked by
//! [`crate::check::invariants`], nodes, disks and messages by [`invariants`].
//!
//! A *host* is a simulated machine: its clock, its disk and the process of its node, if that runs.
//!
//! The approach is that of FoundationDB and of TigerBeetle's VOPR; drawing the *kinds* of faults for every seed is
//! *swarm testing* (Groce et al., 2012).

pub mod campaign;
pub mod check_counts;
mod clock;
mod cluster;
mod disk;
pub mod failure_trace;
pub mod fault_filter;
pub mod faults;
mod host;
pub mod invariants;
mod network;
mod observer;
pub mod options;
#[cfg(test)]
mod planted;
pub mod replay;
pub mod report;
#[cfg(test)]
mod scenario_tests;
mod schedules;
pub mod shrink;
mod trace;
mod workload;
mod world;

pub use options::{Options, Recording};
pub use report::Report;

use crate::check::invariants::Invariant;
use crate::check::scenario::{Outcome as ScenarioOutcome, Scenario};
use crate::protocol::time::Moment;
use failure_trace::FailureTrace;
use world::World;

/// Runs one seed and checks it.
///
/// With [`Options::twice`] the run is repeated and both traces are compared (invariant 18). After a violation the
/// run is repeated once more to record the trace of the key concerned, so that runs without a violation record none.
#[must_use]
pub fn run(options: &Options) -> Report {
    with_failure_trace(run_checked(options))
}

/// Runs a scenario on a simulated cluster. `say` gets each line of the report as soon as it is known.
///
/// The same scenario and seed give the same report on every machine. The seed decides ids, delays in microseconds,
/// and which messages are lost on links that lose some. With a recording, the outcome contains the trace of the
/// nodes, too.
pub fn run_scenario(
    scenario: &Scenario,
    seed: u64,
    recording: Recording,
    say: &mut dyn FnMut(&str),
) -> ScenarioOutcome {
    world::scenario::simulate(scenario, seed, recording, say)
}

/// Runs a seed and checks it, without a trace of the failure.
fn run_checked(options: &Options) -> Report {
    let mut report = World::new(options).run();
    if options.twice {
        let again = World::new(options).run();
        report.violations.extend(invariants::determinism::check(report.trace_hash, again.trace_hash));
        report.checked.insert(Invariant::Determinism, 1);
    }
    report
}

/// Adds the trace of the first violation, if there is one.
fn with_failure_trace(mut report: Report) -> Report {
    let Some(first) = report.violations.first() else { return report };
    let key = first.key.clone();
    // Of several violations on a key the earliest has the shortest trace.
    let of_key = report.violations.iter().filter(|other| other.key == key);
    let violation = of_key.min_by_key(|other| other.span.map_or(Moment::NEVER, |(_, until)| until));
    let violation = violation.unwrap_or(first).clone();
    let recording = key.map_or(Recording::Faults, Recording::Key);
    let again = World::new(&Options { recording, ..report.options.clone() }).run();
    report.failure = Some(FailureTrace::of(&violation, &again));
    report
}
