//! What a client that watches all keys was told.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::protocol::causality::{ContextToken, Dot, VersionVector};
use crate::protocol::time::Moment;
use crate::protocol::wire::client::ReadAnswer;

/// A watch. All fields but `sessions` describe the time since its last reset.
#[derive(Clone, Debug, Default)]
pub struct Watched {
    /// When it got its first cursor.
    pub since: Moment,
    /// The keys that it has reported.
    pub keys: BTreeMap<Bytes, WatchedKey>,
    /// All reported changes in order, split at each resume and reset, after which a watch may repeat itself.
    pub sessions: Vec<Vec<Report>>,
    /// Whether it has read all changes after the last write of the run.
    pub is_complete: bool,
}

/// A change that a watch delivered.
#[derive(Clone, Debug)]
pub struct Report {
    /// When it was delivered.
    pub at: Moment,
    /// The changed key.
    pub key: Bytes,
    /// The key's new state.
    pub state: KeyVersion,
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
    /// The dot of each value.
    pub dots: Vec<Dot>,
    /// Whether a value expires.
    pub expires: bool,
}

impl From<&ReadAnswer> for KeyVersion {
    fn from(answer: &ReadAnswer) -> KeyVersion {
        let mut values: Vec<(Bytes, Dot)> =
            answer.values.iter().filter_map(|sibling| Some((sibling.value.clone()?, sibling.dot))).collect();
        values.sort();
        let (values, dots) = values.into_iter().unzip();
        let expires = answer.expires.is_some() || !answer.others_expire.is_empty();
        let context = answer.context.as_ref().and_then(ContextToken::peek).unwrap_or_default();
        KeyVersion { context, values, dots, expires }
    }
}
