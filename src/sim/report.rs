//! The report of a run: options, counts, violations, and the trace of the first violation.

use std::collections::BTreeMap;
use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use starling_check::exemptions::{EXEMPTIONS, Exemption};
use starling_check::history::History;
use starling_check::invariants::Violation;
use starling_core::ring::replicas::Replicas;
use starling_core::time::Moment;

use super::check_counts::CheckCounts;
use super::coverage::Cell;
use super::failure_trace::FailureTrace;
use super::fault_filter::{InjectedFault, is_single};
use super::faults::{FaultKind, Swarm};
use super::options::Options;
use super::trace::DiskContent;
pub use super::trace::{Line, Topic};

/// The report of a run.
#[derive(Clone, Debug)]
pub struct Report {
    pub options: Options,
    /// The number of nodes.
    pub nodes: usize,
    /// The number of replicas of every key.
    pub replicas: Replicas,
    /// The number of clients during the safety phase.
    pub clients: u32,
    /// The number of keys.
    pub keys: u32,
    /// When the clients started. Faults start at the same time, or at time zero.
    pub begun: Moment,
    /// The fault configuration chosen by the seed.
    pub swarm: Swarm,
    /// A hash of all events. The same options give the same hash on every machine.
    pub trace_hash: u64,
    /// The invariant violations. A run stops at the first one that is detected while it is in progress.
    pub violations: Vec<Violation>,
    /// Event counts.
    pub counts: Counts,
    /// How many items each checker examined.
    pub checked: CheckCounts,
    /// The combinations of operation and fragile state that the run reached.
    pub coverage: BTreeSet<Cell>,
    /// The [rare branches](crate::probes) that the run reached.
    pub probes: BTreeSet<&'static str>,
    /// The exemptions without which the run would have failed, if the options ask for them.
    pub exemptions: Option<BTreeMap<Exemption, Option<Violation>>>,
    /// The injected single faults.
    pub injected: Vec<InjectedFault>,
    /// The virtual time that passed.
    pub simulated: Duration,
    /// The recorded trace.
    pub timeline: Vec<Line>,
    /// The trace of the first violation, if there is one.
    pub failure: Option<FailureTrace>,
    /// Each host's final record of the recorded key.
    pub(super) disk_contents: Vec<(usize, DiskContent)>,
    /// The clients' operations and their results.
    pub history: History,
}

/// Event counts for a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    /// Simulated events.
    pub events: u64,
    /// Messages between nodes.
    pub messages: u64,
    /// Lost messages.
    pub lost: u64,
    /// Messages that were delivered twice.
    pub duplicated: u64,
    /// Injected faults, including crashes at specific points.
    pub faults: u64,
    /// Crashes of every kind.
    pub crashes: u64,
    /// Node starts.
    pub starts: u64,
    /// Starts with an empty disk.
    pub disks_lost: u64,
    /// Times that a node detected that it had lost data.
    pub amnesia: u64,
    /// Ring versions after the first.
    pub ring_versions: u64,
    /// Client operations.
    pub operations: u64,
    /// Writes that were committed.
    pub committed: u64,
    /// Writes of unknown outcome.
    pub unknown: u64,
    /// Writes that were not applied.
    pub not_applied: u64,
    /// Successful reads.
    pub answered: u64,
    /// Failed reads.
    pub unavailable: u64,
}

impl Counts {
    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Counts) {
        self.events += other.events;
        self.messages += other.messages;
        self.lost += other.lost;
        self.duplicated += other.duplicated;
        self.faults += other.faults;
        self.crashes += other.crashes;
        self.starts += other.starts;
        self.disks_lost += other.disks_lost;
        self.amnesia += other.amnesia;
        self.ring_versions += other.ring_versions;
        self.operations += other.operations;
        self.committed += other.committed;
        self.unknown += other.unknown;
        self.not_applied += other.not_applied;
        self.answered += other.answered;
        self.unavailable += other.unavailable;
    }
}

impl Report {
    /// Whether all invariants held.
    #[must_use]
    pub fn is_ok(&self) -> bool {
        self.violations.is_empty()
    }

    /// Lists the injected faults with their counts, followed by the enabled conditions.
    #[must_use]
    pub fn faults(&self) -> String {
        let mut injected: BTreeMap<FaultKind, u32> = BTreeMap::new();
        for fault in &self.injected {
            *injected.entry(fault.kind).or_default() += 1;
        }
        let injected = injected.into_iter().map(|(kind, count)| format!("{count} {}", kind.name()));
        let held =
            self.swarm.kinds.iter().filter(|kind| !is_single(**kind)).map(|kind| kind.name().to_owned());
        let all: Vec<String> = injected.chain(held).collect();
        if all.is_empty() { "none".to_owned() } else { all.join(", ") }
    }
}

/// Formats a count with a singular or plural noun.
pub(super) fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn write_violation(f: &mut fmt::Formatter<'_>, label: &str, violation: &Violation) -> fmt::Result {
    let Violation { invariant, key, evidence, .. } = violation;
    write!(f, "{label}: invariant {}, {}", invariant.number(), invariant.name())?;
    if let Some(key) = key {
        write!(f, ", on key {}", String::from_utf8_lossy(key))?;
    }
    writeln!(f, "\n        {evidence}")
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Counts { events, messages, lost, crashes, faults, operations, .. } = self.counts;
        writeln!(
            f,
            "seed {}: {}, {}, {}, {}, {:.0?} simulated, {operations} operations, {messages} messages ({lost} lost), {}, \
             {crashes} crash{}, {events} events, trace {:016x}",
            self.options.seed,
            counted(self.nodes as u64, "node"),
            counted(self.replicas.get() as u64, "replica"),
            counted(u64::from(self.clients), "client"),
            counted(u64::from(self.keys), "key"),
            self.simulated,
            counted(faults, "fault"),
            if crashes == 1 { "" } else { "es" },
            self.trace_hash,
        )?;
        writeln!(f, "faults: {}", self.faults())?;
        if let Some(needed) = &self.exemptions {
            if needed.is_empty() {
                writeln!(f, "excused: nothing")?;
            }
            for (exemption, name) in EXEMPTIONS {
                match needed.get(&exemption) {
                    Some(Some(violation)) => write_violation(f, &format!("excused by {name}"), violation)?,
                    Some(None) => writeln!(f, "excused by {name}")?,
                    None => {}
                }
            }
        }
        if self.is_ok() {
            return Ok(());
        }
        for violation in &self.violations {
            write_violation(f, "broken", violation)?;
        }
        writeln!(f, "again:  {}", self.options.command())?;
        match &self.failure {
            Some(failure) => write!(
                f,
                "
{failure}"
            ),
            None => Ok(()),
        }
    }
}
