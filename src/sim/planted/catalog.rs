//! The catalogue of planted bugs, with the checkers that find them.
//!
//! It drives the searches for seeds that expose each bug, and `docs/reference/planted-bugs.md` is generated from it.

/// Defines a module's `ENTRIES`.
macro_rules! entries {
    ($($bug:ident { $($field:ident: $value:expr,)* })*) => {
        pub(super) const ENTRIES: &[crate::planted::catalog::Entry] =
            &[$(crate::planted::catalog::Entry { bug: crate::planted::Planted::$bug, $($field: $value),* }),*];
    };
}

mod features;
mod maps;
mod outages;
mod outputs;
mod ring_changes;
mod shared_keys;
#[cfg(test)]
mod tests;
mod transactions;

use std::time::Duration;

use starling_check::invariants::Invariant;
use starling_core::ring::replicas::Replicas;

use super::profiles::{self, Profile};
use super::{PlantMode, Planted};
use crate::{Options, Report, run_checked};

/// A planted bug, and how to find it.
#[derive(Debug)]
pub struct Entry {
    pub bug: Planted,
    pub name: &'static str,
    /// The store that shipped it, or another source.
    pub seen_in: &'static str,
    pub(super) profile: Profile,
    /// The checkers that may find it. Violations from other checkers are ignored.
    pub checkers: &'static [Invariant],
    /// The maximum number of seeds that a search may need to find the bug, whichever seed it starts from.
    pub budget: u64,
}

impl Entry {
    /// Runs a seed with the bug and its profile.
    #[must_use]
    pub fn run(&self, seed: u64) -> Report {
        self.run_in(PlantMode::Favoured(self.bug), seed)
    }

    /// Runs a seed with the bug's profile, but without the bug.
    #[must_use]
    pub fn run_control(&self, seed: u64) -> Report {
        self.run_in(PlantMode::Control(self.bug), seed)
    }

    fn run_in(&self, mode: PlantMode, seed: u64) -> Report {
        run_checked(&Options {
            planted: Some(mode),
            nodes: self.profile.nodes,
            replicas: Replicas::new(self.profile.replicas).ok(),
            clients: self.profile.client_count,
            keys: self.profile.keys,
            duration: Duration::from_secs(self.profile.seconds),
            ..Options::new(seed)
        })
    }
}

use Invariant::{
    AtomicReads, Bounds, CommonTime, Convergence, DeletionsForgotten, DurableOutputs, DurableReads,
    ExactSiblings, HintsDrain, HintsKnown, HonestAnswers, HonestContexts, Incarnations, Liveness,
    NoLostWrite, NoMalfunction, NoResurrection, OneDotOneValue, OneProcess, Outcomes, Preconditions,
    RegularReads, RequestsEnd, ZonesSpread,
};

const OWN: &str = "our own model";

