//! A sidecar's `--prefix`. A *name* is what an HTTP client sends; a *key* is what the cluster stores.

use bytes::Bytes;
use starling_client::Reading;

use crate::json::ReadingJson;

/// The keys with a common prefix. On a node the prefix is empty, so names and keys are the same.
#[derive(Default)]
pub(super) struct Namespace {
    prefix: Bytes,
}

impl Namespace {
    pub(super) fn new(prefix: Bytes) -> Namespace {
        Namespace { prefix }
    }

    /// Also converts a prefix or a bound of a range of names.
    pub(super) fn key(&self, name: Bytes) -> Bytes {
        if self.prefix.is_empty() { name } else { [&self.prefix[..], &name].concat().into() }
    }

    /// The inverse of [`key`](Namespace::key).
    pub(super) fn name<'a>(&self, key: &'a [u8]) -> &'a [u8] {
        key.strip_prefix(&self.prefix[..]).unwrap_or_default()
    }

    /// Whether `key` comes from an empty name, but is not empty itself, so the cluster would not refuse it.
    pub(super) fn is_bare_prefix(&self, key: &[u8]) -> bool {
        !key.is_empty() && self.prefix == key
    }

    pub(super) fn reading_json(&self, reading: &Reading) -> ReadingJson {
        ReadingJson::named(self.name(reading.key()), reading, false)
    }
}
