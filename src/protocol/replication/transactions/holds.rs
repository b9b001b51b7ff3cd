//! *Holds* let a consistent read finish while writers keep its keys busy.
//!
//! A write waits for the holds that cover its key when it arrives at its coordinator. Later holds do not extend the wait,
//! so readers cannot starve writers. No result depends on a hold: a lost one only costs the reader another pass.

use std::collections::BTreeMap;

use starling_core::causality::Step;
use starling_core::time::Moment;
use starling_core::wire::client::{Mutation, Write};
use starling_core::wire::transaction::{HeldKeys, Hold};

/// A node ignores further holds, because each write checks all of them.
const HOLDS_MAX: usize = 1_024;

/// The holds on this node, and the requests `T` that wait for them.
#[derive(Debug)]
pub struct Holds<T> {
    by_id: BTreeMap<u64, Placed>,
    /// Each request with the ids of its holds, and its deadline.
    delayed: Vec<(Vec<u64>, Moment, T)>,
}

#[derive(Debug)]
struct Placed {
    keys: HeldKeys,
    locks_only: bool,
    until: Moment,
}

impl Placed {
    fn delays(&self, write: &Write) -> bool {
        let is_affected = match (&write.mutation, write.mutation.as_step()) {
            // The reader is waiting for the lock on that primary, so the transaction should finish.
            (_, Some(Step::Lock { primary, .. })) => {
                !primary.as_ref().is_some_and(|lock| self.keys.contains(&lock.key))
            }
            (Mutation::Fetch | Mutation::Step(_), _) => false,
            _ => !self.locks_only,
        };
        is_affected && self.keys.contains(&write.key)
    }
}

impl<T> Default for Holds<T> {
    fn default() -> Holds<T> {
        Holds { by_id: BTreeMap::new(), delayed: Vec::new() }
    }
}

impl<T> Holds<T> {
    /// Places a hold, adds keys to it, or ends it.
    pub fn place(&mut self, Hold { id, keys, locks_only, duration }: Hold, now: Moment) {
        let has_room = self.by_id.len() < HOLDS_MAX;
        match (self.by_id.get_mut(&id), keys) {
            (Some(placed), _) if duration.is_zero() => placed.until = now,
            (Some(Placed { keys: HeldKeys::Keys(held), .. }), HeldKeys::Keys(more)) => held.extend(more),
            (None, keys) if has_room => {
                self.by_id
                    .insert(id, Placed { keys, locks_only, until: now + duration.min(Hold::DURATION_MAX) });
            }
            _ => {}
        }
    }

    /// The holds for which this write has to wait.
    #[must_use]
    pub fn covering(&self, write: &Write) -> Vec<u64> {
        self.by_id.iter().filter(|(_, placed)| placed.delays(write)).map(|(id, _)| *id).collect()
    }

    pub fn delay(&mut self, request: T, holds: Vec<u64>, deadline: Moment) {
        self.delayed.push((holds, deadline, request));
    }

    /// Removes the holds that have ended. Returns the requests that have no hold left, or no time, in arrival order.
    pub fn release(&mut self, now: Moment) -> Vec<T> {
        self.by_id.retain(|_, placed| now < placed.until);
        let released = self.delayed.extract_if(.., |(holds, deadline, _)| {
            holds.retain(|id| self.by_id.contains_key(id));
            holds.is_empty() || now >= *deadline
        });
        released.map(|(.., request)| request).collect()
    }

    /// The number of requests that are waiting.
    #[must_use]
    pub fn delayed(&self) -> usize {
        self.delayed.len()
    }

    /// When to call [`release`](Holds::release).
    #[must_use]
    pub fn due(&self) -> Moment {
        let deadlines = self.delayed.iter().map(|(_, deadline, _)| *deadline);
        self.by_id.values().map(|placed| placed.until).chain(deadlines).min().unwrap_or(Moment::NEVER)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::replication::harness::{key, put};

    fn hold(id: u64, locks_only: bool) -> Hold {
        Hold { id, keys: HeldKeys::Keys([key()].into()), locks_only, duration: Duration::from_secs(60) }
    }

    #[test]
    fn write_waits_only_for_the_holds_that_it_has_found() {
        let (mut holds, now) = (Holds::default(), Moment(0));
        holds.place(hold(1, false), now);
        holds.place(hold(2, true), now);
        assert_eq!(holds.covering(&Write { key: "other".into(), ..put("v") }), [0; 0]);
        holds.delay("put", holds.covering(&put("v")), Moment::NEVER);
        holds.place(hold(3, false), now);
        assert_eq!((holds.release(now).len(), holds.due()), (0, now + Hold::DURATION_MAX));
        holds.place(Hold::end(1), now);
        assert_eq!(holds.release(now), ["put"]);
    }
}
