//! What a client that watches all keys was told.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::protocol::causality::{ContextToken, VersionVector};
use crate::protocol::time::Moment;
use crate::protocol::wire::client::ReadAnswer;

/// A watch, since its start or its last reset.
#[derive(Clone, Debug, Default)]
pub struct Watched {
    /// When it got its first cursor.
    pub since: Moment,
    /// The keys that it has reported.
    pub keys: BTreeMap<Bytes, WatchedKey>,
    /// Whether it has read all changes after the last write of the run.
    pub is_complete: bool,
}

/// What a watch has reported of one key.
#[derive(Clone, Debug, Default)]
pub struct WatchedKey {
    /// The writes that any report covered.
    pub covered: VersionVector,
    /// The last report.
    pub last: KeyVersion,
    /// What a read returned after the last write of the run.
    pub read: Option<KeyVersion>,
}

/// A state of a key, as a client is shown it.
#[derive(Clone, Debug, Default)]
pub struct KeyVersion {
    /// The writes that it covers.
    pub context: VersionVector,
    /// The values, sorted.
    pub values: Vec<Bytes>,
    /// Whether a value expires.
    pub expires: bool,
}

impl From<&ReadAnswer> for KeyVersion {
    fn from(answer: &ReadAnswer) -> KeyVersion {
        let mut values: Vec<Bytes> =
            answer.values.iter().filter_map(|sibling| sibling.value.clone()).collect();
        values.sort();
        let context = answer.context.as_ref().and_then(ContextToken::peek).unwrap_or_default();
        KeyVersion { context, values, expires: answer.expires.is_some() }
    }
}
