//! Dots as the textbooks write them: `n1: 2` in place of a random actor and a timestamp. The web page and the lab's
//! prompt both get their names and numbers from here.

use std::collections::BTreeMap;

use serde::Serialize;
use starling_core::causality::{Dot, VersionVector};
use starling_core::id::Actor;

use super::{KeySnapshot, ShownOperation};

/// After this many writes the numbering restarts, so that a long script needs no more memory.
const WRITES_MAX: usize = 100_000;

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct ShownDot {
    actor: String,
    /// The two parts of the hybrid clock.
    millis: u64,
    counter: u16,
    /// Zero until [`DotNames::number_writes`] has set it.
    number: usize,
    #[serde(skip)]
    dot: Dot,
}

/// Names the first actor seen on a node `n1` and the next `n1.2`, and numbers each actor's writes of a key 1, 2, 3. It
/// counts the writes that it has seen, so it can miss those that were overwritten at once.
#[derive(Debug, Default)]
pub struct DotNames {
    actors: BTreeMap<Actor, String>,
    actors_by_node: BTreeMap<String, u32>,
    /// By key and actor, in ascending order.
    writes: BTreeMap<(Vec<u8>, Actor), Vec<Dot>>,
    write_count: usize,
}

impl DotNames {
    /// Records a node's current actor.
    pub fn learn_actor(&mut self, actor: Actor, node: &str) {
        self.actors.entry(actor).or_insert_with(|| {
            let count = self.actors_by_node.entry(node.to_owned()).or_default();
            *count += 1;
            if *count == 1 { node.to_owned() } else { format!("{node}.{count}") }
        });
    }

    pub fn learn_write(&mut self, key: &[u8], dot: Dot) {
        if self.write_count >= WRITES_MAX {
            (self.writes, self.write_count) = Default::default();
        }
        let dots = self.writes.entry((key.to_vec(), dot.actor)).or_default();
        if let Err(index) = dots.binary_search(&dot) {
            dots.insert(index, dot);
            self.write_count += 1;
        }
    }

    /// Learns all writes in these snapshots and contexts, and then fills in their numbers.
    pub fn number_writes<'a>(
        &mut self,
        keys: impl IntoIterator<Item = &'a mut KeySnapshot>,
        operations: &'a mut [ShownOperation],
    ) {
        let in_contexts = operations.iter_mut().flat_map(ShownOperation::dots);
        let dots = Vec::from_iter(keys.into_iter().flat_map(KeySnapshot::dots).chain(in_contexts));
        dots.iter().for_each(|(key, shown)| self.learn_write(key.as_bytes(), shown.dot));
        dots.into_iter().for_each(|(key, shown)| shown.number = self.number(key.as_bytes(), shown.dot));
    }

    /// A write of a key, as in `n1: 2`.
    #[must_use]
    pub fn text(&self, key: &[u8], dot: Dot) -> String {
        format!("{}: {}", self.actor(dot.actor), self.number(key, dot))
    }

    /// A version vector of a key, as in `{n1: 2, n3: 1}`.
    #[must_use]
    pub fn vector_text(&self, key: &[u8], vector: &VersionVector) -> String {
        let entries = Vec::from_iter(self.vector(vector).iter().map(|shown| self.text(key, shown.dot)));
        format!("{{{}}}", entries.join(", "))
    }

    fn number(&self, key: &[u8], dot: Dot) -> usize {
        let dots = self.writes.get(&(key.to_vec(), dot.actor));
        1 + dots.map_or(0, |dots| dots.partition_point(|other| *other < dot))
    }

    /// An actor that belongs to no known node is shown by its id.
    fn actor(&self, actor: Actor) -> String {
        self.actors.get(&actor).cloned().unwrap_or_else(|| format!("{:06x}", actor.0 >> 40))
    }

    pub(super) fn dot(&self, dot: Dot) -> ShownDot {
        let (millis, counter) = (dot.at.millis().0, dot.at.counter());
        ShownDot { actor: self.actor(dot.actor), millis, counter, number: 0, dot }
    }

    /// The entries of a version vector, sorted by name.
    pub(super) fn vector(&self, vector: &VersionVector) -> Vec<ShownDot> {
        let mut entries = Vec::from_iter(vector.iter().map(|dot| self.dot(dot)));
        entries.sort();
        entries
    }
}

#[cfg(test)]
mod tests {
    use starling_core::time::{Timestamp, WallTime};

    use super::*;

    #[test]
    fn every_run_of_a_node_has_a_distinct_name() {
        let mut names = DotNames::default();
        [7, 7, 3].into_iter().for_each(|actor| names.learn_actor(Actor(actor), "n1"));
        assert_eq!([7, 3, u64::MAX].map(|actor| names.actor(Actor(actor))), ["n1", "n1.2", "ffffff"]);
    }

    #[test]
    fn writes_are_numbered_per_key_in_the_order_of_their_timestamps() {
        let dot = |millis| Dot { actor: Actor(7), at: Timestamp::at(WallTime(millis)) };
        let mut names = DotNames::default();
        names.learn_actor(Actor(7), "n1");
        for (key, millis) in [("a", 30), ("b", 20), ("a", 10), ("a", 30)] {
            names.learn_write(key.as_bytes(), dot(millis));
        }
        assert_eq!([names.text(b"a", dot(30)), names.text(b"b", dot(20))], ["n1: 2", "n1: 1"]);
    }
}
