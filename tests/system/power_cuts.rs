//! Simulated power cuts on a real node.
//!
//! While clients write, the node runs under a preloaded library that journals its file-system calls. For each
//! cut, a model replays the journal up to one call and writes out the data directory, minus some of the
//! unsynced changes. A node must start on that directory and return every write that had been acknowledged.
//!
//! The node is killed and restarted twice during the workload. `file_system::Loss` lists what can happen to the
//! unsynced changes. The model assumes that a 512-byte sector is written atomically, and that changes to one
//! directory persist in order.
//!
//! By default, the test runs 24 cuts with the `mixed` profile, and 12 each with the migrations and `shrink`. It
//! also verifies that the test fails when syncs are disabled for the log, sled, the value log or their directories.
//!
//! `STARLING_POWER_CUTS=100` runs 100 cuts for each of the seven workloads in `profiles`. Set `STARLING_PROFILE` to
//! run just one profile, `STARLING_SEED` to select different workloads and cuts, and `STARLING_OLD=PATH` to test
//! another binary. `TMPDIR=/dev/shm` speeds the test up.

mod file_system;
mod journal;
pub(crate) mod old_directory;
mod profiles;
mod workload;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::process::Command;

use starling::protocol::rng::Rng;

use self::file_system::{FileSystem, Loss};
use self::journal::Call;
use self::profiles::Profile;
use self::workload::History;
use crate::program::{Place, environment_number};

/// The default number of cuts.
const SHORT_RUN: usize = 24;

/// A power cut just before a call.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Cut {
    /// The index of the call.
    call: usize,
    loss: Loss,
    description: String,
}

/// A finished workload, with all of its node's disk calls.
struct Recording {
    place: Place,
    history: History,
    calls: Vec<(u64, Call)>,
    /// For each kind of call, the index of every occurrence and the unsynced bytes in its file at that point.
    by_kind: BTreeMap<String, Vec<(usize, usize)>>,
}

impl Recording {
    /// Records a workload that contains every call that the profile focuses on. Compaction runs in the
    /// background, so on a busy machine it takes more writes until one has finished.
    fn new(profile: &Profile, seed: u64) -> Recording {
        let mut missing = Vec::new();
        for factor in [1, 2, 4, 8] {
            let recording = Recording::once(&Profile { writes: factor * profile.writes, ..*profile }, seed);
            missing = profile.focus.iter().filter(|kind| !recording.by_kind.contains_key(**kind)).collect();
            if missing.is_empty() {
                return recording;
            }
        }
        panic!("the profile `{}` never made the calls {missing:?}", profile.name)
    }

    fn once(profile: &Profile, seed: u64) -> Recording {
        let place = Place::new();
        let mut calls = Vec::new();
        if let Some(name) = profile.migrates {
            old_directory::unpack(name, &place.path("live"));
            old_directory::journal(&place.text("live"), "", &mut calls);
        }
        // No cut comes before the data directory exists.
        let first_cut = calls.len().max(1);
        let history = workload::record(&place, profile, seed);
        calls.extend(journal::parse(fs::read(place.path("journal")).unwrap().into()));
        let (mut model, mut by_kind) = (FileSystem::default(), BTreeMap::<_, Vec<_>>::new());
        for (index, (position, call)) in calls.iter().enumerate() {
            if let Some((kind, unsynced)) = model.describe(call).filter(|_| index >= first_cut) {
                by_kind.entry(kind).or_default().push((index, unsynced));
            }
            model.apply(*position, call);
        }
        model.write_image(&place.path("image"), Loss::Nothing, &mut Rng::from_number(0));
        let diff =
            Command::new("diff").args(["-rq", &place.text("image"), &place.text("live")]).status().unwrap();
        assert!(diff.success(), "replaying the journal does not reproduce the data directory");
        Recording { place, history, calls, by_kind }
    }

    /// Cycles through the kinds of call, so that rare ones are tested too. Prefers calls with a lot of
    /// unsynced data.
    fn choose_cuts(&self, profile: &Profile, count: usize, rng: &mut Rng) -> BTreeSet<Cut> {
        let mut kinds = Vec::from_iter(self.by_kind.keys().map(String::as_str));
        let repeats = kinds.len() / profile.focus.len();
        kinds.extend(profile.focus.repeat(repeats));
        rng.shuffle(&mut kinds);
        let mut cuts = BTreeSet::new();
        for kind in kinds.iter().cycle() {
            let calls = &self.by_kind[*kind];
            let (call, _) =
                calls[pick_weighted(calls.iter().map(|(_, unsynced)| 4_096 + *unsynced as u64), rng)];
            let loss = *rng.pick(&[Loss::All, Loss::Torn, Loss::Metadata, Loss::Reordered]).unwrap();
            cuts.insert(Cut {
                call,
                loss,
                description: format!("before call {call}, `{kind}`, with loss {loss:?}"),
            });
            if cuts.len() == count {
                break;
            }
        }
        cuts
    }

