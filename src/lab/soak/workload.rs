//! The soak's client workload: which operations the clients run, and which contexts they keep.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_std::task::{JoinHandle, block_on, sleep, spawn};
use starling_check::history::{Basis, Seen, WriteId};
use starling_client::{Client, Context, Level};
use starling_core::rng::Rng;

use super::super::cluster::Lab;
use super::history_recorder::{HistoryRecorder, ReadRequest, WriteRequest};

/// The maximum number of contexts that a client keeps for later writes.
const HELD_MAX: usize = 32;

/// Only one in this many shared keys is ever deleted without a context. Such a delete may legitimately remove
/// any earlier value. If its outcome is unknown, it may remove later values too. The checkers can therefore
/// rarely detect a lost write on these keys.
const BLIND_DELETE_EVERY: u64 = 10;

/// The number of hot keys: shared keys that are used much more often than the rest.
const HOT_KEYS: u64 = 8;

/// The parameters of the workload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Workload {
    /// The number of clients.
    pub clients: u32,
    /// The number of keys that all clients share.
    pub keys: u64,
    /// The size of a value in bytes.
    pub value_size: usize,
    /// The maximum think time between a client's operations.
    pub think_max: Duration,
    /// Operations per thousand that use a consistency level other than majority.
    pub odd_level_per_mille: u32,
    /// Reads per thousand that are atomic.
    pub atomic_per_mille: u32,
    /// Operations per thousand that go through a random node, even one that is down, instead of the node that
    /// the client library would choose.
    pub pinned_per_mille: u32,
    /// The relative weights of the steps, in the order of [`Step`].
    pub weights: [u64; 8],
}

impl Default for Workload {
    fn default() -> Workload {
        Workload {
            clients: 8,
            keys: 200,
            value_size: 0,
            think_max: Duration::from_millis(50),
            odd_level_per_mille: 200,
            atomic_per_mille: 250,
            pinned_per_mille: 250,
            weights: [20, 35, 5, 12, 6, 3, 2, 5],
        }
    }
}

/// The kinds of operations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Read.
    Read,
    /// Read, then write with the context of the read.
    Update,
    /// Write without a context.
    PutBlind,
    /// Write with a context saved earlier.
    PutLate,
    /// Read, then delete with the context of the read.
    Delete,
    /// Delete with a context saved earlier.
    DeleteLate,
    /// Delete without a context.
    Sweep,
    /// Write a new key that no other client uses.
    PutFresh,
}

const STEPS: [Step; 8] = [
    Step::Read,
    Step::Update,
    Step::PutBlind,
    Step::PutLate,
    Step::Delete,
    Step::DeleteLate,
    Step::Sweep,
    Step::PutFresh,
];

/// The connections of all clients.
#[derive(Clone, Debug)]
pub struct Connections {
    /// Clients that choose the best node themselves. They are assigned to the workers round-robin.
    pub unpinned: Vec<Client>,
    /// One client per node. Each sends all of its requests through its node, and so sees a partition from
    /// that node's side.
    pub pinned: Vec<Client>,
}

impl Connections {
    /// Connects `clients` unpinned clients to a lab, plus one pinned client per node.
    pub fn open(lab: &Lab, clients: u32) -> Result<Connections, String> {
        let unpinned = (0..clients.max(1)).map(|_| super::connect(lab, None)).collect::<Result<_, _>>()?;
        let names = lab.record().names();
        let pinned = names.iter().map(|name| super::connect(lab, Some(name))).collect::<Result<_, _>>()?;
        Ok(Connections { unpinned, pinned })
    }

    /// Uses a single connection for all workers.
    #[must_use]
    pub fn of(client: &Client) -> Connections {
        Connections { unpinned: vec![client.clone()], pinned: Vec::new() }
    }

    /// Closes all connections.
    pub async fn close(self) {
        for client in self.unpinned.into_iter().chain(self.pinned) {
            client.close().await;
        }
    }
}

/// A handle to the running clients.
#[derive(Debug)]
pub struct RunningWorkload {
    stop: Arc<AtomicBool>,
    workers: Vec<JoinHandle<()>>,
}

impl RunningWorkload {
    /// Starts the clients.
    #[must_use]
    pub fn start(
        connections: &Connections,
        recorder: &Arc<HistoryRecorder>,
        workload: Workload,
        mut rng: Rng,
    ) -> RunningWorkload {
        let stop = Arc::new(AtomicBool::new(false));
        let workload = Arc::new(workload);
        let unpinned = connections.unpinned.iter().cycle();
        let worker = |(number, unpinned): (u32, &Client)| {
            let worker = Worker {
                number,
                unpinned: unpinned.clone(),
                pinned: connections.pinned.clone(),
                recorder: Arc::clone(recorder),
                workload: Arc::clone(&workload),
                rng: rng.fork(),
                held: BTreeMap::new(),
                fresh: 0,
            };
            spawn(worker.work(Arc::clone(&stop)))
        };
        let workers = (1..=workload.clients).zip(unpinned).map(worker).collect();
        RunningWorkload { stop, workers }
    }

    /// Stops the clients after their current operation.
    pub fn stop(self) {
        self.stop.store(true, Ordering::Relaxed);
        for worker in self.workers {
            block_on(worker);
        }
    }
}

/// A context, and the writes whose values were returned with it.
#[derive(Clone)]
struct HeldContext {
    context: Context,
    shown: BTreeSet<WriteId>,
}

struct Worker {
    number: u32,
    unpinned: Client,
    pinned: Vec<Client>,
    recorder: Arc<HistoryRecorder>,
    workload: Arc<Workload>,
    rng: Rng,
    held: BTreeMap<String, HeldContext>,
    fresh: u64,
}

