//! Checks that each planted bug is found by one of its checkers within its budget of seeds, and that nothing
//! is found without the bug.
//!
//! `cargo test --lib planted` searches for each bug once.
//! `STARLING_BANK=full cargo test --lib planted -- --nocapture` searches from [`STARTS`] starting seeds, and
//! prints the table for `docs/planted-bugs.md`.

use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

use super::super::options::Options;
use super::super::report::Report;
use super::super::run_checked;
use super::catalog::{Entry, all, entry};
use super::profiles::Profile;
use super::{PlantMode, Planted};
use crate::check::invariants::Invariant;
use crate::protocol::ring::replicas::Replicas;

/// The number of starting seeds in a full run.
const STARTS: u64 = 10;

/// The distance between starting seeds. It exceeds every budget, so searches do not overlap.
const START_DISTANCE: u64 = 1_000_000;

/// The measurements of a full run.
static MEASURED: Mutex<BTreeMap<Planted, Measured>> = Mutex::new(BTreeMap::new());

struct Measured {
    median: u64,
    worst: u64,
    checkers: Vec<u8>,
}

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
    (Planted::VotelessCounted, 890),
    (Planted::ContextOfLaterStates, 588),
    (Planted::OneSynchronisedOwner, 435),
    (Planted::RefillOfOnePage, 374),
    (Planted::HintsBeforeTheScan, 302),
    (Planted::ReadBeforeDurable, 160),
    (Planted::AtomicInNameOnly, 159),
    (Planted::AdditionsToTheDead, 132),
    (Planted::AdditionsAskedTwice, 113),
    (Planted::JointWritesAskOldOwners, 105),
    (Planted::RefusedByOlderStates, 93),
    (Planted::UnsettledStatesShown, 76),
    (Planted::RegistersBeginWithoutMarks, 74),
    (Planted::AdditionsForgotten, 73),
    (Planted::SumsOutliveACrash, 57),
    (Planted::LostAsAbsent, 37),
    (Planted::SumsKeepTheirVersions, 37),
    (Planted::ReapsDuringChanges, 35),
    (Planted::LeftWithoutHandingOver, 35),
    (Planted::ProgressOfAnyVersion, 27),
    (Planted::NewOwnersUnsynchronised, 23),
    (Planted::OneSubtotalForAll, 19),
    (Planted::JointQuorumOfNewOwners, 16),
    (Planted::SilentVotes, 14),
    (Planted::RetryIsANewPut, 14),
    (Planted::PutCoordinatedTwice, 13),
    (Planted::LateMeetsRecreated, 10),
    (Planted::ActorSurvives, 10),
    (Planted::FeedMerges, 9),
    (Planted::LargerSubtotalWins, 9),
    (Planted::AnyDigestServed, 8),
    (Planted::SumsExpireWithNumbers, 5),
    (Planted::JointSlotsReadDirectly, 7),
    (Planted::HintsAreNoObstacle, 4),
    (Planted::ActorInTheBackup, 3),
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
    let mut measured = MEASURED.lock().unwrap();
    measured.insert(bug, Measured { median, worst, checkers });
    if measured.len() == all().count() {
        print_table(&measured);
    }
}

