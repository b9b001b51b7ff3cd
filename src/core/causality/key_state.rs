//! A summary of whether a key exists, according to one record.

use serde::{Deserialize, Serialize};

/// A one-byte summary of a record's siblings, which replicas report in listings.
///
/// The summaries of a key's replicas often show whether the key exists, because a merge only keeps or drops
/// siblings and never creates new ones. The key exists if every replica has only values, and does not exist
/// if every replica has only deletions. In any other case the records must be merged to find out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "u8", from = "u8")]
pub enum KeyState {
    /// All siblings are values.
    Values,
    /// All siblings are deletions.
    Deleted,
    /// There are both values and deletions, a value may have expired, or a register's ballot is in progress. The key
    /// must be read to find out.
    Mixed,
    /// All siblings are values. Some have a TTL, which has not ended according to the replica's node time.
    Unexpired,
}

impl KeyState {
    /// Combines the states reported by two replicas.
    #[must_use]
    pub fn and(self, other: KeyState) -> KeyState {
        if self == other { self } else { KeyState::Mixed }
    }
}

impl From<KeyState> for u8 {
    fn from(state: KeyState) -> u8 {
        match state {
            KeyState::Mixed => 0,
            KeyState::Values => 1,
            KeyState::Deleted => 2,
            KeyState::Unexpired => 3,
        }
    }
}

impl From<u8> for KeyState {
    /// An unknown state from a later version decodes as `Mixed`, which forces a read.
    fn from(byte: u8) -> KeyState {
        match byte {
            1 => KeyState::Values,
            2 => KeyState::Deleted,
            3 => KeyState::Unexpired,
            _ => KeyState::Mixed,
        }
    }
}
