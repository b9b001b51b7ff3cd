//! Inspects sled's files before they are opened. sled would mistake a corrupt or missing segment for the end
//! of its log, and overwrite everything after it.

use std::collections::BTreeMap;
use std::fs;
use std::ops::Range;
use std::path::Path;

use super::format::{Change, Leaf, MessageKind, SegmentItem, scan_segment};
use super::{Body, LogFile};
use crate::error::OpenError;
use crate::files::if_exists;

/// Pages 0 and 1 hold sled's list of trees and its counter. The pages of the trees are numbered from here,
/// without gaps.
const FIRST_TREE_PAGE: u64 = 2;

/// The result of an inspection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Inspection {
    /// Whether opening the database would lose data. A torn write at the end of the log is not corruption,
    /// unless sled would read past it.
    pub(crate) is_corrupt: bool,
    /// The position of the first torn write. Later messages must be ignored, because they may depend on the
    /// lost ones.
    pub(crate) end: u64,
}

/// Decides whether a key and its value prove that the database contains the last checkpoint.
pub(crate) type Covers<'a> = &'a dyn Fn(&[u8], &[u8]) -> bool;

/// The results of a log scan.
#[derive(Default)]
struct Findings {
    /// The positions of unreadable bytes that are followed by readable ones.
    holes: Vec<u64>,
    /// The position at which the readable part of the last segment ends.
    tail: Option<u64>,
    /// The position of the first message that shows that the database contains the last checkpoint; see
    /// [`Covers`].
    checkpoint: Option<u64>,
    /// For each page, the position of the first message that defines it.
    pages: BTreeMap<u64, u64>,
    /// Ranges of the log in which some page is incomplete. Each starts at a message whose blob file is
    /// missing, and ends at the message that replaces the page. sled deletes the blobs of replaced pages, so
    /// such a range is a problem only if the log ends inside it.
    incomplete: Vec<Range<u64>>,
}

/// Inspects a database's files without changing them. An error means that they could not be read. Unless
/// `is_full_inspection` is set, only reads the part that sled reads on opening.
///
/// `covers` recognises the entry that the last checkpoint wrote, and is `None` before the first checkpoint.
/// Everything written before that entry must be readable; after it, the log may end anywhere.
pub(crate) fn inspect(
    folder: &Path,
    segment_bytes: u64,
    is_full_inspection: bool,
    covers: Option<Covers<'_>>,
) -> Result<Inspection, OpenError> {
    let Some(log) = LogFile::open(folder, segment_bytes)? else {
        return Ok(Inspection { is_corrupt: covers.is_some(), end: u64::MAX });
    };
    let snapshot = newest_snapshot(folder)?;
    let from = if is_full_inspection { 0 } else { snapshot.unwrap_or(0) / segment_bytes * segment_bytes };
    let found = scan(&log, from, covers)?;

    // From the last stable position on, sled requires the segments to be consecutive. Gaps before that
    // position are normal, because sled reuses old segments.
    let stable = log.stable.max(snapshot.unwrap_or(0));
    let mut expected = (stable / segment_bytes..).map(|number| number.saturating_mul(segment_bytes));
    let first_missing = expected.find(|position| !log.has_segment(*position));
    let breaks =
        || found.holes.iter().chain(&log.headerless).chain(&found.tail).chain(&first_missing).copied();

    let durable = stable.max(found.checkpoint.unwrap_or(0));
    // A partial inspection may not have read the part with the checkpoint.
    let is_checkpoint_lost = covers.is_some()
        && found.checkpoint.is_none()
        && (is_full_inspection || !found.holes.is_empty() || !log.headerless.is_empty());
    let may_be_torn = |at: &u64| *at >= durable && !is_checkpoint_lost;
    let mut end = breaks().filter(may_be_torn).min().unwrap_or(u64::MAX);
    // After a power cut, a message may be on disk while its blob is not. sled would skip that message but
    // apply later messages that depend on it.
    let mut is_blob_lost = false;
    for span in found.incomplete.iter().rev() {
        if span.start < end && end <= span.end {
            is_blob_lost = true;
            end = Some(span.start).filter(may_be_torn).unwrap_or(end);
        }
    }
    let pages = found.pages.iter().filter(|(_, defined_at)| **defined_at < end).map(|(page, _)| *page);
    let is_page_missing = is_full_inspection && pages.zip(FIRST_TREE_PAGE..).any(|(page, next)| page != next);
    let is_corrupt = snapshot.is_none()
        || log.has_corrupt_header
        || is_checkpoint_lost
        || is_page_missing
        || is_blob_lost
        || breaks().any(|at| at < durable);
    Ok(Inspection { is_corrupt, end })
}

