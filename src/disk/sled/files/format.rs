//! Parser for sled's file format: segment headers, messages, and the pages in them.
//!
//! Lengths in the file are not trusted: every read is limited to the available bytes.

use std::ops::Range;

/// The size of a segment header: checksum (4 bytes), the segment's log position (8), and the position up to
/// which the log was stable when the segment was started (8).
pub(super) const SEGMENT_HEADER: usize = 20;

/// The maximum size of a message header. sled never starts a message with fewer bytes than this left in the
/// segment.
const MESSAGE_HEADER_MAX: usize = 32;

/// When the segment number is unknown, the search for a message skips candidates whose body is longer than
/// this.
const PROBED_MESSAGE_BYTES_MAX: usize = 64 << 10;

/// sled stores positions in segment headers XORed with this mask.
const POSITION_MASK: u64 = 0x7FFF_FFFF_FFFF_FFFF;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SegmentHeader {
    /// All zeros: the segment was never used, or was cleared by sled.
    Unused,
    /// The segment contains a part of the log.
    Used {
        /// The position of its first byte.
        position: u64,
        /// All data before this position had been written when the segment was started.
        stable: u64,
    },
    /// Anything else.
    Corrupt,
}

impl SegmentHeader {
    pub(super) fn read(bytes: &[u8], segment_bytes: u64) -> SegmentHeader {
        let (Some(checksum), Some(position), Some(stable)) =
            (u32_at(bytes, 0), u64_at(bytes, 4), u64_at(bytes, 12))
        else {
            return SegmentHeader::Unused;
        };
        if bytes[..SEGMENT_HEADER].iter().all(|byte| *byte == 0) {
            return SegmentHeader::Unused;
        }
        let (position, stable) = (position ^ POSITION_MASK, stable ^ POSITION_MASK);
        if checksum != !crc32fast::hash(&bytes[4..SEGMENT_HEADER]) || !position.is_multiple_of(segment_bytes)
        {
            return SegmentHeader::Corrupt;
        }
        // sled writes -1 while nothing is stable.
        SegmentHeader::Used { position, stable: if stable > POSITION_MASK { 0 } else { stable } }
    }
}

/// The effect of a message on its page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum MessageKind {
    /// No effect: an aborted write, the end of a batch, a counter or the table of trees.
    NoPage,
    /// Fills the rest of a segment.
    Cap,
    /// Frees the page.
    Free,
    /// Contains the whole page.
    Page,
    /// Contains an update to the page.
    Change,
}

/// One message of the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Message {
    pub(super) kind: MessageKind,
    /// Whether the contents are in a file under `blobs`, which the body names.
    pub(super) has_blob: bool,
    /// Its segment's log position divided by the segment size.
    segment_number: u64,
    pub(super) page: u64,
    /// The range of the body in the segment.
    pub(super) body: Range<usize>,
}

impl Message {
    /// Reads the message at this offset of a segment, if it is complete and its checksum is valid.
    fn read(segment: &[u8], at: usize, number: u64) -> Option<Message> {
        // Ignore messages from an earlier use of the segment, which have a different number.
        Message::read_header(segment, at)
            .filter(|message| message.segment_number == number && message.is_valid(segment, at))
    }

    /// Parses a message header. Does not verify the checksum.
    fn read_header(segment: &[u8], at: usize) -> Option<Message> {
        let mut header = Reader(segment.get(at + 4..)?);
        let (kind, has_blob) = match header.byte()? {
            1 | 3 | 5 | 6 => (MessageKind::NoPage, false),
            2 => (MessageKind::Cap, false),
            4 => (MessageKind::Free, false),
            7 => (MessageKind::NoPage, true),
            8 => (MessageKind::Page, false),
            9 => (MessageKind::Page, true),
            10 => (MessageKind::Change, false),
            11 => (MessageKind::Change, true),
            _ => return None,
        };
        let length = usize::try_from(header.number()?).ok()?;
        let (segment_number, page) = (header.number()?, header.number()?);
        let begin = segment.len() - header.0.len();
        let end = begin.checked_add(length).filter(|end| *end <= segment.len())?;
        Some(Message { kind, has_blob, segment_number, page, body: begin..end })
    }

    /// Whether the checksum is valid.
    fn is_valid(&self, segment: &[u8], at: usize) -> bool {
        let mut sum = crc32fast::Hasher::new();
        sum.update(&segment[self.body.clone()]);
        sum.update(&segment[at + 4..self.body.start]);
        u32_at(segment, at) == Some(!sum.finalize())
    }
}

/// An item of a segment's contents.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum SegmentItem {
    /// A message, and its offset.
    Message(usize, Message),
    /// Unreadable bytes from this offset up to the next message.
    Corruption(usize),
    /// Unreadable bytes from this offset up to the end of the segment, with no [`Cap`](MessageKind::Cap)
    /// message to close it. The end of the log looks like this.
    Tail(usize),
}

/// Calls `visit` for each item of a segment, in order. `number` is the position of the segment divided by the
/// segment size.
pub(super) fn scan_segment(
    segment: &[u8],
    segment_bytes: usize,
    number: u64,
    visit: &mut dyn FnMut(SegmentItem),
) {
    let mut at = SEGMENT_HEADER;
    while at + MESSAGE_HEADER_MAX <= segment_bytes {
        match Message::read(segment, at, number) {
            Some(message) if message.kind == MessageKind::Cap => return,
            Some(message) => {
                let end = message.body.end;
                visit(SegmentItem::Message(at, message));
                at = end;
            }
            None => match next_message(segment, at + 1, |message| message.segment_number == number) {
                Some((next, _)) => {
                    visit(SegmentItem::Corruption(at));
                    at = next;
                }
                None => {
                    visit(SegmentItem::Tail(at));
                    return;
                }
            },
        }
    }
}

