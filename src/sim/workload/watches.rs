//! A client that watches all keys. Enabled for some seeds. It occasionally pauses, and resumes from its last
//! checkpoint with no other state.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future;
use starling_check::history::WriteId;
use starling_check::history::watch::{KeyVersion, Report, Watched};
use starling_client::{Changes, Cursor, WatchEvent};
use starling_core::time::Moment;
use starling_core::wire::client::{Level, ReadAnswer};

use super::{Phase, SimClient};

/// How often the library reports a checkpoint while a watch is idle.
const IDLE_CHECKPOINTS: Duration = Duration::from_secs(5);

const RETRY_PAUSE_MAX: Duration = Duration::from_millis(200);

struct Watcher {
    sim: SimClient,
    changes: Changes,
    watched: Watched,
    /// When the watch last had anything to report other than an expiry.
    busy_at: Moment,
}

pub(super) async fn run(mut sim: SimClient) {
    let changes = start(&mut sim, None).await;
    let watched = Watched { since: sim.now(), sessions: vec![Vec::new()], ..Watched::default() };
    let (run, mut watcher) = (Rc::clone(&sim.run), Watcher { busy_at: sim.now(), sim, changes, watched });
    while watcher.sim.is_running() {
        if let Some(cursor) = watcher.next().await
            && watcher.sim.rng.chance(40)
        {
            watcher.sim.pause(Duration::from_secs(5)).await;
            watcher.changes = start(&mut watcher.sim, Some(cursor)).await;
            watcher.watched.sessions.push(Vec::new());
        }
    }
    // From here on the watch is not restarted, so it has to find the last expiries through its timers. The
    // scan that follows a restart would find them too, and hide a broken timer.
    run.reach(Phase::Final).await;
    let follow = async {
        loop {
            watcher.next().await;
        }
    };
    future::or(run.reach(Phase::AfterLastWrite), follow).await;
    let _required = watcher.sim.enter(Phase::AfterLastWrite).await;
    watcher.sim.history().watch = Some(Watched::default());
    watcher.catch_up().await;
    watcher.read_all_keys().await;
    // Those reads may have repaired replicas, or seen values expire.
    watcher.catch_up().await;
    watcher.sim.history().watch = Some(Watched { is_complete: true, ..watcher.watched });
}

async fn start(sim: &mut SimClient, after: Option<Cursor>) -> Changes {
    loop {
        let watch = sim.client.watch("");
        let watch = if let Some(cursor) = &after { watch.after(cursor.clone()) } else { watch };
        match watch.await {
            Ok(changes) => return changes,
            Err(_) => sim.pause(RETRY_PAUSE_MAX).await,
        };
    }
}

/// Drops the padding of the values, because a soak's values can be too large to keep.
fn version_of(mut read: ReadAnswer) -> KeyVersion {
    for value in read.values.iter_mut().filter_map(|sibling| sibling.value.as_mut()) {
        *value = WriteId::of_value(value).map_or_else(|| Bytes::copy_from_slice(value), WriteId::to_value);
    }
    KeyVersion::from(&read)
}

impl Watcher {
    /// Records the next event. Returns its cursor if it is a checkpoint.
    async fn next(&mut self) -> Option<Cursor> {
        let mut is_expiry = false;
        match self.changes.next_event().await {
            Ok(WatchEvent::Checkpoint(cursor)) => {
                self.sim.update_route();
                return Some(cursor);
            }
            Ok(WatchEvent::Reset) => {
                (self.watched.since, self.watched.keys) = (self.sim.now(), Default::default());
                self.watched.sessions.push(Vec::new());
            }
            Ok(WatchEvent::Changed(reading)) => {
                let has_skipped = reading.has_skipped();
                let (key, state) = (reading.key().clone(), version_of(reading.into()));
                let watched = self.watched.keys.entry(key.clone()).or_default();
                is_expiry =
                    state.context == watched.last.context && state.values.len() < watched.last.values.len();
                watched.covered.join(&state.context);
                watched.last = state.clone();
                self.watched.sessions.last_mut()?.push(Report {
                    at: self.sim.now(),
                    key,
                    state,
                    has_skipped,
                });
            }
            Err(_) => {
                self.sim.pause(RETRY_PAUSE_MAX).await;
            }
        }
        if !is_expiry {
            self.busy_at = self.sim.now();
        }
        None
    }

    /// Follows the watch until it has been idle for a whole checkpoint interval. Expiries do not count: after the
    /// clocks have jumped back, values keep expiring long after the last write.
    async fn catch_up(&mut self) {
        self.busy_at = self.sim.now();
        while self.next().await.is_none() || self.sim.now() < self.busy_at + IDLE_CHECKPOINTS {}
    }

    /// Reads each reported key from all replicas, for the checker.
    async fn read_all_keys(&mut self) {
        for key in self.watched.keys.keys().cloned().collect::<Vec<Bytes>>() {
            let read = loop {
                match self.sim.read(&key, Level::All, false).await {
                    Some(read) => break read,
                    None => self.sim.pause(RETRY_PAUSE_MAX).await,
                };
            };
            self.watched.keys.entry(key).or_default().read = Some(version_of(read));
        }
    }
}
