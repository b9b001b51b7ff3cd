//! The expiry timers of a watch. Nodes log nothing when a value expires, so the client sets a timer for the
//! expiry time and reads the key when it fires.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_core::time::WallTime;
use starling_core::wire::client::ReadAnswer;

/// When the next value of each key expires, in node time.
#[derive(Debug, Default)]
pub(super) struct Expiries {
    by_key: BTreeMap<Bytes, WallTime>,
    by_time: BTreeSet<(WallTime, Bytes)>,
}

impl Expiries {
    pub(super) fn contains(&self, key: &[u8]) -> bool {
        self.by_key.contains_key(key)
    }

    /// Replaces the key's timer; `None` cancels it.
    pub(super) fn set(&mut self, key: &Bytes, at: Option<WallTime>) {
        starling_core::planted!(WatchIgnoresExpiry => let at = None);
        if let Some(old) = self.by_key.remove(key) {
            self.by_time.remove(&(old, key.clone()));
        }
        if let Some(at) = at {
            self.by_key.insert(key.clone(), at);
            self.by_time.insert((at, key.clone()));
        }
    }

    /// Removes and returns a timer that is due.
    pub(super) fn pop_due(&mut self, now: WallTime) -> Option<(Bytes, WallTime)> {
        let (at, key) = self.by_time.first().filter(|(at, _)| *at <= now)?.clone();
        self.set(&key, None);
        Some((key, at))
    }
}

/// When the first of the values expires.
pub(super) fn first_expiry(state: &ReadAnswer) -> Option<WallTime> {
    state.others_expire.iter().flatten().copied().chain(state.expires).min()
}
