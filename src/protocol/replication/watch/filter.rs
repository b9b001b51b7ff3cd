//! Drops the changes that a watch has reported already.

use std::collections::BTreeMap;

use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128};

use crate::protocol::causality::{ContextToken, VersionVector};
use crate::protocol::wire::client::ReadAnswer;

/// The filter remembers at least this many of the keys that changed last, and at most twice as many.
const KEYS_MIN: usize = 32_768;

/// The state that was last reported of each key, by the hash of the key.
#[derive(Debug, Default)]
pub struct DuplicateFilter {
    recent: BTreeMap<u128, Reported>,
    older: BTreeMap<u128, Reported>,
}

#[derive(Debug)]
struct Reported {
    context: VersionVector,
    values_hash: u64,
}

impl DuplicateFilter {
    /// Whether this state is neither the last reported one of its key nor older than that. If so, it counts as reported.
    pub fn admit(&mut self, key: &[u8], state: &ReadAnswer) -> bool {
        let context = state.context.as_ref().and_then(ContextToken::peek).unwrap_or_default();
        let values = state.values.iter().filter_map(|sibling| sibling.value.as_ref());
        let values_hash = values.fold(0, |hash, value| xxh3_64_with_seed(value, hash));
        let key = xxh3_128(key);
        if let Some(last) = self.recent.get(&key).or_else(|| self.older.get(&key))
            && last.context.dominates(&context)
        {
            // The context of a key whose tombstone is reaped is empty, and not older.
            let is_older = last.context != context && !context.is_empty();
            if is_older || last.values_hash == values_hash {
                return false;
            }
        }
        if self.recent.len() >= KEYS_MIN {
            self.older = std::mem::take(&mut self.recent);
        }
        self.recent.insert(key, Reported { context, values_hash });
        true
    }
}
