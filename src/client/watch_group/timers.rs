//! The expiry timers of a [group](super). Equal timers are stored once, with one bit for each watch.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use starling_core::time::{Moment, WallTime};
use starling_core::wire::keys::KeyRange;

/// A set of a group's watches.
pub(crate) type Watches = u128;

/// When the next value of each key expires, in node time.
#[derive(Debug, Default)]
pub(crate) struct Timers {
    by_key: BTreeMap<(Bytes, WallTime), Timer>,
    by_time: BTreeSet<(WallTime, Bytes)>,
    /// Each member's bit. Its timers reflect every write that was committed before this moment.
    pub(crate) current_at: BTreeMap<Watches, Moment>,
}

#[derive(Debug, Default)]
struct Timer {
    watches: Watches,
    is_map: bool,
}

impl Timers {
    /// The earliest timer that one of `watches` has for the key, and whether the key is a map.
    pub(crate) fn find(&self, key: &Bytes, watches: Watches) -> Option<(WallTime, bool)> {
        let mut of_key = self.by_key.range((key.clone(), WallTime(0))..).take_while(|((of, _), _)| of == key);
        of_key.find(|(_, timer)| timer.watches & watches != 0).map(|((_, at), timer)| (*at, timer.is_map))
    }

    pub(crate) fn add(&mut self, key: &Bytes, at: WallTime, is_map: bool, watch: Watches) {
        let timer = self.by_key.entry((key.clone(), at)).or_insert_with(|| {
            self.by_time.insert((at, key.clone()));
            Timer::default()
        });
        timer.watches |= watch;
        timer.is_map |= is_map;
    }

    /// Returns whether the watch had this timer.
    pub(crate) fn remove(&mut self, id: &(Bytes, WallTime), watch: Watches) -> bool {
        let Some(timer) = self.by_key.get_mut(id).filter(|timer| timer.watches & watch != 0) else {
            return false;
        };
        timer.watches &= !watch;
        if timer.watches == 0 {
            self.by_key.remove(id);
            self.by_time.remove(&(id.1, id.0.clone()));
        }
        true
    }

    /// Removes the timers that the watch has for these times, and returns them.
    pub(crate) fn take_due(
        &mut self,
        from: WallTime,
        until: WallTime,
        watch: Watches,
    ) -> Vec<(Bytes, WallTime)> {
        let due = self.by_time.range((from, Bytes::new())..).take_while(|(at, _)| *at <= until);
        let mut due = Vec::from_iter(due.map(|(at, key)| (key.clone(), *at)));
        due.retain(|id| self.remove(id, watch));
        due
    }

    /// Removes the watch's timers for the keys with a prefix.
    pub(crate) fn remove_all(&mut self, prefix: &[u8], watch: Watches) {
        let KeyRange { from, to, .. } = KeyRange::of_prefix(prefix);
        let end = to.map_or(Bound::Unbounded, |to| Bound::Excluded((to, WallTime(0))));
        let release = |_: &_, timer: &mut Timer| {
            timer.watches &= !watch;
            timer.watches == 0
        };
        for ((key, at), _) in self.by_key.extract_if((Bound::Included((from, WallTime(0))), end), release) {
            self.by_time.remove(&(at, key));
        }
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        assert_eq!(self.by_key.len(), self.by_time.len());
        self.by_key.len()
    }
}
