//! Planted bugs: deliberate faults that prove the simulator's checkers can detect them. Compiled into tests
//! only.
//!
//! Each bug in the protocol itself is a single [`planted!`](crate::planted!) line. The others are implemented
//! in the simulated disk, network or node startup. `sim/planted/catalog.rs` describes each bug, where it was
//! seen, and which checkers find it.

use std::cell::Cell;

macro_rules! bugs {
    ($($(#[$doc:meta])* $bug:ident,)*) => {
        /// A planted bug.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Planted {
            $($(#[$doc])* $bug,)*
        }

        /// The bug with this name.
        pub fn named(name: &str) -> Option<Planted> {
            match name {
                $(stringify!($bug) => Some(Planted::$bug),)*
                _ => None,
            }
        }
    };
}

bugs! {
    ActorSurvives,
    ActorInTheBackup,
    BareWrite,
    DurableBeforeTheSync,
    ReadBeforeDurable,
    AtomicInNameOnly,
    PutCoordinatedTwice,
    RetryIsANewPut,
    UnknownAsNotApplied,
    LimitOnRepairs,
    FutureRefused,
    SumsOutliveACrash,
    OneDotForTwoPuts,
    EqualDotsDropped,
    DeadForgotten,
    IncarnationStays,
    HearsayRoutes,
    LaterClockWins,
    ContextOfSiblings,
    ContextOfAnotherKey,
    ForgedContext,
    LastAttemptDecides,
    LostAsAbsent,
    ClockFollowsTheWall,
    AckUnchecked,
    ForwardedAgain,
    GcWithoutAll,
    StrangersAnswer,
    LoggedAsNotApplied,
    HintForStrict,
    HintTriedOnce,
    /// Not in the catalogue: makes a node panic, which the simulator must survive.
    Panics,
    LogCutInTheMiddle,
    UnreadableAnswers,
    LateAccepted,
    LateMeetsRecreated,
    HintsAreNoObstacle,
    FlushMerges,
    ActorKept,
    ReadableBeforeRebuild,
    BackupsUnnoticed,
    SilentAcks,
    AskersRemembered,
    AttemptsAfterGc,
    ContextsKept,
    RecordsUnbounded,
    HintsBeforeTheScan,
    RebuildOfOnePage,
    SessionOfOnePage,
    HintScanOfOnePage,
    HoldersKept,
    RepliesDropped,
    AcksNameEverybody,
    HintedWhenAsked,
    UnreadableCounted,
    ZonesUntold,
    ClocksAveraged,
    FencedLivesOn,
    LeftWithoutHandingOver,
    NewReplicasUnsynchronised,
    JointQuorumOfNewReplicas,
    SilentReplicasHold,
    JointWritesAskOldReplicas,
    JointReadsAskOldReplicas,
    SurvivorsUnsynchronised,
    ProgressOfAnyVersion,
    OneSynchronisedReplica,
    /// Not in the catalogue: found by a scenario.
    GivenUpWaitedFor,
    EarlierGainsForgotten,
    JointBeforeCopied,
    LastReplicaNotRebuilt,
    CopiesUntilFull,
    JoinsWithoutSpace,
    JoinsWithoutLinks,
    CorruptReplicaVotes,
    CopiedFromOneReplica,
    DigestConfirmedBeforeDurable,
    OldCopiesChangeTheRing,
    SilentVotes,
    GcDuringChanges,
    AnyDigestServed,
    AcksOfAnyDigest,
    AnyDigestCopied,
    IndexNotReplayed,
    ListingOfOneReplica,
    ListingBehindAPage,
    ReverseListingEndsLast,
    WatchComparesWithPresent,
    WatchIgnoresGaps,
    WatchDeliversUnordered,
    WatchShowsProposals,
    ExpiredKeysListed,
    CountersUnlisted,
    DeletedRegistersListed,
    WatchIgnoresExpiry,
    ExpiriesNotMerged,
    CollectedBeforeExpiry,
    IncrementsForgotten,
    IncrementsAskedTwice,
    OnePartialSumForAll,
    IncrementsToTheDead,
    ConditionalWritesRepeated,
    VotesAgainstPromises,
    UnsettledStatesShown,
    BallotsBeginAnew,
    PlainWritesOfRegisters,
    RefusedByOlderStates,
    ContextOfLaterStates,
    RegistersBeginWithoutMarks,
    AnyRecordIsEqual,
    InsertAsksOneReplica,
    InsertCountsRefusals,
    DirectRepliesNotCompared,
    UnreadableReadDirectly,
    StrangersReadDirectly,
    JointSlotsReadDirectly,
    LargerPartialSumWins,
    CollectedWithExpiredSibling,
    ExpiryInherited,
    SumsExpireWithNumbers,
    RegistersBeginWithoutExpiries,
    VersionIgnoresSiblings,
    SumsKeepTheirVersions,
    NegativeCountersUnlisted,
    JointQuorumOfUnion,
    JointQuorumOfOldSize,
    RemainingUnsynchronised,
    MapJoinsContext,
    MapRemovesUnseen,
    MapRemovalDeletesKey,
    MapFieldsShareAMark,
    MapEditsWhileBehind,
    MapsFlattened,
    /// Not in the catalogue: found by the storage engine's tests. Outside those tests, the slot checksums
    /// reveal the missing data before it does any harm.
    FlushForgetsReplaced,
    /// Not in the catalogue: found by the storage engine's tests.
    CacheKeepsRemoved,
    /// Not in the catalogue: it only delays repair. Found by the `antientropy` tests.
    RequestedSessionForgotten,
    /// Not in the catalogue: found by the simulator's bandwidth test.
    LargeFramesDelayPings,
    RetriesUnpinned,
    LiveMarksEvicted,
    KeyedDuplicatesUnnoticed,
    UnpinnedAcknowledged,
    ForgottenRetriesApplied,
    ReadsSkipWriteBack,
    /// Not in the catalogue: found by a scenario.
    WatchShowsMinorityWrites,
    /// Not in the catalogue: found by a scenario.
    ReusedKeysUnnoticed,
    CounterContextsWrite,
    RebuildingReplicaAcknowledges,
    EveryNodeVotesOnTime,
    ReplicaTimesIgnored,
    OneReplicaExpiresValues,
    LateIncrementsDropped,
    LateIncrementsRepeated,
    DeletesReadInEachAttempt,
    PrefixDeletionOverwritesRegisters,
    FastAcceptBeforeThePromiseIsDurable,
    FastStateStoredBeforeAVote,
    FastBallotReused,
    FastAcceptUnchecked,
    FastAcceptOfAnyDigest,
    UnsyncedStatesCopied,
    SweepSkipsScheduledSlots,
    HintsBeforeTheirHolder,
    DirectReadsBeforeDurable,
    RetriesReadOneReplica,
    WriteBackCountedBeforeDurable,
    RestartsForgetKeyedReads,
    FirstFastBallotIgnoresValues,
    PrefixDeletionWaitsForOneReplica,
    ListingTrustsOneReport,
    LocksIgnoreRevisions,
    ReadsValidatedBeforeLocking,
    RevisionsNotCompared,
    PeeksIgnoreLocks,
    CommitsWithoutLocks,
    CommitsLeaveNoMark,
    ReadersSkipTheCommit,
    UnknownCommitsDiscarded,
    RepetitionsApplied,
    RepetitionsChooseTheirPrimary,
    SecondariesDiscardedFirst,
    AbortsRemoveDecisions,
    ReleasesIgnoreDots,
    DecisionsForgottenEarly,
    GetsIgnoreLocks,
    GetsWaitOnce,
    WritesIgnoreLocks,
    LocksAwaitedInAnyOrder,
    AllLocksWait,
    WritesRemoveDecisions,
    LocksReplaceDecisions,
    LocksClearStagedWrites,
    LockDotsRecur,
    GcIgnoresLocks,
    RevisionsIgnoreGc,
    RecentChangesUnnoticed,
    ListingsOmitTombstones,
    CursorAfterTheScan,
    NoPollAfterRereads,
    PollsReportOnlyPrimaries,
    PollsSkipOtherPrefixes,
    BusyKeyAfterThePasses,
    SeveralBusyKeysGot,
    /// Not in the catalogue: found by a scenario.
    PrefixDeletionTrustsTombstones,
    /// Not in the catalogue: found by a scenario.
    ExpiredValuesNotDeleted,
    /// Not in the catalogue: found by the simulator's failover test.
    StallsUnnoticed,
    /// Not in the catalogue: found by the simulator's test of slow nodes.
    SlowNodesUnnoticed,
    /// Not in the catalogue: this bug and the next two are found by the simulator's load tests.
    TimeoutsEndStalls,
    DeadClientsHoldTheBudget,
    LateRepliesSent,
    /// Not in the catalogue: found by a scenario.
    BackoffIgnoresSyncs,
    /// Not in the catalogue: this bug and the next six are found by the seeds of peers.
    RemovalsUnchecked,
    OutsidersRevokedAlone,
    ProposerKeepsItsVoters,
    RotationsIgnoreRemovals,
    AnyRevocationIsSuccess,
    CancelRestoresRevokedMembers,
    HorizonFromTheLocalClock,
    /// Not in the catalogue: found by the record tests.
    ClosedPartialSumsReturn,
    /// Not in the catalogue: found by the `consensus` tests.
    AcceptedValueDropped,
    /// Not in the catalogue: this bug and the ones below are found by the `ring_change` tests.
    VotesNotDurable,
    VotesWithoutADisk,
    VotesOnOldVersions,
    VersionsSkipped,
    RingUsedBeforeDurable,
}

thread_local! {
    /// The active bug. It is a thread-local because the functions that change records have no configuration
    /// parameter to pass it in. That suffices, since a simulation runs on one thread.
    static PLANTED: Cell<Option<Planted>> = const { Cell::new(None) };
}

/// Whether this bug is planted in the current thread.
pub fn is(bug: Planted) -> bool {
    PLANTED.get() == Some(bug)
}

/// Plants a bug, or none, until the guard is dropped.
pub fn plant(bug: Option<Planted>) -> PlantedGuard {
    PlantedGuard { before: PLANTED.replace(bug) }
}

/// Restores the previously planted bug, if any, when dropped.
#[must_use]
#[derive(Debug)]
pub struct PlantedGuard {
    before: Option<Planted>,
}

impl Drop for PlantedGuard {
    fn drop(&mut self) {
        PLANTED.set(self.before);
    }
}
