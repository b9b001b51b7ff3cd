//! A sliding buffer over the text, which bounds the size of a record and knows its line number.

use std::io::{Read, Result};

use memchr::{memchr, memchr_iter, memrchr};

/// The maximum size of one read.
const CHUNK_BYTES: usize = 256 << 10;

/// The maximum length of a record in the input. It is twice the size that the largest allowed value has in
/// JSON when every character is escaped.
pub(super) const RECORD_BYTES_MAX: usize = 16 << 20;

/// Text that was read and not yet consumed: at most one record and one chunk, however long the file is.
pub(super) struct Window {
    source: Box<dyn Read>,
    buffer: Vec<u8>,
    start: usize,
    end: usize,
    /// How much of the text [`Window::read`] has returned.
    returned: usize,
    has_ended: bool,
    /// A line feed, or the carriage return of classic Mac OS.
    pub(super) line_end: u8,
    /// The line and the column at which the text begins, both from 1.
    place: (u64, u64),
}

impl Window {
    pub(super) fn new(source: Box<dyn Read>) -> Window {
        let (buffer, line_end) = (Vec::new(), b'\n');
        Window { source, buffer, start: 0, end: 0, returned: 0, has_ended: false, line_end, place: (1, 1) }
    }

    pub(super) fn text(&self) -> &[u8] {
        &self.buffer[self.start..self.end]
    }

    /// Reads more text. Returns false at the end of the file, or if the text exceeds [`RECORD_BYTES_MAX`].
    pub(super) fn more(&mut self) -> Result<bool> {
        if self.has_ended || self.text().len() > RECORD_BYTES_MAX {
            return Ok(false);
        }
        if self.start > 0 {
            self.buffer.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.end - self.start);
        }
        if self.buffer.len() < self.end + CHUNK_BYTES {
            self.buffer.resize((self.end + CHUNK_BYTES).next_power_of_two(), 0);
        }
        let count = self.source.read(&mut self.buffer[self.end..self.end + CHUNK_BYTES])?;
        (self.end, self.has_ended) = (self.end + count, count == 0);
        Ok(count > 0)
    }

    /// Reads to the end of the first line, and returns its length with its terminator.
    pub(super) fn line_length(&mut self) -> Result<usize> {
        let mut scanned = 0;
        loop {
            if let Some(at) = memchr(self.line_end, &self.text()[scanned..]) {
                return Ok(scanned + at + 1);
            }
            scanned = self.text().len();
            if !self.more()? {
                return Ok(scanned);
            }
        }
    }

    /// Discards the first line, however long it is.
    pub(super) fn skip_line(&mut self) -> Result<()> {
        loop {
            let length = self.line_length()?;
            let is_end = self.text()[..length].last().is_none_or(|last| *last == self.line_end);
            self.consume(length);
            if is_end {
                return Ok(());
            }
        }
    }

    /// Whether the first `length` bytes are the last line of the file, and have no terminator.
    pub(super) fn is_unterminated(&self, length: usize) -> bool {
        self.has_ended && length == self.text().len() && !self.text().ends_with(&[self.line_end])
    }

    pub(super) fn consume(&mut self, bytes: usize) {
        self.place = self.locate(bytes);
        self.start += bytes;
        self.returned = self.returned.saturating_sub(bytes);
    }

    /// The line and the column of a byte of the text.
    pub(super) fn locate(&self, offset: usize) -> (u64, u64) {
        let text = &self.text()[..offset.min(self.text().len())];
        let ((line, column), end) = (self.place, self.line_end);
        let characters = |text| str::from_utf8(text).map_or(text.len(), |text| text.chars().count()) as u64;
        match memrchr(end, text) {
            Some(at) => (line + memchr_iter(end, text).count() as u64, 1 + characters(&text[at + 1..])),
            None => (line, column + characters(text)),
        }
    }
}

/// Returns the text without consuming it, so that a row is still there after the CSV reader has parsed it.
impl Read for Window {
    fn read(&mut self, out: &mut [u8]) -> Result<usize> {
        if self.returned == self.text().len() {
            self.more()?;
        }
        let count = (&self.text()[self.returned..]).read(out)?;
        self.returned += count;
        Ok(count)
    }
}
