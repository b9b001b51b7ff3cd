//! Reads the rows of CSV and of tab-separated text.

use std::borrow::Cow;
use std::io::Result as IoResult;

use bytes::Bytes;
use csv::{ByteRecord, ReaderBuilder};
use memchr::memchr_iter;

use super::options::{Encoding, Escapes, Format, Options};
use super::record::{Fault, KeyValue, VERBATIM, without_padding};
use super::records::{BYTE_ORDER_MARK, Parser, Warn, too_long};
use super::window::{RECORD_BYTES_MAX, Window};
use super::{escapes, expiry, other_tools};

const ESCAPED_QUOTE: &str = "a quote is escaped with a backslash, but CSV doubles it; convert the file, as \
    docs/applications/import.md shows";

/// The structure of a table. Columns count from 0.
#[derive(Default)]
pub(super) struct Table {
    pub(super) delimiter: u8,
    /// Whether quotes around a cell are removed.
    pub(super) is_csv: bool,
    /// `None` if backslashes may or may not be escapes.
    pub(super) escapes: Option<Escapes>,
    /// Whether everything after the first tab is the value.
    pub(super) is_pairs: bool,
    pub(super) key: usize,
    pub(super) value: usize,
    pub(super) expiry: Option<usize>,
    pub(super) width: usize,
    /// Whether the header has a space after each delimiter.
    pub(super) is_padded: bool,
    /// The header's cells in the key and value columns.
    pub(super) names: [Vec<u8>; 2],
}

pub(super) fn csv_reader<R: std::io::Read>(text: R, delimiter: u8) -> csv::Reader<R> {
    ReaderBuilder::new().delimiter(delimiter).has_headers(false).flexible(true).from_reader(text)
}

pub(super) fn is_filled(cell: &[u8]) -> bool {
    !cell.trim_ascii().is_empty()
}

pub(super) struct TableParser {
    table: Table,
    encoding: Encoding,
    /// Parses CSV. The lines of other tables come straight from its window.
    csv: csv::Reader<Window>,
    cells: ByteRecord,
}

impl TableParser {
    pub(super) fn new(window: Window, table: Table, encoding: Encoding) -> TableParser {
        TableParser { csv: csv_reader(window, table.delimiter), table, encoding, cells: ByteRecord::new() }
    }

    /// Refuses the misplaced quotes that the `csv` crate silently drops, and text with another kind of quoting.
    fn check_csv(&self, row: &[u8], options: &Options) -> Result<(), Fault> {
        if row.starts_with(BYTE_ORDER_MARK) {
            return Err(Fault::new("a byte-order mark starts this row; import joined files one by one"));
        }
        let mut at = 0;
        for cell in &self.cells {
            if row.get(at) != Some(&b'"') {
                if cell.starts_with(b" ") && cell.trim_ascii_start().starts_with(b"\"") && !options.verbatim {
                    return Err(Fault::foreign("remove the space before the quotes of this cell").at(at));
                }
                let mut quotes = memchr_iter(b'"', cell);
                if let Some(quote) = quotes.find(|quote| cell[..*quote].ends_with(b"\\") && !options.verbatim)
                {
                    return Err(Fault::foreign(ESCAPED_QUOTE).at(at + quote));
                }
                at += cell.len() + 1;
                continue;
            }
            let mut quotes = memchr_iter(b'"', &row[at + 1..]).peekable();
            at += loop {
                let unterminated = || Fault::new("unterminated quoted cell").at(at).fatal_if(true);
                let quote = quotes.next().ok_or_else(unterminated)?;
                if quotes.next_if_eq(&(quote + 1)).is_none() {
                    break quote + 2;
                }
            };
            if row.get(at).is_some_and(|next| *next != self.table.delimiter) {
                if row[..at].ends_with(br#"\""#) {
                    return Err(Fault::foreign(ESCAPED_QUOTE).at(at - 1));
                }
                let why = "unexpected text after the closing quote; to include a quote in a cell, double it";
                let may_hide_rows = row.contains(&b'\n') || memchr_iter(b'"', row).count() % 2 == 1;
                return Err(Fault::new(why).at(at).fatal_if(may_hide_rows));
            }
            at += 1;
        }
        Ok(())
    }

    /// Refuses tab-separated text whose quotes or tabs may not be meant as data.
    fn check_tsv(&self, key: &[u8], value: &[u8], warn: Warn) -> Result<(), Fault> {
        // A cell that has no closing quote may continue on the next line.
        let is_open = |cell: &[u8]| cell.starts_with(b"\"") && memchr_iter(b'"', cell).count() % 2 == 1;
        let is_quoted = |cell: &[u8]| cell.starts_with(b"\"") && cell.ends_with(b"\"");
        let is_pairs = self.table.is_pairs;
        // Values in quotes are common in plain pairs. A header or UTF-16 points to a spreadsheet.
        let is_plain = is_pairs && self.encoding != Encoding::Text(encoding_rs::UTF_16LE);
        if self.cells.iter().any(is_open) || is_quoted(key) || is_quoted(value) && !is_plain {
            let why = "a cell is in quotes; --format csv removes them, and --format tsv stores them";
            return Err(Fault::new(why).fatal_if(true));
        }
        if is_pairs && value.ends_with(b"\t") {
            let why = "the line ends with tabs; --columns 1,2 drops them, and --format tsv stores them";
            return Err(Fault::new(why).general());
        }
        if is_quoted(value) {
            warn("quotes around values are stored as part of them; --format csv removes them");
        } else if is_pairs && memchr::memchr(b'\t', value).is_some() {
            warn("everything after the first tab is stored as the value; --columns chooses two columns");
        }
        Ok(())
    }

