//! Collects the keys of concurrent direct reads into *vectors*, which share one message to each replica.
//!
//! A vector has no task and no timer. Any of its readers sends it, and any of them receives the replies, so a
//! reader that is cancelled or no longer polled delays no other.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::{self, Boxed};
use futures_util::future::{FutureExt, Shared};
use smallvec::SmallVec;
use starling_core::id::NodeId;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, ReadAnswer};
use starling_core::wire::direct_read::{KEYS_MAX, Skipped, agreed};

use super::replies::{Replies, Reply, ReplyReceiver};
use crate::lock::lock;
use crate::positions::{Positions, Reached, Tick};

/// The size that a vector's keys and values should add up to.
const VECTOR_BYTES: usize = 32 << 10;

/// The replicas that a direct read queries. The first returns the values; the others return only a hash.
pub(crate) type ReplicaIds = SmallVec<[NodeId; 3]>;

/// The result of comparing the replies for one key.
#[derive(Clone)]
#[expect(clippy::large_enum_variant, reason = "the largest variant is the usual one")]
pub(crate) enum Verdict {
    /// The replicas have the same record. For a peek, they may also be known to have had it at this tick.
    Agreed(ReadAnswer, Option<Tick>),
    Skipped(Skipped),
    /// The replicas disagree, or one of them has failed.
    Failed,
}

pub(crate) struct Vector {
    pub(crate) replicas: ReplicaIds,
    pub(crate) atomic: bool,
    pub(crate) peeks: bool,
    /// When the responses count as late.
    pub(crate) late_after: Duration,
    pub(crate) sent_at: OnceLock<Moment>,
    pub(crate) replies: Arc<ReplyReceiver>,
    /// Completes once all replicas have responded. It is empty if one of them has failed.
    pub(crate) verdicts: Shared<Boxed<Arc<Mutex<Vec<Verdict>>>>>,
}

impl Vector {
    /// A vector of peeks needs the client's `positions`.
    pub(crate) fn new(
        replicas: ReplicaIds,
        atomic: bool,
        positions: Option<&Arc<Positions>>,
        late_after: Duration,
    ) -> Arc<Vector> {
        let (peeks, positions) = (positions.is_some(), positions.cloned());
        let reached = positions.as_ref().map(|positions| positions.of(&replicas)).unwrap_or_default();
        let (replies, count) = (Arc::new(ReplyReceiver::new()), replicas.len());
        let receiver = Arc::clone(&replies);
        let verdicts: Boxed<_> = Box::pin(async move {
            let replies = receiver.all(count, Box::pin(future::pending())).await;
            let verdicts = replies.and_then(|replies| compare(replies, &reached, positions.as_deref()));
            Arc::new(Mutex::new(verdicts.unwrap_or_default()))
        });
        let (verdicts, sent_at) = (verdicts.shared(), OnceLock::new());
        Arc::new(Vector { replicas, atomic, peeks, late_after, sent_at, replies, verdicts })
    }
}

fn compare(replies: Replies, reached: &Reached, positions: Option<&Positions>) -> Option<Vec<Verdict>> {
    let mut columns = SmallVec::<[_; 3]>::new();
    for reply in replies {
        let Reply::Answer(Answer::Direct(Some(reply))) = reply.reply else { return None };
        positions.inspect(|positions| positions.record(reply.node, reply.position));
        let span = reached.position_of(reply.node).map(|earlier| (earlier, reply.position));
        columns.push((reply.node, reply.time, span, reply.keys.into_iter()));
    }
    let count = columns.iter().map(|(.., keys)| keys.len()).min()?;
    let verdict = |_| {
        let (mut states, mut reasons) = (SmallVec::<[_; 3]>::new(), SmallVec::<[_; 3]>::new());
        let mut since = Some(reached.by);
        for (node, time, span, keys) in &mut columns {
            match keys.next() {
                Some(Ok(held)) => {
                    since = since.filter(|_| span.is_some_and(|(earlier, now)| earlier.includes(&held, now)));
                    states.push((*node, *time, held));
                }
                other => reasons.extend(other.and_then(Result::err)),
            }
        }
        match reasons.into_iter().min() {
            Some(why) => Verdict::Skipped(why),
            None => agreed(states).map_or(Verdict::Failed, |answer| Verdict::Agreed(answer, since)),
        }
    };
    Some((0..count).map(verdict).collect())
}

