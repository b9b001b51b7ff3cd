//! The history of *shared keys*: keys on which clients mix puts, deletes, TTLs, increments, conditional
//! writes and bulk inserts.
//!
//! An operation is identified by its index in the key's list of operations. Every value that a read returns
//! can be decoded into the operations that produced it: an increment is ±4^index, and a put writes either a
//! multiple of 4^[`SHARED_OPERATIONS_MAX`] or a string.

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_core::time::Moment;
use starling_core::wire::client::Outcome;

use super::Counter;

/// The maximum number of operations on a shared key, not counting the final read.
pub const SHARED_OPERATIONS_MAX: usize = 26;

/// A shared key and the operations of all clients on it, in the order in which they started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[expect(missing_docs, reason = "the field names are self-explanatory")]
pub struct SharedKey {
    pub key: Bytes,
    pub operations: Vec<SharedOperation>,
}

/// An operation with all of its attempts. Reads and writes use majority quorums.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedOperation {
    /// When the first attempt was sent.
    pub started: Moment,
    /// When the client learned the outcome; [`Moment::NEVER`] if it never did.
    pub ended: Moment,
    /// The client's request.
    pub action: SharedAction,
    /// A successful read is recorded as `Committed`, and a failed precondition as `NotApplied`.
    pub outcome: Outcome,
    /// The values that a read returned, each with a flag that is true if the response said that the value has
    /// a TTL.
    pub values: Vec<(Bytes, bool)>,
}

/// The request of an operation on a shared key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SharedAction {
    /// A read through a coordinator, or a direct read.
    Read,
    /// Writes the value that [`SharedKey::value`] derives from the operation's index.
    Put {
        /// The values that it may replace.
        replaces: Replaces,
        /// When the value expires, if it does.
        expires: Option<Moment>,
    },
    /// Deletes these values.
    Delete(Replaces),
    /// Adds the amount that [`Counter::number`] derives from the operation's index.
    Increment,
}

/// The values that a put or a delete may replace.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Replaces {
    /// A put without a context.
    Nothing,
    /// A set or delete with the context of the client library's own read, which had ended by this time.
    ReadBy(Moment),
    /// The write carries the context of the read with this index.
    Context(usize),
    /// Compare-and-set on the value or version that the read with this index returned.
    IfUnchanged(usize),
    /// Compare-and-set on an absent key.
    IfAbsent,
    /// A bulk insert, which skips existing keys.
    IfNew,
}

impl SharedKey {
    /// The value of the put with this index. Most are numbers, so that they can be incremented.
    #[must_use]
    pub fn value(index: usize) -> Bytes {
        match index % 5 {
            4 => format!("text {index}").into(),
            _ => ((index as i64 + 1) << (2 * SHARED_OPERATIONS_MAX)).to_string().into(),
        }
    }

    /// Decodes a value into the index of the put that wrote it, if any, and the indexes of the increments
    /// applied since. An increment that was counted twice appears twice. `None` if no operations can produce
    /// the value.
    #[must_use]
    pub fn decode(value: &[u8]) -> Option<(Option<usize>, Vec<usize>)> {
        let text = std::str::from_utf8(value).ok()?;
        if let Some(index) = text.strip_prefix("text ") {
            return Some((Some(index.parse().ok()?), Vec::new()));
        }
        let (counts, rest) = Counter::counts(text.parse().ok()?, SHARED_OPERATIONS_MAX);
        let increments =
            counts.into_iter().enumerate().flat_map(|(index, count)| vec![index; count as usize]);
        Some((usize::try_from(rest).ok()?.checked_sub(1), increments.collect()))
    }
}
