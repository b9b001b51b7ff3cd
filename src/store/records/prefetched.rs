//! Remembers the headers that a prefetch has looked up, so that the reads that follow need no second lookup.

use std::collections::VecDeque;

use bytes::Bytes;

/// A node prefetches for this many requests at a time.
const HEADERS_MAX: usize = 64;

#[derive(Debug, Default)]
pub(super) struct PrefetchedHeaders {
    /// The [version](crate::sled::Database::version) of the database before the first of these lookups.
    version: u64,
    /// Store keys and their headers, oldest first.
    headers: VecDeque<(Vec<u8>, Bytes)>,
}

impl PrefetchedHeaders {
    /// `version` must have been read before the header was.
    pub(super) fn insert(&mut self, version: u64, store_key: Vec<u8>, header: Bytes) {
        if std::mem::replace(&mut self.version, version) != version {
            self.headers.clear();
        }
        if self.headers.len() == HEADERS_MAX {
            self.headers.pop_front();
        }
        self.headers.push_back((store_key, header));
    }

    /// Returns a key's header, unless the database has changed since it was looked up.
    pub(super) fn take(&mut self, version: u64, store_key: &[u8]) -> Option<Bytes> {
        if self.version != version {
            return None;
        }
        let position = self.headers.iter().position(|(key, _)| key == store_key)?;
        self.headers.remove(position).map(|(_, header)| header)
    }
}
