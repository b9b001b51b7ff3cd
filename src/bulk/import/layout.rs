//! Chooses the parser for the input, and finds a table's delimiter and columns.

use std::path::Path;

use csv::ByteRecord;

use super::expiry::{self, is_expiry, suggests_expiry};
use super::json::JsonParser;
use super::options::{Columns, Encoding, Escapes, Format, Options};
use super::record::{excerpt, without_padding};
use super::records::Parser;
use super::table::{Table, TableParser, csv_reader, is_filled};
use super::window::Window;
use super::{name_of, unreadable};
use crate::Error;

/// The header must be within this many rows and, unless it is the first line, bytes.
const SAMPLE_ROWS: usize = 50;
const SAMPLE_BYTES: usize = 64 << 10;

/// The maximum number of columns that a message names.
const NAMES_MAX: usize = 10;

const NO_HEADER: &str = "no header names the key and value columns";

/// Returns the parser for the input, positioned after the header.
pub(super) fn detect(
    mut window: Window,
    encoding: Encoding,
    path: &Path,
    options: &Options,
    say: &dyn Fn(&str),
) -> Result<Box<dyn Parser>, Error> {
    let (name, failed) = (name_of(path), |error| unreadable(path, &error));
    let length = first_line(&mut window).map_err(failed)?;
    if options.escapes == Some(Escapes::Decode) && options.format == Some(Format::Csv) {
        return Err(Error::Usage(
            "--escapes decode applies only to tab-separated text, not to CSV".to_owned(),
        ));
    }
    let first = &window.text()[..length];
    let (format, has_tab) = (options.format.or(Format::of_name(path)), first.contains(&b'\t'));
    let is_json = match first.trim_ascii_start() {
        _ if options.format.is_some() || options.delimiter.is_some() => options.format == Some(Format::Jsonl),
        [b'{', b'"', ..] | [b'[', b'{', ..] if format != Some(Format::Tsv) || !has_tab => true,
        [b'{' | b'[', ..] if format.is_none() => !has_tab,
        _ => format == Some(Format::Jsonl),
    };
    if is_json {
        if options.columns.is_some()
            || options.delimiter.is_some()
            || options.escapes.is_some()
            || options.base64
        {
            return Err(Error::Usage(format!(
                "--columns, --delimiter, --escapes and --base64 apply only to tables, but {name} is JSON, which has \
                 binary data as {{\"base64\":\"...\"}}"
            )));
        }
        return Ok(Box::new(JsonParser { window, is_in_array: false }));
    }
    // Text with escapes has no quoting, whatever the file is called.
    let options = &match options.escapes {
        Some(Escapes::Decode) => Options { format: Some(Format::Tsv), ..options.clone() },
        _ => options.clone(),
    };
    let format = options.format.or(format);
    let is_tsv = format != Some(Format::Csv) && has_tab || options.format == Some(Format::Tsv);
    // A program that writes to a pipe may pause after its first record, so do not wait for more.
    let is_enough = is_tsv && first.trim_ascii().contains(&b'\t');
    let candidates = if is_tsv { "\t" } else { "\t;,|" };
    let mut delimiters = options.delimiter.map_or(Vec::from(candidates), |given| vec![given]);
    // Excel's notation for the delimiter.
    if let [b's' | b'S', b'e' | b'E', b'p' | b'P', b'=', delimiter, b'\r' | b'\n', ..] = *first {
        delimiters = vec![options.delimiter.unwrap_or(delimiter)];
        window.consume(length);
    }
    while !is_enough && window.text().len() < SAMPLE_BYTES && window.more().map_err(failed)? {}
    let mut sample = window.text();
    if sample.len() >= SAMPLE_BYTES || is_enough {
        sample = &sample[..memchr::memrchr(window.line_end, sample).map_or(sample.len(), |at| at + 1)];
    }
    let finder = Finder { sample, options, format, say: &|line| say(&format!("{name}: {line}")) };
    let headers = delimiters.iter().filter_map(|delimiter| finder.header(*delimiter));
    let (table, start) = match headers.min_by_key(|(_, _, end)| *end) {
        Some((table, rows, end)) => (finder.with_header(table, &rows), end),
        None => (finder.without_header(&delimiters), 0),
    };
    let table = table.map_err(|why| Error::Failed(format!("{name}: {why}. Nothing was imported")))?;
    window.consume(start);
    Ok(Box::new(TableParser::new(window, table, encoding)))
}

/// Skips blank lines, and returns the length of the next one.
fn first_line(window: &mut Window) -> std::io::Result<usize> {
    window.line_length()?;
    if !window.text().contains(&b'\n') && window.text().contains(&b'\r') {
        window.line_end = b'\r';
    }
    loop {
        let length = window.line_length()?;
        if length == 0 || is_filled(&window.text()[..length]) {
            return Ok(length);
        }
        window.consume(length);
    }
}

fn filled(row: &ByteRecord) -> usize {
    row.iter().filter(|cell| is_filled(cell)).count()
}

fn listed<'a>(mut cells: impl Iterator<Item = &'a [u8]>) -> String {
    let names = Vec::from_iter(cells.by_ref().take(NAMES_MAX).map(excerpt)).join(", ");
    if cells.next().is_some() { names + " and more" } else { names }
}

/// Finds the structure of a table in its first rows.
struct Finder<'a> {
    sample: &'a [u8],
    options: &'a Options,
    format: Option<Format>,
    say: &'a dyn Fn(&str),
}

