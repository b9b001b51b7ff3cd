//! Checks that each planted bug is found by one of its checkers within its budget of seeds, and that nothing
//! is found without the bug.
//!
//! `cargo test --lib planted` searches for each bug once.
//! `STARLING_BANK=full cargo test --lib planted -- --nocapture` searches from [`STARTS`] starting seeds, and
//! prints how many seeds each search took.

use std::time::Duration;

use starling_check::invariants::Invariant;
use starling_core::ring::replicas::Replicas;

use super::super::options::Options;
use super::super::report::Report;
use super::super::run_checked;
use super::catalog::{Entry, all, entry};
use super::profiles::Profile;
use super::{PlantMode, Planted};

/// The number of starting seeds in a full run.
const STARTS: u64 = 10;

/// The distance between starting seeds. It exceeds every budget, so searches do not overlap.
const START_DISTANCE: u64 = 1_000_000;

struct Find {
    /// How many seeds it took.
    seeds: u64,
    invariant: Invariant,
}

/// Runs one seed with a bug's profile.
fn try_seed(planting: PlantMode, profile: &Profile, seed: u64) -> Report {
    run_checked(&Options {
        planted: Some(planting),
        nodes: profile.nodes,
        replicas: Replicas::new(profile.replicas).ok(),
        clients: profile.client_count,
        keys: profile.keys,
        duration: Duration::from_secs(profile.seconds),
        ..Options::new(seed)
    })
}

/// Searches for a bug, starting at seed `first`. Checks that the seed that exposes it passes without the bug.
fn search(entry: &Entry, first: u64) -> Find {
    for seeds in 1..=entry.budget {
        let seed = first + seeds - 1;
        let Some(found) =
            try_seed(PlantMode::Favoured(entry.bug), &entry.profile, seed).violations.into_iter().next()
        else {
            continue;
        };
        assert!(entry.checkers.contains(&found.invariant), "{:?}, seed {seed}: {found}", entry.bug);
        assert_clean(entry, seed);
        println!("{:?} was found after {seeds} seeds, with seed {seed}: {found}", entry.bug);
        return Find { seeds, invariant: found.invariant };
    }
    panic!("{:?} was not found within {} seeds, starting at seed {first}", entry.bug, entry.budget);
}

fn assert_clean(entry: &Entry, seed: u64) {
    let control = try_seed(PlantMode::Control(entry.bug), &entry.profile, seed);
    let what = control.violations.first().map(ToString::to_string).unwrap_or_default();
    assert!(what.is_empty(), "seed {seed} violates an invariant even without {:?}: {what}", entry.bug);
}

/// Starting seeds for the default run, for bugs that take long to find from seed 0. If a protocol change
/// means that the seed no longer exposes the bug, the search continues from there.
const FIRST_SEEDS: &[(Planted, u64)] = &[
    (Planted::ContextOfLaterStates, 1071),
    (Planted::OneSynchronisedReplica, 435),
    (Planted::RebuildOfOnePage, 1158),
    (Planted::HintsBeforeTheScan, 490),
    (Planted::ReadBeforeDurable, 192),
    (Planted::AtomicInNameOnly, 223),
    (Planted::IncrementsToTheDead, 480),
    (Planted::ReadableBeforeRebuild, 301),
    (Planted::IncrementsAskedTwice, 212),
    (Planted::JointWritesAskOldReplicas, 122),
    (Planted::RefusedByOlderStates, 406),
    (Planted::UnsettledStatesShown, 124),
    (Planted::RegistersBeginWithoutMarks, 144),
    (Planted::IncrementsForgotten, 96),
    (Planted::SumsOutliveACrash, 57),
    (Planted::LostAsAbsent, 37),
    (Planted::SumsKeepTheirVersions, 97),
    (Planted::GcDuringChanges, 138),
    (Planted::LeftWithoutHandingOver, 84),
    (Planted::ProgressOfAnyVersion, 93),
    (Planted::NewReplicasUnsynchronised, 32),
    (Planted::OnePartialSumForAll, 29),
    (Planted::JointQuorumOfNewReplicas, 23),
    (Planted::SilentVotes, 27),
    (Planted::RetryIsANewPut, 36),
    (Planted::PutCoordinatedTwice, 51),
    (Planted::SilentAcks, 19),
    (Planted::LateMeetsRecreated, 14),
    (Planted::ActorSurvives, 10),
    (Planted::AcksOfAnyDigest, 16),
    (Planted::FlushMerges, 9),
    (Planted::LargerPartialSumWins, 14),
    (Planted::AnyDigestServed, 13),
    (Planted::SumsExpireWithNumbers, 5),
    (Planted::JointSlotsReadDirectly, 10),
    (Planted::HintsAreNoObstacle, 11),
    (Planted::ActorInTheBackup, 7),
    (Planted::FencedLivesOn, 5),
    (Planted::HintScanOfOnePage, 3),
    (Planted::JointReadsAskOldReplicas, 5),
    (Planted::JointQuorumOfOldSize, 1),
    (Planted::SurvivorsUnsynchronised, 8),
    (Planted::RemainingUnsynchronised, 1),
    (Planted::LimitOnRepairs, 4),
    (Planted::GcWithoutAll, 4),
    (Planted::UnreadableReadDirectly, 3),
    (Planted::VersionIgnoresSiblings, 17),
    (Planted::AttemptsAfterGc, 39),
    (Planted::WatchDeliversUnordered, 16),
];

