//! The store's invariants, with one checker per file for those that clients can observe.
//!
//! A checker needs only a [`History`], so it works on real clusters too. The numbers match
//! `docs/contributing/checkers.md` and appear in every report.
//!
//! | # | history checker | checker in `sim::invariants` | what it examines |
//! | --- | --- | --- | --- |
//! | 1 | [`no_lost_write`] | | the final reads |
//! | 2 | [`exact_siblings`] | `read_replies` | the final records; each read against the replicas' replies |
//! | 3 | [`one_dot_one_value`] | `issued_dots` | every read; every issued dot, message and record |
//! | 4 | | `honest_contexts` | every record on disk; only tombstone GC may forget dots |
//! | 5 | [`canonical`] | `message_encoding` | the final records; messages |
//! | 6 | [`convergence`] | | the final records; in half of the seeds, before any read |
//! | 7 | [`no_resurrection`] | `pinned_retries` | reads from all replicas; every write with several dots |
//! | 8 | [`regular_reads`], [`atomic_reads`] | | every read |
//! | 9 | [`outcomes`] | | every read, and the final records |
//! | 10 | [`hints_drain`] | `hint_removal` | the hints left at the end; every hint removal |
//! | 11 | | `repair_only_adds` | every change to a record, and every issued dot |
//! | 12 | | `views_agree` | membership views and rings, during the run and after healing |
//! | 13 | | | no checker of its own: 1, 7 and 8 in runs with ring changes |
//! | 14 | | `incarnations` | every start |
//! | 15 | [`durable_reads`] | | reads from all replicas |
//! | 16 | [`liveness`] | | operations that a healthy cluster must complete |
//! | 17 | | `bounds` | every record and response, and every node's queues and hints |
//! | 18 | | `determinism` | the trace hashes of two runs |
//! | 19 | | `no_garbage` | every disk at the end: for locks always, for other garbage in some seeds |
//! | 20 | | `requests_end` | every node's queues at the end |
//! | 21 | | `hints_known` | every disk at the end |
//! | 22 | | `honest_answers` | every write response, against the disks of the nodes it names |
//! | 23 | | `zones_spread` | the replicas of every used key at the end |
//! | 24 | | `common_time` | every node's time at the end |
//! | 25 | | `one_process` | old processes of nodes that were recovered elsewhere |
//! | 26 | [`listed_keys`] | | every listing page, and a full listing at the end |
//! | 27 | [`expiry`] | | reads of values with a TTL |
//! | 28 | [`counters`] | | every read of a counter |
//! | 29 | [`registers`] | | all operations on a CAS key |
//! | 30 | [`watches`] | | the changes that a watch reported, against the final reads |
//! | 31 | [`inserts`] | | committed entries of bulk inserts |
//! | 32 | [`shared_keys`] | | reads, conditional writes, inserts and listings of keys that combine features |
//! | 33 | [`leases`] | | the terms of leases |
//! | 34 | [`maps`] | | every read of a map |
//! | 35 | | `durable_outputs`, `durable_results` | every message and response, against the sender's synced log; atomic reads, against the replicas' logs |
//! | 36 | | `preconditions`, `keyed_attempts`, `first_fast_ballots`, `decided_keys` | every output of a node, against the messages that it has received |
//! | 37 | [`transactions`] | `lock_order` | all requests on the keys of transactions; every request for a lock |
//!
//! Each checker's tests include histories that violate its invariant: a checker that cannot fail is
//! worthless.

use std::fmt;

use bytes::Bytes;
use starling_core::time::Moment;

use super::history::History;