    /// Checks each cut, yielding the node's log or an error.
    fn check(
        &self,
        cuts: BTreeSet<Cut>,
        ignored_syncs: Option<&'static str>,
    ) -> impl Iterator<Item = Result<String, String>> {
        let (mut model, mut applied) = (FileSystem::ignoring_syncs_of(ignored_syncs), 0);
        cuts.into_iter().map(move |Cut { call, loss, description }| {
            self.calls[applied..call].iter().for_each(|(position, call)| model.apply(*position, call));
            applied = call;
            fs::remove_dir_all(self.place.path("image")).unwrap();
            model.write_image(&self.place.path("image"), loss, &mut Rng::from_number(call as u64));
            workload::check(&self.place, &self.history, self.calls[call].0)
                .map_err(|problem| format!("{description}: {problem}"))
        })
    }

    /// Returns the cuts that lost data.
    fn run(&self, profile: &Profile, count: usize, seed: u64) -> Vec<String> {
        let cuts = self.choose_cuts(profile, count, &mut Rng::from_number(seed));
        let (mut failures, mut salvaged) = (Vec::new(), 0);
        for checked in self.check(cuts, None) {
            match checked {
                Ok(log) if log.contains("key index") => {
                    failures.push(format!("{}: the index was lost: {log}", profile.name))
                }
                Ok(log) => salvaged += usize::from(log.contains("salvaging its readable records")),
                Err(problem) => failures.push(format!("{}, seed {seed}, {problem}", profile.name)),
            }
        }
        let (name, calls, failed) = (profile.name, self.calls.len(), failures.len());
        println!(
            "{name}: {count} cuts in {calls} calls; {failed} lost data, {salvaged} others needed the store to be salvaged"
        );
        failures
    }

    /// Checks the test itself: it must fail when syncs are disabled for any one kind of file or directory.
    fn assert_missing_syncs_are_noticed(&self) {
        let (call, _) = *self.by_kind["sync /log/*.seg"].last().unwrap();
        let cut = Cut { call, loss: Loss::All, description: "at the end".to_owned() };
        let check = |ignored_syncs| self.check([cut.clone()].into(), ignored_syncs).next().unwrap();
        check(None).unwrap();
        let files = ["/log/*.seg", "/store/db", "/store/values/*"];
        for kind in files.into_iter().chain(["/", "/log", "/store", "/store/values"]) {
            assert!(check(Some(kind)).is_err(), "expected data loss with syncs of {kind} disabled");
        }
    }
}

/// Picks an index with probability proportional to its weight.
fn pick_weighted(mut weights: impl Iterator<Item = u64> + Clone, rng: &mut Rng) -> usize {
    let (drawn, mut sum) = (rng.below(weights.clone().sum()), 0);
    let is_reached = |weight| {
        sum += weight;
        sum > drawn
    };
    weights.position(is_reached).unwrap()
}

#[test]
#[ignore = "runs in .ci/full"]
fn power_cut_loses_no_acknowledged_write() {
    let (seed, long_run) =
        (environment_number("STARLING_SEED", 1), environment_number("STARLING_POWER_CUTS", 0));
    let mut failures = Vec::new();
    if long_run == 0 {
        let recording = Recording::new(&profiles::MIXED, seed);
        let has_range_sync = recording.calls.iter().any(|(_, call)| matches!(call, Call::RangeSync));
        assert!(
            !has_range_sync,
            "sled has called the C library's sync_file_range, which makes nothing durable"
        );
        recording.assert_missing_syncs_are_noticed();
        failures = recording.run(&profiles::MIXED, SHORT_RUN, seed);
        for profile in [&profiles::MIGRATION, &profiles::LINKING_MIGRATION, &profiles::SHRINK] {
            failures.extend(Recording::new(profile, seed).run(profile, SHORT_RUN / 2, seed));
        }
    } else {
        let wanted = std::env::var("STARLING_PROFILE").ok();
        let profiles = Vec::from_iter(
            profiles::ALL.iter().filter(|profile| wanted.as_ref().is_none_or(|name| name == profile.name)),
        );
        assert!(!profiles.is_empty(), "the profiles are {:?}", profiles::ALL.map(|profile| profile.name));
        for profile in profiles {
            failures.extend(Recording::new(profile, seed).run(profile, long_run as usize, seed));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}
