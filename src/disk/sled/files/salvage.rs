//! Reads all records that are still readable in a corrupt database.

use std::collections::BTreeMap;
use std::path::Path;

use super::format::{Change, Leaf, Message, MessageKind, SegmentItem, scan_segment};
use super::{Body, LogFile};
use crate::error::OpenError;

/// The segment's offset in the file, and the message in the segment.
type MessageLocation = (u64, Message);

/// The newest state of a page in the log.
struct Page {
    /// The log position of the latest whole-page message.
    position: u64,
    whole: MessageLocation,
    changes: Vec<MessageLocation>,
}

/// Calls `visit` for every record found in a database's log before position `end`. Does not change the files.
///
/// If a page's latest state is corrupt, an older state is used. That state may include keys that have since
/// been removed, so the caller must verify the records by other means. If a key is visited twice, the second
/// record is the newer one.
pub(crate) fn salvage(
    folder: &Path,
    segment_bytes: u64,
    end: u64,
    visit: &mut dyn FnMut(Vec<u8>, Vec<u8>) -> Result<(), OpenError>,
) -> Result<(), OpenError> {
    let Some(log) = LogFile::open(folder, segment_bytes)? else { return Ok(()) };
    let mut newest_pages: Vec<Page> = pages(&log, end)?.into_values().collect();
    newest_pages.sort_unstable_by_key(|page| page.position);
    for page in newest_pages {
        for (key, value) in records(&log, &page)? {
            visit(key, value)?;
        }
    }
    Ok(())
}

/// Finds the newest state of each page.
fn pages(log: &LogFile, end: u64) -> Result<BTreeMap<u64, Page>, OpenError> {
    let mut pages: BTreeMap<u64, Page> = BTreeMap::new();
    let mut segment = Vec::new();
    for (position, offset) in &log.segments {
        log.read_segment(*offset, &mut segment)?;
        scan_segment(&segment, log.segment_bytes as usize, position / log.segment_bytes, &mut |item| {
            let SegmentItem::Message(at, message) = item else { return };
            let (number, position) = (message.page, position + at as u64);
            match message.kind {
                _ if position >= end => {}
                MessageKind::Page => {
                    pages.insert(number, Page { position, whole: (*offset, message), changes: Vec::new() });
                }
                MessageKind::Change => {
                    if let Some(page) = pages.get_mut(&number) {
                        page.changes.push((*offset, message));
                    }
                }
                MessageKind::Free => {
                    pages.remove(&number);
                }
                MessageKind::NoPage | MessageKind::Cap => {}
            }
        });
    }
    Ok(pages)
}

/// The records of a page; empty for an index page.
fn records(log: &LogFile, page: &Page) -> Result<BTreeMap<Vec<u8>, Vec<u8>>, OpenError> {
    let whole = read(log, &page.whole)?;
    let mut records = BTreeMap::new();
    let Some(leaf) = whole.as_deref().and_then(Leaf::read) else { return Ok(records) };
    let full_key = |key: &[u8]| [leaf.prefix, key].concat();
    records.extend(leaf.entries.iter().map(|(key, value)| (full_key(key), value.to_vec())));
    for change in &page.changes {
        match read(log, change)?.as_deref().and_then(Change::read) {
            Some(Change::Set(key, value)) => {
                records.insert(full_key(key), value.to_vec());
            }
            Some(Change::Remove(key)) => {
                records.remove(&full_key(key));
            }
            Some(Change::Structure) | None => {}
        }
    }
    Ok(records)
}

fn read(log: &LogFile, (offset, message): &MessageLocation) -> Result<Option<Vec<u8>>, OpenError> {
    let mut bytes = vec![0; message.body.len()];
    let begin = offset + message.body.start as u64;
    let read = super::read_at(&log.file, &mut bytes, begin).map_err(OpenError::io("read", &log.path))?;
    bytes.truncate(read);
    Ok(match log.body(&bytes, message.has_blob)? {
        Body::Whole(body) => Some(body),
        Body::Missing | Body::Corrupt => None,
    })
}
