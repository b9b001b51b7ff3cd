//! Times the log's syncs. It runs on the log's thread, so a busy node does not look like a slow disk.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use crate::panics::lock;

/// The log's syncs since the process started. Each includes the write before it.
#[derive(Clone, Copy, Debug, Default)]
pub struct SyncTimes {
    pub count: u64,
    pub total: Duration,
    /// The time of the last sync, or of the I/O in progress if that has already taken longer.
    pub latest: Duration,
}

#[derive(Clone, Default)]
pub(crate) struct SyncTimer(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    finished: SyncTimes,
    busy_since: Option<Instant>,
}

impl SyncTimer {
    pub(crate) fn time<T>(&self, sync: impl FnOnce() -> T) -> T {
        let started = Instant::now();
        self.watch(|| {
            let result = sync();
            let (latest, times) = (started.elapsed(), &mut lock(&self.0).finished);
            *times = SyncTimes { count: times.count + 1, total: times.total + latest, latest };
            result
        })
    }

    /// Runs other I/O that a sync would have to wait for.
    pub(crate) fn watch<T>(&self, io: impl FnOnce() -> T) -> T {
        lock(&self.0).busy_since = Some(Instant::now());
        let result = io();
        lock(&self.0).busy_since = None;
        result
    }

    pub(crate) fn times(&self) -> SyncTimes {
        let State { finished, busy_since } = *lock(&self.0);
        let busy = busy_since.map(|since| since.elapsed()).unwrap_or_default();
        SyncTimes { latest: finished.latest.max(busy), ..finished }
    }
}
