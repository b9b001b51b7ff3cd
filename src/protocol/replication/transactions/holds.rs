//! *Holds* let a consistent read finish while writers keep its keys busy.
//!
//! A write waits for the holds that cover its key when it is about to run. Later holds do not extend the wait, so readers
//! cannot starve writers. No result depends on a hold: a lost one only costs the reader another pass.

use std::collections::BTreeMap;
use std::time::Duration;

use starling_core::causality::Step;
use starling_core::time::Moment;
use starling_core::wire::client::{Mutation, Write};
use starling_core::wire::transaction::{HeldKeys, Hold};

/// A node ignores further holds, because each write checks all of them.
const HOLDS_MAX: usize = 1_024;

/// How often a write checks whether its holds have ended.
const CHECK_EVERY: Duration = Duration::from_millis(1);

/// The holds on this node, by id.
#[derive(Debug, Default)]
pub struct Holds(BTreeMap<u64, Placed>);

/// The holds for which a write waits, once it has found any.
#[derive(Debug, Default)]
pub(crate) struct Awaited(Vec<u64>);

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

impl Holds {
    /// Places a hold, adds keys to it, or ends it.
    pub fn place(&mut self, Hold { id, keys, locks_only, duration }: Hold, now: Moment) {
        self.0.retain(|other, placed| now < placed.until && !(*other == id && duration.is_zero()));
        let has_room = self.0.len() < HOLDS_MAX && !duration.is_zero();
        match (self.0.get_mut(&id), keys) {
            (Some(Placed { keys: HeldKeys::Keys(held), .. }), HeldKeys::Keys(more)) => held.extend(more),
            (None, keys) if has_room => {
                self.0.insert(id, Placed { keys, locks_only, until: now + duration.min(Hold::DURATION_MAX) });
            }
            _ => {}
        }
    }

    /// Whether this is a lock that does not wait, and a backup holds it back. Such a hold lasts long, and the client may have
    /// a way to write without a transaction.
    pub(crate) fn refuse(&self, write: &Write, now: Moment) -> bool {
        write.mutation.as_step().is_some_and(|step| !step.waits())
            && self.0.values().any(|placed| placed.locks_only && now < placed.until && placed.delays(write))
    }
}

impl Awaited {
    /// When the write should ask again, or `None` if it may run now.
    pub(crate) fn check(&mut self, write: &Write, holds: &mut Holds, now: Moment) -> Option<Moment> {
        holds.0.retain(|_, placed| now < placed.until);
        if !self.has_waited() {
            self.0.extend(holds.0.iter().filter(|(_, placed)| placed.delays(write)).map(|(id, _)| *id));
        }
        self.0.iter().any(|id| holds.0.contains_key(id)).then(|| now + CHECK_EVERY)
    }

    pub(crate) fn has_waited(&self) -> bool {
        !self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use starling_core::causality::Basis;

    use super::*;
    use crate::replication::harness::{key, put};

    fn hold(id: u64, locks_only: bool) -> Hold {
        Hold { id, keys: HeldKeys::Keys([key()].into()), locks_only, duration: Duration::from_secs(60) }
    }

    #[test]
    fn only_a_backup_refuses_and_only_locks_that_do_not_wait() {
        let lock = |waits| {
            let (owner, patience) = (put("v").operation, Duration::ZERO);
            let step =
                Step::Lock { owner, patience, primary: None, staged: None, basis: Basis::Unread, waits };
            Write { mutation: Mutation::Step(Box::new(step)), ..put("v") }
        };
        let (mut holds, now) = (Holds::default(), Moment(0));
        holds.place(hold(1, false), now);
        assert!(!holds.refuse(&lock(false), now));
        holds.place(hold(2, true), now);
        assert_eq!(
            [lock(false), lock(true), put("v")].map(|write| holds.refuse(&write, now)),
            [true, false, false]
        );
        assert!(!holds.refuse(&lock(false), now + Hold::DURATION_MAX));
    }

    #[test]
    fn write_waits_only_for_the_holds_that_it_has_found() {
        let (mut holds, mut awaited, now) = (Holds::default(), Awaited::default(), Moment(0));
        holds.place(hold(1, false), now);
        holds.place(hold(2, true), now);
        assert_eq!(
            Awaited::default().check(&Write { key: "other".into(), ..put("v") }, &mut holds, now),
            None
        );
        assert!(awaited.check(&put("v"), &mut holds, now).is_some());
        holds.place(hold(3, false), now);
        holds.place(Hold::end(1), now);
        assert_eq!(awaited.check(&put("v"), &mut holds, now), None);
        assert!(Awaited::default().check(&put("v"), &mut holds, now).is_some());
        assert_eq!(Awaited::default().check(&put("v"), &mut holds, now + Hold::DURATION_MAX), None);
    }
}
