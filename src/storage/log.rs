//! The format of the write-ahead log, and how recovery tells a torn write from corruption.
//!
//! ```text
//! segment (generation g)
//! ┌────────┬─────────────────────┬─┬────────┬──────────────┬─┬───────────────────────────────┐
//! │ header │ entry entry entry   │0│ header │ entry        │0│ zeros, or stale bytes from    │
//! └────────┴─────────────────────┴─┴────────┴──────────────┴─┴──── an older generation ──────┘
//!   one group = one write and one sync         padded to 8 bytes
//! ```
//!
//! Patterns: Write-Ahead Log, Segmented Log, Low-Water Mark, Request Batch (*Patterns of Distributed
//! Systems*).
//!
//! An entry holds the full new state rather than a delta, so replaying it twice or over a newer store is
//! harmless. Entries do not store their LSN. The group header gives the first one, and LSNs are consecutive
//! across groups and segments.
//!
//! Layout of a group, version 1 (all integers are little-endian):
//!
//! | offset | bytes | meaning |
//! | --- | --- | --- |
//! | 0 | 4 | `STLG` |
//! | 4 | 2 | version, 1 |
//! | 6 | 2 | zero |
//! | 8 | 8 | segment generation, so that stale bytes in a recycled file are never accepted |
//! | 16 | 8 | LSN of the first entry |
//! | 24 | 8 | the last LSN known to be synced when the group was written |
//! | 32 | 4 | body length |
//! | 36 | 4 | number of entries; zero for an end marker, which only records that the log reaches this far |
//! | 40 | 8 | xxh3-64 of the body, seeded with the log id |
//! | 48 | 8 | xxh3-64 of the 48 bytes above, with the same seed |
//! | 56 | | the body: for each entry, a 4-byte length and the encoded [`Entry`] |
//!
//! The seed is random for each data directory and never leaves it. A client therefore cannot craft a value
//! that looks like a valid group when recovery searches a torn tail.

use bytes::{BufMut, Bytes};
use serde::{Deserialize, Serialize};
use starling_core::causality::RecordHash;
use starling_core::codec;
use starling_core::id::Lsn;
use starling_core::ring::slot::Slot;
use starling_core::stored_value::StoredValue;
use thiserror::Error;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::encoded::Encoded;
use super::op::MetaKey;
use super::sums::SlotSum;

const MAGIC: [u8; 4] = *b"STLG";
const VERSION: u16 = 1;
const HEADER: usize = 56;
const ALIGNMENT: usize = 8;

/// The start of an encoded [`Entry::Checkpoint`].
const CHECKPOINT_TAG: [u8; 4] = 3_u32.to_le_bytes();

/// The initial capacity of a group: enough for one or two typical entries.
const GROUP_BYTES: usize = 4 << 10;

/// A log's id: 64 random bits chosen when its directory is created. It seeds every checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogId(pub u64);

/// Identifies a log segment. Every new segment gets a higher generation, even if it reuses a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SegmentName {
    pub log: LogId,
    /// Starts at 1.
    pub generation: u64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Entry {
    /// Sets a key's record. The new hash is part of the value.
    Put {
        slot: Slot,
        key: Bytes,
        /// The hash of the previous record; zero if there was none.
        old: RecordHash,
        /// The record, encoded as in the store.
        value: StoredValue,
    },
    /// Removes a key's record, for example in tombstone GC.
    Removed { slot: Slot, key: Bytes, old: RecordHash },
    /// Atomically replaces metadata entries. `None` removes an entry.
    Meta(Vec<(MetaKey, Option<Bytes>)>),
    /// A snapshot of all state that is not in the store, which lets older segments be freed.
    Checkpoint(Checkpoint),
    /// A slot's corrupt records were dropped, and its checksum was recomputed from the remaining records. The
    /// checksum is absolute rather than a delta, because the hashes of records that vanished are unknown.
    CorruptDropped {
        slot: Slot,
        /// The slot's count and sum as of this entry.
        sum: SlotSum,
    },
}

/// The state immediately before the checkpoint entry.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    /// The low-water mark: everything up to this LSN is durable in the store, and replay starts after it.
    pub low_water: Lsn,
    pub meta: Vec<(MetaKey, Bytes)>,
    /// The count and sum of every non-empty slot, in order.
    pub sums: Vec<(Slot, SlotSum)>,
}

/// Entries that are written and synced together (group commit).
#[derive(Clone, Debug)]
pub struct Group {
    first: Lsn,
    count: u32,
    synced: Lsn,
    /// The body, without the large values.
    bytes: Vec<u8>,
    /// Each [large](Encoded::Large) value, and the position in `bytes` at which it belongs.
    large: Vec<(usize, Bytes)>,
    large_bytes: usize,
}

