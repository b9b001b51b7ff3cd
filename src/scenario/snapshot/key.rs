//! A snapshot of one key: its siblings and version vector on each node.

use std::collections::BTreeMap;

use serde::Serialize;
use starling_core::causality::{Dot, Record, Sibling, VersionVector};
use starling_core::consensus::Ballot;
use starling_core::id::Actor;
use starling_core::ring::slot::Slot;

/// Longer values are truncated for display.
const VALUE_CHARS_MAX: usize = 80;

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct KeySnapshot {
    pub name: String,
    slot: u16,
    /// By node name. A node that is not running is omitted, unless its disk is known to be empty.
    pub held: BTreeMap<String, Held>,
}

impl KeySnapshot {
    /// A snapshot of `key` that is displayed as `name`.
    #[must_use]
    pub fn new(name: &str, key: &[u8], held: BTreeMap<String, Held>) -> KeySnapshot {
        KeySnapshot { name: name.to_owned(), slot: Slot::of_key(key).get(), held }
    }
}

/// One node's copy of a key. The default is no record.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Held {
    siblings: Vec<ShownSibling>,
    /// Whether the siblings are a map's entries, and so are not in conflict.
    is_map: bool,
    version_vector: Vec<ShownDot>,
    /// A register's Paxos state.
    promised: Option<ShownBallot>,
    accepted: Option<ShownBallot>,
    /// Why the record could not be read.
    problem: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct ShownSibling {
    dot: ShownDot,
    /// `None` for a tombstone.
    value: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct ShownDot {
    actor: String,
    /// The two parts of the hybrid clock.
    millis: u64,
    counter: u16,
}

/// A ballot as a text that sorts like the ballot. JavaScript's numbers are too small for it.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct ShownBallot(String);

impl ShownBallot {
    pub(super) fn of(ballot: Ballot) -> ShownBallot {
        ShownBallot(format!("{:016x}{:016x}", ballot.round, ballot.actor.0))
    }
}

impl Held {
    /// Converts a record, using `text_of` to format its values.
    pub fn of(record: &Record, actors: &ActorNames, text_of: fn(&[u8]) -> String) -> Held {
        let abridged = |value: &[u8]| {
            // A character has up to four bytes.
            let text = text_of(&value[..value.len().min(4 * (VALUE_CHARS_MAX + 1))]);
            match text.char_indices().nth(VALUE_CHARS_MAX) {
                Some((end, _)) => format!("{}… ({} bytes)", &text[..end], value.len()),
                None => text,
            }
        };
        let sibling = |sibling: &Sibling| ShownSibling {
            dot: actors.dot(sibling.dot),
            value: sibling.value.as_deref().map(abridged),
        };
        let mut held = Held {
            siblings: record.siblings().iter().map(sibling).collect(),
            is_map: record.is_map(),
            version_vector: actors.vector(record.context()),
            ..Held::default()
        };
        held.siblings.sort_by(|one, other| one.dot.cmp(&other.dot));
        held.with_ballots_of(record)
    }

    /// Adds the ballots of a record, which [`Record::shown_at`] drops.
    #[must_use]
    pub fn with_ballots_of(self, record: &Record) -> Held {
        let [promised, accepted] =
            [record.promised(), record.accepted()].map(|ballot| ballot.map(ShownBallot::of));
        Held { promised, accepted, ..self }
    }

    /// A record that could not be read.
    #[must_use]
    pub fn unknown(problem: String) -> Held {
        Held { problem: Some(problem), ..Held::default() }
    }

    /// The values, without tombstones.
    pub fn values(&self) -> impl Iterator<Item = &str> {
        self.siblings.iter().filter_map(|sibling| sibling.value.as_deref())
    }
}

/// Readable names for actors, which are random numbers: `n1` for the first actor seen on that node, `n1.2`
/// for the next.
#[derive(Debug, Default)]
pub struct ActorNames {
    names: BTreeMap<Actor, String>,
    actors_by_node: BTreeMap<String, u32>,
}

impl ActorNames {
    /// Records a node's current actor.
    pub fn learn(&mut self, actor: Actor, node: &str) {
        self.names.entry(actor).or_insert_with(|| {
            let count = self.actors_by_node.entry(node.to_owned()).or_default();
            *count += 1;
            if *count == 1 { node.to_owned() } else { format!("{node}.{count}") }
        });
    }

    fn dot(&self, dot: Dot) -> ShownDot {
        ShownDot { actor: self.of(dot.actor), millis: dot.at.millis().0, counter: dot.at.counter() }
    }

    /// The entries of a version vector, sorted by name.
    pub(super) fn vector(&self, vector: &VersionVector) -> Vec<ShownDot> {
        let mut entries = Vec::from_iter(vector.iter().map(|dot| self.dot(dot)));
        entries.sort();
        entries
    }

    /// An actor that belongs to no known node is shown by its id.
    #[must_use]
    pub fn of(&self, actor: Actor) -> String {
        self.names.get(&actor).cloned().unwrap_or_else(|| format!("{:06x}", actor.0 >> 40))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_run_of_a_node_has_a_distinct_name() {
        let mut actors = ActorNames::default();
        [7, 7, 3].into_iter().for_each(|actor| actors.learn(Actor(actor), "n1"));
        assert_eq!([7, 3, u64::MAX].map(|actor| actors.of(Actor(actor))), ["n1", "n1.2", "ffffff"]);
    }
}
