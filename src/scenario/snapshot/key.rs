//! A snapshot of one key: its siblings and version vector on each node.

use std::collections::BTreeMap;

use serde::Serialize;
use starling_core::causality::{Record, Sibling};
use starling_core::consensus::Ballot;
use starling_core::ring::slot::Slot;

use super::dots::{DotNames, ShownDot};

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

    /// Every dot in the copies, with the key's name.
    pub(super) fn dots(&mut self) -> impl Iterator<Item = (&str, &mut ShownDot)> {
        let dots = self.held.values_mut().flat_map(|held| {
            held.siblings.iter_mut().map(|sibling| &mut sibling.dot).chain(&mut held.version_vector)
        });
        dots.map(|dot| (self.name.as_str(), dot))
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
    pub fn of(record: &Record, names: &DotNames, text_of: fn(&[u8]) -> String) -> Held {
        let abridged = |value: &[u8]| {
            // A character has up to four bytes.
            let text = text_of(&value[..value.len().min(4 * (VALUE_CHARS_MAX + 1))]);
            match text.char_indices().nth(VALUE_CHARS_MAX) {
                Some((end, _)) => format!("{}… ({} bytes)", &text[..end], value.len()),
                None => text,
            }
        };
        let sibling = |sibling: &Sibling| ShownSibling {
            dot: names.dot(sibling.dot),
            value: sibling.value.as_deref().map(abridged),
        };
        let mut held = Held {
            siblings: record.siblings().iter().map(sibling).collect(),
            is_map: record.is_map(),
            version_vector: names.vector(record.context()),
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

    #[must_use]
    pub fn has_tombstone(&self) -> bool {
        self.siblings.iter().any(|sibling| sibling.value.is_none())
    }

    /// The values, without tombstones.
    pub fn values(&self) -> impl Iterator<Item = &str> {
        self.siblings.iter().filter_map(|sibling| sibling.value.as_deref())
    }
}