impl Group {
    /// An empty group whose first entry will be `first`.
    #[must_use]
    pub fn new(first: Lsn) -> Group {
        let bytes = Vec::with_capacity(GROUP_BYTES);
        Group { first, count: 0, synced: Lsn(0), bytes, large: Vec::new(), large_bytes: 0 }
    }

    /// An end marker: an empty group recording that the log is complete and synced up to `synced`.
    /// One is written on every start and clean shutdown, so that corruption just before it is not mistaken
    /// for a torn write.
    #[must_use]
    pub fn end_marker(synced: Lsn) -> Group {
        Group { synced, ..Group::new(Lsn(synced.0 + 1)) }
    }

    /// Appends an entry and returns its LSN.
    pub fn push(&mut self, entry: &Entry) -> Lsn {
        self.push_encoded(entry, 0)
    }

    /// Appends an [`Entry::Put`] built from borrowed parts.
    pub(super) fn push_put(&mut self, slot: Slot, key: &[u8], old: RecordHash, value: Encoded<'_>) -> Lsn {
        let (variant, key, length) = (0_u32, serde_bytes::Bytes::new(key), value.bytes().len());
        let lsn = self.push_encoded(&(variant, slot, key, old, length as u64), length);
        match value {
            Encoded::Small(bytes) => self.bytes.extend_from_slice(bytes),
            Encoded::Large(bytes) => {
                self.large.push((self.bytes.len(), bytes.clone()));
                self.large_bytes += length;
            }
        }
        lsn
    }

    /// Appends an entry except for its last `missing_bytes`, which the caller must add.
    fn push_encoded(&mut self, entry: &impl Serialize, missing_bytes: usize) -> Lsn {
        let at = self.bytes.len();
        self.bytes.extend_from_slice(&[0; 4]);
        codec::encode_into(entry, &mut self.bytes);
        let length = self.bytes.len() - at - 4 + missing_bytes;
        assert!(length as u64 <= codec::DECODED_BYTES_MAX, "the log entry exceeds the size limit");
        let length = length as u32;
        self.bytes[at..at + 4].copy_from_slice(&length.to_le_bytes());
        self.count += 1;
        Lsn(self.first.0 + u64::from(self.count) - 1)
    }

    /// The LSN of the last entry, or of the entry before the group if it is empty.
    #[must_use]
    pub fn through(&self) -> Lsn {
        Lsn(self.first.0 + u64::from(self.count) - 1)
    }

    /// The group's size in the log, including padding.
    #[must_use]
    pub fn len(&self) -> usize {
        (HEADER + self.bytes.len() + self.large_bytes).next_multiple_of(ALIGNMENT)
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// Records how far the log was synced when the group was taken for writing.
    pub(super) fn note_synced(&mut self, synced: Lsn) {
        self.synced = synced;
    }

    /// Returns the bytes to write to `segment`.
    #[must_use]
    pub fn finish(self, segment: SegmentName) -> Vec<u8> {
        let mut bytes = vec![0; self.len()];
        self.finish_into(segment, &mut bytes);
        bytes
    }

    /// Like [`finish`](Group::finish), but overwrites `out`, which must have the group's [length](Group::len).
    pub fn finish_into(self, segment: SegmentName, out: &mut [u8]) {
        let (seed, length) = (segment.log.0, self.bytes.len() + self.large_bytes);
        let (header, rest) = out.split_at_mut(HEADER);
        let (body, padding) = rest.split_at_mut(length);
        let (mut unwritten, mut copied) = (&mut *body, 0);
        for (position, value) in &self.large {
            unwritten.put_slice(&self.bytes[copied..*position]);
            unwritten.put_slice(value);
            copied = *position;
        }
        unwritten.put_slice(&self.bytes[copied..]);
        padding.fill(0);
        let body = xxh3_64_with_seed(body, seed);
        header.fill(0);
        header[0..4].copy_from_slice(&MAGIC);
        header[4..6].copy_from_slice(&VERSION.to_le_bytes());
        header[8..16].copy_from_slice(&segment.generation.to_le_bytes());
        header[16..24].copy_from_slice(&self.first.0.to_le_bytes());
        header[24..32].copy_from_slice(&self.synced.0.to_le_bytes());
        // The engine closes a group at a few megabytes, and one entry is at most 32 MiB, so the length fits.
        header[32..36].copy_from_slice(&(length as u32).to_le_bytes());
        header[36..40].copy_from_slice(&self.count.to_le_bytes());
        header[40..48].copy_from_slice(&body.to_le_bytes());
        let checksum = xxh3_64_with_seed(&header[..48], seed);
        header[48..56].copy_from_slice(&checksum.to_le_bytes());
    }
}

/// Why a log or its store cannot be trusted. Such a directory is treated as a lost disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum Untrusted {
    /// A bad group is followed by a valid one, so it is not a torn write: synced data is corrupt.
    #[error("the log is corrupt in segment {generation} at byte {offset}, after entry {after}; valid \
             entries follow, so this is not a torn write",
        after = after.0)]
    Corrupt {
        generation: u64,
        /// The byte offset in the segment.
        offset: u64,
        /// The last valid entry before the corruption.
        after: Lsn,
    },
    /// Entries are missing or duplicated.
    #[error("the log is out of sequence in segment {generation}: expected entry {expected}, found {found}",
        found = found.0, expected = expected.0)]
    Hole { generation: u64, expected: Lsn, found: Lsn },
    /// A group has a valid checksum but malformed contents, or an unknown version.
    #[error("the log has data in an unknown format in segment {generation} at byte {offset}")]
    Unreadable { generation: u64, offset: u64 },
    /// The store contains entries from beyond the end of the log.
    #[error("the log ends at entry {end}, but the store has been flushed up to entry {flushed}",
        end = end.0, flushed = flushed.0)]
    LogBehindStore { end: Lsn, flushed: Lsn },
    /// The store is missing entries that a checkpoint recorded as durable in it.
    #[error("the store has been flushed only up to entry {flushed}, but a checkpoint recorded a flush up to \
             entry {low_water}",
        flushed = flushed.0, low_water = low_water.0)]
    StoreBehindCheckpoint { flushed: Lsn, low_water: Lsn },
    /// The replay did not find the entries that the scan had found.
    #[error("the log was corrupt after entry {after} when it was read a second time", after = after.0)]
    Changed { after: Lsn },
    /// The oldest segments are missing.
    #[error("the log begins at entry {first}, but entry {needed} is still needed", first = first.0, needed = needed.0)]
    Beheaded { first: Lsn, needed: Lsn },
}

