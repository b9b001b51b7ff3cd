//! The changes reported to a client that watches all keys.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_core::causality::{ContextToken, Dot, VersionVector};
use starling_core::time::Moment;
use starling_core::wire::client::ReadAnswer;

/// The history of a watch. All fields except `sessions` cover the time since its last reset.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Watched {
    /// When the watch received its first page, or was last reset.
    pub since: Moment,
    /// The keys that the watch has reported since then.
    pub keys: BTreeMap<Bytes, WatchedKey>,
    /// All reported changes in order, one list per session. Each resume or reset starts a new session, which
    /// may redeliver changes.
    pub sessions: Vec<Vec<Report>>,
    /// Whether the watch caught up after the last write of the run.
    pub is_complete: bool,
}

/// A change that a watch delivered.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Report {
    pub at: Moment,
    pub key: Bytes,
    /// The key's new state.
    pub state: KeyVersion,
    /// Whether the event was marked as having skipped states.
    #[serde(default)]
    pub has_skipped: bool,
}

/// A watch's events for one key.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct WatchedKey {
    /// The join of the contexts of all reports for this key.
    pub covered: VersionVector,
    /// The last reported state.
    pub last: KeyVersion,
    /// What a read of the key returned once all writes of the run had finished.
    pub read: Option<KeyVersion>,
}

/// The state of a key, as a client sees it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct KeyVersion {
    pub context: VersionVector,
    /// The values, sorted.
    pub values: Vec<Bytes>,
    /// The dot of each value.
    pub dots: Vec<Dot>,
    /// The values that have a TTL.
    pub expiring: Vec<Bytes>,
}

impl From<&ReadAnswer> for KeyVersion {
    fn from(answer: &ReadAnswer) -> KeyVersion {
        let mut values: Vec<(Bytes, Dot)> =
            answer.values.iter().filter_map(|sibling| Some((sibling.value.clone()?, sibling.dot))).collect();
        values.sort();
        let (values, dots) = values.into_iter().unzip();
        let with_ttl = answer.values.iter().zip(answer.items()).filter(|(_, item)| item.expires.is_some());
        let expiring = with_ttl.filter_map(|(sibling, _)| sibling.value.clone()).collect();
        let context = answer.context.as_ref().and_then(ContextToken::peek).unwrap_or_default();
        KeyVersion { context, values, dots, expiring }
    }
}