/// The vectors that have not been sent yet.
#[derive(Default)]
pub(crate) struct OpenVectors {
    open: Mutex<Vec<Open>>,
    /// A moving average of the size of a key's values.
    value_bytes: AtomicUsize,
}

pub(crate) struct Open {
    /// Weak, so that a vector whose readers have all been cancelled is never sent.
    vector: Weak<Vector>,
    pub(crate) keys: Vec<Bytes>,
    /// The latest deadline of any key.
    pub(crate) deadline: Moment,
    bytes: usize,
}

/// A key's place in a vector.
pub(crate) struct Joined {
    pub(crate) vector: Arc<Vector>,
    pub(crate) place: usize,
    /// Whether the vector has no room for another such key.
    pub(crate) is_full: bool,
}

impl OpenVectors {
    /// Adds a key to a vector that `suits` it and has room, or else to the one that `create` returns. `reads` is the
    /// number of keys that the client is reading.
    pub(crate) fn join(
        &self,
        key: &Bytes,
        deadline: Moment,
        reads: usize,
        suits: impl Fn(&Vector) -> bool,
        create: impl FnOnce() -> Option<Arc<Vector>>,
    ) -> Option<Joined> {
        let bytes = key.len() + self.value_bytes.load(Ordering::Relaxed);
        let bytes_max = vector_bytes_max(bytes, reads);
        let has_room = |open: &Open| open.keys.len() < KEYS_MAX && open.bytes + bytes <= bytes_max;
        let mut all = lock(&self.open);
        let found =
            all.iter().enumerate().filter(|(_, open)| has_room(open)).find_map(|(index, open)| {
                Some((index, open.vector.upgrade().filter(|vector| suits(vector))?))
            });
        let (index, vector) = match found {
            Some(found) => found,
            None => {
                let vector = create()?;
                all.retain(|open| open.vector.strong_count() > 0);
                all.push(Open { vector: Arc::downgrade(&vector), keys: Vec::new(), deadline, bytes: 0 });
                (all.len() - 1, vector)
            }
        };
        let open = &mut all[index];
        open.keys.push(key.clone());
        (open.bytes, open.deadline) = (open.bytes + bytes, open.deadline.max(deadline));
        Some(Joined { vector, place: open.keys.len() - 1, is_full: !has_room(open) })
    }

    /// Returns the vector's keys to the first caller, which must send them.
    pub(crate) fn close(&self, vector: &Arc<Vector>) -> Option<Open> {
        let mut all = lock(&self.open);
        let index = all.iter().position(|open| open.vector.as_ptr() == Arc::as_ptr(vector))?;
        Some(all.remove(index))
    }

    /// Records the size of a key's values.
    pub(crate) fn record(&self, bytes: usize) {
        // One huge value must not keep vectors short for long. A lost update does no harm.
        let average = (7 * self.value_bytes.load(Ordering::Relaxed) + bytes.min(2 * VECTOR_BYTES)) / 8;
        self.value_bytes.store(average, Ordering::Relaxed);
    }
}

/// The size limit of a vector, while the client has this many reads of `bytes` each. The limit stretches by up to a half
/// if that saves a short last vector, whose messages would cost almost as much as those of a full one.
fn vector_bytes_max(bytes: usize, reads: usize) -> usize {
    let keys = (VECTOR_BYTES / bytes.max(1)).max(1);
    let vectors = ((reads + keys / 2) / keys).max(1);
    VECTOR_BYTES.max(reads.div_ceil(vectors) * bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vectors_stretch_to_save_a_short_last_one() {
        let keys_max = |bytes, reads| vector_bytes_max(bytes, reads) / bytes;
        assert_eq!(
            [1, 32, 40, 47, 48, 70, 1_000].map(|reads| keys_max(1_024, reads)),
            [32, 32, 40, 47, 32, 35, 33]
        );
        assert_eq!([20_000, 1 << 20].map(|bytes| keys_max(bytes, 64)), [1, 1]);
    }
}