pub mod atomic_reads;
pub mod canonical;
pub mod convergence;
pub mod counters;
pub mod durable_reads;
pub mod exact_siblings;
pub mod expiry;
pub mod hints_drain;
pub mod inserts;
pub mod leases;
pub mod listed_keys;
pub mod liveness;
pub mod maps;
pub mod no_lost_write;
pub mod no_resurrection;
pub mod one_dot_one_value;
pub mod outcomes;
pub mod registers;
pub mod regular_reads;
pub mod shared_keys;
mod supersession;
pub mod transactions;
pub mod watches;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    /// 0: no node panics, refuses to start from its data directory, or requests wake-ups in an endless loop.
    NoMalfunction,
    /// 1: no acknowledged write is lost.
    NoLostWrite,
    /// 2: the siblings are exactly the writes that were not superseded.
    ExactSiblings,
    /// 3: a dot identifies one value.
    OneDotOneValue,
    /// 4: a replica's context includes only writes that the replica holds or has seen superseded, and shrinks
    /// only through tombstone GC.
    HonestContexts,
    /// 5: equal records have identical encodings.
    Canonical,
    /// 6: replicas converge.
    Convergence,
    /// 7: deleted and overwritten values never come back.
    NoResurrection,
    /// 8: reads with strict quorums are regular.
    RegularReads,
    /// Also 8: no read that follows an atomic read returns older data.
    AtomicReads,
    /// 9: a write reported as *not applied* never appears; one reported as *unknown* may.
    Outcomes,
    /// 10: hints drain, and none is dropped early.
    HintsDrain,
    /// 11: repair only merges existing records: it issues no dots and invents no data.
    RepairOnlyAdds,
    /// 12: membership views and rings agree.
    ViewsAgree,
    /// 14: on startup, a node increments and syncs its incarnation before it issues a dot or sends a message.
    Incarnations,
    /// 15: a value that has been read is durable.
    DurableReads,
    /// 16: a healthy cluster serves requests.
    Liveness,
    /// 17: every limit holds, and hitting one returns an error.
    Bounds,
    /// 18: a seed always produces the same trace.
    Determinism,
    /// 19: all garbage is collected once every replica is back.
    DeletionsForgotten,
    /// 20: every request completes.
    RequestsEnd,
    /// 21: a node knows about every hint on its disk.
    HintsKnown,
    /// 22: every node named in a write response has the write on disk.
    HonestAnswers,
    /// 23: a key's replicas are spread across zones.
    ZonesSpread,
    /// 24: node time follows the majority of the clocks, so one wrong clock cannot shift it.
    CommonTime,
    /// 25: a process exits when its node has been recovered elsewhere.
    OneProcess,
    /// 26: a listing includes every key exactly once.
    ListedKeys,
    /// 27: a value is visible until it expires.
    Expiry,
    /// 28: an increment counts exactly once.
    Counters,
    /// 29: registers are linearizable.
    Registers,
    /// 30: a watch misses no change.
    Watches,
    /// 31: a bulk insert writes only new keys.
    Inserts,
    /// 32: puts, TTLs, counters, CAS and bulk inserts keep their guarantees when they are mixed on one key.
    SharedKeys,
    /// 33: a lease has one holder at a time, and its fencing tokens increase.
    Leases,
    /// 34: a map has exactly the entries that were added and not removed.
    Maps,
    /// 35: nothing leaves a node before it is durable.
    DurableOutputs,
    /// 36: a node acts only once it has the replies that the action needs.
    Preconditions,
    /// 37: transactions are strictly serializable.
    Transactions,
}

impl Invariant {
    /// Its number in `docs/contributing/checkers.md`; 0 for [`Invariant::NoMalfunction`].
    #[must_use]
    pub fn number(self) -> u8 {
        match self {
            Invariant::NoMalfunction => 0,
            Invariant::NoLostWrite => 1,
            Invariant::ExactSiblings => 2,
            Invariant::OneDotOneValue => 3,
            Invariant::HonestContexts => 4,
            Invariant::Canonical => 5,
            Invariant::Convergence => 6,
            Invariant::NoResurrection => 7,
            Invariant::RegularReads | Invariant::AtomicReads => 8,
            Invariant::Outcomes => 9,
            Invariant::HintsDrain => 10,
            Invariant::RepairOnlyAdds => 11,
            Invariant::ViewsAgree => 12,
            Invariant::Incarnations => 14,
            Invariant::DurableReads => 15,
            Invariant::Liveness => 16,
            Invariant::Bounds => 17,
            Invariant::Determinism => 18,
            Invariant::DeletionsForgotten => 19,
            Invariant::RequestsEnd => 20,
            Invariant::HintsKnown => 21,
            Invariant::HonestAnswers => 22,
            Invariant::ZonesSpread => 23,
            Invariant::CommonTime => 24,
            Invariant::OneProcess => 25,
            Invariant::ListedKeys => 26,
            Invariant::Expiry => 27,
            Invariant::Counters => 28,
            Invariant::Registers => 29,
            Invariant::Watches => 30,
            Invariant::Inserts => 31,
            Invariant::SharedKeys => 32,
            Invariant::Leases => 33,
            Invariant::Maps => 34,
            Invariant::DurableOutputs => 35,
            Invariant::Preconditions => 36,
            Invariant::Transactions => 37,
        }
    }

