//! Detects the format of the input from its first lines, unless the user specifies it.

use std::ops::Range;

use memchr::memchr;
use serde::de::IgnoredAny;

use super::parse;
use super::source::Encoding;
use super::table::{Columns, Table, find_columns, guess_delimiter, has_quoted_rows};
use super::window::{RECORD_BYTES_MAX, Window};
use crate::Error;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Tsv,
    Csv,
    /// JSON objects, one per line or in an array.
    Jsonl,
}

impl Format {
    /// The format that a file's name suggests, compressed or not.
    fn of_name(name: &str) -> Option<Format> {
        let name = name.to_ascii_lowercase();
        let name = [".gz", ".zst"].iter().find_map(|packed| name.strip_suffix(packed)).unwrap_or(&name);
        match name.rsplit_once('.')?.1 {
            "json" | "jsonl" | "ndjson" => Some(Format::Jsonl),
            "csv" => Some(Format::Csv),
            "tsv" | "txt" | "tab" => Some(Format::Tsv),
            _ => None,
        }
    }
}

/// The user's description of the input. Fields that are `None` are detected from the input.
#[derive(Clone, Debug, Default)]
pub struct LayoutOptions {
    pub format: Option<Format>,
    pub columns: Option<Columns>,
    pub delimiter: Option<u8>,
    pub encoding: Option<Encoding>,
    /// Whether to remove white space around keys and values.
    pub trim: bool,
}

/// The detected structure of the input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Layout {
    /// One key, tab and value per line. The first tab ends the key, so values may contain tabs.
    Pairs,
    /// Rows of cells.
    Table(Table),
    /// One JSON object per line.
    ObjectLines,
    /// JSON objects in an array or concatenated, each of which may span several lines.
    Objects,
}

impl Layout {
    pub(super) fn is_json(&self) -> bool {
        matches!(self, Layout::ObjectLines | Layout::Objects)
    }
}

/// How much of the input is examined.
const SAMPLE_BYTES: usize = 64 << 10;

/// Detects the layout, and skips the header row and everything above it. `name` is the file name, and `say`
/// reports any assumptions to the user.
pub(super) fn detect(
    window: &mut Window,
    options: &LayoutOptions,
    name: &str,
    say: &mut dyn FnMut(String),
) -> Result<Layout, Error> {
    let failed = |error: std::io::Error| Error::Failed(format!("cannot read {name}: {error}"));
    let mut line = first_line(window).map_err(failed)?;
    if ends_lines_with_returns(window.text()) {
        window.end_lines_at_returns();
        line = first_line(window).map_err(failed)?;
    }
    if window.text()[line.clone()].trim_ascii() == b"[" {
        // Read ahead, because only the next lines show whether this `[` starts an array of objects.
        window.fill(line.end + SAMPLE_BYTES).map_err(failed)?;
    }
    let first = &window.text()[line.clone()];
    let named = Format::of_name(name);
    let separator = match first.strip_suffix(b"\r").unwrap_or(first) {
        // Excel's notation for the delimiter: a first line `sep=;`.
        [b's' | b'S', b'e' | b'E', b'p' | b'P', b'=', byte] if options.format != Some(Format::Tsv) => {
            Some(*byte)
        }
        _ => None,
    };
    let format = match (options.format, options.delimiter.or(separator)) {
        (Some(format), _) => Some(format),
        (None, Some(_)) => Some(Format::Csv),
        (None, None) if looks_like_json(window.text(), &line, named) => Some(Format::Jsonl),
        // Decide from the first line alone: a program that writes to a pipe line by line may pause before the
        // next one.
        (None, None) if named != Some(Format::Csv) && filled_cells(first) > 1 => Some(Format::Tsv),
        (None, None) => None,
    };
    if format == Some(Format::Jsonl) {
        if options.columns.is_some() || options.delimiter.is_some() {
            return Err(Error::Usage(
                "--columns and --delimiter apply only to tables, but the input is JSON".to_owned(),
            ));
        }
        return json(window, &line).map_err(failed);
    }
    if separator.is_some() {
        let next = (line.end + 1).min(window.text().len());
        window.consume(next);
    }
    let plain = format == Some(Format::Tsv) && options.delimiter.is_none();
    let mut ended = false;
    if !(plain && filled_cells(&window.text()[line.clone()]) > 1) {
        ended = window.fill(SAMPLE_BYTES).map_err(failed)?;
    }
    let sample = whole_lines(window.text(), ended);
    let is_csv = format == Some(Format::Csv) || format.is_none() && named == Some(Format::Csv);
    let columns = options.columns.as_ref();
    let delimiter = match options.delimiter.or(separator) {
        Some(delimiter) => delimiter,
        None if plain => b'\t',
        None if is_csv => guess_delimiter(sample, true, columns, name)?.unwrap_or(b','),
        None if columns.is_some() => guess_delimiter(sample, true, columns, name)?.unwrap_or(b'\t'),
        None if memchr(b'\t', sample).is_some() => b'\t',
        None => guess_delimiter(sample, false, None, name)?.unwrap_or(b'\t'),
    };
    // In tab-separated files, quotes are part of the text unless every row has them.
    let quoted = match options.format {
        Some(format) => format == Format::Csv,
        None => delimiter != b'\t' || has_quoted_rows(sample, delimiter),
    };
    let (layout, heading) = find_columns(sample, delimiter, quoted, columns, name, say)?;
    window.consume(heading);
    Ok(layout)
}

