//! Planted bugs in listings, TTLs, counters, registers, watches, digest reads, bulk inserts and direct reads.

use starling_check::invariants::Invariant::{
    Counters, DurableOutputs, DurableReads, Expiry, HonestAnswers, Inserts, ListedKeys, NoLostWrite,
    Preconditions, Registers, RegularReads, Watches,
};

use super::OWN;
use crate::planted::profiles;

entries! {
    ListingOfOneReplica {
        name: "a listing returns the keys of a single replica",
        seen_in: OWN,
        profile: profiles::LISTINGS,
        checkers: &[ListedKeys],
        budget: 50,
    }
    ReverseListingEndsLast {
        name: "a reverse listing ends at the smallest end of the replicas' pages, as an ascending one does",
        seen_in: OWN,
        profile: profiles::SHORT_LISTINGS,
        checkers: &[ListedKeys],
        budget: 50,
    }
    ListingBehindAPage {
        name: "a listing continues past the end of a replica's page, although that replica has more keys",
        seen_in: OWN,
        profile: profiles::SHORT_LISTINGS,
        checkers: &[ListedKeys],
        budget: 50,
    }
    IndexNotReplayed {
        name: "log replay does not update the key index",
        seen_in: OWN,
        profile: profiles::LISTINGS_AFTER_CRASHES,
        checkers: &[ListedKeys],
        budget: 200,
    }
    ExpiriesNotMerged {
        name: "a merge keeps a value but drops its expiry time",
        seen_in: OWN,
        profile: profiles::EXPIRATIONS,
        checkers: &[Expiry],
        budget: 50,
    }
    CollectedBeforeExpiry {
        name: "a value with a TTL is garbage-collected before it expires",
        seen_in: OWN,
        profile: profiles::EXPIRATIONS,
        checkers: &[Expiry],
        budget: 100,
    }
    IncrementsForgotten {
        name: "a restarted node treats a retried increment as a new one",
        seen_in: OWN,
        profile: profiles::INCREMENTS,
        checkers: &[Counters],
        budget: 200,
    }
    IncrementsAskedTwice {
        name: "an increment is forwarded to a second replica while the first may still execute it",
        seen_in: OWN,
        profile: profiles::INCREMENTS,
        checkers: &[Counters],
        budget: 200,
    }
    OnePartialSumForAll {
        name: "a replica adds to another replica's partial sum",
        seen_in: OWN,
        profile: profiles::INCREMENTS,
        checkers: &[Counters],
        budget: 100,
    }
    IncrementsToTheDead {
        name: "a replica acknowledges increments of a deleted counter",
        seen_in: OWN,
        profile: profiles::INCREMENTS_TO_LATE_REPLICAS,
        checkers: &[Counters],
        budget: 400,
    }
    ConditionalWritesRepeated {
        name: "a retried conditional write has its condition evaluated again",
        seen_in: OWN,
        profile: profiles::REGISTERS,
        checkers: &[Registers],
        budget: 200,
    }
    FastAcceptBeforeThePromiseIsDurable {
        name: "a fast accept leaves before the proposer's promise is durable",
        seen_in: OWN,
        profile: profiles::YOUNG_REGISTERS,
        checkers: &[DurableOutputs],
        budget: 10,
    }
    FastStateStoredBeforeAVote {
        name: "a proposer stores the state of its fast accept before any vote",
        seen_in: OWN,
        profile: profiles::YOUNG_REGISTERS,
        checkers: &[Preconditions, Registers],
        budget: 20,
    }
    FastBallotReused {
        name: "a refused fast accept is followed by a prepare at the same ballot",
        seen_in: OWN,
        profile: profiles::REGISTERS_WITH_LATE_VOTES,
        checkers: &[Preconditions],
        budget: 20,
    }
    FastAcceptUnchecked {
        name: "a replica votes for a fast accept whatever its record holds",
        seen_in: OWN,
        profile: profiles::REGISTERS_WITH_LATE_VOTES,
        checkers: &[Registers],
        budget: 200,
    }
    FastAcceptOfAnyDigest {
        name: "a replica votes for a fast accept that carries a different slot digest",
        seen_in: OWN,
        profile: profiles::REGISTERS_ON_LOST_DISKS,
        checkers: &[Preconditions],
        budget: 200,
    }
    UnsyncedStatesCopied {
        name: "repair copies a register's state before it is durable",
        seen_in: OWN,
        profile: profiles::REPAIRED_REGISTERS,
        checkers: &[DurableOutputs],
        budget: 200,
    }
    VotesAgainstPromises {
        name: "votes for a ballot count although the replicas have promised a higher one",
        seen_in: OWN,
        profile: profiles::REGISTERS_WITH_LATE_VOTES,
        checkers: &[Registers],
        budget: 200,
    }
    UnsettledStatesShown {
        name: "a read returns a register state that has not been chosen",
        seen_in: OWN,
        profile: profiles::REGISTERS,
        checkers: &[Registers],
        budget: 200,
    }
    BallotsBeginAnew {
        name: "a register's ballots start over after tombstone GC",
        seen_in: OWN,
        profile: profiles::COLLECTED_REGISTERS,
        checkers: &[Registers],
        budget: 400,
    }
    PlainWritesOfRegisters {
        name: "replicas acknowledge plain writes after they have promised a ballot",
        seen_in: OWN,
        profile: profiles::YOUNG_REGISTERS,
        checkers: &[Registers],
        budget: 400,
    }
    RefusedByOlderStates {
        name: "a conditional write is rejected based on a state that another node has already changed",
        seen_in: OWN,
        profile: profiles::REGISTERS_WITH_LATE_VOTES,
        checkers: &[Registers],
        budget: 400,
    }
    ContextOfLaterStates {
        name: "a retried conditional write returns the context of later writes",
        seen_in: OWN,
        profile: profiles::REGISTERS_WITH_RETRIES,
        checkers: &[Registers],
        budget: 1_000,
    }
    RegistersBeginWithoutMarks {
        name: "a new register forgets the key's earlier plain writes, so their retries are applied again",
        seen_in: OWN,
        profile: profiles::REGISTERS_WITH_RETRIES,
        checkers: &[Registers],
        budget: 400,
    }
    WatchComparesWithPresent {
        name: "a watch compares changes with the replicas' current records, not those at its cursor",
        seen_in: OWN,
        profile: profiles::WATCHES,
        checkers: &[Watches],
        budget: 20,
    }
    WatchIgnoresGaps {
        name: "a watch ignores gaps in the replicas' change histories",
        seen_in: OWN,
        profile: profiles::SHORT_HISTORIES,
        checkers: &[Watches],
        budget: 50,
    }
    WatchDeliversUnordered {
        name: "a watch delivers every state whose context has an unseen write",
        seen_in: OWN,
        profile: profiles::WATCHED_CONFLICTS,
        checkers: &[Watches],
        budget: 100,
    }
    WatchShowsProposals {
        name: "a watch reports register states that only a minority has accepted",
        seen_in: OWN,
        profile: profiles::WATCHED_REGISTERS,
        checkers: &[Watches],
        budget: 100,
    }
    ExpiredKeysListed {
        name: "a listing includes expired keys",
        seen_in: OWN,
        profile: profiles::LISTED_FEATURES,
        checkers: &[ListedKeys],
        budget: 20,
    }
    CountersUnlisted {
        name: "a listing omits counters",
        seen_in: OWN,
        profile: profiles::LISTED_FEATURES,
        checkers: &[ListedKeys],
        budget: 20,
    }
    DeletedRegistersListed {
        name: "a listing includes deleted registers",
        seen_in: OWN,
        profile: profiles::LISTED_FEATURES,
        checkers: &[ListedKeys],
        budget: 20,
    }
    WatchIgnoresExpiry {
        name: "a watch sets no expiry timers",
        seen_in: OWN,
        profile: profiles::WATCHED_EXPIRATIONS,
        checkers: &[Watches],
        budget: 20,
    }
    AnyRecordIsEqual {
        name: "a replica confirms the coordinator's record without comparing hashes",
        seen_in: OWN,
        profile: profiles::CONFLICTS,
        checkers: &[RegularReads],
        budget: 50,
    }
    InsertAsksOneReplica {
        name: "a bulk insert treats a key as new although only the coordinator is missing it",
        seen_in: OWN,
        profile: profiles::INSERTS,
        checkers: &[Inserts],
        budget: 50,
    }
    InsertCountsRefusals {
        name: "a replica's reply to a bulk insert also acknowledges the records that it rejected",
        seen_in: OWN,
        profile: profiles::INSERTS_ON_FULL_DISKS,
        checkers: &[HonestAnswers],
        budget: 50,
    }
    DirectRepliesNotCompared {
        name: "a client does not compare the hashes in a direct read",
        seen_in: OWN,
        profile: profiles::DIRECT_READS,
        checkers: &[RegularReads, NoLostWrite, DurableReads],
        budget: 20,
    }
    UnreadableReadDirectly {
        name: "a replica that is not readable serves a direct read",
        seen_in: OWN,
        profile: profiles::DIRECT_READS_OF_LOST_DISKS,
        checkers: &[RegularReads, NoLostWrite, DurableReads],
        budget: 200,
    }
    StrangersReadDirectly {
        name: "a node serves a direct read for a slot that it is not a replica of",
        seen_in: OWN,
        profile: profiles::DIRECT_READS,
        checkers: &[RegularReads, NoLostWrite, DurableReads],
        budget: 20,
    }
    JointSlotsReadDirectly {
        name: "in the joint stage, a direct read uses only the old replicas",
        seen_in: OWN,
        profile: profiles::DIRECT_READS_IN_RING_CHANGES,
        checkers: &[RegularReads, NoLostWrite, DurableReads],
        budget: 100,
    }
}