    /// A short description for reports.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Invariant::NoMalfunction => "no node panics, spins or rejects its own disk",
            Invariant::NoLostWrite => "no acknowledged write is lost",
            Invariant::ExactSiblings => "siblings are exactly the writes not superseded",
            Invariant::HonestContexts => "a context covers only merged or superseded writes",
            Invariant::Canonical => "equal records have identical encodings",
            Invariant::HintsDrain => "hints are delivered",
            Invariant::RepairOnlyAdds => "repair only adds information",
            Invariant::ViewsAgree => "membership views and rings agree",
            Invariant::DurableReads => "a value that has been read is durable",
            Invariant::Bounds => "every limit holds",
            Invariant::OneDotOneValue => "a dot identifies one value",
            Invariant::Convergence => "replicas converge",
            Invariant::NoResurrection => "deleted and overwritten values never come back",
            Invariant::RegularReads => "majority reads are regular",
            Invariant::AtomicReads => "no read after an atomic read returns older data",
            Invariant::Outcomes => "a write reported as not applied never appears",
            Invariant::Incarnations => "a node raises its incarnation before its first dot or message",
            Invariant::Liveness => "a healthy cluster serves requests",
            Invariant::Determinism => "a seed always produces the same trace",
            Invariant::DeletionsForgotten => "all garbage is collected",
            Invariant::RequestsEnd => "every request completes",
            Invariant::HintsKnown => "a node knows about every hint on its disk",
            Invariant::HonestAnswers => "every node named in a write response has the write on disk",
            Invariant::ZonesSpread => "replicas are spread across zones",
            Invariant::CommonTime => "no single clock determines node time",
            Invariant::OneProcess => "a process exits when its node has been recovered elsewhere",
            Invariant::ListedKeys => "a listing includes every key exactly once",
            Invariant::Expiry => "a value is visible until it expires",
            Invariant::Counters => "an increment counts exactly once",
            Invariant::Registers => "registers are linearizable",
            Invariant::Watches => "a watch misses no change",
            Invariant::Inserts => "a bulk insert writes only new keys",
            Invariant::SharedKeys => "features that share a key keep their guarantees",
            Invariant::Leases => "a lease has one holder, and its tokens increase",
            Invariant::Maps => "a map has the fields that were added and not removed",
            Invariant::DurableOutputs => "nothing leaves a node before it is durable",
            Invariant::Preconditions => "a node waits for the replies that it needs",
            Invariant::Transactions => "transactions are strictly serializable",
        }
    }

    /// The name in the JSON output of `sim` and `soak`. Programs match on it, so it must not be reworded.
    #[must_use]
    pub fn json_name(self) -> &'static str {
        match self {
            Invariant::NoMalfunction => "a node neither panics nor spins and starts from its own disk",
            Invariant::NoLostWrite => "no acknowledged write is lost",
            Invariant::ExactSiblings => "exact siblings",
            Invariant::HonestContexts => "a context covers only what was merged or seen superseded",
            Invariant::Canonical => "equal records have equal bytes",
            Invariant::HintsDrain => "hints drain",
            Invariant::RepairOnlyAdds => "repair only adds",
            Invariant::ViewsAgree => "views agree",
            Invariant::DurableReads => "what was read is durable",
            Invariant::Bounds => "everything stays under its cap",
            Invariant::OneDotOneValue => "one dot names one value",
            Invariant::Convergence => "owners converge",
            Invariant::NoResurrection => "what was superseded stays superseded",
            Invariant::RegularReads => "strict quorums are regular",
            Invariant::AtomicReads => "after an atomic read nobody sees less",
            Invariant::Outcomes => "what was not applied is nowhere",
            Invariant::Incarnations => "incarnations rise before the first dot or message",
            Invariant::Liveness => "a healthy cluster serves",
            Invariant::Determinism => "a seed has one trace",
            Invariant::DeletionsForgotten => "what was deleted is forgotten",
            Invariant::RequestsEnd => "every request ends",
            Invariant::HintsKnown => "a node knows its hints",
            Invariant::HonestAnswers => "whoever an answer names has the write on disk",
            Invariant::ZonesSpread => "replicas are spread over the zones",
            Invariant::CommonTime => "no single clock decides what time it is",
            Invariant::OneProcess => "a process ends when its node was recovered elsewhere",
            Invariant::ListedKeys => "a listing has every key once",
            Invariant::Expiry => "a value is there until it expires",
            Invariant::Counters => "an addition counts once",
            Invariant::Registers => "registers are linearizable",
            Invariant::Watches => "a watch misses no change",
            Invariant::Inserts => "an insert writes new keys only",
            Invariant::SharedKeys => "features that share a key keep their guarantees",
            Invariant::Leases => "a lease has one holder, and its tokens increase",
            Invariant::Maps => "a map has the fields that were added and not removed",
            Invariant::DurableOutputs => "nothing leaves a node before it is durable",
            Invariant::Preconditions => "a node waits for the replies that it needs",
            Invariant::Transactions => "transactions are strictly serializable",
        }
    }
}

