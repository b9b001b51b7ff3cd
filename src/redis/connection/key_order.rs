//! Decides when a pipelined command may start: once the earlier commands on all of its keys have finished.
//!
//! ```text
//! 1 INCR a       a: 1 3        1 and 2 can start. 3 waits for both, and 4 for 3.
//! 2 INCR b       b: 2 3 4
//! 3 MGET a b
//! 4 INCR b
//! ```

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use smallvec::SmallVec;

/// The distinct key names of one command.
pub(super) struct Names(SmallVec<[Bytes; 1]>);

impl FromIterator<Bytes> for Names {
    fn from_iter<I: IntoIterator<Item = Bytes>>(names: I) -> Names {
        let mut names = SmallVec::from_iter(names);
        names.sort_unstable();
        names.dedup();
        Names(names)
    }
}

#[derive(Default)]
pub(super) struct KeyOrder {
    /// The numbers of each key's unfinished commands, oldest first.
    queues: BTreeMap<Bytes, VecDeque<u64>>,
    commands: BTreeMap<u64, Queued>,
    /// The commands that are first in all of their queues, and have not been taken.
    ready: BTreeSet<u64>,
}

struct Queued {
    names: Names,
    /// The number of queues in which another command comes first.
    blocked: usize,
}

impl KeyOrder {
    pub(super) fn push(&mut self, number: u64, names: Names) {
        let mut blocked = 0;
        for name in &names.0 {
            let queue = self.queues.entry(name.clone()).or_default();
            blocked += usize::from(!queue.is_empty());
            queue.push_back(number);
        }
        if blocked == 0 {
            self.ready.insert(number);
        }
        self.commands.insert(number, Queued { names, blocked });
    }

    pub(super) fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Returns the oldest command that may start.
    pub(super) fn take_ready(&mut self) -> Option<u64> {
        self.ready.pop_first()
    }

    /// The unfinished commands on the first key of a command, in order.
    pub(super) fn queue_of(&self, number: u64) -> impl Iterator<Item = u64> {
        self.commands[&number].names.0.first().into_iter().flat_map(|name| &self.queues[name]).copied()
    }

    /// Removes a command that is first in all of its queues.
    pub(super) fn finish(&mut self, number: u64) {
        self.ready.remove(&number);
        for name in self.commands.remove(&number).into_iter().flat_map(|command| command.names.0) {
            let queue = self.queues.get_mut(&name).expect("a command is in the queues of its keys");
            queue.pop_front();
            let Some(&next) = queue.front() else {
                self.queues.remove(&name);
                continue;
            };
            let command = self.commands.get_mut(&next).expect("the queues hold unfinished commands");
            command.blocked -= 1;
            if command.blocked == 0 {
                self.ready.insert(next);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(starling_core::rng::seeded_cases(500))]

        #[test]
        fn command_starts_exactly_when_no_earlier_one_shares_a_key(
            commands in vec((btree_set("[a-e]".prop_map(Bytes::from), 1..4), any::<usize>()), 0..30),
        ) {
            let (mut order, mut running) = (KeyOrder::default(), Vec::new());
            let mut unfinished = BTreeMap::from_iter((0..).zip(commands.iter().map(|(names, _)| names)));
            unfinished.iter().for_each(|(number, names)| order.push(*number, names.iter().chain(*names).cloned().collect()));
            for (_, choice) in &commands {
                running.extend(std::iter::from_fn(|| order.take_ready()));
                running.sort_unstable();
                let is_free = |number: &u64| {
                    unfinished.range(..number).all(|(_, earlier)| earlier.is_disjoint(unfinished[number]))
                };
                prop_assert_eq!(&running, &Vec::from_iter(unfinished.keys().copied().filter(is_free)));
                let finished = running.remove(choice % running.len());
                order.finish(finished);
                unfinished.remove(&finished);
            }
            prop_assert!(order.queues.is_empty() && order.commands.is_empty());
        }
    }
}
