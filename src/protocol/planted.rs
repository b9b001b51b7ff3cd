//! Planted bugs, which prove that the checkers of the simulator work. Compiled into tests only.
//!
//! Most of them are implemented outside of the protocol, in the simulated disk, network or start of a node. The
//! others are in the protocol itself, each behind a call of [`is`]. `sim/planted/catalog.rs` describes each bug,
//! where it was seen, and which checkers find it.

use std::cell::Cell;

/// A planted bug.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Planted {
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
    ReapWithoutAll,
    StrangersAnswer,
    LoggedAsNotApplied,
    HintForStrict,
    HintTriedOnce,
    /// Not in the catalog: a node panics, which every run has to survive.
    Panics,
    LogCutInTheMiddle,
    VotelessAnswers,
    LateAccepted,
    LateMeetsRecreated,
    HintsAreNoObstacle,
    FeedMerges,
    ActorKept,
    VoteBeforeTheRefill,
    BackupsUnnoticed,
    SilentAcks,
    AskersRemembered,
    AttemptsAfterTheReap,
    ContextsKept,
    RecordsUnbounded,
    HintsBeforeTheScan,
    RefillOfOnePage,
    ExchangeOfOnePage,
    HintScanOfOnePage,
    HoldersKept,
    RepliesDropped,
    AcksNameEverybody,
    HintedWhenAsked,
    VotelessCounted,
    ZonesUntold,
    ClocksAveraged,
    FencedLivesOn,
    LeftWithoutHandingOver,
    NewOwnersUnsynchronised,
    JointQuorumOfNewOwners,
    SilentOwnersHold,
    JointWritesAskOldOwners,
    JointReadsAskOldOwners,
    SurvivorsUnsynchronised,
    ProgressOfAnyVersion,
    OneSynchronisedOwner,
    /// Not in the catalog: a scenario finds it.
    GivenUpWaitedFor,
    EarlierGainsForgotten,
    JointBeforeCopied,
    CorruptReplicaVotes,
    CopiedFromOneReplica,
    DigestConfirmedBeforeDurable,
    OldCopiesChangeTheRing,
    SilentVotes,
    ReapsDuringChanges,
    AnyDigestServed,
    AcksOfAnyDigest,
    AnyDigestCopied,
    IndexNotReplayed,
    ListingOfOneOwner,
    ListingBehindAPage,
    WatchComparesWithPresent,
    WatchIgnoresGaps,
    WatchDeliversUnordered,
    WatchShowsProposals,
    ExpiredKeysListed,
    CountersUnlisted,
    DeletedRegistersListed,
    WatchIgnoresExpiry,
    ExpiriesNotMerged,
    ReapedBeforeExpiry,
    AdditionsForgotten,
    AdditionsAskedTwice,
    OneSubtotalForAll,
    AdditionsToTheDead,
    ConditionalWritesRepeated,
    VotesAgainstPromises,
    UnsettledStatesShown,
    BallotsBeginAnew,
    PlainWritesOfRegisters,
    RefusedByOlderStates,
    ContextOfLaterStates,
    RegistersBeginWithoutMarks,
    AnyRecordIsEqual,
    InsertAsksOneOwner,
    InsertCountsRefusals,
    DirectRepliesNotCompared,
    VotelessReadDirectly,
    StrangersReadDirectly,
    JointSlotsReadDirectly,
    LargerSubtotalWins,
    ReapedWithExpiredSibling,
    ExpiryInherited,
    SumsExpireWithNumbers,
    RegistersBeginWithoutExpiries,
    VersionIgnoresSiblings,
    SumsKeepTheirVersions,
    NegativeCountersUnlisted,
    /// Not in the catalog: the tests of the storage engine find it. Elsewhere the sums of the slots show what is missing
    /// before it does harm.
    FlushForgetsReplaced,
    /// Not in the catalog: the tests of the storage engine find it.
    CacheKeepsRemoved,
    /// Not in the catalog: it only delays repair, and the tests of `antientropy` find it.
    RequestedExchangeForgotten,
    /// Not in the catalog: the tests of records find it.
    ClosedSubtotalsReturn,
    /// Not in the catalog: the tests of `consensus` find it.
    AcceptedValueDropped,
    /// Not in the catalog: the tests of `ring_change` find this one and those below.
    VotesNotDurable,
    VotesWithoutADisk,
    VotesOnOldVersions,
    VersionsSkipped,
    RingUsedBeforeDurable,
}

thread_local! {
    /// Thread-local, since a simulated run has one thread, and records are changed by functions without any
    /// configuration.
    static PLANTED: Cell<Option<Planted>> = const { Cell::new(None) };
}

/// Whether this bug is planted in the current thread.
pub(crate) fn is(bug: Planted) -> bool {
    PLANTED.get() == Some(bug)
}

/// Plants a bug, or none, until the guard is dropped.
pub(crate) fn plant(bug: Option<Planted>) -> PlantedGuard {
    PlantedGuard { before: PLANTED.replace(bug) }
}

/// Keeps a bug planted while it exists.
#[must_use]
#[derive(Debug)]
pub(crate) struct PlantedGuard {
    before: Option<Planted>,
}

impl Drop for PlantedGuard {
    fn drop(&mut self) {
        PLANTED.set(self.before);
    }
}