/// How the log ends. Both are possible after a crash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tail {
    /// After a complete group.
    Clean,
    /// Partway through a group. Its entries were never reported as durable.
    Torn,
}

/// The outline of a whole log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scan {
    /// The log has every entry after this LSN.
    pub start: Lsn,
    /// The LSN of the last entry; zero for an empty log.
    pub end: Lsn,
    /// Later group headers confirm that the log was synced up to this LSN. Entries after it are readable but
    /// may exist only in the page cache.
    pub synced: Lsn,
    pub tail: Tail,
    /// The LSN of the latest checkpoint; zero if the log has none.
    pub checkpointed_at: Lsn,
    pub checkpoint: Checkpoint,
}

/// Validates a log segment by segment, and finds the checkpoint from which the [replay](crate::replay) starts.
///
/// A bad group is a torn write in two cases: if no valid group follows it, or if a *later segment* starts at
/// the LSN that the bad group would have had, which means that an earlier recovery discarded the group.
/// Anything else is [`Untrusted`].
#[derive(Clone, Debug)]
pub struct Scanner {
    pub(super) log: LogId,
    has_entries: bool,
    pub(super) scan: Scan,
}

impl Scanner {
    #[must_use]
    pub fn new(log: LogId) -> Scanner {
        let (start, end, synced, checkpointed_at, checkpoint) = Default::default();
        Scanner {
            log,
            has_entries: false,
            scan: Scan { start, end, synced, tail: Tail::Clean, checkpointed_at, checkpoint },
        }
    }

    /// Reads the next segment; call it in generation order. Returns whether the segment holds any valid
    /// group.
    pub fn segment(&mut self, generation: u64, bytes: &[u8]) -> Result<bool, Untrusted> {
        let name = SegmentName { log: self.log, generation };
        let mut at = 0;
        loop {
            match parse(bytes, at, name) {
                Parsed::Group(header) => {
                    self.take(&header, generation)?;
                    at = header.next_offset().min(bytes.len());
                }
                Parsed::Unknown => return Err(Untrusted::Unreadable { generation, offset: at as u64 }),
                Parsed::Bad { is_torn } => {
                    if is_torn {
                        self.scan.tail = Tail::Torn;
                    }
                    let later = (at + ALIGNMENT..bytes.len()).step_by(ALIGNMENT);
                    if later.into_iter().any(|later| !matches!(parse(bytes, later, name), Parsed::Bad { .. }))
                    {
                        let after = self.scan.end;
                        return Err(Untrusted::Corrupt { generation, offset: at as u64, after });
                    }
                    return Ok(at > 0);
                }
            }
        }
    }

