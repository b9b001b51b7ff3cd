//! Planted bugs in transactions, consistent reads and backups. Each removes one rule of the protocol.

use starling_check::invariants::Invariant::Transactions;

use super::OWN;
use crate::planted::profiles;

entries! {
    LocksIgnoreRevisions {
        name: "a lock is granted although the key has changed since it was read",
        seen_in: OWN,
        profile: profiles::TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    ReadsValidatedBeforeLocking {
        name: "a transaction rereads its keys before it has all its locks",
        seen_in: OWN,
        profile: profiles::TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    RevisionsNotCompared {
        name: "a second pass looks only for locks, not for changed revisions",
        seen_in: OWN,
        profile: profiles::TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    PeeksIgnoreLocks {
        name: "a pass does not report a lock",
        seen_in: OWN,
        profile: profiles::TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    CommitsWithoutLocks {
        name: "a commit succeeds although a node has aborted the transaction",
        seen_in: OWN,
        profile: profiles::TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    CommitsLeaveNoMark {
        name: "the retry of a settled commit is refused, so the transaction runs again",
        seen_in: OWN,
        profile: profiles::LOSSY_TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    ReadersSkipTheCommit {
        name: "a transaction that writes nothing does not check that it still has its locks",
        seen_in: OWN,
        profile: profiles::LOSSY_TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    UnknownCommitsDiscarded {
        name: "after an unknown commit, the client discards the secondaries without asking the primary",
        seen_in: OWN,
        profile: profiles::LOSSY_TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    RepetitionsApplied {
        name: "a repetition with an idempotency key applies its own secondaries",
        seen_in: OWN,
        profile: profiles::TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    RepetitionsChooseTheirPrimary {
        name: "repetitions with an idempotency key commit on different primaries",
        seen_in: OWN,
        profile: profiles::TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    SecondariesDiscardedFirst {
        name: "a node discards a secondary without aborting its primary",
        seen_in: OWN,
        profile: profiles::TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    AbortsRemoveDecisions {
        name: "an abort removes the decision of a committed transaction",
        seen_in: OWN,
        profile: profiles::TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    ReleasesIgnoreDots {
        name: "a release removes the lock of another transaction",
        seen_in: OWN,
        profile: profiles::LOSSY_TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    DecisionsForgottenEarly {
        name: "a decision is removed before the releases of its secondaries are confirmed",
        seen_in: OWN,
        profile: profiles::LOSSY_TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    GetsIgnoreLocks {
        name: "a get returns the value under a lock",
        seen_in: OWN,
        profile: profiles::TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    GetsWaitOnce {
        name: "a get returns the value under a lock that it has found twice",
        seen_in: OWN,
        profile: profiles::TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    WritesIgnoreLocks {
        name: "a write to one key does not wait for a lock",
        seen_in: OWN,
        profile: profiles::TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    LocksAwaitedInAnyOrder {
        name: "a transaction waits for locks in descending key order",
        seen_in: OWN,
        profile: profiles::TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    AllLocksWait {
        name: "a transaction waits for every lock, whatever the order of its keys",
        seen_in: OWN,
        profile: profiles::TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    BusyKeyAfterThePasses {
        name: "a consistent read does not check the other keys after its get of a busy one",
        seen_in: OWN,
        profile: profiles::TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    SeveralBusyKeysGot {
        name: "a consistent read gets several busy keys one by one",
        seen_in: OWN,
        profile: profiles::TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    WritesRemoveDecisions {
        name: "a write to one key removes a decision",
        seen_in: OWN,
        profile: profiles::TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    LocksReplaceDecisions {
        name: "a lock replaces the decision of another transaction",
        seen_in: OWN,
        profile: profiles::TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    LocksClearStagedWrites {
        name: "a late attempt of a lock drops the write that was staged since",
        seen_in: OWN,
        profile: profiles::TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    LockDotsRecur {
        name: "a late attempt of a lock takes it again, with the same dot",
        seen_in: OWN,
        profile: profiles::TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    GcIgnoresLocks {
        name: "tombstone GC removes a key that has a lock or a decision",
        seen_in: OWN,
        profile: profiles::TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    RevisionsIgnoreGc {
        name: "a key has the same revision before its first write and after tombstone GC",
        seen_in: OWN,
        profile: profiles::TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    RecentChangesUnnoticed {
        name: "a consistent read makes only one pass, although a key has changed since it began",
        seen_in: OWN,
        profile: profiles::SPREAD_TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    ListingsOmitTombstones {
        name: "a consistent listing omits a key that is deleted during it",
        seen_in: OWN,
        profile: profiles::PAGED_TRANSACTIONS,
        checkers: &[Transactions],
        budget: 1_000,
    }
    CursorAfterTheScan {
        name: "a backup ignores the transactions that commit during its scan",
        seen_in: OWN,
        profile: profiles::TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    NoPollAfterRereads {
        name: "a backup ignores the transactions that commit during its rereads",
        seen_in: OWN,
        profile: profiles::TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    PollsReportOnlyPrimaries {
        name: "a backup reads only the primary of a transaction again",
        seen_in: OWN,
        profile: profiles::TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
    PollsSkipOtherPrefixes {
        name: "a backup ignores a transaction whose primary is outside its prefix",
        seen_in: OWN,
        profile: profiles::TRANSACTIONS,
        checkers: &[Transactions],
        budget: 200,
    }
}