/// Reads the segments starting at position `from`.
fn scan(log: &LogFile, from: u64, covers: Option<Covers<'_>>) -> Result<Findings, OpenError> {
    let (mut found, mut segment) = (Findings::default(), Vec::new());
    let mut incomplete_since = BTreeMap::new();
    for &(position, offset) in log.segments.iter().filter(|(position, _)| *position >= from) {
        found.holes.extend(found.tail.take());
        log.read_segment(offset, &mut segment)?;
        let mut messages = Vec::new();
        scan_segment(&segment, log.segment_bytes as usize, position / log.segment_bytes, &mut |item| {
            match item {
                SegmentItem::Corruption(at) => found.holes.push(position + at as u64),
                SegmentItem::Tail(at) => found.tail = Some(position + at as u64),
                SegmentItem::Message(at, message) => messages.push((position + at as u64, message)),
            }
        });
        for (at, message) in messages {
            let replaces_page = matches!(message.kind, MessageKind::Page | MessageKind::Free);
            if replaces_page {
                found.pages.entry(message.page).or_insert(at);
            }
            let inline = &segment[message.body];
            let blob = message.has_blob.then(|| log.body(inline, true)).transpose()?;
            let body = match &blob {
                None => inline,
                Some(Body::Whole(body)) => body,
                Some(Body::Missing) => {
                    if message.kind != MessageKind::NoPage {
                        incomplete_since.entry(message.page).or_insert(at);
                    }
                    continue;
                }
                Some(Body::Corrupt) => {
                    found.holes.push(at);
                    continue;
                }
            };
            if replaces_page && let Some(since) = incomplete_since.remove(&message.page) {
                found.incomplete.push(since..at);
            }
            if found.checkpoint.is_none()
                && covers.is_some_and(|covers| sets_covering_key(message.kind, body, covers))
            {
                found.checkpoint = Some(at);
            }
        }
    }
    found.incomplete.extend(incomplete_since.into_values().map(|since| since..u64::MAX));
    found.incomplete.sort_unstable_by_key(|span| span.start);
    Ok(found)
}

/// Whether a message sets a key for which `covers` is true.
fn sets_covering_key(kind: MessageKind, body: &[u8], covers: Covers<'_>) -> bool {
    match kind {
        MessageKind::Change => {
            matches!(Change::read(body), Some(Change::Set(key, value)) if covers(key, value))
        }
        MessageKind::Page if Leaf::is_last(body) => {
            Leaf::read(body).is_some_and(|leaf| leaf.entries.iter().any(|(key, value)| covers(key, value)))
        }
        _ => false,
    }
}

/// The log position of the newest snapshot; zero if there is none, `None` if it is corrupt.
fn newest_snapshot(folder: &Path) -> Result<Option<u64>, OpenError> {
    let unreadable = OpenError::io("read", folder);
    let mut newest = None;
    for entry in fs::read_dir(folder).map_err(unreadable)? {
        let path = entry.map_err(unreadable)?.path();
        let position = path.file_name().and_then(|name| name.to_str()?.strip_prefix("snap."));
        if let Some(position) = position.and_then(|digits| u64::from_str_radix(digits, 16).ok()) {
            newest = newest.max(Some((position, path)));
        }
    }
    let Some((position, path)) = newest else { return Ok(Some(0)) };
    let Some(bytes) = if_exists(fs::read(&path)).map_err(OpenError::io("read", &path))? else {
        return Ok(Some(0));
    };
    // Contents, their length (8 bytes), their checksum (4).
    let is_valid = bytes.len() > 12
        && bytes
            .last_chunk()
            .is_some_and(|sum| u32::from_le_bytes(*sum) == crc32fast::hash(&bytes[..bytes.len() - 12]));
    Ok(is_valid.then_some(position))
}