/// Returns the range of the first non-empty line, excluding its line feed. A whole JSON array may be on one
/// line, so if the line starts with `[`, only its beginning is read.
fn first_line(window: &mut Window) -> std::io::Result<Range<usize>> {
    let mut start = 0;
    loop {
        let text = window.text();
        if let Some(length) = memchr(b'\n', &text[start..]) {
            if !text[start..start + length].trim_ascii().is_empty() {
                return Ok(start..start + length);
            }
            start += length + 1;
        } else if text.len() > RECORD_BYTES_MAX
            || text.len() > SAMPLE_BYTES && text.trim_ascii_start().starts_with(b"[")
            || !window.more()?
        {
            return Ok(start..window.text().len());
        }
    }
}

/// Whether lines end in a bare carriage return.
fn ends_lines_with_returns(text: &[u8]) -> bool {
    if memchr(b'\n', text).is_some() {
        return false;
    }
    let mut lines = text.split(|byte| *byte == b'\r').filter(|line| !line.trim_ascii().is_empty());
    let (Some(first), Some(second)) = (lines.next(), lines.next()) else { return false };
    // If `first` has a tab and `second` does not, the text may be a single record with a carriage return in
    // its value.
    memchr(b'\t', first).is_none() || memchr(b'\t', second).is_some()
}

/// The number of non-empty cells in a tab-separated line.
fn filled_cells(line: &[u8]) -> usize {
    line.split(|byte| *byte == b'\t').filter(|cell| !cell.trim_ascii().is_empty()).count()
}

fn looks_like_json(text: &[u8], first: &Range<usize>, named: Option<Format>) -> bool {
    if named == Some(Format::Jsonl) {
        return true;
    }
    let tabs = memchr(b'\t', &text[first.clone()]).is_some();
    let mut marks = text[first.start..].iter().filter(|byte| !byte.is_ascii_whitespace());
    match marks.next() {
        Some(b'{') => named.is_none() || !tabs,
        Some(b'[') => !tabs && matches!(marks.next(), Some(b'{' | b'[')),
        _ => false,
    }
}

/// Chooses the JSON layout. If the first line is a complete record, every line is expected to be a record. If
/// the first line ends inside an object, objects may span several lines.
fn json(window: &mut Window, line: &Range<usize>) -> std::io::Result<Layout> {
    let first = &window.text()[line.clone()];
    if parse::object(first, |_, _| {}).is_ok() {
        return Ok(Layout::ObjectLines);
    }
    if first.trim_ascii_start().starts_with(b"[") {
        return Ok(Layout::Objects);
    }
    let is_open = serde_json::from_slice::<IgnoredAny>(first).is_err_and(|error| error.is_eof());
    if !is_open {
        return Ok(Layout::ObjectLines);
    }
    window.fill(line.end + SAMPLE_BYTES)?;
    let next = window.text()[line.end..].iter().find(|byte| !byte.is_ascii_whitespace());
    Ok(if next.is_none_or(|byte| *byte == b'{') { Layout::ObjectLines } else { Layout::Objects })
}