fn hunt(bug: Planted) {
    let entry = entry(bug);
    // In either mode, first check that the profile alone causes no violation.
    if std::env::var_os("STARLING_BANK").is_none_or(|value| value != "full") {
        assert_clean(entry, START_DISTANCE);
        search(entry, FIRST_SEEDS.iter().find(|(slow, _)| *slow == bug).map_or(0, |(_, first)| *first));
        return;
    }
    (1..=STARTS).for_each(|seed| assert_clean(entry, seed));
    let mut finds: Vec<Find> = (0..STARTS).map(|start| search(entry, start * START_DISTANCE)).collect();
    finds.sort_by_key(|find| find.seeds);
    let (median, worst) = (finds[finds.len() / 2].seeds, finds[finds.len() - 1].seeds);
    let mut checkers: Vec<u8> = finds.iter().map(|find| find.invariant.number()).collect();
    checkers.sort_unstable();
    checkers.dedup();
    println!("{bug:?}: found by {checkers:?}, median {median}, worst {worst}");
}

/// Generates one test per bug, so that the searches run in parallel.
macro_rules! hunts {
    ($($name:ident: $bug:ident,)*) => {
        $(#[test] fn $name() { hunt(Planted::$bug); })*

        #[test]
        fn every_planted_bug_has_a_test() {
            let looked_for = [$(Planted::$bug),*];
            let catalog: Vec<Planted> = all().map(|entry| entry.bug).collect();
            assert_eq!(looked_for[..], catalog[..]);
        }
    };
}

hunts! {
    actor_reused_after_restart: ActorSurvives,
    actor_reused_after_backup_restore: ActorInTheBackup,
    write_replicated_without_merged_record: BareWrite,
    write_acknowledged_before_sync: DurableBeforeTheSync,
    read_returns_unsynced_data: ReadBeforeDurable,
    hint_counts_towards_strict_quorum: HintForStrict,
    hint_dropped_after_one_attempt: HintTriedOnce,
    put_coordinated_twice: PutCoordinatedTwice,
    retry_creates_sibling: RetryIsANewPut,
    unknown_outcome_reported_as_not_applied: UnknownAsNotApplied,
    hash_tree_stale_after_crash: SumsOutliveACrash,
    sibling_limit_applied_to_repairs: LimitOnRepairs,
    future_timestamp_rejected: FutureRefused,
    two_puts_share_a_dot: OneDotForTwoPuts,
    value_with_duplicate_dot_dropped: EqualDotsDropped,
    no_gossip_to_down_members: DeadForgotten,
    incarnation_not_raised_on_restart: IncarnationStays,
    gossip_trusted_for_reachability: HearsayRoutes,
    merge_uses_last_write_wins: LaterClockWins,
    put_context_covers_unseen_siblings: ContextOfSiblings,
    context_of_another_key_accepted: ContextOfAnotherKey,
    forged_context_accepted: ForgedContext,
    outcome_taken_from_last_attempt: LastAttemptDecides,
    lost_record_reported_as_absent: LostAsAbsent,
    actor_clock_goes_backwards: ClockFollowsTheWall,
    acknowledgement_not_checked: AckUnchecked,
    forwarding_loop: ForwardedAgain,
    non_replica_replies: StrangersAnswer,
    logged_write_reported_as_not_applied: LoggedAsNotApplied,
    atomic_read_returns_before_write_back: AtomicInNameOnly,
    tombstone_gc_while_replica_is_down: GcWithoutAll,
    tombstone_gc_ignores_hints: HintsAreNoObstacle,
    delayed_record_merged_into_recreated_key: LateMeetsRecreated,
    delayed_repair_accepted_after_tombstone_gc: LateAccepted,
    flush_merges_instead_of_replacing: FlushMerges,
    log_truncated_at_corrupt_entry: LogCutInTheMiddle,
    actor_kept_after_data_loss: ActorKept,
    unreadable_replica_serves_reads: UnreadableAnswers,
    replica_readable_before_rebuild: ReadableBeforeRebuild,
    stale_backup_not_detected: BackupsUnnoticed,
    acknowledgement_omits_log_position: SilentAcks,
    original_mistaken_for_its_clone: AskersRemembered,
    retry_executed_after_tombstone_gc: AttemptsAfterGc,
    contexts_keep_retired_actors: ContextsKept,
    record_size_not_limited: RecordsUnbounded,
    hints_accepted_before_hint_scan: HintsBeforeTheScan,
    rebuild_stops_after_first_page: RebuildOfOnePage,
    anti_entropy_stops_after_first_page: SessionOfOnePage,
    hint_scan_stops_after_first_page: HintScanOfOnePage,
    hint_holders_never_removed: HoldersKept,
    disk_reply_dropped: RepliesDropped,
    response_lists_replicas_that_did_not_acknowledge: AcksNameEverybody,
    response_lists_hint_holder_that_did_not_acknowledge: HintedWhenAsked,
    placement_ignores_zones: ZonesUntold,
    node_time_uses_mean_instead_of_median: ClocksAveraged,
    fenced_process_keeps_running: FencedLivesOn,
    member_leaves_before_handoff: LeftWithoutHandingOver,
    reads_move_to_unsynchronised_replica: NewReplicasUnsynchronised,
    write_quorum_only_in_new_ring: JointQuorumOfNewReplicas,
    record_removed_before_all_replicas_confirm: SilentReplicasHold,
    joint_write_uses_only_old_replicas: JointWritesAskOldReplicas,
    joint_read_uses_only_old_replicas: JointReadsAskOldReplicas,
    remaining_member_skips_synchronisation: SurvivorsUnsynchronised,
    progress_counted_for_wrong_ring_version: ProgressOfAnyVersion,
    ring_change_ends_after_one_replica_synchronises: OneSynchronisedReplica,
    stale_copy_votes_on_ring_change: OldCopiesChangeTheRing,
    vote_omits_log_position: SilentVotes,
    tombstone_gc_during_ring_change: GcDuringChanges,
    request_with_wrong_slot_digest_served: AnyDigestServed,
    acknowledgement_with_old_slot_digest_counted: AcksOfAnyDigest,
    slot_copied_despite_different_ring_digest: AnyDigestCopied,
    joint_write_uses_one_majority_of_both_sets: JointQuorumOfUnion,
    joint_write_uses_old_quorum_size: JointQuorumOfOldSize,
    remaining_replicas_skip_synchronisation: RemainingUnsynchronised,
    listing_uses_one_replica: ListingOfOneReplica,
    listing_continues_past_replica_page: ListingBehindAPage,
    log_replay_skips_key_index: IndexNotReplayed,
    merge_drops_expiry: ExpiriesNotMerged,
    value_collected_before_expiry: CollectedBeforeExpiry,
    retried_increment_reapplied_after_restart: IncrementsForgotten,
    increment_forwarded_twice: IncrementsAskedTwice,
    partial_sum_shared_between_replicas: OnePartialSumForAll,
    increment_of_deleted_counter_acknowledged: IncrementsToTheDead,
    retried_cas_evaluated_twice: ConditionalWritesRepeated,
    vote_counted_despite_higher_promise: VotesAgainstPromises,
    read_returns_unchosen_register_state: UnsettledStatesShown,
    ballots_restart_after_tombstone_gc: BallotsBeginAnew,
    plain_write_acknowledged_after_promise: PlainWritesOfRegisters,
    cas_rejected_on_stale_state: RefusedByOlderStates,
    retried_cas_returns_later_context: ContextOfLaterStates,
    new_register_forgets_plain_writes: RegistersBeginWithoutMarks,
    watch_compares_with_current_records: WatchComparesWithPresent,
    watch_ignores_gaps: WatchIgnoresGaps,
    watch_delivers_out_of_order: WatchDeliversUnordered,
    watch_reports_unchosen_register_state: WatchShowsProposals,
    listing_includes_expired_keys: ExpiredKeysListed,
    listing_omits_counters: CountersUnlisted,
    listing_includes_deleted_registers: DeletedRegistersListed,
    watch_ignores_expiry: WatchIgnoresExpiry,
    replica_confirms_without_comparing_hashes: AnyRecordIsEqual,
    bulk_insert_checks_only_coordinator: InsertAsksOneReplica,
    bulk_insert_acknowledges_rejected_records: InsertCountsRefusals,
    direct_read_hashes_not_compared: DirectRepliesNotCompared,
    unreadable_replica_serves_direct_read: UnreadableReadDirectly,
    non_replica_serves_direct_read: StrangersReadDirectly,
    direct_read_in_joint_stage: JointSlotsReadDirectly,
    merge_loses_decrement: LargerPartialSumWins,
    value_collected_with_expired_sibling: CollectedWithExpiredSibling,
    put_inherits_sibling_expiry: ExpiryInherited,
    increments_expire_with_base_value: SumsExpireWithNumbers,
    new_register_drops_expiry: RegistersBeginWithoutExpiries,
    cas_on_version_overwrites_siblings: VersionIgnoresSiblings,
    cas_on_version_overwrites_increment: SumsKeepTheirVersions,
    listing_omits_negative_counters: NegativeCountersUnlisted,
}

#[test]
fn budgets_are_within_the_documented_limit() {
    let mut budgets: Vec<u64> = all().map(|entry| entry.budget).collect();
    budgets.sort_unstable();
    assert!(budgets[budgets.len() - 1] <= 2_000);
    assert!(budgets[budgets.len() / 2] <= 200);
}

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/planted-bugs.md");

const INTRODUCTION: &str = "\
# List of planted bugs

<!-- Generated from src/sim/planted/catalog.rs by `STARLING_BLESS=1 cargo test --lib planted::tests::reference`. -->

The simulator must find each of these [planted bugs](../contributing/planted-bugs.md) within its *budget* of seeds. The
*profile* is the cluster, faults and workload of that search, and *found by* lists the
[invariants](../contributing/checkers.md#invariants) whose violation counts as finding the bug.

| # | planted bug | seen in | profile | found by | budget |
| --- | --- | --- | --- | --- | --- |
";

#[test]
fn reference_page_is_current() {
    let mut page = INTRODUCTION.to_owned();
    for Entry { number, name, seen_in, profile, checkers, budget, .. } in all() {
        let checkers = Vec::from_iter(checkers.iter().map(|checker| checker.number().to_string())).join(", ");
        page +=
            &format!("| {number} | {name} | {seen_in} | {} | {checkers} | {budget} |\n", profile.description);
    }
    if std::env::var_os("STARLING_BLESS").is_some() {
        std::fs::write(PAGE, &page).unwrap();
    }
    assert!(std::fs::read_to_string(PAGE).unwrap() == page, "STARLING_BLESS=1 regenerates {PAGE}");
}
