//! Splits the input into records, for any layout.

use memchr::memchr;

use super::layout::Layout;
use super::other_tools;
use super::parse::{self, KeyValue, ParseError};
use super::rows::{Cells, RowEnd, RowScan};
use super::source::Encoding;
use super::warnings::Warnings;
use super::window::{RECORD_BYTES_MAX, TextPosition, Window};

/// A parsed record, or the error from parsing it.
pub(super) struct Item {
    /// The line on which it starts, counting from 1.
    pub(super) line: u64,
    /// The record, or why it is malformed.
    pub(super) result: Result<KeyValue, MalformedRecord>,
    /// Whether this is the last line and has no line feed. It may be extended if the file grows.
    pub(super) is_unterminated: bool,
}

/// An error and its position in the file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MalformedRecord {
    /// The line, from 1.
    pub(super) line: u64,
    /// The column, from 1, if the error is at a specific character.
    pub(super) column: Option<u64>,
    pub(super) fault: ParseError,
}

/// Iterates over the records in the input.
pub(super) struct Records {
    window: Window,
    layout: Layout,
    encoding: Encoding,
    base64: bool,
    trim: bool,
    /// Prepended to every key.
    pub(super) prefix: String,
    /// Whether tabs at the end of a line belong to the value, instead of being empty columns.
    pub(super) keeps_trailing_tabs: bool,
    cells: Cells,
    /// Whether the next objects are elements of an array.
    in_array: bool,
    /// Set when the end of a record could not be found. Parsing then resumes at the next `{`.
    resyncing: bool,
    /// Whether the rest of the input can no longer be split into records.
    pub(super) is_unparsable: bool,
    /// Whether the end of the text was reached.
    ended: bool,
    pub(super) warnings: Warnings,
}

/// The length of a record in the window.
enum Extent {
    /// A record of this many bytes, followed by this many bytes of separator.
    Whole(usize, usize),
    /// A malformed record. The first field is the number of bytes to skip.
    Broken(usize, ParseError),
}

impl Records {
    /// Creates a reader. `window` must be positioned after the header.
    pub(super) fn new(
        window: Window,
        layout: Layout,
        encoding: Encoding,
        base64: bool,
        trim: bool,
    ) -> Records {
        let (delimiter, quoted) = match &layout {
            Layout::Table(table) => (table.delimiter, table.quoted),
            _ => (b'\t', false),
        };
        let cells = Cells::new(delimiter, quoted);
        Records {
            window,
            layout,
            encoding,
            base64,
            trim,
            prefix: String::new(),
            keeps_trailing_tabs: false,
            cells,
            in_array: false,
            resyncing: false,
            is_unparsable: false,
            ended: false,
            warnings: Warnings::default(),
        }
    }

    /// Describes how the text is parsed. The description is saved in the `--resume` file, because a resumed
    /// import must parse the text in the same way.
    pub(super) fn reading(&self) -> String {
        // Options that are not in use are left out, so that progress files of earlier releases still match.
        let layout = format!("{:?}", self.layout).replace(", expiry: None", "");
        let trim = if self.trim { " trimmed" } else { "" };
        let prefix =
            if self.prefix.is_empty() { String::new() } else { format!(" prefix: {:?}", self.prefix) };
        format!("{layout} {} base64: {}{trim}{prefix}", self.encoding.name(), self.base64)
    }

    /// The position where the next record begins.
    pub(super) fn text_position(&self) -> TextPosition {
        self.window.text_position()
    }

    /// The line where the next record begins, from 1.
    pub(super) fn line(&self) -> u64 {
        self.window.locate(0).0
    }

    /// Skips the text that an earlier import loaded. Returns false if that text has changed.
    pub(super) fn skip_to(&mut self, place: &TextPosition) -> std::io::Result<bool> {
        self.window.fill(1)?;
        // If the resume position is inside an array, more elements follow.
        let is_array = self.window.text().trim_ascii_start().starts_with(b"[");
        self.in_array = self.layout == Layout::Objects && is_array && place.position > 0;
        self.window.skip_to(place)
    }

