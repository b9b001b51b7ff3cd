//! The result of a conditional write.

use bytes::Bytes;
use starling_core::causality::Condition;
use starling_core::wire::client::ReadAnswer;

use super::reading::Reading;
use super::receipt::Receipt;

/// The result of a conditional write.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decided {
    /// The condition held and the write was committed.
    Done(Receipt),
    /// The condition did not hold. Nothing was changed.
    NotDone(Found),
}

/// The state of a key at the time a condition on it failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Found {
    /// The key's current values; empty if the key is absent. There is more than one only if values were
    /// written concurrently before the key's first conditional write.
    pub values: Vec<Bytes>,
    /// The version of the newest value, for [`Condition::Version`](crate::Condition::Version).
    pub version: Option<u64>,
}

impl Decided {
    /// Returns whether the write was committed.
    #[must_use]
    pub fn is_done(&self) -> bool {
        matches!(self, Decided::Done(_))
    }
}

impl Found {
    pub(crate) fn of(reading: &Reading) -> Found {
        Found {
            values: reading.values().to_vec(),
            version: reading.siblings().last().map(|newest| newest.dot.at.0),
        }
    }

    /// Whether these values satisfy the condition.
    pub(crate) fn satisfies(&self, condition: &Condition) -> bool {
        match (condition, &self.values[..]) {
            (Condition::Absent, values) => values.is_empty(),
            (Condition::Value(expected), [only]) => only == expected,
            (Condition::Version(expected), [_]) => self.version == Some(*expected),
            (Condition::Value(_) | Condition::Version(_), _) => false,
        }
    }
}

impl From<ReadAnswer> for Found {
    fn from(answer: ReadAnswer) -> Found {
        Found {
            version: answer.values.last().map(|newest| newest.dot.at.0),
            values: answer.values.into_iter().filter_map(|sibling| sibling.value).collect(),
        }
    }
}
