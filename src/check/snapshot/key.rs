//! One key in snapshots: the siblings and the version vector at each node.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::protocol::causality::{Dot, Record, Sibling};
use crate::protocol::id::Actor;
use crate::protocol::ring::slot::Slot;

/// Characters of a value that are shown.
const VALUE_CHARS_MAX: usize = 80;

/// One key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct KeySnapshot {
    name: String,
    slot: u16,
    /// By node. Nodes that do not run are left out.
    pub held: BTreeMap<String, Held>,
}

impl KeySnapshot {
    /// A key that is shown under this name.
    #[must_use]
    pub fn new(name: &str, key: &[u8], held: BTreeMap<String, Held>) -> KeySnapshot {
        KeySnapshot { name: name.to_owned(), slot: Slot::of_key(key).get(), held }
    }
}

/// What one node holds of a key; by default nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Held {
    siblings: Vec<ShownSibling>,
    version_vector: Vec<ShownDot>,
    /// Why it is not known.
    problem: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct ShownSibling {
    dot: ShownDot,
    /// `None` for a deletion.
    value: Option<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
struct ShownDot {
    actor: String,
    /// The two parts of the hybrid clock.
    millis: u64,
    counter: u16,
}

impl Held {
    /// A record whose values `text_of` turns into text.
    pub fn of(record: &Record, actors: &ActorNames, text_of: fn(&[u8]) -> String) -> Held {
        let dot = |dot: Dot| ShownDot {
            actor: actors.of(dot.actor),
            millis: dot.at.millis().0,
            counter: dot.at.counter(),
        };
        let abridged = |value: &[u8]| {
            // A character has up to four bytes.
            let text = text_of(&value[..value.len().min(4 * (VALUE_CHARS_MAX + 1))]);
            match text.char_indices().nth(VALUE_CHARS_MAX) {
                Some((end, _)) => format!("{}… ({} bytes)", &text[..end], value.len()),
                None => text,
            }
        };
        let sibling = |sibling: &Sibling| ShownSibling {
            dot: dot(sibling.dot),
            value: sibling.value.as_deref().map(abridged),
        };
        let mut held = Held {
            siblings: record.siblings().iter().map(sibling).collect(),
            version_vector: record.context().iter().map(dot).collect(),
            problem: None,
        };
        held.siblings.sort_by(|one, other| one.dot.cmp(&other.dot));
        held.version_vector.sort();
        held
    }

    /// A record that cannot be read.
    #[must_use]
    pub fn unknown(problem: String) -> Held {
        Held { problem: Some(problem), ..Held::default() }
    }

    /// The values, without deletions.
    pub fn values(&self) -> impl Iterator<Item = &str> {
        self.siblings.iter().filter_map(|sibling| sibling.value.as_deref())
    }
}

/// Names for actors, which are random numbers: `n1` for the first one seen of that node, `n1.2` for the next.
#[derive(Debug, Default)]
pub struct ActorNames {
    names: BTreeMap<Actor, String>,
    actors_by_node: BTreeMap<String, u32>,
}

impl ActorNames {
    /// Learns the present actor of a node.
    pub fn learn(&mut self, actor: Actor, node: &str) {
        self.names.entry(actor).or_insert_with(|| {
            let count = self.actors_by_node.entry(node.to_owned()).or_default();
            *count += 1;
            if *count == 1 { node.to_owned() } else { format!("{node}.{count}") }
        });
    }

    fn of(&self, actor: Actor) -> String {
        self.names.get(&actor).cloned().unwrap_or_else(|| format!("{:06x}", actor.0 >> 40))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_start_of_a_node_has_its_own_name() {
        let mut actors = ActorNames::default();
        [7, 7, 3].into_iter().for_each(|actor| actors.learn(Actor(actor), "n1"));
        assert_eq!([7, 3, u64::MAX].map(|actor| actors.of(Actor(actor))), ["n1", "n1.2", "ffffff"]);
    }
}
