//! Lets the watches of a [group](super) share their reads.
//!
//! A watch must never get a state that is older than one it has seen. It therefore uses only reads that began after it
//! started, and it [forgets](SharedReads::forget) the reads of each key that it finds in the logs.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Mutex;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::{FutureExt, WeakShared};
use starling_core::time::Moment;

use crate::error::ReadError;
use crate::lock::lock;
use crate::results::reading::Reading;

/// How long after its start a read is shared. Watches poll at different times, so their timers fire up to a pause apart.
const SHARED_FOR: Duration = Duration::from_secs(1);

type Read = Pin<Box<dyn Future<Output = Result<Reading, ReadError>> + Send>>;

/// The reads in flight, and the recent ones that found no value, which is the usual result of an expiry.
#[derive(Debug, Default)]
pub(crate) struct SharedReads(Mutex<Table>);

#[derive(Debug, Default)]
struct Table {
    by_key: BTreeMap<Bytes, Entry>,
    started: u64,
    swept_at: Moment,
}

#[derive(Debug)]
struct Entry {
    id: u64,
    began: Moment,
    /// Any watch that awaits the read drives it, so a watch that is not being polled delays no other.
    in_flight: Option<WeakShared<Read>>,
    absent: Option<Reading>,
}

impl SharedReads {
    /// Returns the result of a read that began after `since`, or else of `read`.
    pub(crate) async fn read(
        &self,
        key: Bytes,
        since: Moment,
        now: Moment,
        read: impl IntoFuture<IntoFuture = Read>,
    ) -> Result<Reading, ReadError> {
        let (id, read) = {
            let Table { by_key, started, .. } = &mut *lock(&self.0);
            let recent =
                by_key.get(&key).filter(|entry| entry.began > since && now.since(entry.began) < SHARED_FOR);
            if let Some(absent) = recent.and_then(|entry| entry.absent.clone()) {
                return Ok(absent);
            }
            recent.and_then(|entry| Some((entry.id, entry.in_flight.as_ref()?.upgrade()?))).unwrap_or_else(
                || {
                    *started += 1;
                    let read = read.into_future().shared();
                    by_key.insert(
                        key.clone(),
                        Entry { id: *started, began: now, in_flight: read.downgrade(), absent: None },
                    );
                    (*started, read)
                },
            )
        };
        let result = read.await;
        let by_key = &mut lock(&self.0).by_key;
        // An entry with another id is a read that overlaps with this one, and so may return an older state.
        match (by_key.get_mut(&key).filter(|entry| entry.id == id), &result) {
            (Some(entry), Ok(reading)) if reading.is_absent() => entry.absent = Some(reading.clone()),
            _ => drop(by_key.remove(&key)),
        }
        result
    }

    /// Stops sharing the reads of keys that have changed, and the reads that are too old.
    pub(crate) fn forget<'a>(&self, changed: impl Iterator<Item = &'a Bytes>, now: Moment) {
        let Table { by_key, swept_at, .. } = &mut *lock(&self.0);
        changed.for_each(|key| drop(by_key.remove(key)));
        if now.since(*swept_at) >= SHARED_FOR {
            *swept_at = now;
            by_key.retain(|_, entry| now.since(entry.began) < SHARED_FOR);
        }
    }
}
