//! Reads many keys, one *window* of them at a time.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use bytes::Bytes;
use futures_lite::{Stream, StreamExt, future, stream};
use starling_core::wire::client::{Code, Problem, ReadMode, Reason};

use super::Reader;
use super::direct::DirectGet;
use crate::cluster::Cluster;
use crate::cluster::vectors::Verdict;
use crate::error::ReadError;
use crate::options::{CommonOptions, ReadOptions};
use crate::results::reading::Reading;
use crate::{batch, operation};

/// Enough for several vectors, so that each node handles more than one when it wakes up, and few enough to leave room for
/// other reads in the client's throttle.
const WINDOW_KEYS_MAX: usize = 512;

/// A window starts no more reads once it holds this many bytes of values.
const WINDOW_BYTES_MAX: usize = 8 << 20;

/// A consistent read or a transaction keeps all of its values in memory.
const ALL_BYTES_MAX: usize = 256 << 20;

type ReadResult = Result<Reading, ReadError>;

#[derive(Clone)]
pub(crate) struct ManyReads {
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) keys: Vec<Bytes>,
    pub(crate) options: ReadOptions,
}

impl ManyReads {
    /// Reads all keys in this mode, and stops at the first failure.
    pub(crate) async fn all(
        cluster: &Arc<Cluster>,
        keys: Vec<Bytes>,
        mode: ReadMode,
        common: CommonOptions,
    ) -> Result<Vec<Reading>, ReadError> {
        let options = ReadOptions { mode, common, ..ReadOptions::new(&cluster.options.deadlines) };
        let (mut readings, mut bytes) = (Vec::with_capacity(keys.len()), 0);
        let mut results = ManyReads { cluster: Arc::clone(cluster), keys, options }.results(true);
        while let Some(reading) = results.try_next().await? {
            bytes += value_bytes(&reading);
            if bytes > ALL_BYTES_MAX {
                let message = format!("the keys hold over {} MiB; use fewer at once", ALL_BYTES_MAX >> 20);
                return Err(ReadError::Refused(
                    Problem::new(Code::ValueTooLarge, message).because(Reason::TooMuchAtOnce),
                ));
            }
            readings.push(reading);
        }
        Ok(readings)
    }

    /// With `reports_early`, a window ends at a failure, since each further get could wait out its whole deadline.
    pub(crate) fn results(self, reports_early: bool) -> impl Stream<Item = ReadResult> + Send + Unpin {
        let windows = stream::unfold((self, 0, WINDOW_KEYS_MAX), move |(get, done, keys_max)| async move {
            let rest = get.keys.get(done..).filter(|rest| !rest.is_empty())?;
            let results = get.read_window(&rest[..rest.len().min(keys_max)], reports_early).await;
            let bytes: usize = results.iter().flatten().map(value_bytes).sum();
            let keys_max = (WINDOW_BYTES_MAX / (bytes / results.len()).max(1)).clamp(1, WINDOW_KEYS_MAX);
            let done = done + results.len();
            Some((stream::iter(results), (get, done, keys_max)))
        });
        Box::pin(windows.flatten())
    }

    /// Reads the first keys, at least one.
    async fn read_window(&self, keys: &[Bytes], reports_early: bool) -> Vec<ReadResult> {
        let (ManyReads { cluster, options, .. }, started) = (self, self.cluster.now());
        let mut permit = match operation::admit(
            cluster,
            &cluster.read_throttle,
            keys.len(),
            options.common.deadline,
        )
        .await
        {
            Ok(permit) => permit,
            Err(failure) => return vec![Err(failure.into()); keys.len()],
        };
        // A vector of one may return a large value, so the vectors are limited like the requests of a batch.
        let (mut reads, mut vectors_left) = (Vec::with_capacity(keys.len()), batch::concurrency(cluster));
        for key in keys {
            let reader = Reader { cluster, key: key.clone(), options: *options };
            let direct = reader.start_directly(started);
            vectors_left -= usize::from(direct.as_ref().is_some_and(DirectGet::is_first));
            reads.push((reader, direct));
            if vectors_left == 0 {
                break;
            }
        }
        future::yield_now().await;
        reads.iter().flat_map(|(_, direct)| direct).for_each(|direct| direct.send(cluster));

        let (mut agreed, mut others) = (Vec::with_capacity(reads.len()), Vec::new());
        for (reader, direct) in reads {
            if let Some(direct) = &direct
                && let Some(Verdict::Agreed(answer, since)) =
                    direct.verdict(cluster, direct.hedge_at(cluster)).await
            {
                cluster.direct_read_credit.record(true);
                let mut reading = Reading::new(reader.key, answer, direct.first_replica());
                reading.unchanged_since = since;
                agreed.push(Some(reading));
            } else {
                agreed.push(None);
                others.push((reader, direct));
            }
        }

        // The other keys continue as single gets. Waiting for their turn does not count towards their deadlines.
        permit.shrink(others.len().min(batch::concurrency(cluster)));
        let (bytes, has_failed, queued) = (&AtomicUsize::new(0), &AtomicBool::new(false), cluster.now());
        let finish = |(reader, direct): (Reader<'_>, _)| {
            let (key, started) = (reader.key, started + cluster.now().since(queued));
            async move {
                let reading = Reader { cluster, key, options: *options }.finish(started, direct).await;
                let reading = reading.inspect_err(|_| has_failed.store(reports_early, Ordering::Relaxed))?;
                bytes.fetch_add(value_bytes(&reading), Ordering::Relaxed);
                Ok(reading)
            }
        };
        let mut others = others.into_iter();
        let has_room =
            || bytes.load(Ordering::Relaxed) < WINDOW_BYTES_MAX && !has_failed.load(Ordering::Relaxed);
        let gets = std::iter::from_fn(|| others.next().filter(|_| has_room()).map(finish));
        let mut finished = batch::run(cluster, gets).await.into_iter();
        let results = Vec::from_iter(
            agreed.into_iter().map_while(|reading| reading.map(Ok).or_else(|| finished.next())),
        );
        if results.iter().any(Result::is_ok) {
            permit.succeed();
        }
        results
    }
}

fn value_bytes(reading: &Reading) -> usize {
    reading.values().iter().map(Bytes::len).sum()
}