/// Drops the last line of the sample if it is incomplete.
fn whole_lines(text: &[u8], ended: bool) -> &[u8] {
    match memchr::memrchr(b'\n', text) {
        Some(last) if !ended => &text[..=last],
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the layout of a file, the offset of its first record, and the messages printed.
    fn found(name: &str, text: &'static str) -> (Layout, u64, Vec<String>) {
        let mut window = Window::new(Box::new(text.as_bytes()));
        let mut said = Vec::new();
        let layout =
            detect(&mut window, &LayoutOptions::default(), name, &mut |line| said.push(line)).unwrap();
        (layout, window.text_position().position, said)
    }

    fn cells(delimiter: u8, key: usize, value: usize, width: usize) -> Layout {
        Layout::Table(Table { delimiter, quoted: delimiter != b'\t', key, value, width, expiry: None })
    }

    #[test]
    fn layout_is_detected_from_the_first_lines() {
        for (name, text, layout) in [
            ("a.tsv", "k\tv\n", Layout::Pairs),
            ("a", "k\t[1;2]\n", Layout::Pairs),
            ("a.txt", "k\tv\rw", Layout::Pairs),
            ("a.txt", "k;\tv,w\nno tab\n", Layout::Pairs),
            ("a.tsv", "{k}\tv\n", Layout::Pairs),
            ("a.csv", "k\t\"v, w\"\nl\tw\n", Layout::Pairs),
            ("a.txt", "\tHello, world\n", Layout::Pairs),
            ("a.txt", "Dear reader,\nhello\n", Layout::Pairs),
            ("a.tsv", "key\tvalue\t\nk\tv\tw\n", Layout::Pairs),
            ("a.csv", "value\n12.50\n", cells(b',', 0, 1, 2)),
            ("a.csv", "price;12,50\nsize;9,99\n", cells(b';', 0, 1, 2)),
            ("a.csv", "a,\"x; y\"\nb,\"z; y\"\n", cells(b',', 0, 1, 2)),
            ("a.csv", "value,id,KEY\n", cells(b',', 2, 0, 3)),
            ("a", "k,v\nl,w\n", cells(b',', 0, 1, 2)),
            ("a", "{broken\n{\"key\":\"k\",\"value\":\"v\"}\n", Layout::ObjectLines),
            ("a.txt", "{\"key\":\"k\",\"value\":\"v\"}\n", Layout::ObjectLines),
            ("a.json", "{\n \"key\":\"k\",\n \"value\":\"v\"\n}", Layout::Objects),
            ("a", " [\n{}]", Layout::Objects),
            ("a.jsonl", "", Layout::ObjectLines),
            ("a.tsv", "", Layout::Pairs),
        ] {
            assert_eq!(found(name, text).0, layout, "{name} {text:?}");
        }
    }

    #[test]
    fn heading_is_skipped_only_above_all_records() {
        assert_eq!(found("a.tsv", "\nKey\tValue\nk\tv\n").1, 11);
        assert_eq!(found("a.tsv", "k\tv\nkey\tvalue\n").1, 0);
        let (_, start, said) = found("a.tsv", "My list\nkey\tvalue\nk\tv\n");
        assert!(start == 18 && said[0].contains("\"My list\""), "{start} {said:?}");
        let (_, start, said) = found("a.csv", "name,price\nk,v\n");
        assert!(start == 0 && said[0].contains("no header"), "{start} {said:?}");
        let (_, start, said) = found("a.tsv", "Login\tName\nk\tv\n");
        assert!(start == 0 && said[0].contains("--columns 'Login,Name'"), "{start} {said:?}");
    }

    #[test]
    fn tab_separated_text_is_unquoted_only_if_every_row_is_quoted() {
        let is_quoted = |text| matches!(found("a.tsv", text).0, Layout::Table(table) if table.quoted);
        assert!(is_quoted("\"key\"\t\"value\"\r\n\"k\"\t\"two\nlines\"\r\n"));
        assert!(is_quoted("key\tvalue\n\"k\"\t\"v\"\n") && !is_quoted("key\tvalue\n"));
        assert!(is_quoted("\"a\"\t1\n\n\"b\"\t2"));
        for text in ["k\t\"v\"\n", "\"a\"\t1\nb\t2\n", "\"a\"\t1\n\"b\" c\t2\n", "\"a\"\t\"b\" c\n"] {
            assert!(!is_quoted(text), "{text:?}");
        }
    }
}