// The bugs of the core protocol. The submodules list the others.
entries! {
    ActorSurvives {
        name: "a node reuses its actor after a restart",
        seen_in: "Riak kv#679",
        profile: profiles::CRASHES,
        checkers: &[NoLostWrite, RegularReads, OneDotOneValue],
        budget: 200,
    }
    // The profile restores a backup of a cleanly stopped node, which ordinary runs do not. The check for stale data
    // directories is disabled. With it, the node would exit before the bug did any harm.
    ActorInTheBackup {
        name: "a node reuses its actor after a clean backup is restored",
        seen_in: "Riak kv#679",
        profile: profiles::BACKUPS,
        checkers: &[NoLostWrite, OneDotOneValue],
        budget: 2_000,
    }
    BareWrite {
        name: "the coordinator replicates only the new write, not the merged record",
        seen_in: "dotted version vector theory",
        profile: profiles::SWARM,
        checkers: &[NoLostWrite, RegularReads, NoResurrection],
        budget: 50,
    }
    // The check for stale data directories is disabled. With it, the node would exit before the bug did any harm.
    DurableBeforeTheSync {
        name: "a write is acknowledged before the log is synced",
        seen_in: "sled's default of 500 ms",
        profile: profiles::CRASHES,
        checkers: &[NoLostWrite, RegularReads, OneDotOneValue, Incarnations],
        budget: 100,
    }
    ReadBeforeDurable {
        name: "a read returns data that is applied but not yet durable",
        seen_in: "scylladb#6299",
        profile: profiles::READ_AND_CRASH,
        checkers: &[DurableReads, RegularReads, NoLostWrite],
        budget: 400,
    }
    HintForStrict {
        name: "a hint counts towards a strict write quorum",
        seen_in: "Dynamo's sloppy quorum",
        profile: profiles::HINTS,
        checkers: &[RegularReads],
        budget: 50,
    }
    HintTriedOnce {
        name: "a hint is dropped after one delivery attempt",
        seen_in: "scylladb#7976",
        profile: profiles::HINTS,
        checkers: &[HintsDrain],
        budget: 20,
    }
    PutCoordinatedTwice {
        name: "a forwarded put is coordinated twice",
        seen_in: "Riak kv#1046",
        profile: profiles::RETRIES,
        checkers: &[NoResurrection, ExactSiblings],
        budget: 400,
    }
    RetryIsANewPut {
        name: "a retry creates a second sibling",
        seen_in: "Cassandra's counters",
        profile: profiles::RETRIES,
        checkers: &[NoResurrection, ExactSiblings],
        budget: 400,
    }
    UnknownAsNotApplied {
        name: "an unknown outcome is reported as not applied",
        seen_in: "scylladb#7258",
        profile: profiles::TIMEOUTS,
        checkers: &[Outcomes],
        budget: 200,
    }
    SumsOutliveACrash {
        name: "the hash tree does not match the records after a crash",
        seen_in: "Riak AAE",
        profile: profiles::CRASHES_AMONG_MANY,
        checkers: &[Convergence],
        budget: 400,
    }
    LimitOnRepairs {
        name: "the sibling limit also applies to repairs",
        seen_in: "Riak kv#1156",
        profile: profiles::SIBLINGS,
        checkers: &[Convergence, Liveness],
        budget: 100,
    }
    FutureRefused {
        name: "a record with a timestamp ahead of the local clock is rejected",
        seen_in: OWN,
        profile: profiles::SKEW,
        checkers: &[Convergence, Liveness],
        budget: 50,
    }
    OneDotForTwoPuts {
        name: "two puts in the same millisecond get the same dot",
        seen_in: "Riak 7954772f",
        profile: profiles::BUSY,
        checkers: &[OneDotOneValue],
        budget: 50,
    }
    // The dot checker is disabled, to show that the client history is enough.
    EqualDotsDropped {
        name: "of two values with the same dot, one is silently dropped (dot checker disabled)",
        seen_in: "Riak 7954772f",
        profile: profiles::BUSY,
        checkers: &[NoLostWrite, RegularReads],
        budget: 50,
    }
    DeadForgotten {
        name: "nodes stop gossiping to members that are down, so a partition never heals",
        seen_in: "memberlist#222",
        profile: profiles::LONG_PARTITIONS,
        checkers: &[Liveness],
        budget: 100,
    }
    IncarnationStays {
        name: "the incarnation is not raised on restart",
        seen_in: "scylladb#3331",
        profile: profiles::CRASHES,
        checkers: &[Incarnations],
        budget: 20,
    }
    // Failover delays such a request by only 60 ms, so the profile requires responses within 50 ms.
    HearsayRoutes {
        name: "a node that gossip reports as alive is assumed to be reachable",
        seen_in: "scylladb#8488",
        profile: profiles::HURRY_BEHIND_CUTS,
        checkers: &[Liveness],
        budget: 200,
    }
    LaterClockWins {
        name: "a merge keeps only the value with the later wall-clock time",
        seen_in: "aphyr on last-writer-wins",
        profile: profiles::CONFLICTS,
        checkers: &[NoLostWrite, RegularReads],
        budget: 50,
    }
    ContextOfSiblings {
        name: "a put returns the record's whole context although siblings remain",
        seen_in: OWN,
        profile: profiles::CONFLICTS,
        checkers: &[NoLostWrite, RegularReads],
        budget: 50,
    }
    ContextOfAnotherKey {
        name: "another key's context is accepted",
        seen_in: OWN,
        profile: profiles::WRONG_CONTEXTS,
        checkers: &[NoLostWrite, RegularReads, Outcomes, ExactSiblings],
        budget: 100,
    }
    ForgedContext {
        name: "a forged context is accepted",
        seen_in: OWN,
        profile: profiles::WRONG_CONTEXTS,
        checkers: &[NoLostWrite, RegularReads, Outcomes, ExactSiblings],
        budget: 200,
    }
    LastAttemptDecides {
        name: "an operation reports the outcome of its last attempt only",
        seen_in: OWN,
        profile: profiles::TIMEOUTS,
        checkers: &[Outcomes],
        budget: 100,
    }
    LostAsAbsent {
        name: "a lost record is reported as absent",
        seen_in: OWN,
        profile: profiles::CRASHES,
        checkers: &[NoLostWrite, RegularReads],
        budget: 200,
    }
    ClockFollowsTheWall {
        name: "an actor's clock follows the wall clock backwards",
        seen_in: OWN,
        profile: profiles::JUMPS,
        checkers: &[OneDotOneValue],
        budget: 100,
    }
    // A node picks a new actor at every start, which makes this harmless. The profile therefore drops a record before
    // it reaches a replica's disk, and the replica acknowledges it with the entry from its old record.
    AckUnchecked {
        name: "the context entry in an acknowledgement is not checked",
        seen_in: OWN,
        profile: profiles::UNMERGED_ACKS,
        checkers: &[NoLostWrite, RegularReads],
        budget: 50,
    }
    // Operations still succeed. The bug is found by counting how often an attempt is forwarded.
    ForwardedAgain {
        name: "a forwarded request is forwarded again, in a cycle",
        seen_in: OWN,
        profile: profiles::MINORITY_SKEW,
        checkers: &[Preconditions],
        budget: 100,
    }
    StrangersAnswer {
        name: "a node replies for a slot that it is not a replica of",
        seen_in: OWN,
        profile: profiles::ABSENCES,
        checkers: &[NoLostWrite, RegularReads],
        budget: 200,
    }
    LoggedAsNotApplied {
        name: "a coordinator reports not applied after it has logged the write",
        seen_in: OWN,
        profile: profiles::TIMEOUTS,
        checkers: &[Outcomes],
        budget: 50,
    }
    AtomicInNameOnly {
        name: "an atomic read returns before its write-back",
        seen_in: "Attiya, Bar-Noy and Dolev, 1995",
        profile: profiles::ATOMIC,
        checkers: &[AtomicReads],
        budget: 400,
    }
    GcWithoutAll {
        name: "a tombstone is garbage-collected while a replica is down",
        seen_in: "Cassandra's gc_grace",
        profile: profiles::GC_ROUNDS,
        checkers: &[NoResurrection, RegularReads, Convergence, Liveness, ExactSiblings],
        budget: 400,
    }
    // The hint's GC epoch is a second defence, so the profile delivers hints under an epoch that no round has reached.
    HintsAreNoObstacle {
        name: "a tombstone is garbage-collected while a hint holds an older dot",
        seen_in: "scylladb#23712",
        profile: profiles::COLLECTED_HINTS,
        checkers: &[NoResurrection, RegularReads, Convergence, ExactSiblings, HonestContexts],
        budget: 400,
    }
    // The GC epoch in the recreated key's record is a second defence against this bug.
    LateMeetsRecreated {
        name: "a delayed record from before tombstone GC is merged into the recreated key",
        seen_in: "Riak kv#1094",
        profile: profiles::ECHOES,
        checkers: &[NoResurrection, RegularReads, Convergence, ExactSiblings, HonestContexts],
        budget: 400,
    }
    LateAccepted {
        name: "a delayed repair is accepted after tombstone GC",
        seen_in: OWN,
        profile: profiles::ECHOES,
        checkers: &[NoResurrection, RegularReads, Convergence, ExactSiblings, HonestContexts],
        budget: 400,
    }
    // The store must lag so far that a delete, its tombstone GC and a new write are flushed together.
    FlushMerges {
        name: "log replay or a memtable flush merges records instead of replacing them",
        seen_in: OWN,
        profile: profiles::LAGGING_GC,
        checkers: &[NoResurrection, RegularReads, Convergence, ExactSiblings, HonestContexts],
        budget: 400,
    }
    // The check for stale data directories is disabled. With it, the node would exit before the bug did any harm.
    LogCutInTheMiddle {
        name: "the log is truncated at a corrupt entry in the middle",
        seen_in: OWN,
        profile: profiles::CORRUPT_LOGS,
        checkers: &[NoLostWrite, RegularReads, DurableReads, HonestContexts, Incarnations],
        budget: 400,
    }
    ActorKept {
        name: "a node keeps its actor after losing that actor's writes",
        seen_in: "Riak kv#1643",
        profile: profiles::ROT,
        checkers: &[NoLostWrite, RegularReads, HonestContexts],
        budget: 400,
    }
    UnreadableAnswers {
        name: "a replica that is not readable reports lost keys as absent",
        seen_in: OWN,
        profile: profiles::LOST_DISKS,
        checkers: &[RegularReads, AtomicReads, DurableReads],
        budget: 200,
    }
    ReadableBeforeRebuild {
        name: "a replica becomes readable as soon as the others know of its data loss, before the rebuild",
        seen_in: OWN,
        profile: profiles::LOST_COPIES,
        checkers: &[RegularReads, AtomicReads, DurableReads],
        budget: 200,
    }
    // The check for stale data directories is disabled. With it, the node would exit before the bug did any harm.
    BackupsUnnoticed {
        name: "members do not remember a node's log position, so a stale backup goes undetected",
        seen_in: OWN,
        profile: profiles::OLD_COPIES,
        checkers: &[NoMalfunction],
        budget: 200,
    }
    // The checker requires a stale copy to be detected if it is missing a write that a client was told it had.
    SilentAcks {
        name: "an acknowledgement omits the sender's log position",
        seen_in: OWN,
        profile: profiles::OLD_COPIES,
        checkers: &[NoMalfunction],
        budget: 200,
    }
    AskersRemembered {
        name: "a clone's boot claim is recorded, so the original is mistaken for the stale copy",
        seen_in: OWN,
        profile: profiles::CLONES,
        checkers: &[NoMalfunction],
        budget: 200,
    }
    // The checker for resurrected values ignores majority reads, so these clients read from all replicas.
    AttemptsAfterGc {
        name: "a retry is executed after tombstone GC has removed all trace of the first attempt",
        seen_in: OWN,
        profile: profiles::LATE_ATTEMPTS,
        checkers: &[NoResurrection, ExactSiblings],
        budget: 400,
    }
    ContextsKept {
        name: "contexts keep actors that no longer write",
        seen_in: OWN,
        profile: profiles::SHORT_CONTEXTS,
        checkers: &[Liveness],
        budget: 100,
    }
    RecordsUnbounded {
        name: "the size of a value is limited, but the size of the record is not",
        seen_in: OWN,
        profile: profiles::SMALL_RECORDS,
        checkers: &[Bounds],
        budget: 50,
    }
    // Disks are slow, because with a fast one the scan ends before the node is asked to hold new hints.
    HintsBeforeTheScan {
        name: "a restarted node accepts new hints before it has scanned its existing ones",
        seen_in: OWN,
        profile: profiles::FEW_HINTS,
        checkers: &[Bounds],
        budget: 400,
    }
    // This is hard to catch, because anti-entropy soon repairs the missing records.
    RebuildOfOnePage {
        name: "a rebuild stops after the first page of a slot",
        seen_in: OWN,
        profile: profiles::CROWDED_LOSSES,
        checkers: &[NoLostWrite, RegularReads, DurableReads],
        budget: 1_000,
    }
    SessionOfOnePage {
        name: "anti-entropy compares only the first page of a slot",
        seen_in: OWN,
        profile: profiles::CROWDED_ABSENCES,
        checkers: &[Convergence],
        budget: 200,
    }
    HintScanOfOnePage {
        name: "the hint scan after a restart stops after the first page",
        seen_in: OWN,
        profile: profiles::CROWDED_HINTS,
        checkers: &[HintsKnown],
        budget: 200,
    }
    HoldersKept {
        name: "nodes are never removed from the hint-holder list",
        seen_in: OWN,
        profile: profiles::GC_IN_THE_END,
        checkers: &[DeletionsForgotten],
        budget: 50,
    }
    RepliesDropped {
        name: "the disk executes a read but never replies",
        seen_in: OWN,
        profile: profiles::CONFLICTS,
        checkers: &[RequestsEnd],
        budget: 20,
    }
    AcksNameEverybody {
        name: "a write response lists nodes that have not acknowledged the write",
        seen_in: OWN,
        profile: profiles::BUSY,
        checkers: &[HonestAnswers],
        budget: 20,
    }
    HintedWhenAsked {
        name: "a write response lists a hint holder that has not acknowledged the hint",
        seen_in: OWN,
        profile: profiles::HINTS,
        checkers: &[HonestAnswers],
        budget: 50,
    }
    ZonesUntold {
        name: "placement ignores zones",
        seen_in: OWN,
        profile: profiles::SWARM,
        checkers: &[ZonesSpread],
        budget: 50,
    }
    ClocksAveraged {
        name: "node time is the mean of all clocks, not the median",
        seen_in: OWN,
        profile: profiles::MINORITY_SKEW,
        checkers: &[CommonTime],
        budget: 20,
    }
    FencedLivesOn {
        name: "a process keeps running after it learns that its node was recovered elsewhere",
        seen_in: OWN,
        profile: profiles::ZOMBIES,
        checkers: &[OneProcess],
        budget: 50,
    }
    SweepSkipsScheduledSlots {
        name: "after a restart, a write with a long TTL hides its slot from the GC sweep",
        seen_in: "Starling itself",
        profile: profiles::SWARM,
        checkers: &[DeletionsForgotten],
        budget: 20,
    }
    HintsBeforeTheirHolder {
        name: "a hint is sent before its holder is durably listed",
        seen_in: OWN,
        profile: profiles::HINTS,
        checkers: &[DurableOutputs],
        budget: 20,
    }
    DirectReadsBeforeDurable {
        name: "a direct read returns a record before it is durable",
        seen_in: OWN,
        profile: profiles::SWARM,
        checkers: &[DurableOutputs],
        budget: 100,
    }
    RetriesReadOneReplica {
        name: "a retry, or a delete without a context, reads only one replica first",
        seen_in: OWN,
        profile: profiles::FAILOVERS,
        checkers: &[Preconditions],
        budget: 20,
    }
}

/// Every bug that a search must find.
pub fn all() -> impl Iterator<Item = &'static Entry> {
    [
        ENTRIES,
        ring_changes::ENTRIES,
        features::ENTRIES,
        shared_keys::ENTRIES,
        maps::ENTRIES,
        outages::ENTRIES,
        outputs::ENTRIES,
        transactions::ENTRIES,
    ]
    .into_iter()
    .flatten()
}

pub(super) fn entry(bug: Planted) -> &'static Entry {
    all().find(|entry| entry.bug == bug).expect("every bug is in the catalogue")
}
