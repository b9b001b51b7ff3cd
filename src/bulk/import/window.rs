//! A sliding buffer over the input that tracks the position in the file.

use std::io::Read;

use memchr::{memchr, memchr_iter, memrchr};
use xxhash_rust::xxh3::Xxh3;

use super::source::read_uninterrupted;

/// The maximum size of one read.
const CHUNK_BYTES: usize = 256 << 10;

/// The maximum length of a record in the input. It is twice the size that the largest allowed value has in
/// JSON when every character is escaped.
pub(super) const RECORD_BYTES_MAX: usize = 16 << 20;

/// A position in the text, with a digest of everything before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct TextPosition {
    /// The offset in bytes of UTF-8, without a byte-order mark.
    pub(super) position: u64,
    /// The number of complete lines before this position.
    pub(super) lines: u64,
    /// The xxh3 hash of everything before this position.
    pub(super) digest: u64,
}

/// Text that was read and not yet consumed: at most one record and one chunk, however long the file is.
pub(super) struct Window {
    source: Box<dyn Read>,
    buffer: Vec<u8>,
    start: usize,
    end: usize,
    /// Whether lines end with carriage returns alone, as on classic Mac OS.
    ends_lines_at_returns: bool,
    position: u64,
    lines: u64,
    /// The number of consumed characters of the current line.
    column: u64,
    hasher: Xxh3,
}

impl Window {
    pub(super) fn new(source: Box<dyn Read>) -> Window {
        Window {
            source,
            buffer: Vec::new(),
            start: 0,
            end: 0,
            ends_lines_at_returns: false,
            position: 0,
            lines: 0,
            column: 0,
            hasher: Xxh3::new(),
        }
    }

    /// The text that was read and not yet consumed.
    pub(super) fn text(&self) -> &[u8] {
        &self.buffer[self.start..self.end]
    }

    /// Reads more text; returns false at the end of the file.
    pub(super) fn more(&mut self) -> std::io::Result<bool> {
        if self.start > 0 {
            self.buffer.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
        }
        if self.buffer.len() < self.end + CHUNK_BYTES {
            self.buffer.resize((self.end + CHUNK_BYTES).next_power_of_two(), 0);
        }
        // Read at most one chunk, even if the buffer is larger, so that an overlong record is detected early.
        let count = read_uninterrupted(&mut self.source, &mut self.buffer[self.end..self.end + CHUNK_BYTES])?;
        let fresh = self.end..self.end + count;
        self.end = fresh.end;
        if self.ends_lines_at_returns {
            returns_to_feeds(&mut self.buffer[fresh]);
        }
        Ok(count > 0)
    }

    /// Reads until the window holds `bytes` bytes. Returns true if it reached EOF first.
    pub(super) fn fill(&mut self, bytes: usize) -> std::io::Result<bool> {
        while self.text().len() < bytes {
            if !self.more()? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Treats carriage returns as line feeds from here on.
    pub(super) fn end_lines_at_returns(&mut self) {
        self.ends_lines_at_returns = true;
        returns_to_feeds(&mut self.buffer[self.start..self.end]);
    }

    /// Removes the first bytes of the window.
    pub(super) fn consume(&mut self, bytes: usize) {
        let text = &self.buffer[self.start..self.start + bytes];
        self.hasher.update(text);
        let (feeds, column) = advance(text);
        self.column = if feeds > 0 { column } else { self.column + column };
        self.lines += feeds;
        self.position += bytes as u64;
        self.start += bytes;
    }

    /// The position where the window begins.
    pub(super) fn text_position(&self) -> TextPosition {
        TextPosition { position: self.position, lines: self.lines, digest: self.hasher.digest() }
    }

    /// The line and the column of a byte in the window, both from 1.
    pub(super) fn locate(&self, offset: usize) -> (u64, u64) {
        let (feeds, column) = advance(&self.text()[..offset.min(self.text().len())]);
        let before = if feeds > 0 { 0 } else { self.column };
        (self.lines + feeds + 1, before + column + 1)
    }

    /// Skips to the position that an earlier import reached. Returns false if the text before it has changed.
    pub(super) fn skip_to(&mut self, place: &TextPosition) -> std::io::Result<bool> {
        while self.position < place.position {
            if self.text().is_empty() && !self.more()? {
                return Ok(false);
            }
            let left = usize::try_from(place.position - self.position).unwrap_or(usize::MAX);
            self.consume(self.text().len().min(left));
        }
        Ok(self.text_position() == *place)
    }
}

/// Counts the line feeds in the text, and the characters after the last one.
fn advance(text: &[u8]) -> (u64, u64) {
    let last = memrchr(b'\n', text).map_or(0, |at| at + 1);
    let feeds = if last == 0 { 0 } else { memchr_iter(b'\n', &text[..last]).count() as u64 };
    // UTF-8 continuation bytes do not count as characters.
    (feeds, text[last..].iter().filter(|byte| **byte & 0xc0 != 0x80).count() as u64)
}

fn returns_to_feeds(text: &mut [u8]) {
    let mut done = 0;
    while let Some(at) = memchr(b'\r', &text[done..]) {
        text[done + at] = b'\n';
        done += at + 1;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn window(text: &'static str) -> Window {
        let mut window = Window::new(Box::new(text.as_bytes()));
        window.fill(usize::MAX).unwrap();
        window
    }

    #[test]
    fn offsets_convert_to_line_and_column() {
        let mut window = window("äb\ncd\n");
        assert_eq!(window.locate(0), (1, 1));
        assert_eq!(window.locate(2), (1, 2));
        assert_eq!(window.locate(5), (2, 2));
        window.consume(2);
        assert_eq!((window.locate(0), window.locate(2)), ((1, 2), (2, 1)));
        window.consume(3);
        assert_eq!((window.locate(0), window.text_position().lines), ((2, 2), 1));
    }

    #[test]
    fn only_text_with_the_same_digest_is_skipped() {
        let mut first = window("a\t1\nb\t2\n");
        first.consume(4);
        let place = first.text_position();
        let mut longer = window("a\t1\nb\t3\nc\t4\n");
        assert!(longer.skip_to(&place).unwrap());
        assert_eq!(longer.text(), b"b\t3\nc\t4\n");
        assert!(!window("a\t2\nb\t2\n").skip_to(&place).unwrap());
        assert!(!window("a\t1").skip_to(&place).unwrap());
    }

    #[test]
    fn carriage_returns_may_end_lines() {
        let mut old = window("a\t1\rb\t2\r");
        old.end_lines_at_returns();
        assert_eq!(old.text(), b"a\t1\nb\t2\n");
    }
}
