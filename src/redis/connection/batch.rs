//! Runs the next commands of an ordered pipeline at once, although they have different keys. They take effect at one instant
//! and in order, which they could also have done one by one.
//!
//! A batch never waits for a busy key. If it fails, it has had no effect, and its commands run one by one.

use std::collections::BTreeSet;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use bytes::Bytes;
use starling_client::{Entries, WriteError};

use crate::Gateway;
use crate::executor::{Needs, in_view};
use crate::resp::Reply;
use crate::step::{Step, apply_leading};
use crate::view::View;

/// A batch has several round trips, so it must replace at least this many requests.
const READS_MIN: usize = 3;
const WRITES_MIN: usize = 6;

/// A transaction takes two ballots for each key. With more writing connections than this, their writes are enough to keep
/// the cluster busy, and batches would only add work.
const WRITERS_MAX: usize = 8;

/// After a conflict, batches avoid the key for about this many seconds.
const AVOIDED_SECONDS: u64 = 5;
const AVOIDED_SLOTS: usize = 4_096;

/// State that all connections share to decide whether to try a batch.
pub(crate) struct Batching {
    writers: AtomicUsize,
    /// By the hash of a key, the second until which it is avoided. A collision only ends a batch early.
    avoided: Vec<AtomicU64>,
    hasher: RandomState,
    started: Instant,
}

/// Counts a connection as writing until it is dropped.
pub(super) struct Writer<'a>(&'a Batching);

impl Batching {
    pub(crate) fn new() -> Batching {
        let avoided = std::iter::repeat_with(AtomicU64::default).take(AVOIDED_SLOTS).collect();
        Batching {
            writers: AtomicUsize::new(0),
            avoided,
            hasher: RandomState::new(),
            started: Instant::now(),
        }
    }

    pub(super) fn writer(&self) -> Writer<'_> {
        self.writers.fetch_add(1, Ordering::Relaxed);
        Writer(self)
    }

    fn avoided_until(&self, key: &Bytes) -> &AtomicU64 {
        &self.avoided[self.hasher.hash_one(key) as usize % AVOIDED_SLOTS]
    }

    fn avoid(&self, keys: &[Bytes]) {
        let until = self.started.elapsed().as_secs() + AVOIDED_SECONDS;
        keys.iter().for_each(|key| self.avoided_until(key).store(until, Ordering::Relaxed));
    }
}

impl Drop for Writer<'_> {
    fn drop(&mut self) {
        self.0.writers.fetch_sub(1, Ordering::Relaxed);
    }
}

/// How many of the waiting steps should run as a batch, if any.
pub(super) fn length(gateway: &Gateway, waiting: &[&Arc<Step>]) -> Option<usize> {
    if waiting.len() < READS_MIN {
        return None;
    }
    let (client, batching) = (&gateway.client, &gateway.batching);
    let (second, keys_max) = (batching.started.elapsed().as_secs(), client.concurrent_requests_max());
    let is_free = |key: &Bytes| {
        batching.avoided_until(key).load(Ordering::Relaxed) <= second
            && !client.is_changing(key)
            && !client.is_quorum_down(key)
    };
    let (may_write, mut keys) = (batching.writers.load(Ordering::Relaxed) < WRITERS_MAX, BTreeSet::new());
    let mut fits = |step: &'_ Step| {
        (1..=keys_max).contains(&step.keys.len())
            && (may_write || !step.may_write())
            && step.keys.iter().all(|key| !keys.insert(key.clone()) || is_free(key))
            && keys.len() <= keys_max
    };
    let steps = &waiting[..waiting.iter().take_while(|step| fits(step)).count()];
    let reads = &steps[..steps.iter().take_while(|step| !step.may_write()).count()];
    // Without a batch, adjacent commands on one key would share a request too.
    let requests = |steps: &[&Arc<Step>]| steps.chunk_by(|a, b| a.keys == b.keys).count();
    [(steps, WRITES_MIN), (reads, READS_MIN)]
        .into_iter()
        .find_map(|(steps, least)| (requests(steps) >= least).then_some(steps.len()))
}

/// Returns the replies to the [leading](apply_leading) steps. The others have had no effect.
pub(super) async fn run(gateway: &Gateway, steps: Vec<Arc<Step>>, is_first: bool) -> Vec<Reply> {
    let (client, count, limit) = (&gateway.client, steps.len(), gateway.value_limit.bytes());
    let needs = Needs::of(&steps, client.node_time());
    let function = move |view: &mut View| apply_leading(&steps, view, limit, is_first);
    if !needs.writes {
        let (readings, busy) =
            client.read_tentatively(needs.keys.into_iter().collect()).await.unwrap_or_default();
        gateway.batching.avoid(&busy);
        return function(&mut View::of_readings(&readings, client.node_time()));
    }
    match needs
        .transaction(client)
        .run_tentatively(move |entries: &mut Entries| in_view(entries, &function))
        .await
    {
        Ok(Ok(replies)) => replies,
        Ok(Err(busy)) => {
            gateway.batching.avoid(&busy);
            Vec::new()
        }
        Err(WriteError::NotApplied { .. }) => Vec::new(),
        // The reads fail too. If a `GET` ran again, it could return the value of a later `SET`.
        Err(unknown) => vec![Reply::Error(unknown.into()); count],
    }
}