    /// The next record; `None` at the end.
    pub(super) fn next(&mut self) -> std::io::Result<Option<Item>> {
        loop {
            if self.is_unparsable || self.ended {
                return Ok(None);
            }
            let extent = match &self.layout {
                Layout::Pairs | Layout::ObjectLines => self.line_extent()?,
                Layout::Table(table) if table.quoted => self.row_extent(table.delimiter)?,
                Layout::Table(_) => self.line_extent()?,
                Layout::Objects => self.object_extent()?,
            };
            let line = self.line();
            let is_unterminated =
                self.layout != Layout::Objects && matches!(extent, Some(Extent::Whole(_, 0)));
            let (result, consumed) = match extent {
                None => return Ok(None),
                Some(Extent::Whole(length, gap)) => match self.parse(line, length) {
                    Ok(None) => {
                        self.window.consume(length + gap);
                        continue;
                    }
                    Ok(Some(mut pair)) => {
                        self.warnings.check(line, &pair, &self.layout, self.base64);
                        if !self.prefix.is_empty() {
                            pair.key = [self.prefix.as_bytes(), &pair.key].concat().into();
                        }
                        (Ok(pair), length + gap)
                    }
                    Err(fault) => (Err(self.malformed(fault)), length + gap),
                },
                Some(Extent::Broken(length, fault)) => (Err(self.malformed(fault)), length),
            };
            self.window.consume(consumed);
            return Ok(Some(Item { line, result, is_unterminated }));
        }
    }

    fn malformed(&self, fault: ParseError) -> MalformedRecord {
        let (line, column) = self.window.locate(fault.offset.unwrap_or(0));
        MalformedRecord { line, column: fault.offset.map(|_| column), fault }
    }

    /// Parses the first `length` bytes of the window; `None` if they are blank.
    fn parse(&mut self, line: u64, length: usize) -> Result<Option<KeyValue>, ParseError> {
        let text = &self.window.text()[..length];
        let text = text.strip_suffix(b"\r").unwrap_or(text);
        // In concatenated files a line may begin with a byte-order mark.
        let mark = if text.starts_with(BYTE_ORDER_MARK) && self.encoding != Encoding::Binary {
            BYTE_ORDER_MARK.len()
        } else {
            0
        };
        let text = &text[mark..];
        if text.trim_ascii().is_empty() {
            return Ok(None);
        }
        if self.encoding != Encoding::Binary
            && let Err(error) = std::str::from_utf8(text)
        {
            return Err(undecodable(self.encoding).at(mark + error.valid_up_to()));
        }
        let result = match &self.layout {
            Layout::Pairs => parse::pair(text, self.base64).map(|mut record| {
                if !self.keeps_trailing_tabs && !self.base64 && record.value.ends_with(b"\t") {
                    self.warnings.drop_trailing_tabs(line);
                    record.value.truncate(
                        record.value.iter().rposition(|byte| *byte != b'\t').map_or(0, |at| at + 1),
                    );
                }
                record
            }),
            Layout::ObjectLines | Layout::Objects => {
                parse::object(text, |name, value| self.warnings.ignore_field(line, name, value))
            }
            Layout::Table(table) => {
                self.cells.split(text);
                if self.cells.used() == 0 {
                    return Ok(None);
                }
                if table.quoted {
                    self.warnings.other_tool(line, other_tools::of_csv_row(text, table.delimiter));
                    self.warnings.check_cell(line, self.cells.get(table.key));
                    self.warnings.check_cell(line, self.cells.get(table.value));
                }
                parse::row(&self.cells, table, self.base64)
            }
        };
        result
            .and_then(|record| if self.trim { record.trimmed() } else { Ok(record) })
            .map(Some)
            .map_err(|fault| ParseError { offset: fault.offset.map(|offset| mark + offset), ..fault })
    }

    /// The extent of the next line. A line that is too long to be a record is skipped chunk by chunk, so that
    /// it is never in memory as a whole.
    fn line_extent(&mut self) -> std::io::Result<Option<Extent>> {
        let mut scanned = 0;
        loop {
            let text = self.window.text();
            if let Some(feed) = memchr(b'\n', &text[scanned..]) {
                return Ok(Some(Extent::Whole(scanned + feed, 1)));
            }
            scanned = text.len();
            if scanned > RECORD_BYTES_MAX {
                return self.too_long().map(Some);
            }
            if !self.window.more()? {
                return Ok((scanned > 0).then_some(Extent::Whole(scanned, 0)));
            }
        }
    }

