//! Packs adjacent entries of an ordered map into *blocks*, because each sled value costs about a hundred
//! bytes of memory, and a sled operation takes about as long for a block as for a single entry.
//! With a million keys, compressed blocks of headers took less CPU time and memory than either uncompressed
//! blocks or one sled entry per header.
//!
//! A block is stored under its last key, so a key belongs to the first block whose last key is greater than
//! or equal to it.
//!
//! ```text
//! before a split                    f: [a b d e f]
//! first write       c: [a b c]      f: [a b d e f]      a and b are shadowed in f
//! second write      c: [a b c]      f: [d e f]
//! ```
//!
//! sled's atomic batches stall all readers, so they are not used. Instead, writes are ordered so that after
//! each one, every key has either its old or its new value, both for readers and after a crash. A crash may
//! leave *shadowed* entries: stale copies of keys that now belong to an earlier block. They are never read. A
//! block's shadowed entries are dropped before that block is split, and before the preceding block is
//! removed.

mod encoding;

use std::ops::Bound;

use bytes::Bytes;

pub(crate) use self::encoding::{CorruptBlock, decode};
use self::encoding::{Entry, encode, partition};

/// A key and its new value, or `None` to remove it.
pub(crate) type Change<'a> = (&'a [u8], Option<&'a [u8]>);

/// An ordered map of blocks with a single writer. A crash may lose the most recent writes, but if a write
/// survives, so do all earlier ones.
pub(crate) trait BlockMap {
    type Error: From<CorruptBlock>;

    /// Iterates over blocks and their keys, starting at `from`. The iterator is not a snapshot, since blocks
    /// may split during iteration. It guarantees only that each block it yields was, at some moment, the
    /// first block after the previously yielded key.
    fn blocks(&self, from: Bound<&[u8]>) -> impl Iterator<Item = Result<(Bytes, Bytes), Self::Error>>;

    /// Stores a block under its last key, or removes it.
    fn write(&self, last_key: &[u8], block: Option<&[u8]>) -> Result<(), Self::Error>;

    /// The first block at or after `from`, with its key.
    fn first(&self, from: Bound<&[u8]>) -> Result<Option<(Bytes, Bytes)>, Self::Error> {
        self.blocks(from).next().transpose()
    }
}

/// Looks up a key.
pub(crate) fn get<M: BlockMap>(map: &M, key: &[u8]) -> Result<Option<Bytes>, M::Error> {
    let mut found = None;
    scan(map, Bound::Included(key), |first, value| {
        found = (first == key).then_some(value);
        Ok(false)
    })?;
    Ok(found)
}

/// Calls `visit` for each entry starting at `from`, in order, until it returns false.
pub(crate) fn scan<M: BlockMap>(
    map: &M,
    from: Bound<&[u8]>,
    mut visit: impl FnMut(&[u8], Bytes) -> Result<bool, M::Error>,
) -> Result<(), M::Error> {
    let mut previous: Option<Bytes> = None;
    for found in map.blocks(from) {
        let (last_key, block) = found?;
        let entries = decode(&last_key, &block)?;
        for (key, value) in entries_from(&entries, previous.as_deref().map_or(from, Bound::Excluded)) {
            if !visit(key, block.slice_ref(value))? {
                return Ok(());
            }
        }
        previous = Some(last_key);
    }
    Ok(())
}

/// Applies changes, which must be sorted by key and have no duplicates. Calls `report` with each change
/// and the key's previous value. A block is split when it exceeds `block_bytes`.
pub(crate) fn apply<M: BlockMap>(
    map: &M,
    mut changes: &[Change<'_>],
    block_bytes: u16,
    mut report: impl FnMut(Change<'_>, Option<&[u8]>),
) -> Result<(), M::Error> {
    while let Some(&(first_key, _)) = changes.first() {
        let Some((last_key, block)) = map.first(Bound::Included(first_key))? else {
            let entries = merge(&[], changes, &mut report);
            return partition(&entries, block_bytes).into_iter().try_for_each(|new| write(map, new));
        };
        let (of_block, rest) = changes.split_at(changes.partition_point(|(key, _)| *key <= &last_key[..]));
        changes = rest;
        let old = decode(&last_key, &block)?;
        let entries = merge(&old, of_block, &mut report);
        let keeps_last_key = entries.last().is_some_and(|(key, _)| *key == last_key);
        let mut blocks = partition(&entries, block_bytes);
        if blocks.len() > 1 || !keeps_last_key {
            blocks = partition(unshadowed(map, &entries, first_key)?, block_bytes);
        }
        blocks.into_iter().filter(|new| *new != old).try_for_each(|new| write(map, new))?;
        if !keeps_last_key {
            remove(map, &last_key)?;
        }
    }
    Ok(())
}

fn merge<'a>(
    old: &[Entry<'a>],
    changes: &[Change<'a>],
    report: &mut impl FnMut(Change<'_>, Option<&[u8]>),
) -> Vec<Entry<'a>> {
    let mut merged = Vec::with_capacity(old.len() + changes.len());
    let mut old = old.iter().copied().peekable();
    for &(key, value) in changes {
        merged.extend(std::iter::from_fn(|| old.next_if(|(other, _)| *other < key)));
        report((key, value), old.next_if(|(other, _)| *other == key).map(|(_, value)| value));
        merged.extend(value.map(|value| (key, value)));
    }
    merged.extend(old);
    merged
}

/// The entries of a block that are not shadowed by an earlier block. `own_key` must belong to the block.
fn unshadowed<'a, 'b, M: BlockMap>(
    map: &M,
    mut entries: &'b [Entry<'a>],
    own_key: &[u8],
) -> Result<&'b [Entry<'a>], M::Error> {
    while let Some((key, _)) = entries.first().filter(|(key, _)| *key < own_key)
        && let Some((last_key, _)) = map.first(Bound::Included(key))?
        && last_key < own_key
    {
        entries = entries_from(entries, Bound::Excluded(&last_key));
    }
    Ok(entries)
}

/// Removes a block. Its key range passes to the next block, whose shadowed entries would then reappear with
/// their old values. Those entries are therefore dropped first.
fn remove<M: BlockMap>(map: &M, last_key: &[u8]) -> Result<(), M::Error> {
    if let Some((next_key, next)) = map.first(Bound::Excluded(last_key))? {
        let entries = decode(&next_key, &next)?;
        let own = entries_from(&entries, Bound::Excluded(last_key));
        if own.len() < entries.len() {
            write(map, own)?;
        }
    }
    map.write(last_key, None)
}

fn write<M: BlockMap>(map: &M, entries: &[Entry<'_>]) -> Result<(), M::Error> {
    entries.last().map_or(Ok(()), |(last_key, _)| map.write(last_key, Some(&encode(entries))))
}

fn entries_from<'a, 'b>(entries: &'b [Entry<'a>], from: Bound<&[u8]>) -> &'b [Entry<'a>] {
    let before = entries.partition_point(|(key, _)| match from {
        Bound::Included(from) => *key < from,
        Bound::Excluded(after) => *key <= after,
        Bound::Unbounded => false,
    });
    &entries[before..]
}

#[cfg(test)]
mod tests;