/// An invariant violation, with the evidence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    pub invariant: Invariant,
    /// The affected key, if any.
    pub key: Option<Bytes>,
    /// The time span in which the violation developed, if known.
    pub span: Option<(Moment, Moment)>,
    /// A description of what was observed.
    pub evidence: String,
}

impl Violation {
    /// A violation that is not tied to one key.
    pub fn general(invariant: Invariant, evidence: impl Into<String>) -> Violation {
        Violation { invariant, key: None, span: None, evidence: evidence.into() }
    }

    /// A violation on one key.
    pub fn of_key(
        invariant: Invariant,
        key: &Bytes,
        span: (Moment, Moment),
        evidence: impl Into<String>,
    ) -> Violation {
        Violation { invariant, key: Some(key.clone()), span: Some(span), evidence: evidence.into() }
    }
}

impl fmt::Display for Violation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "invariant {} ({}) is violated", self.invariant.number(), self.invariant.name())?;
        if let Some(key) = &self.key {
            write!(f, " on key {}", String::from_utf8_lossy(key))?;
        }
        write!(f, ": {}", self.evidence)
    }
}

/// Finds the violations of one invariant in a history.
pub type Checker = fn(&History) -> Vec<Violation>;

/// The invariants that clients can observe, with their checkers. A checker normally reports only the first
/// violation on each key.
pub const CHECKERS: [(Invariant, Checker); 22] = [
    (Invariant::NoLostWrite, no_lost_write::check),
    (Invariant::OneDotOneValue, one_dot_one_value::check),
    (Invariant::NoResurrection, no_resurrection::check),
    (Invariant::ExactSiblings, exact_siblings::check),
    (Invariant::RegularReads, regular_reads::check),
    (Invariant::AtomicReads, atomic_reads::check),
    (Invariant::DurableReads, durable_reads::check),
    (Invariant::Outcomes, outcomes::check),
    (Invariant::Canonical, canonical::check),
    (Invariant::Convergence, convergence::check),
    (Invariant::HintsDrain, hints_drain::check),
    (Invariant::Liveness, liveness::check),
    (Invariant::ListedKeys, listed_keys::check),
    (Invariant::Expiry, expiry::check),
    (Invariant::Counters, counters::check),
    (Invariant::Registers, registers::check),
    (Invariant::Watches, watches::check),
    (Invariant::Inserts, inserts::check),
    (Invariant::SharedKeys, shared_keys::check),
    (Invariant::Leases, leases::check),
    (Invariant::Maps, maps::check),
    (Invariant::Transactions, transactions::check),
];

/// Runs all checkers on a history.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    let whole = history.after_lost_disks();
    let mut violations: Vec<Violation> = CHECKERS.iter().flat_map(|(_, check)| check(&whole)).collect();
    for earlier in history.before_each_lost_disk() {
        let earlier = earlier.after_lost_disks();
        let checkers: [Checker; 4] =
            [no_resurrection::check, regular_reads::check, atomic_reads::check, durable_reads::check];
        for found in checkers.iter().flat_map(|check| check(&earlier)) {
            if !violations.iter().any(|known| known.invariant == found.invariant && known.key == found.key) {
                violations.push(found);
            }
        }
    }
    violations
}

/// Formats a time in seconds, with millisecond precision.
fn seconds(at: Moment) -> String {
    match at {
        Moment::NEVER => "never".to_owned(),
        at => format!("{}.{:03} s", at.0 / 1_000_000, at.0 / 1_000 % 1_000),
    }
}

#[cfg(any(test, feature = "test-support"))]
pub mod fixture;