/// Infers a segment's number from its first intact message, for when the header is unreadable.
pub(super) fn segment_number(segment: &[u8]) -> Option<u64> {
    // Arbitrary bytes often look like a header with a long body, and checksumming those would use up the
    // search's budget.
    let is_short = |message: &Message| message.body.len() <= PROBED_MESSAGE_BYTES_MAX;
    let first =
        Message::read_header(segment, SEGMENT_HEADER).filter(|first| first.is_valid(segment, SEGMENT_HEADER));
    first
        .or_else(|| Some(next_message(segment, SEGMENT_HEADER, is_short)?.1))
        .map(|message| message.segment_number)
}

/// The next complete message for which `is_wanted` is true, and its offset.
///
/// Values may contain many byte sequences that look like headers, so the search gives up after checksumming
/// sixteen times the size of the segment.
fn next_message(
    segment: &[u8],
    from: usize,
    is_wanted: impl Fn(&Message) -> bool,
) -> Option<(usize, Message)> {
    static ZEROS: [u8; 4096] = [0; 4096];
    let mut budget = 16 * segment.len();
    let mut at = from;
    while at < segment.len() {
        let rest = &segment[at..segment.len().min(at + ZEROS.len())];
        if *rest == ZEROS[..rest.len()] {
            // A message's kind is not zero, and follows the 4 bytes of its checksum.
            at += rest.len().saturating_sub(4).max(1);
            continue;
        }
        for at in at..at + rest.len() {
            let Some(message) = Message::read_header(segment, at).filter(&is_wanted) else { continue };
            budget = budget.checked_sub(message.body.len())?;
            if message.is_valid(segment, at) {
                return Some((at, message));
            }
        }
        at += rest.len();
    }
    None
}

/// A page that contains records.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Leaf<'a> {
    /// The common prefix of all keys.
    pub(super) prefix: &'a [u8],
    /// The keys without the prefix, and their values.
    pub(super) entries: Vec<(&'a [u8], &'a [u8])>,
}

impl<'a> Leaf<'a> {
    /// Whether this is the last page in key order.
    pub(super) fn is_last(body: &[u8]) -> bool {
        let mut reader = Reader(body);
        let mut end = || {
            let _ = (reader.number()?, reader.number()?, reader.byte()?, reader.byte()?);
            let _first = reader.bytes()?;
            reader.bytes()
        };
        end().is_some_and(<[u8]>::is_empty)
    }

    /// Parses the records of a page. `None` if it is an index page, or malformed.
    pub(super) fn read(body: &'a [u8]) -> Option<Leaf<'a>> {
        let mut reader = Reader(body);
        let (_next, _merging_child, _merging) = (reader.number()?, reader.number()?, reader.byte()?);
        let prefix = usize::from(reader.byte()?);
        let (first, _end) = (reader.bytes()?, reader.bytes()?);
        let prefix = first.get(..prefix)?;
        if reader.byte()? != 0 {
            return None;
        }
        let count = reader.number()?;
        let mut keys = Vec::new();
        for _ in 0..count {
            keys.push(reader.bytes()?);
        }
        let entries = keys.into_iter().map(|key| Some((key, reader.bytes()?))).collect::<Option<_>>()?;
        Some(Leaf { prefix, entries })
    }
}

/// An update to a leaf page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Change<'a> {
    /// Sets the value of a key, which is given without the page's prefix.
    Set(&'a [u8], &'a [u8]),
    /// Removes a key.
    Remove(&'a [u8]),
    /// Changes the structure of the tree but no record.
    Structure,
}

impl<'a> Change<'a> {
    pub(super) fn read(body: &'a [u8]) -> Option<Change<'a>> {
        let mut reader = Reader(body);
        match reader.byte()? {
            0 => Some(Change::Set(reader.bytes()?, reader.bytes()?)),
            1 => Some(Change::Remove(reader.bytes()?)),
            2..=4 => Some(Change::Structure),
            _ => None,
        }
    }
}

/// Reads numbers and byte strings from the front of a slice.
struct Reader<'a>(&'a [u8]);

impl<'a> Reader<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(count)?;
        self.0 = rest;
        Some(taken)
    }

    fn byte(&mut self) -> Option<u8> {
        Some(self.take(1)?[0])
    }

    /// Reads a number of one to nine bytes; the first byte determines the length.
    fn number(&mut self) -> Option<u64> {
        match self.byte()? {
            small @ 0..=240 => Some(u64::from(small)),
            first @ 241..=248 => Some(240 + 256 * (u64::from(first) - 241) + u64::from(self.byte()?)),
            249 => Some(2288 + 256 * u64::from(self.byte()?) + u64::from(self.byte()?)),
            first => {
                let count = usize::from(first) - 247;
                let mut bytes = [0; 8];
                bytes[..count].copy_from_slice(self.take(count)?);
                Some(u64::from_le_bytes(bytes))
            }
        }
    }

    fn bytes(&mut self) -> Option<&'a [u8]> {
        let length = usize::try_from(self.number()?).ok()?;
        self.take(length)
    }
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(at..)?.first_chunk()?))
}