    /// The last LSN read so far.
    #[must_use]
    pub fn end(&self) -> Lsn {
        self.scan.end
    }

    fn take(&mut self, header: &Header<'_>, generation: u64) -> Result<(), Untrusted> {
        if !self.has_entries {
            self.has_entries = true;
            self.scan.end = Lsn(header.first.0.saturating_sub(1));
            self.scan.start = self.scan.end;
        }
        let expected = Lsn(self.scan.end.0 + 1);
        if header.first != expected {
            return Err(Untrusted::Hole { generation, expected, found: header.first });
        }
        if header.synced > self.scan.end {
            return Err(Untrusted::Hole { generation, expected, found: header.synced });
        }
        self.scan.synced = self.scan.synced.max(header.synced);
        header.for_each_entry(generation, |lsn, entry| {
            self.scan.end = lsn;
            if entry.starts_with(&CHECKPOINT_TAG)
                && let Entry::Checkpoint(checkpoint) = codec::decode(entry).ok()?
            {
                (self.scan.checkpointed_at, self.scan.checkpoint) = (lsn, checkpoint);
            }
            Some(())
        })?;
        self.scan.tail = Tail::Clean;
        Ok(())
    }
}

/// Calls `visit` for each entry after the LSN `after` in a segment that a [`Scanner`] has accepted.
pub fn read_entries(
    name: SegmentName,
    bytes: &[u8],
    after: Lsn,
    mut visit: impl FnMut(Lsn, Entry),
) -> Result<(), Untrusted> {
    let mut at = 0;
    while let Parsed::Group(header) = parse(bytes, at, name) {
        header.for_each_entry(name.generation, |lsn, entry| {
            if lsn > after {
                visit(lsn, codec::decode(entry).ok()?);
            }
            Some(())
        })?;
        at = header.next_offset();
    }
    Ok(())
}

/// A group's header, with its position in the segment and its body.
struct Header<'a> {
    offset: usize,
    first: Lsn,
    synced: Lsn,
    count: u32,
    body: &'a [u8],
}

impl Header<'_> {
    fn next_offset(&self) -> usize {
        (self.offset + HEADER + self.body.len()).next_multiple_of(ALIGNMENT)
    }

    /// `visit` gets each encoded entry, and returns `None` if it is malformed.
    fn for_each_entry(
        &self,
        generation: u64,
        mut visit: impl FnMut(Lsn, &[u8]) -> Option<()>,
    ) -> Result<(), Untrusted> {
        let rest = (0..self.count).try_fold(self.body, |rest, index| {
            let (length, rest) = rest.split_first_chunk()?;
            let (entry, rest) = rest.split_at_checked(u32::from_le_bytes(*length) as usize)?;
            visit(Lsn(self.first.0 + u64::from(index)), entry).map(|()| rest)
        });
        if rest == Some(&[]) {
            Ok(())
        } else {
            Err(Untrusted::Unreadable { generation, offset: self.offset as u64 })
        }
    }
}

enum Parsed<'a> {
    /// A complete group with valid checksums.
    Group(Header<'a>),
    /// Not a valid group. `is_torn` is set if the bytes start like a group of this segment.
    Bad { is_torn: bool },
    /// A valid header with an unknown version.
    Unknown,
}

fn parse(bytes: &[u8], at: usize, name: SegmentName) -> Parsed<'_> {
    let Some(header) = bytes.get(at..at + HEADER) else { return Parsed::Bad { is_torn: false } };
    let number = |at: usize| {
        let mut number = [0; 8];
        number.copy_from_slice(&header[at..at + 8]);
        u64::from_le_bytes(number)
    };
    let half = |at: usize| (number(at & !7) >> (8 * (at & 7))) as u32;
    // Do the cheapest check first, since nearly every offset searched fails it.
    if header[..4] != MAGIC || number(8) != name.generation {
        return Parsed::Bad { is_torn: false };
    }
    if number(48) != xxh3_64_with_seed(&header[..48], name.log.0) {
        return Parsed::Bad { is_torn: true };
    }
    if header[4..8] != [VERSION as u8, (VERSION >> 8) as u8, 0, 0] {
        return Parsed::Unknown;
    }
    let length = half(32) as usize;
    match bytes.get(at + HEADER..at + HEADER + length) {
        Some(body) if xxh3_64_with_seed(body, name.log.0) == number(40) => Parsed::Group(Header {
            offset: at,
            first: Lsn(number(16)),
            synced: Lsn(number(24)),
            count: half(36),
            body,
        }),
        _ => Parsed::Bad { is_torn: true },
    }
}

#[cfg(test)]
mod tests;
