//! Clients that use all features on the same keys. Enabled for some seeds.
//!
//! Each key gets two [features](Feature), occasionally more. If a key got all features at once, it would
//! become a register within a few operations. The clients often start at the same moment, so that their
//! operations race while the key changes type.

mod choice;

use std::time::Duration;

use bytes::Bytes;
use starling_check::history::History;
use starling_check::history::shared_keys::{
    Replaces, SHARED_OPERATIONS_MAX, SharedAction, SharedKey, SharedOperation,
};
use starling_client::Put;
use starling_client::platform::Platform;
use starling_core::time::Moment;
use starling_core::wire::client::{Level, Outcome, ReadAnswer};
use starling_core::wire::insert::Insertion;

use self::choice::{Call, Feature, LastRead};
use super::{Phase, SimClient, direct_reads};

pub(super) const CLIENTS: usize = 3;

/// Operations start shortly after a multiple of this.
const BEAT: Duration = Duration::from_millis(250);

/// Every third key is left idle for this long, halfway through its operations. For most seeds this is long
/// enough for tombstone GC.
const REST: Duration = Duration::from_secs(14);

/// With aimed faults, a key is left idle for this long after a delete. A GC round for it has then just started.
pub(super) const GC_REST: Duration = Duration::from_millis(2_400);

struct Sharer {
    sim: SimClient,
    last_read: Option<LastRead>,
}

/// Runs one client. All clients derive the features of each key from the same `seed`.
pub(super) async fn run(
    sim: SimClient,
    seed: u64,
    uses_expiry: bool,
    is_aimed: bool,
    does_final_reads: bool,
) {
    let mut sharer = Sharer { sim, last_read: None };
    while sharer.await_beat().await {
        let (key, choice) = {
            let SimClient { rng, run, platform, .. } = &mut sharer.sim;
            let (history, now) = (&mut *run.history.borrow_mut(), platform.now());
            let key = current_key(history, now, is_aimed);
            let last_read = sharer.last_read.as_ref().filter(|read| read.key == key);
            let features = Feature::of_key(seed, key, uses_expiry);
            (key, choice::draw(&features, &history.shared_keys[key], last_read, now, rng))
        };
        sharer.execute(key, choice).await;
    }
    let _required = sharer.sim.enter(Phase::Final).await;
    let keys = if does_final_reads { sharer.sim.history().shared_keys.len() } else { 0 };
    for key in 0..keys {
        let read = || (SharedAction::Read, Call::Read { r: Level::All, atomic: true });
        while sharer.execute(key, read()).await != Outcome::Committed {
            sharer.sim.pause(BEAT).await;
        }
    }
}

impl Sharer {
    /// Returns whether the safety phase still lasts.
    async fn await_beat(&mut self) -> bool {
        let beat = BEAT.as_micros() as u64;
        let jitter_max = [1_000, 4_000, 30_000, beat][self.sim.rng.index(4)];
        let next = Moment((self.sim.now().0 / beat + 1) * beat + self.sim.rng.below(jitter_max));
        self.sim.sleep_until(next).await;
        self.sim.is_running()
    }

    /// Runs an operation on the key with this index, and records it.
    async fn execute(&mut self, key: usize, (action, call): (SharedAction, Call)) -> Outcome {
        let (name, index) = {
            let SharedKey { key, operations } = &mut self.sim.history().shared_keys[key];
            let (started, ended, outcome) = (self.sim.now(), Moment::NEVER, Outcome::Unknown);
            operations.push(SharedOperation { started, ended, action, outcome, values: Vec::new() });
            (key.clone(), operations.len() - 1)
        };
        let outcome = match call {
            Call::Read { r, atomic } => {
                let answer = self.sim.read(&name, r, atomic).await;
                self.record_read(key, index, answer)
            }
            Call::DirectRead => {
                let answer = direct_reads::read(&mut self.sim, &name, &[], true).await;
                self.record_read(key, index, answer)
            }
            Call::Insert(value) => {
                match self.sim.client.insert(&[(name, value)], Level::Majority).await.0[..] {
                    [Insertion::Committed(_)] => Outcome::Committed,
                    [Insertion::NotApplied] => Outcome::NotApplied,
                    _ => Outcome::Unknown,
                }
            }
            Call::Write(mutation, ttl) => {
                let write = ttl.into_iter().fold(self.sim.write(&name, mutation), Put::ttl);
                let is_set = matches!(action, SharedAction::Put { replaces: Replaces::ReadBy(_), .. });
                let write = if is_set { write.replacing_current() } else { write };
                self.sim.send(&name, write, Level::Majority, false).await.outcome
            }
        };
        let operation = &mut self.sim.history().shared_keys[key].operations[index];
        if let SharedAction::Delete(Replaces::ReadBy(time))
        | SharedAction::Put { replaces: Replaces::ReadBy(time), .. } = &mut operation.action
        {
            *time = self.sim.now();
        }
        if outcome != Outcome::Unknown {
            (operation.outcome, operation.ended) = (outcome, self.sim.now());
        }
        outcome
    }

    fn record_read(&mut self, key: usize, index: usize, answer: Option<ReadAnswer>) -> Outcome {
        let Some(answer) = answer else { return Outcome::Unknown };
        let last = answer.values.len().saturating_sub(1);
        let expires = |place| {
            if place == last { answer.expires } else { answer.others_expire.get(place).copied().flatten() }
        };
        let values = answer.values.iter().enumerate();
        let values =
            values.filter_map(|(place, sibling)| Some((sibling.value.clone()?, expires(place).is_some())));
        self.sim.history().shared_keys[key].operations[index].values = values.collect();
        self.last_read = Some(LastRead { key, index, answer });
        Outcome::Committed
    }
}

/// The index of the first key that has room for an operation and is not being left idle. Adds a key if there
/// is none.
fn current_key(history: &mut History, now: Moment, is_aimed: bool) -> usize {
    let is_open = |(index, key): (usize, &SharedKey)| {
        let is_recent = key.operations.last().is_some_and(|last| now.since(last.started) < REST);
        let rests = index % 3 == 0 && key.operations.len() == SHARED_OPERATIONS_MAX / 2 && is_recent;
        let awaits_gc = key.operations.last().is_some_and(|last| {
            is_aimed && matches!(last.action, SharedAction::Delete(_)) && now.since(last.started) < GC_REST
        });
        key.operations.len() < SHARED_OPERATIONS_MAX && !rests && !awaits_gc
    };
    let keys = &mut history.shared_keys;
    keys.iter().enumerate().position(is_open).unwrap_or_else(|| {
        keys.push(SharedKey { key: Bytes::from(format!("shared {}", keys.len())), operations: Vec::new() });
        keys.len() - 1
    })
}
