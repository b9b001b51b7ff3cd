//! The invariants of the store, and the checkers of those that clients can see, one file each.
//!
//! A checker takes a [`History`] alone, so it also checks real clusters. Numbers are those of `docs/simulator.md`
//! and appear in every report.
//!
//! | # | checker of histories | checker in `sim::invariants` | what it checks |
//! | --- | --- | --- | --- |
//! | 1 | [`no_lost_write`] | | the last reads |
//! | 2 | [`exact_siblings`] | `read_replies` | the last reads; each read against the replies that it got |
//! | 3 | [`one_dot_one_value`] | `issued_dots` | every read; every issued dot, message and record |
//! | 4 | | `honest_contexts` | every record on a disk; rounds of reaping are the only way to forget dots |
//! | 5 | [`canonical`] | `message_encoding` | the last records; messages |
//! | 6 | [`convergence`] | | the last records; in half of the seeds before any read |
//! | 7 | [`no_resurrection`] | | reads of all owners |
//! | 8 | [`regular_reads`], [`atomic_reads`] | | every read |
//! | 9 | [`outcomes`] | | every read, and the last records |
//! | 10 | [`hints_drain`] | `hint_removal` | the hints left at the end; every removal of a hint |
//! | 11 | | `repair_only_adds` | every change of a record, and every issued dot |
//! | 12 | | `views_agree` | views and rings, during the run and after healing |
//! | 13 | | | not implemented: ring changes |
//! | 14 | | `incarnations` | every start, message and issued dot |
//! | 15 | [`durable_reads`] | | reads of all owners |
//! | 16 | [`liveness`] | | operations with a deadline for the cluster |
//! | 17 | | `bounds` | every record and answer, and the queues and hints of every node |
//! | 18 | | `determinism` | the trace hashes of two runs |
//! | 19 | | `deletions_forgotten` | every disk at the end, under some seeds |
//! | 20 | | `requests_end` | the queues of every node at the end |
//! | 21 | | `hints_known` | every disk at the end |
//! | 22 | | `honest_answers` | every answer to a write, against the disks of the nodes that it names |
//! | 23 | | `zones_spread` | the owners of every used key at the end |
//! | 24 | | `common_time` | the times that all nodes tell at the end |
//! | 25 | | `one_process` | old processes of nodes that were recovered elsewhere |
//! | 26 | [`listed_keys`] | | every page of keys, and all of them at the end |
//! | 27 | [`expiry`] | | reads of values that expire |
//! | 28 | [`counters`] | | every read of a counter |
//! | 29 | [`registers`] | | all operations on a key that is written on conditions |
//! | 30 | [`watches`] | | what a watch was told, against the last reads |
//! | 31 | [`inserts`] | | committed entries of bulk inserts |
//! | 32 | [`shared_keys`] | | reads, conditional writes, inserts and listings of keys that combine features |
//!
//! Each file ends with histories that violate its invariant: a checker that cannot fail is worthless.

use std::fmt;

use bytes::Bytes;

use super::history::History;
use crate::protocol::time::Moment;

pub mod atomic_reads;
pub mod canonical;
pub mod convergence;
pub mod counters;
pub mod durable_reads;
pub mod exact_siblings;
pub mod expiry;
pub mod hints_drain;
pub mod inserts;
pub mod listed_keys;
pub mod liveness;
pub mod no_lost_write;
pub mod no_resurrection;
pub mod one_dot_one_value;
pub mod outcomes;
pub mod registers;
pub mod regular_reads;
pub mod shared_keys;
mod supersession;
pub mod watches;

/// An invariant.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    /// Not numbered: a node panicked, refused to start from its own disk, or requested wake-ups without end.
    NoMalfunction,
    /// 1: no acknowledged write is lost.
    NoLostWrite,
    /// 2: exact siblings, no more and no fewer.
    ExactSiblings,
    /// 3: one dot names one value.
    OneDotOneValue,
    /// 4: contexts cover what was merged or seen superseded, and never shrink.
    HonestContexts,
    /// 5: equal records have equal bytes.
    Canonical,
    /// 6: owners converge.
    Convergence,
    /// 7: what was superseded or deleted stays so.
    NoResurrection,
    /// 8: strict quorums are regular.
    RegularReads,
    /// 8 as well: after an atomic read no later read returns less.
    AtomicReads,
    /// 9: unknown is not failed, and not applied is nowhere.
    Outcomes,
    /// 10: hints drain, and none is dropped early.
    HintsDrain,
    /// 11: repair only adds.
    RepairOnlyAdds,
    /// 12: views agree.
    ViewsAgree,
    /// 14: incarnations rise, durably, before the first dot or message.
    Incarnations,
    /// 15: what was read is durable.
    DurableReads,
    /// 16: a healthy cluster serves.
    Liveness,
    /// 17: everything stays under its cap, and a cap answers with an error.
    Bounds,
    /// 18: a seed has one trace.
    Determinism,
    /// 19: what was deleted is forgotten once every owner is back.
    DeletionsForgotten,
    /// 20: every request ends.
    RequestsEnd,
    /// 21: a node knows every hint that lies on its disk.
    HintsKnown,
    /// 22: whoever an answer names has the write on disk.
    HonestAnswers,
    /// 23: the replicas of a key are spread over the zones.
    ZonesSpread,
    /// 24: no single clock decides what time it is.
    CommonTime,
    /// 25: a process ends when its node was recovered elsewhere.
    OneProcess,
    /// 26: a listing has every key once.
    ListedKeys,
    /// 27: a value is there until it expires.
    Expiry,
    /// 28: an addition counts once.
    Counters,
    /// 29: registers are linearizable.
    Registers,
    /// 30: a watch misses no change.
    Watches,
    /// 31: an insert writes new keys only.
    Inserts,
    /// 32: features that share a key keep their guarantees.
    SharedKeys,
}

impl Invariant {
    /// Its number in `docs/simulator.md`; 0 for [`Invariant::NoMalfunction`].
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
        }
    }

    /// The invariant in a few words, as reports show it.
    #[must_use]
    pub fn name(self) -> &'static str {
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
        }
    }
}

/// A violated invariant, with the evidence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The invariant.
    pub invariant: Invariant,
    /// The key, if the violation concerns one.
    pub key: Option<Bytes>,
    /// From when to when the violation took shape, if known.
    pub span: Option<(Moment, Moment)>,
    /// What was observed, as text.
    pub evidence: String,
}

impl Violation {
    /// A violation that concerns no single key.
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
        write!(f, "invariant {} ({}) is broken", self.invariant.number(), self.invariant.name())?;
        if let Some(key) = &self.key {
            write!(f, " on key {}", String::from_utf8_lossy(key))?;
        }
        write!(f, ": {}", self.evidence)
    }
}

/// Finds the violations of one invariant in a history.
pub type Checker = fn(&History) -> Vec<Violation>;

/// The invariants that clients can see, with their checkers. Each checker reports at most one violation of each
/// key.
pub const CHECKERS: [(Invariant, Checker); 19] = [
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
];

/// Runs all checkers on a history.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    let history = &*history.after_lost_disks();
    CHECKERS.iter().flat_map(|(_, check)| check(history)).collect()
}

/// A time as text, in seconds with milliseconds.
fn seconds(at: Moment) -> String {
    match at {
        Moment::NEVER => "never".to_owned(),
        at => format!("{}.{:03} s", at.0 / 1_000_000, at.0 / 1_000 % 1_000),
    }
}

#[cfg(test)]
pub(crate) mod fixture;
