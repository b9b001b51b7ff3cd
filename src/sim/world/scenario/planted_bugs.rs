//! Checks that scenarios fail when the rule that they demonstrate is disabled by a planted bug.

use std::collections::BTreeSet;
use std::path::Path;

use super::*;
use crate::planted::{PlantMode, Planted, number_of};

/// Scenarios in `tests/scenarios`, each with a planted bug that it must detect.
const RULES: &[(&str, Planted)] = &[
    ("unseen_siblings", Planted::ContextOfSiblings),
    ("rotten_record", Planted::ActorKept),
    ("rotten_record", Planted::UnreadableAnswers),
    ("clean_backup", Planted::ActorInTheBackup),
    ("clock_jump", Planted::FutureRefused),
    ("replica_away_for_long", Planted::GcWithoutAll),
    ("late_message", Planted::LateAccepted),
    ("lost_register", Planted::HintsAreNoObstacle),
    ("retry_does_not_double", Planted::PutCoordinatedTwice),
    ("late_attempt", Planted::PutCoordinatedTwice),
    ("attempt_after_gc", Planted::AttemptsAfterGc),
    ("whole_records", Planted::BareWrite),
    ("lagging_store", Planted::FlushMerges),
    ("tree_after_a_crash", Planted::SumsOutliveACrash),
    ("lost_record", Planted::LostAsAbsent),
    ("many_restarts", Planted::ContextsKept),
    ("large_records", Planted::RecordsUnbounded),
    ("context_of_another_key", Planted::ContextOfAnotherKey),
    ("corrupt_log", Planted::LogCutInTheMiddle),
    ("restored_backup", Planted::BackupsUnnoticed),
    ("put_back_at_once", Planted::SilentAcks),
    ("unknown_is_not_failed", Planted::LoggedAsNotApplied),
    ("unknown_is_not_failed", Planted::UnknownAsNotApplied),
    ("read_waits_for_the_log", Planted::ReadBeforeDurable),
    ("sloppy_quorum", Planted::HintForStrict),
    ("hinted_handoff", Planted::HintTriedOnce),
    ("stale_context", Planted::LaterClockWins),
    ("watch", Planted::WatchComparesWithPresent),
    ("listing", Planted::ListingOfOneReplica),
    ("counter", Planted::OnePartialSumForAll),
    ("expiry", Planted::ExpiriesNotMerged),
    ("digest_read", Planted::AnyRecordIsEqual),
    ("bulk_insert", Planted::InsertAsksOneReplica),
    ("direct_read", Planted::DirectRepliesNotCompared),
    ("direct_read", Planted::StrangersReadDirectly),
    ("split_brain", Planted::LaterClockWins),
];

/// Bugs that only a scenario detects. They are not part of the random search, and have no number.
const SCENARIO_ONLY: &[(&str, Planted)] = &[
    ("majority_lost", Planted::GivenUpWaitedFor),
    ("overlapping_losses", Planted::UnreadableCounted),
    ("replica_misses_two_changes", Planted::EarlierGainsForgotten),
    ("last_replica_is_rebuilding", Planted::LastReplicaNotRebuilt),
    ("newcomer_copies_first", Planted::JointBeforeCopied),
    ("corrupt_replica_does_not_vote", Planted::CorruptReplicaVotes),
    ("new_replica_needs_a_majority", Planted::CopiedFromOneReplica),
    ("crash_after_a_digest_read", Planted::DigestConfirmedBeforeDurable),
];

/// A scenario must detect its bug with at least one of these seeds. The seed decides, for example, which bit
/// of a log flips.
const SEEDS: std::ops::Range<u64> = 1..9;

fn outcome(name: &str, bug: Planted, seed: u64) -> Outcome {
    let path = Path::new(env!("CARGO_MANIFEST_DIR"))
        .join("../../tests/scenarios")
        .join(name)
        .with_extension("scenario");
    let scenario = Scenario::parse(&std::fs::read_to_string(path).unwrap()).unwrap();
    let options =
        Options { planted: Some(PlantMode::Alone(bug)), ..options(&scenario, seed, Recording::Nothing) };
    SimTarget::new(&scenario, &options).run(&scenario, &mut |_| {})
}

#[test]
fn scenario_fails_with_its_planted_bug() {
    for (name, bug) in RULES.iter().chain(SCENARIO_ONLY) {
        let outcome = SEEDS.map(|seed| outcome(name, *bug, seed)).find(|outcome| !outcome.is_ok());
        let outcome = outcome.unwrap_or_else(|| panic!("{name} does not detect {bug:?}"));
        let broken = outcome.violations.iter().map(ToString::to_string);
        println!("{name} detects {bug:?}: {:?}", outcome.failures.iter().cloned().chain(broken).next());
    }
}

/// A scenario's comment has a line such as `# Fails with planted bugs: 2, 32b`, which must match [`RULES`]
/// exactly.
#[test]
fn scenarios_list_the_planted_bugs_they_detect() {
    let folder = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/scenarios");
    let files = std::fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    let mut listed = BTreeSet::new();
    for path in files.filter(|path| path.extension().is_some_and(|extension| extension == "scenario")) {
        let name = path.file_stem().unwrap().to_str().unwrap();
        let text = std::fs::read_to_string(&path).unwrap();
        let bugs = text.lines().filter_map(|line| line.strip_prefix("# Fails with planted bugs: "));
        listed.extend(bugs.flat_map(|bugs| bugs.split(", ")).map(|bug| (name.to_owned(), bug.to_owned())));
    }
    let shown: BTreeSet<(String, String)> =
        RULES.iter().map(|(name, bug)| ((*name).to_owned(), number_of(*bug).to_owned())).collect();
    assert_eq!(listed, shown);
}
