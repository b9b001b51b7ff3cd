//! A merge join of the keys in a backup with the keys in the cluster.

use std::iter::Peekable;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::stream::{self, BlockOn, StreamExt};
use starling_client::{Client, ReadError};

use super::directory::Chain;
use super::file::Record;
use crate::Error;
use crate::batches::BYTES_MAX;

/// A key that is in the backup, in the cluster, or in both.
pub(super) struct Pair {
    pub(super) key: Bytes,
    pub(super) saved: Option<Record>,
    /// Whether the cluster listed the key.
    pub(super) is_listed: bool,
}

/// Iterates in key order over all keys that are in the backup, in the cluster, or in both.
pub(super) struct Comparison<'a> {
    prefix: &'a str,
    chain: Option<Chain>,
    /// The next record of the backup.
    saved: Option<Record>,
    listed: Peekable<BlockOn<stream::Boxed<Result<Bytes, ReadError>>>>,
}

impl<'a> Comparison<'a> {
    pub(super) fn new(client: &Client, prefix: &'a str, patience: Duration, chain: Option<Chain>) -> Self {
        let listed = stream::block_on(client.list(prefix).deadline(patience).keys().boxed()).peekable();
        Comparison { prefix, chain, saved: None, listed }
    }

    /// Returns the next batch of keys, or `None` when both sides are exhausted.
    pub(super) fn next_batch(&mut self, keys_max: usize) -> Result<Option<Vec<Pair>>, Error> {
        let (mut pairs, mut bytes) = (Vec::new(), 0);
        while pairs.len() < keys_max
            && bytes < BYTES_MAX
            && let Some(pair) = self.next()?
        {
            bytes += pair.key.len();
            bytes += pair.saved.iter().flat_map(|saved| &saved.values).map(|item| item.size()).sum::<usize>();
            pairs.push(pair);
        }
        Ok(Some(pairs).filter(|pairs| !pairs.is_empty()))
    }

    fn next(&mut self) -> Result<Option<Pair>, Error> {
        let listed = self.listed.peek().map(Result::as_ref).transpose();
        let listed =
            listed.map_err(|error| Error::Failed(format!("cannot list keys: {}", error.problem())))?;
        while self.saved.is_none()
            && let Some(chain) = &mut self.chain
            && let Some(record) = chain.next()?
        {
            self.saved = record.key.starts_with(self.prefix.as_bytes()).then_some(record);
        }
        let first = self.saved.iter().map(|record| &record.key).chain(listed).min().cloned();
        Ok(first.map(|key| {
            let is_listed = self.listed.next_if(|listed| listed.as_ref() == Ok(&key)).is_some();
            Pair { saved: self.saved.take_if(|record| record.key == key), key, is_listed }
        }))
    }
}