fn print_table(measured: &BTreeMap<Planted, Measured>) {
    println!("\n| # | planted bug | seen in | profile | found by | median | worst | budget |");
    println!("| --- | --- | --- | --- | --- | --- | --- | --- |");
    let mut medians = Vec::new();
    for entry in all() {
        let Some(Measured { median, worst, checkers }) = measured.get(&entry.bug) else { continue };
        medians.push(*median);
        let checkers: Vec<String> = checkers.iter().map(ToString::to_string).collect();
        let Entry { number, name, seen_in, profile, budget, .. } = entry;
        let checkers = checkers.join(", ");
        println!(
            "| {number} | {name} | {seen_in} | {} | {checkers} | {median} | {worst} | {budget} |",
            profile.description
        );
    }
    medians.sort_unstable();
    println!("\nThe median across all bugs is {} seeds.", medians[medians.len() / 2]);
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
    an_actor_that_survives: ActorSurvives,
    an_actor_in_a_backup: ActorInTheBackup,
    a_bare_write: BareWrite,
    a_disk_that_lies: DurableBeforeTheSync,
    a_read_before_it_is_durable: ReadBeforeDurable,
    a_hint_for_a_strict_quorum: HintForStrict,
    a_hint_that_is_tried_once: HintTriedOnce,
    a_put_that_is_coordinated_twice: PutCoordinatedTwice,
    a_retry_that_is_a_new_put: RetryIsANewPut,
    an_unknown_outcome_as_not_applied: UnknownAsNotApplied,
    sums_that_outlive_a_crash: SumsOutliveACrash,
    a_limit_on_repairs: LimitOnRepairs,
    a_future_that_is_refused: FutureRefused,
    one_dot_for_two_puts: OneDotForTwoPuts,
    equal_dots_that_are_dropped: EqualDotsDropped,
    the_dead_who_are_forgotten: DeadForgotten,
    an_incarnation_that_stays: IncarnationStays,
    hearsay_that_routes: HearsayRoutes,
    a_later_clock_that_wins: LaterClockWins,
    a_context_that_covers_siblings: ContextOfSiblings,
    a_context_of_another_key: ContextOfAnotherKey,
    a_forged_context: ForgedContext,
    a_last_attempt_that_decides: LastAttemptDecides,
    a_lost_record_as_absent: LostAsAbsent,
    a_clock_that_follows_the_wall: ClockFollowsTheWall,
    an_unchecked_acknowledgement: AckUnchecked,
    a_circle_of_forwards: ForwardedAgain,
    strangers_that_answer: StrangersAnswer,
    a_logged_write_as_not_applied: LoggedAsNotApplied,
    an_atomic_read_in_name_only: AtomicInNameOnly,
    a_reap_without_all: ReapWithoutAll,
    a_reap_despite_hints: HintsAreNoObstacle,
    a_late_record_for_a_new_key: LateMeetsRecreated,
    a_late_record_after_a_reap: LateAccepted,
    a_feed_that_merges: FeedMerges,
    a_log_that_is_cut: LogCutInTheMiddle,
    an_actor_that_is_kept: ActorKept,
    the_voteless_who_answer: VotelessAnswers,
    a_vote_before_the_refill: VoteBeforeTheRefill,
    a_copy_that_nobody_notices: BackupsUnnoticed,
    an_acknowledgement_that_says_nothing_more: SilentAcks,
    a_memory_of_who_asked: AskersRemembered,
    an_attempt_after_the_reap: AttemptsAfterTheReap,
    contexts_that_are_kept: ContextsKept,
    records_without_a_bound: RecordsUnbounded,
    hints_before_the_count: HintsBeforeTheScan,
    a_refill_of_one_page: RefillOfOnePage,
    an_exchange_of_one_page: ExchangeOfOnePage,
    a_recount_of_one_page: HintScanOfOnePage,
    holders_that_are_kept: HoldersKept,
    a_disk_that_does_not_reply: RepliesDropped,
    an_answer_that_names_everybody: AcksNameEverybody,
    an_answer_that_names_who_was_asked: HintedWhenAsked,
    the_voteless_who_are_counted: VotelessCounted,
    zones_that_nobody_is_told_of: ZonesUntold,
    clocks_that_are_averaged: ClocksAveraged,
    a_process_that_outlives_its_node: FencedLivesOn,
    a_member_that_leaves_too_soon: LeftWithoutHandingOver,
    reads_that_move_too_soon: NewOwnersUnsynchronised,
    a_quorum_in_the_new_ring_only: JointQuorumOfNewOwners,
    owners_that_say_nothing: SilentOwnersHold,
    joint_writes_to_old_owners: JointWritesAskOldOwners,
    joint_reads_from_old_owners: JointReadsAskOldOwners,
    survivors_that_do_not_synchronise: SurvivorsUnsynchronised,
    progress_of_another_version: ProgressOfAnyVersion,
    one_synchronised_owner: OneSynchronisedOwner,
    an_old_copy_that_votes: OldCopiesChangeTheRing,
    a_vote_that_says_nothing_more: SilentVotes,
    a_reap_during_a_change: ReapsDuringChanges,
    requests_under_another_digest: AnyDigestServed,
    acknowledgements_under_another_digest: AcksOfAnyDigest,
    copies_under_another_digest: AnyDigestCopied,
    a_listing_of_one_owner: ListingOfOneOwner,
    a_listing_behind_a_page: ListingBehindAPage,
    an_index_that_is_not_replayed: IndexNotReplayed,
    an_expiry_that_is_not_merged: ExpiriesNotMerged,
    a_reap_before_the_expiry: ReapedBeforeExpiry,
    an_addition_that_is_forgotten: AdditionsForgotten,
    an_addition_that_is_passed_on_twice: AdditionsAskedTwice,
    one_subtotal_for_all: OneSubtotalForAll,
    additions_to_the_dead: AdditionsToTheDead,
    a_conditional_write_that_is_judged_twice: ConditionalWritesRepeated,
    a_vote_against_a_promise: VotesAgainstPromises,
    a_state_that_is_not_chosen: UnsettledStatesShown,
    a_ballot_that_begins_anew: BallotsBeginAnew,
    a_plain_write_of_a_register: PlainWritesOfRegisters,
    a_refusal_by_an_older_state: RefusedByOlderStates,
    a_context_of_later_states: ContextOfLaterStates,
    a_register_without_marks: RegistersBeginWithoutMarks,
    a_watch_that_compares_with_the_present: WatchComparesWithPresent,
    a_watch_that_ignores_gaps: WatchIgnoresGaps,
    a_watch_that_goes_backwards: WatchDeliversUnordered,
    a_watch_that_shows_proposals: WatchShowsProposals,
    an_expired_key_that_is_listed: ExpiredKeysListed,
    a_counter_that_is_not_listed: CountersUnlisted,
    a_deleted_register_that_is_listed: DeletedRegistersListed,
    a_watch_that_ignores_expiry: WatchIgnoresExpiry,
    a_digest_that_is_not_compared: AnyRecordIsEqual,
    an_insert_that_asks_one_owner: InsertAsksOneOwner,
    an_insert_that_counts_refusals: InsertCountsRefusals,
    direct_replies_that_are_not_compared: DirectRepliesNotCompared,
    a_direct_read_without_a_vote: VotelessReadDirectly,
    a_direct_read_of_a_stranger: StrangersReadDirectly,
    a_direct_read_in_the_joint_stage: JointSlotsReadDirectly,
    a_decrement_that_is_lost: LargerSubtotalWins,
    a_value_that_is_removed_with_its_expired_sibling: ReapedWithExpiredSibling,
    an_expiry_that_is_inherited: ExpiryInherited,
    a_sum_that_expires: SumsExpireWithNumbers,
    a_register_without_expiries: RegistersBeginWithoutExpiries,
    a_version_that_ignores_siblings: VersionIgnoresSiblings,
    a_sum_with_an_old_version: SumsKeepTheirVersions,
    a_negative_counter_that_is_not_listed: NegativeCountersUnlisted,
}

#[test]
fn budgets_are_within_the_documented_limit() {
    let mut budgets: Vec<u64> = all().map(|entry| entry.budget).collect();
    budgets.sort_unstable();
    assert!(budgets[budgets.len() - 1] <= 2_000);
    assert!(budgets[budgets.len() / 2] <= 200);
}

/// Compares the document with the catalogue, except for the measured columns, which come from a full run.
#[test]
fn document_lists_the_catalog() {
    let document = include_str!("../../../docs/planted-bugs.md");
    let rows: Vec<Vec<&str>> =
        document.lines().map(|line| line.split('|').map(str::trim).collect()).collect();
    let is_there = |wanted: &[&str]| rows.iter().any(|row| wanted.iter().all(|cell| row.contains(cell)));
    for Entry { number, name, seen_in, profile, budget, .. } in all() {
        assert!(
            is_there(&[number, name, seen_in, profile.description, &budget.to_string()]),
            "{number} {name}"
        );
    }
}
