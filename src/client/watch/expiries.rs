//! The expiry timers of a watch. Nodes log nothing when a value expires, so the client sets a timer for the
//! expiry time and reads the key when it fires.
//!
//! Watches are at different positions in the logs, so each sets and cancels its own timers, although its
//! [group](crate::watch_group) stores them.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use starling_core::time::{Moment, WallTime};
use starling_core::wire::client::ReadAnswer;

use crate::lock::lock;
use crate::watch_group::timers::Watches;
use crate::watch_group::{Group, Groups};

/// One watch's view of its group's timers.
#[derive(Debug)]
pub(super) struct Expiries {
    pub(super) group: Arc<Group>,
    watch: Watches,
    prefix: Bytes,
    /// This watch has no earlier timer. Those of a watch that is not being polled can pile up before it.
    earliest: WallTime,
}

impl Expiries {
    /// Joins a group, until the result is dropped.
    pub(super) fn join(groups: &Groups, prefix: Bytes) -> Expiries {
        let (group, watch) = groups.join();
        Expiries { group, watch, prefix, earliest: WallTime(u64::MAX) }
    }

    pub(super) fn contains(&self, key: &Bytes) -> bool {
        lock(&self.group.timers).find(key, self.watch).is_some()
    }

    /// Replaces the key's timer with one for the first expiry in `state`, if there is any.
    pub(super) fn set(&mut self, key: &Bytes, state: &ReadAnswer) {
        let at = first_expiry(state);
        starling_core::planted!(WatchIgnoresExpiry => let at = None);
        let mut timers = lock(&self.group.timers);
        if let Some((old, _)) = timers.find(key, self.watch) {
            timers.remove(&(key.clone(), old), self.watch);
        }
        if let Some(at) = at {
            timers.add(key, at, !state.fields.is_empty(), self.watch);
            self.earliest = self.earliest.min(at);
        }
    }

    /// Removes and returns the timers that are due.
    pub(super) fn take_due(&mut self, now: WallTime) -> Vec<(Bytes, WallTime)> {
        let due = lock(&self.group.timers).take_due(self.earliest, now, self.watch);
        self.earliest = self.earliest.max(now);
        due
    }

    /// Tells the group that this watch's timers reflect every write that was committed before `moment`.
    pub(super) fn set_current_at(&self, moment: Moment) {
        lock(&self.group.timers).current_at.insert(self.watch, moment);
    }

    /// Copies other watches' timers for `keys`, and removes the keys that now need no read. This watch must see all
    /// changes after `since` for itself, so a timer will do if it reflects the earlier ones.
    pub(super) fn adopt(&mut self, keys: &mut BTreeSet<Bytes>, since: Moment, includes_maps: bool) {
        let mut timers = lock(&self.group.timers);
        let current = timers.current_at.iter().filter(|(watch, at)| **watch != self.watch && **at > since);
        let others: Watches = current.map(|(watch, _)| watch).sum();
        if others == 0 {
            return;
        }
        keys.retain(|key| {
            let found = timers.find(key, others).filter(|(_, is_map)| includes_maps || !is_map);
            if let Some((at, is_map)) = found.filter(|_| timers.find(key, self.watch).is_none()) {
                timers.add(key, at, is_map, self.watch);
                self.earliest = self.earliest.min(at);
            }
            found.is_none()
        });
    }

    /// Cancels all timers of this watch.
    pub(super) fn clear(&mut self) {
        let mut timers = lock(&self.group.timers);
        timers.current_at.insert(self.watch, Moment::default());
        timers.remove_all(&self.prefix, self.watch);
    }
}

impl Drop for Expiries {
    fn drop(&mut self) {
        self.clear();
        lock(&self.group.timers).current_at.remove(&self.watch);
    }
}

/// When the first of the values expires.
pub(super) fn first_expiry(state: &ReadAnswer) -> Option<WallTime> {
    state.others_expire.iter().flatten().copied().chain(state.expires).min()
}