    /// Discards an overlong line up to its last chunk, which the returned extent covers.
    fn too_long(&mut self) -> std::io::Result<Extent> {
        let fault =
            ParseError::new(format!("the record exceeds the limit of {} MiB", RECORD_BYTES_MAX >> 20));
        loop {
            let text = self.window.text();
            if let Some(feed) = memchr(b'\n', text) {
                return Ok(Extent::Broken(feed + 1, fault));
            }
            let length = text.len();
            self.window.consume(length);
            if !self.window.more()? {
                return Ok(Extent::Broken(0, fault));
            }
        }
    }

    /// The extent of a row whose quoted cells may contain line feeds.
    fn row_extent(&mut self, delimiter: u8) -> std::io::Result<Option<Extent>> {
        let mut scan = RowScan::new(delimiter);
        let at = loop {
            let text = self.window.text();
            match scan.scan(text) {
                RowEnd::At(end) => return Ok(Some(Extent::Whole(end, 1))),
                RowEnd::Stray(at) => break at,
                RowEnd::Open => {}
            }
            let length = text.len();
            if length > RECORD_BYTES_MAX && memchr(b'\n', text).is_none() && !scan.is_quoted() {
                return self.too_long().map(Some);
            }
            if length > RECORD_BYTES_MAX || !self.window.more()? {
                if length <= RECORD_BYTES_MAX && !scan.is_quoted() {
                    return Ok((length > 0).then_some(Extent::Whole(length, 0)));
                }
                // The rest of the input may belong to this cell, so it must not be loaded as records.
                self.is_unparsable = true;
                let fault = ParseError::new("unterminated quoted cell");
                return Ok(Some(Extent::Broken(0, fault.at(scan.opened))));
            }
        };
        // If the quotes in the first line are balanced, the row ends there. Otherwise there is no way to tell
        // where the next row starts.
        let text = self.window.text();
        let end = memchr(b'\n', text).map_or(text.len(), |feed| feed + 1);
        let quotes = text[..end].iter().filter(|byte| **byte == b'"').count();
        self.is_unparsable = quotes % 2 == 1 || at >= end;
        self.warnings.other_tool(self.line(), other_tools::of_csv_row(&text[..end], delimiter));
        let fault = ParseError::new(
            "unexpected text after the closing quote; to include a quote in a cell, double it",
        );
        Ok(Some(Extent::Broken(if self.is_unparsable { 0 } else { end }, fault.at(at))))
    }

    /// The extent of a JSON value, which may span several lines.
    fn object_extent(&mut self) -> std::io::Result<Option<Extent>> {
        if !self.skip_separators()? {
            let fault = ParseError::new("unexpected end of file inside the array; the file may be truncated");
            self.ended = true;
            return Ok((self.in_array && !self.resyncing).then_some(Extent::Broken(0, fault)));
        }
        let (mut depth, mut quoted, mut escaped, mut scanned) = (0_u32, false, false, 0);
        loop {
            let text = self.window.text();
            while let Some(&byte) = text.get(scanned) {
                let outside = depth == 0 && !quoted;
                // A value that is neither an object nor an array ends before the next separator.
                if outside && scanned > 0 && matches!(byte, b',' | b']' | b'}' | b'\n') {
                    return Ok(Some(Extent::Whole(scanned, 0)));
                }
                match byte {
                    // JSON strings cannot contain a raw line feed, so a closing quote is missing and the end
                    // of the record is unknown.
                    b'\n' if quoted => {
                        self.resyncing = true;
                        return Ok(Some(Extent::Whole(scanned, 1)));
                    }
                    _ if escaped => escaped = false,
                    b'\\' if quoted => escaped = true,
                    b'"' => quoted = !quoted,
                    _ if quoted => {}
                    b'{' | b'[' => depth += 1,
                    b'}' | b']' => depth = depth.saturating_sub(1),
                    _ => {}
                }
                scanned += 1;
                if depth == 0 && !quoted && matches!(byte, b'}' | b']') {
                    return Ok(Some(Extent::Whole(scanned, 0)));
                }
            }
            if scanned > RECORD_BYTES_MAX {
                self.is_unparsable = true;
                let why = format!(
                    "the record that starts here exceeds the limit of {} MiB",
                    RECORD_BYTES_MAX >> 20
                );
                return Ok(Some(Extent::Broken(0, ParseError::new(why).at(0))));
            }
            if !self.window.more()? {
                self.in_array = false;
                return Ok(Some(Extent::Whole(scanned, 0)));
            }
        }
    }