    /// Refuses a row whose backslashes would be misread.
    fn check_escapes(&self) -> Result<(), Fault> {
        let (table, is_decoded) = (&self.table, self.table.escapes == Some(Escapes::Decode));
        self.cells.iter().try_for_each(|cell| escapes::check_complete(cell, is_decoded))?;
        let columns = [table.key, table.value].into_iter().chain(table.expiry);
        let mut cells = columns.filter_map(|at| self.cells.get(at));
        if !is_decoded {
            return cells.try_for_each(escapes::check_unambiguous);
        }
        // A tab within a value would have been escaped.
        if table.is_pairs && cells.any(|cell| cell.contains(&b'\t')) {
            return Err(Fault::new("the line has more than two columns; --columns chooses two").general());
        }
        Ok(())
    }

    fn check_columns(&self, options: &Options) -> Result<(), Fault> {
        let (Table { key, value, expiry, width, .. }, count) = (&self.table, self.cells.len());
        let delimiter = char::from(self.table.delimiter);
        if count <= *key.max(value) {
            let why = format!("only {count} of {width} columns, separated by {delimiter:?}");
            return Err(Fault::new(if self.table.is_pairs { "no tab between key and value" } else { &why }));
        }
        let is_extra = |at: &usize| at != key && at != value && Some(at) != expiry.as_ref();
        match (0..count).rev().filter(is_extra).find(|at| is_filled(&self.cells[*at])) {
            Some(at) if at >= *width => {
                let why = format!("{} columns instead of {width}, separated by {delimiter:?}", at + 1);
                Err(Fault::new(why).advise("in CSV, a cell that contains the delimiter must be quoted"))
            }
            Some(at) if options.columns.is_none() && !options.ignore_extra => {
                let why = format!("column {} would be lost; to leave it out, pass --ignore-extra", at + 1);
                Err(Fault::new(why).general())
            }
            _ => Ok(()),
        }
    }
}

/// Removes the terminator from a row.
fn content(row: &[u8]) -> &[u8] {
    let row = row.strip_suffix(b"\n").unwrap_or(row);
    row.strip_suffix(b"\r").unwrap_or(row)
}

impl Parser for TableParser {
    fn window(&mut self) -> &mut Window {
        self.csv.get_mut()
    }

    fn split(&mut self) -> IoResult<Option<Result<usize, Fault>>> {
        if self.table.is_csv {
            let start = self.csv.position().byte();
            let has_row = self.csv.read_byte_record(&mut self.cells)?;
            let (length, window) = ((self.csv.position().byte() - start) as usize, self.csv.get_mut());
            let blank = window.text()[..length].iter().take_while(|byte| b"\r\n".contains(byte)).count();
            window.consume(blank);
            if length > RECORD_BYTES_MAX {
                return Ok(Some(Err(too_long().advise("a closing quote may be missing").fatal_if(true))));
            }
            return Ok(has_row.then_some(Ok(length - blank)));
        }
        let window = self.csv.get_mut();
        let length = window.line_length()?;
        // Each of several concatenated files may begin with a byte-order mark.
        let line = content(&window.text()[..length]);
        let unmarked = line.strip_prefix(BYTE_ORDER_MARK).filter(|_| self.encoding != Encoding::Binary);
        let (line, mut start) = (unmarked.unwrap_or(line), 0);
        let tabs = memchr_iter(self.table.delimiter, line).take(if self.table.is_pairs { 1 } else { length });
        self.cells.clear();
        for end in tabs.chain([line.len()]) {
            self.cells.push_field(&line[start..end]);
            start = end + 1;
        }
        Ok((length > 0).then_some(Ok(length)))
    }

    fn parse(&mut self, length: usize, options: &Options, warn: Warn) -> Result<Option<KeyValue>, Fault> {
        let (table, cells) = (&self.table, &self.cells);
        if table.is_csv {
            self.check_csv(content(&self.csv.get_ref().text()[..length]), options)?;
        }
        if !cells.iter().any(is_filled) {
            return Ok(None);
        }
        let [key, value] = [table.key, table.value].map(|at| cells.get(at).unwrap_or_default());
        if table.escapes != Some(Escapes::Keep) {
            self.check_escapes()?;
        }
        let is_decoded = table.escapes == Some(Escapes::Decode);
        if !table.is_csv && options.format != Some(Format::Tsv) && !options.verbatim && !is_decoded {
            self.check_tsv(key, value, warn)?;
        }
        self.check_columns(options)?;
        if !options.verbatim {
            let is_name = |cell, at: usize| without_padding(cell).eq_ignore_ascii_case(&table.names[at]);
            if is_name(key, 0) && is_name(value, 1) {
                return Err(Fault::new("this looks like a repeated header").advise(VERBATIM));
            }
            if table.is_padded && !options.trim && (key.starts_with(b" ") || value.starts_with(b" ")) {
                let why = "a space follows the delimiter, as in the header; --trim removes it";
                return Err(Fault::new(why).advise(VERBATIM).general());
            }
            if let Some(why) =
                other_tools::of_value(value).filter(|_| options.escapes.is_none() || value != escapes::NULL)
            {
                return Err(Fault::foreign(why));
            }
        }
        let expiry = table.expiry.and_then(|at| cells.get(at));
        let expires =
            expiry.filter(|cell| !is_decoded || *cell != escapes::NULL).map_or(Ok(None), expiry::parse)?;
        let bytes = |cell| {
            let cell = if is_decoded { escapes::decode(cell)? } else { Cow::Borrowed(cell) };
            match options.base64 {
                true => starling_text::parse_bytes(&String::from_utf8_lossy(&cell), true).map_err(Fault::new),
                false => Ok(Bytes::copy_from_slice(&cell)),
            }
        };
        Ok(Some(KeyValue { key: bytes(key)?, value: bytes(value)?, expires, items: Vec::new() }))
    }
}