impl Worker {
    async fn work(mut self, stop: Arc<AtomicBool>) {
        while !stop.load(Ordering::Relaxed) {
            let think = self.rng.below(self.workload.think_max.as_micros() as u64 + 1);
            sleep(Duration::from_micros(think)).await;
            self.act().await;
        }
    }

    async fn act(&mut self) {
        let step = self.step();
        match step {
            Step::PutFresh => {
                self.fresh += 1;
                let key = format!("c{}-{}", self.number, self.fresh);
                self.write(key, Some(self.workload.value_size), None).await;
            }
            Step::PutLate | Step::DeleteLate => {
                let keys: Vec<&String> = self.held.keys().collect();
                let Some(key) = self.rng.pick(&keys).map(|key| (*key).clone()) else { return };
                let held = self.held.get(&key).cloned();
                let size = (step == Step::PutLate).then_some(self.workload.value_size);
                self.write(key, size, held).await;
            }
            Step::Read => {
                let key = self.key();
                self.read(&key).await;
            }
            Step::Update | Step::Delete => {
                let key = self.key();
                let Some(held) = self.read(&key).await else { return };
                // Sometimes delay the write, to exercise how the store handles stale contexts.
                if self.rng.chance(100) {
                    sleep(Duration::from_millis(self.rng.below(500))).await;
                }
                let size = (step == Step::Update).then_some(self.workload.value_size);
                if size.is_some() || !held.shown.is_empty() {
                    self.write(key, size, Some(held)).await;
                }
            }
            Step::PutBlind => {
                let key = self.key();
                self.write(key, Some(self.workload.value_size), None).await;
            }
            Step::Sweep => {
                let swept = self.rng.below(self.workload.keys.div_ceil(BLIND_DELETE_EVERY));
                self.write(format!("k{}", swept * BLIND_DELETE_EVERY), None, None).await;
            }
        }
    }

    fn step(&mut self) -> Step {
        let weights = self.workload.weights;
        let mut drawn = self.rng.below(weights.iter().sum());
        for (step, weight) in STEPS.into_iter().zip(weights) {
            match drawn.checked_sub(weight) {
                Some(rest) => drawn = rest,
                None => return step,
            }
        }
        Step::Read
    }

    fn key(&mut self) -> String {
        let keys = self.workload.keys.max(1);
        let range = if self.rng.chance(100) { HOT_KEYS.min(keys) } else { keys };
        format!("k{}", self.rng.below(range))
    }

    fn level(&mut self) -> Level {
        if !self.rng.chance(self.workload.odd_level_per_mille) {
            return Level::Majority;
        }
        *self.rng.pick(&[Level::One, Level::All, Level::Count(2)]).unwrap_or(&Level::All)
    }

    fn deadline(&mut self) -> Duration {
        Duration::from_millis([300, 1_000, 3_000, 5_000][self.rng.index(4)])
    }

    fn connection(&mut self) -> Client {
        if !self.pinned.is_empty() && self.rng.chance(self.workload.pinned_per_mille) {
            return self.pinned[self.rng.index(self.pinned.len())].clone();
        }
        self.unpinned.clone()
    }

    async fn read(&mut self, key: &str) -> Option<HeldContext> {
        let (store, r, deadline) = (self.connection(), self.level(), self.deadline());
        let atomic = self.rng.chance(self.workload.atomic_per_mille);
        let request = ReadRequest { key, r, atomic, deadline, must_succeed: false };
        let reading = self.recorder.read(self.number, &store, request).await.1?;
        let shown = Seen::of(reading.siblings(), reading.is_deleted()).ids();
        let held = HeldContext { context: reading.into_context(), shown };
        self.keep(key, held.clone());
        Some(held)
    }

    /// Writes or deletes a key, with or without a context.
    async fn write(&mut self, key: String, value_size: Option<usize>, held: Option<HeldContext>) {
        let (store, w, deadline) = (self.connection(), self.level(), self.deadline());
        let basis = match &held {
            Some(held) => Basis::Shown(held.shown.clone()),
            None if value_size.is_none() => Basis::CurrentValues,
            None => Basis::Shown(BTreeSet::new()),
        };
        let request = WriteRequest { key: &key, value_size, basis, w, deadline };
        let put = |value| match (value, &held) {
            (Some(value), Some(held)) => store.put_with(&held.context, value),
            (Some(value), None) => store.put_blind(&key, value),
            (None, Some(held)) => store.delete_with(&held.context),
            (None, None) => store.delete(&key),
        };
        let (id, receipt) = self.recorder.write(self.number, request, put).await;
        let Some(receipt) = receipt else { return };
        if receipt.context.has_seen_nothing() {
            self.held.remove(&key);
            return;
        }
        // If the written value is now the only one, the client has seen everything that the new context
        // covers. Otherwise the new context covers only what the client had seen before the write. The only
        // value can also be one that replaced this write before a retry. The context is then unchanged.
        let is_echo = held.as_ref().is_some_and(|held| held.context == receipt.context);
        let mut shown = held.map(|held| held.shown).unwrap_or_default();
        if receipt.siblings == 1 && value_size.is_some() && !is_echo {
            shown.insert(id);
        }
        self.keep(&key, HeldContext { context: receipt.context, shown });
    }

    fn keep(&mut self, key: &str, held: HeldContext) {
        // Sometimes keep the older context, since a context of any age is valid.
        if self.held.contains_key(key) && self.rng.chance(300) {
            return;
        }
        if self.held.len() >= HELD_MAX && !self.held.contains_key(key) {
            let keys: Vec<&String> = self.held.keys().collect();
            let dropped = self.rng.pick(&keys).map(|key| (*key).clone());
            dropped.and_then(|key| self.held.remove(&key));
        }
        self.held.insert(key.to_owned(), held);
    }
}
