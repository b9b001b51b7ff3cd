//! Counts the items that each checker examined. A checker that examined nothing has proved nothing.

use std::collections::BTreeMap;

use starling_check::history::{Action, Ending, History};
use starling_check::invariants::{CHECKERS, Invariant};
use starling_core::wire::client::Outcome;

/// For each invariant, the number of items that its checker examined in a run. [`unit()`] says what the items
/// are.
pub type CheckCounts = BTreeMap<Invariant, u64>;

/// The kind of item that is counted for an invariant.
#[must_use]
pub fn unit(invariant: Invariant) -> &'static str {
    match invariant {
        Invariant::NoLostWrite => "committed writes",
        Invariant::OneDotOneValue => "values written or read",
        Invariant::ExactSiblings | Invariant::Convergence => "keys compared",
        Invariant::NoResurrection | Invariant::DurableReads => "reads of all replicas",
        Invariant::AtomicReads => "atomic reads",
        Invariant::RegularReads => "answered reads",
        Invariant::HintsDrain => "hints removed",
        Invariant::Outcomes => "writes not applied",
        Invariant::Incarnations => "starts",
        Invariant::Liveness => "required operations",
        Invariant::Determinism => "runs compared",
        Invariant::HonestAnswers => "nodes named in responses",
        Invariant::DeletionsForgotten => "runs that waited for GC",
        Invariant::OneProcess => "zombie processes",
        Invariant::ListedKeys => "listing pages",
        Invariant::Expiry => "reads of values with a TTL",
        Invariant::Counters => "reads of counters",
        Invariant::Registers => "operations on registers",
        Invariant::Watches => "watched keys",
        Invariant::Inserts => "bulk insert entries",
        Invariant::SharedKeys => "operations on shared keys",
        Invariant::Leases => "lease terms",
        Invariant::Maps => "reads of maps",
        Invariant::Transactions => "committed writes of several keys",
        _ => "runs",
    }
}

/// Counts that cannot be derived from the history.
#[derive(Default)]
pub(super) struct ObserverCounts {
    /// Node starts.
    pub(super) starts: u64,
    /// Hints that were removed.
    pub(super) hint_removals: u64,
    /// Nodes named in write responses.
    pub(super) named_nodes: u64,
    /// Old processes of nodes that were recovered elsewhere.
    pub(super) zombies: u64,
    /// Whether the run waited for tombstone GC to finish.
    pub(super) has_awaited_gc_rounds: bool,
}

/// For each history checker, the number of items that it examined, and their unit.
#[must_use]
pub fn of_history(history: &History) -> Vec<(Invariant, u64, &'static str)> {
    let counts = count(history, &ObserverCounts::default());
    let row = |(invariant, _)| match invariant {
        Invariant::HintsDrain => (invariant, history.hints.len() as u64, "nodes"),
        Invariant::Canonical => (invariant, history.final_reads.len() as u64, "keys compared"),
        _ => (invariant, counts.get(&invariant).copied().unwrap_or_default(), unit(invariant)),
    };
    CHECKERS.map(row).into()
}

/// Counts the items checked in one run. Checkers that compare two runs are not included.
pub(super) fn count(history: &History, seen: &ObserverCounts) -> CheckCounts {
    // These checkers see every message, record or node.
    let mut counts = CheckCounts::from(
        [
            Invariant::NoMalfunction,
            Invariant::HonestContexts,
            Invariant::Canonical,
            Invariant::RepairOnlyAdds,
            Invariant::ViewsAgree,
            Invariant::Bounds,
            Invariant::RequestsEnd,
            Invariant::HintsKnown,
            Invariant::ZonesSpread,
            Invariant::CommonTime,
            Invariant::DurableOutputs,
            Invariant::Preconditions,
        ]
        .map(|invariant| (invariant, 1)),
    );
    counts.insert(Invariant::Incarnations, seen.starts);
    counts.insert(Invariant::HintsDrain, seen.hint_removals);
    counts.insert(Invariant::HonestAnswers, seen.named_nodes);
    counts.insert(Invariant::OneProcess, seen.zombies);
    counts.insert(Invariant::Watches, history.watch.as_ref().map_or(0, |watch| watch.keys.len() as u64));
    counts.insert(Invariant::Inserts, history.inserts.len() as u64);
    counts.insert(Invariant::ListedKeys, history.listings.len() as u64);
    let reads = history.expiring.iter().map(|value| value.reads.len() as u64);
    counts.insert(Invariant::Expiry, reads.sum());
    let reads = history.counters.iter().map(|counter| counter.sums.len() as u64);
    counts.insert(Invariant::Counters, reads.sum());
    let operations = history.registers.iter().map(|register| register.operations.len() as u64);
    counts.insert(Invariant::Registers, operations.sum());
    let operations = history.shared_keys.iter().map(|key| key.operations.len() as u64);
    counts.insert(Invariant::SharedKeys, operations.sum());
    counts.insert(Invariant::Leases, history.leases.len() as u64);
    counts.insert(Invariant::Maps, history.maps.iter().map(|map| map.reads.len() as u64).sum());
    let transactions = history.key_groups.iter().flat_map(|group| &group.transactions);
    let spanning = transactions.filter(|one| one.outcome == Outcome::Committed && one.writes.len() > 1);
    counts.insert(Invariant::Transactions, spanning.count() as u64);
    counts.insert(Invariant::DeletionsForgotten, u64::from(seen.has_awaited_gc_rounds));
    for invariant in [Invariant::ExactSiblings, Invariant::Convergence] {
        counts.insert(invariant, history.final_reads.len() as u64);
    }
    let mut add = |invariant: Invariant, count: usize| *counts.entry(invariant).or_default() += count as u64;
    for operation in &history.operations {
        if operation.must_succeed_by.is_some() {
            add(Invariant::Liveness, 1);
        }
        if operation.as_atomic().is_some() {
            add(Invariant::AtomicReads, 1);
        }
        if let Some((r, seen)) = operation.as_answered() {
            add(Invariant::RegularReads, 1);
            add(Invariant::OneDotOneValue, seen.values.len());
            if history.retries_are_exact && r.of(history.replicas) == history.replicas {
                add(Invariant::NoResurrection, 1);
            }
            if r.of(history.replicas) == history.replicas {
                add(Invariant::DurableReads, 1);
            }
        }
        if let Action::Write { deletes, .. } = &operation.action {
            add(Invariant::OneDotOneValue, 1);
            match operation.ending {
                Ending::Committed(_) if !deletes && history.final_reads.contains_key(&operation.key) => {
                    add(Invariant::NoLostWrite, 1);
                }
                Ending::NotApplied => add(Invariant::Outcomes, 1),
                _ => {}
            }
        }
    }
    counts
}