    /// Skips to the next value; returns false at the end of the input. The text after the last value, such as
    /// the closing `]`, is not consumed, so that the saved resume position stays inside the array.
    fn skip_separators(&mut self) -> std::io::Result<bool> {
        let mut scanned = 0;
        loop {
            let text = self.window.text();
            while let Some(&byte) = text.get(scanned) {
                match byte {
                    b'{' => {}
                    _ if self.resyncing => {
                        scanned += 1;
                        continue;
                    }
                    b'[' if !self.in_array => self.in_array = true,
                    b']' if self.in_array => self.in_array = false,
                    b',' | b' ' | b'\t' | b'\r' | b'\n' => {}
                    _ => {
                        self.window.consume(scanned);
                        return Ok(true);
                    }
                }
                if byte == b'{' {
                    self.resyncing = false;
                    self.window.consume(scanned);
                    return Ok(true);
                }
                scanned += 1;
            }
            if scanned > RECORD_BYTES_MAX {
                self.window.consume(scanned);
                scanned = 0;
            }
            if !self.window.more()? {
                return Ok(false);
            }
        }
    }
}

/// The byte-order mark in UTF-8.
const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

/// The error for bytes that are invalid in the encoding.
fn undecodable(encoding: Encoding) -> ParseError {
    let fault = if encoding == Encoding::Text(encoding_rs::UTF_8) {
        ParseError::new(
            "invalid UTF-8; if the file uses another encoding, specify it, for example --encoding \
             windows-1252 (used by Excel in Western Europe and America). Lines with such bytes are not \
             loaded",
        )
    } else {
        ParseError::new(format!(
            "invalid {} character. Lines with such bytes are not loaded",
            encoding.name()
        ))
    };
    ParseError { is_general: true, ..fault }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::import::table::Table;

    fn records(text: &'static str, layout: Layout) -> Records {
        let window = Window::new(Box::new(text.as_bytes()));
        Records::new(window, layout, Encoding::Text(encoding_rs::UTF_8), false, false)
    }

    #[test]
    fn first_line_with_stored_quotes_is_reported() {
        let table = |quoted| {
            Layout::Table(Table { delimiter: b'\t', quoted, key: 0, value: 2, width: 3, expiry: None })
        };
        for (text, layout, line) in [
            ("a\t1\n\"Smith, John\"\t5\n", Layout::Pairs, Some(2)),
            ("a\tx\t\"1,234.50\"\n", table(false), Some(1)),
            ("a\tx\t\"1,234.50\"\n", table(true), None),
            ("a\t12\" disc\n", Layout::Pairs, None),
        ] {
            let mut records = records(text, layout);
            while records.next().unwrap().is_some() {}
            let warned = Vec::from_iter(records.warnings.pending.iter().map(|warning| &warning[..14]));
            assert_eq!(warned, Vec::from_iter(line.map(|line| format!("line {line}: quotes"))), "{text:?}");
        }
    }

    #[test]
    fn trailing_tabs_are_dropped_unless_they_are_wanted() {
        for (keeps, expected) in [(false, ["\tv", ""]), (true, ["\tv\t\t", "\t"])] {
            let mut records = records("a\t\tv\t\t\nb\t\t\n", Layout::Pairs);
            records.keeps_trailing_tabs = keeps;
            assert_eq!([(); 2].map(|()| records.next().unwrap().unwrap().result.unwrap().value), expected);
        }
    }

    #[test]
    fn last_line_without_line_feed_is_unterminated() {
        let row =
            Layout::Table(Table { delimiter: b',', quoted: true, key: 0, value: 1, width: 2, expiry: None });
        let object = "{\"key\":\"a\",\"value\":\"1\"}";
        for (text, layout, expected) in [
            ("a\t1\nb\t2", Layout::Pairs, vec![false, true]),
            ("a\t1\nb\t2\n", Layout::Pairs, vec![false, false]),
            ("a,1\nb,2", row, vec![false, true]),
            (object, Layout::ObjectLines, vec![true]),
            (object, Layout::Objects, vec![false]),
        ] {
            let mut records = records(text, layout);
            let ends = std::iter::from_fn(|| records.next().unwrap()).map(|item| item.is_unterminated);
            assert_eq!(ends.collect::<Vec<_>>(), expected, "{text:?}");
        }
    }
}
