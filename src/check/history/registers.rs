//! The history of registers: keys that are updated by conditional writes (CAS).

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use starling_core::time::Moment;

/// A register, and the operations of all clients on it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Register {
    pub key: Bytes,
    /// At most [`REGISTER_OPERATIONS_MAX`].
    pub operations: Vec<RegisterOperation>,
}

/// The maximum number of operations per register, which bounds the search for a linearization.
pub const REGISTER_OPERATIONS_MAX: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterOperation {
    pub started: Moment,
    /// When the response arrived; [`Moment::NEVER`] if it never did.
    pub ended: Moment,
    pub action: RegisterAction,
    pub result: RegisterResult,
}

/// The request of a register operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegisterAction {
    Read,
    /// Writes a value or deletes the key. Each write uses a unique value.
    Write {
        /// The precondition: the expected value, `Some(None)` if the key must be absent, or `None` for an
        /// unconditional write.
        #[serde(serialize_with = "save_expects", deserialize_with = "load_expects")]
        expects: Option<Option<Bytes>>,
        /// `None` for a delete.
        value: Option<Bytes>,
        /// When the value expires, if it has a TTL.
        expires: Option<Moment>,
    },
}

/// Wraps the inner option in an array, because MessagePack cannot tell `Some(None)` from `None`.
fn save_expects<S: Serializer>(expects: &Option<Option<Bytes>>, serializer: S) -> Result<S::Ok, S::Error> {
    expects.as_ref().map(|value| [value]).serialize(serializer)
}

fn load_expects<'a, D: Deserializer<'a>>(deserializer: D) -> Result<Option<Option<Bytes>>, D::Error> {
    Ok(Option::<[Option<Bytes>; 1]>::deserialize(deserializer)?.map(|[value]| value))
}

/// The result of a register operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RegisterResult {
    /// No definite result: the operation may take effect at any time, or never.
    Unknown,
    /// The operation did not and will not take effect.
    NotApplied,
    /// The write succeeded, and its value has this version. The version is 0 if the client cannot see it, as
    /// with Redis commands and atomic updates.
    Done(u64),
    /// The values and versions returned by a read, or by a write whose precondition failed.
    Shown(Vec<(Bytes, u64)>),
}