impl Finder<'_> {
    /// The first rows that are not blank, each with the offset of its end.
    fn rows(&self, delimiter: u8) -> impl Iterator<Item = (ByteRecord, usize)> {
        let mut reader = csv_reader(self.sample, delimiter);
        let rows = std::iter::from_fn(move || {
            let row = reader.byte_records().next()?.ok()?;
            Some((row, reader.position().byte() as usize))
        });
        rows.filter(|(row, _)| filled(row) > 0).take(SAMPLE_ROWS)
    }

    fn table(&self, delimiter: u8) -> Table {
        let (key, value) = match self.options.columns {
            Some(Columns::Positions(key, value)) => (key, value),
            _ => (0, 1),
        };
        let is_csv = self.format == Some(Format::Csv) || delimiter != b'\t' && self.options.format.is_none();
        let (width, names) = (key.max(value) + 1, [b"key".into(), b"value".into()]);
        // A file that is merely named .csv may still be the tab-separated output of `mysql --batch`.
        let has_no_escapes = self.options.verbatim
            || is_csv && (delimiter != b'\t' || self.options.format == Some(Format::Csv));
        let escapes = self.options.escapes.or(has_no_escapes.then_some(Escapes::Keep));
        Table { delimiter, is_csv, escapes, key, value, width, names, ..Table::default() }
    }

    /// Looks for a row that names the columns. Returns the rows up to and including it, and its end.
    fn header(&self, delimiter: u8) -> Option<(Table, Vec<ByteRecord>, usize)> {
        let (mut table, mut rows) = (self.table(delimiter), Vec::new());
        let wanted = match &self.options.columns {
            Some(Columns::Names(key, value)) => [key, value].map(|name| name.to_lowercase()),
            _ => ["key", "value"].map(str::to_owned),
        };
        for (row, end) in self.rows(delimiter) {
            let name = |cell| String::from_utf8_lossy(without_padding(cell)).to_lowercase();
            let found = wanted.each_ref().map(|wanted| row.iter().position(|cell| name(cell) == *wanted));
            let is_record = self.options.verbatim && filled(&row) > 1;
            rows.push(row);
            if let [Some(key), Some(value)] = found {
                if !matches!(self.options.columns, Some(Columns::Positions(..))) {
                    (table.key, table.value, table.names) = (key, value, wanted.map(String::into_bytes));
                }
                return Some((table, rows, end));
            } else if is_record {
                break;
            }
        }
        None
    }

    fn with_header(&self, table: Table, rows: &[ByteRecord]) -> Result<Table, String> {
        let (header, titles) = (&rows[rows.len() - 1], &rows[..rows.len() - 1]);
        let shown = listed(titles.iter().flatten().filter(|cell| is_filled(cell)));
        if titles.iter().any(|row| filled(row) > 1) && !self.options.ignore_extra {
            return Err(format!(
                "the rows above the header would be lost: {shown}. Pass --ignore-extra to skip them, or --verbatim to \
                 import them and the header as records"
            ));
        } else if !titles.is_empty() {
            (self.say)(&format!("skipping the title above the header: {shown}"));
        }
        let others = || header.iter().enumerate().filter(|(at, _)| ![table.key, table.value].contains(at));
        let expiry = others().find(|(_, name)| is_expiry(without_padding(name))).map(|(at, _)| at);
        let named =
            || others().filter(|(at, name)| Some(*at) != expiry && is_filled(name)).map(|(_, name)| name);
        let extra = listed(named());
        if !extra.is_empty() && !self.options.ignore_extra && self.options.columns.is_none() {
            let advice =
                if named().any(suggests_expiry) { expiry::CONVERT } else { "--ignore-extra leaves them out" };
            return Err(format!("these columns would be lost: {extra}; {advice}"));
        }
        // If trailing empty cells always counted as columns, a value that contains the delimiter would spill into
        // them, and --ignore-extra would truncate it.
        let unnamed = header.iter().rev().take_while(|cell| !is_filled(cell)).count();
        let width = header.len() - if self.options.columns.is_none() { unnamed } else { 0 };
        let is_padded = header.iter().skip(1).all(|name| name.starts_with(b" "));
        Ok(Table { expiry, is_padded, width: width.max(table.width), ..table })
    }

    fn without_header(&self, delimiters: &[u8]) -> Result<Table, String> {
        let first_line = self.sample.split(|byte| b"\r\n".contains(byte)).next().unwrap_or_default();
        let unquoted = || first_line.split(|byte| *byte == b'"').step_by(2).flatten();
        let mut present = delimiters.iter().copied().filter(|one| unquoted().any(|byte| byte == one));
        let is_csv = self.format == Some(Format::Csv);
        let delimiter = match (present.next(), present.next()) {
            _ if delimiters.len() == 1 => delimiters[0],
            _ if !is_csv && self.sample.contains(&b'\t') => b'\t',
            (only, None) => only.unwrap_or(if is_csv { b',' } else { b'\t' }),
            _ => {
                let line = excerpt(first_line);
                return Err(format!("{NO_HEADER}, and {line} has several delimiters; pass --delimiter"));
            }
        };
        let mut table = self.table(delimiter);
        table.is_pairs = !table.is_csv && delimiter == b'\t' && self.options.columns.is_none();
        let Some((row, _)) = self.rows(delimiter).next() else { return Ok(table) };
        let shown = listed(row.iter());
        match &self.options.columns {
            Some(Columns::Names(key, value)) => {
                return Err(format!("no row names the columns {key:?} and {value:?}; the first is {shown}"));
            }
            Some(Columns::Positions(..)) => table.width = table.width.max(row.len()),
            None if !table.is_pairs && (delimiter != b'\t' || filled(&row) != 2) => {
                return Err(format!(
                    "{NO_HEADER}. If the first row is a header, pass two of its names as --columns KEY,VALUE; if it is \
                     a record, pass --columns 1,2. Either leaves out all other columns. That row is {shown}"
                ));
            }
            None => {}
        }
        (self.say)("the first row is imported as a record. If it is a header, pass its names to --columns");
        Ok(table)
    }
}
