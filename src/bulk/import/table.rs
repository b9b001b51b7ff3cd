//! Detects a table's delimiter, and its key and value columns.

use std::cmp::Reverse;

use memchr::memchr;

use super::layout::Layout;
use super::parse::is_expiry;
use super::rows::{Cells, RowEnd, RowScan};
use super::warnings::expiry_hint;
use crate::Error;

/// The format of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Table {
    /// The delimiter between cells.
    pub(super) delimiter: u8,
    /// Whether quotes around a cell are removed.
    pub(super) quoted: bool,
    /// The column of keys, from 0.
    pub(super) key: usize,
    /// The column of values, from 0.
    pub(super) value: usize,
    /// The number of columns.
    pub(super) width: usize,
    /// The column of expiry times, from 0.
    pub(super) expiry: Option<usize>,
}

impl Table {
    /// Warns about the columns that are not imported. `heading` is empty if the file has no header row.
    fn report_ignored_columns(&self, heading: &[String], file: &str, say: &mut dyn FnMut(String)) {
        let is_used = |column| column == self.key || column == self.value || Some(column) == self.expiry;
        for column in (0..self.width).filter(|column| !is_used(*column)) {
            say(match heading.get(column).filter(|name| !name.is_empty()) {
                Some(name) => format!("{file}: the column {name:?} is ignored{}", expiry_hint(name)),
                None => format!("{file}: column {} is ignored", column + 1),
            });
        }
    }
}

/// The value of `--columns`: the key column and the value column.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Columns {
    /// Column names from the header row.
    Names(String, String),
    /// Zero-based column indices.
    Positions(usize, usize),
}

impl Columns {
    pub fn parse(text: &str) -> Result<Columns, String> {
        let (key, value) = text.split_once(',').ok_or("expected two columns, such as name,price or 1,3")?;
        let (key, value) = (key.trim(), value.trim());
        match (key.parse::<usize>(), value.parse::<usize>()) {
            (Ok(0), Ok(_)) | (Ok(_), Ok(0)) => Err("columns are numbered from 1".to_owned()),
            (Ok(key), Ok(value)) => Ok(Columns::Positions(key - 1, value - 1)),
            _ => Ok(Columns::Names(key.to_owned(), value.to_owned())),
        }
    }
}

/// The maximum number of rows examined.
const SAMPLE_ROWS: usize = 200;

/// The delimiters that are detected.
const DELIMITERS: [u8; 4] = [b'\t', b';', b',', b'|'];

/// Calls `visit` for each row of a sample, with the row's cells and the offset at which the next row starts.
/// Stops when `visit` returns false, or at a row that is malformed or incomplete.
fn for_each_row(sample: &[u8], delimiter: u8, quoted: bool, mut visit: impl FnMut(&Cells, usize) -> bool) {
    let mut cells = Cells::new(delimiter, quoted);
    let mut start = 0;
    for _ in 0..SAMPLE_ROWS {
        let rest = &sample[start..];
        let end = if quoted {
            let mut scan = RowScan::new(delimiter);
            match scan.scan(rest) {
                RowEnd::At(end) => end,
                RowEnd::Open if !rest.is_empty() && !scan.is_quoted() => rest.len(),
                RowEnd::Open | RowEnd::Stray(_) => return,
            }
        } else if rest.is_empty() {
            return;
        } else {
            memchr(b'\n', rest).unwrap_or(rest.len())
        };
        cells.split(rest[..end].strip_suffix(b"\r").unwrap_or(&rest[..end]));
        start = (start + end + 1).min(sample.len());
        if !visit(&cells, start) {
            return;
        }
    }
}

/// Whether every row of the sample, except for a header, starts with a quoted cell and is well-formed CSV.
pub(super) fn has_quoted_rows(sample: &[u8], delimiter: u8) -> bool {
    let (mut start, mut has_record, mut is_quoted) = (0, false, true);
    for_each_row(sample, delimiter, true, |cells, end| {
        let starts_with_quote = sample[start] == b'"';
        let is_heading = start == 0 && matches!(heading(&cells.names(), None), Ok(Some(_)));
        is_quoted = starts_with_quote || cells.used() == 0 || is_heading;
        (start, has_record) = (end, has_record || starts_with_quote && cells.len() > 1);
        is_quoted
    });
    // The sample may end inside a quoted cell, but must not continue with a malformed row.
    let rest = &sample[start..];
    let is_malformed = matches!(RowScan::new(delimiter).scan(rest), RowEnd::Stray(_));
    has_record && is_quoted && !is_malformed && (rest.starts_with(b"\"") || rest.trim_ascii().is_empty())
}

/// Picks the delimiter that splits the largest share of rows into the same number of cells. Fails if two
/// delimiters tie. Unless `is_table` is set, a delimiter is considered only if it yields a header row or
/// splits all rows into the same number of cells.
pub(super) fn guess_delimiter(
    sample: &[u8],
    is_table: bool,
    columns: Option<&Columns>,
    name: &str,
) -> Result<Option<u8>, Error> {
    let (mut best, mut tied) = (None, None);
    for delimiter in DELIMITERS {
        let (mut prose, mut rows, mut equal, mut torn, mut width) = (0_u32, 0_u32, 0_u32, 0_u32, 0);
        let (mut headed, mut seen, mut covered) = (false, 0, 0);
        for_each_row(sample, delimiter, true, |cells, end| {
            (seen, covered) = (seen + 1, end);
            if cells.used() == 0 {
                return true;
            }
            if width == 0 && cells.filled() == 1 {
                prose += 1;
                return true;
            }
            if width == 0 {
                width = cells.len();
                headed = heading(&cells.names(), columns).is_ok_and(|found| found.is_some());
            }
            rows += 1;
            equal += u32::from(cells.len() == width);
            // A wrong delimiter splits quoted cells, which leaves an odd number of quotes in a cell.
            let is_torn = |index| cells.get(index).iter().filter(|byte| **byte == b'"').count() % 2 == 1;
            let splits_number =
                |index| delimiter == b',' && ends_with_number(cells.get(index), cells.get(index + 1));
            torn += u32::from((0..cells.len()).any(|index| is_torn(index) || splits_number(index)));
            true
        });
        // A row with misplaced quotes cuts the sample short, and also counts against the delimiter.
        torn += u32::from(seen < SAMPLE_ROWS && covered < sample.len());
        // Rows that do not contain the delimiter count against it.
        let score = (headed, 10_000 * equal / (rows + prose).max(1), Reverse(torn));
        let enough = headed || is_table || prose == 0 && equal == rows;
        let has_columns = match columns {
            Some(Columns::Positions(key, value)) => width > *key.max(value),
            _ => true,
        };
        if rows == 0 || !enough || !has_columns {
            continue;
        }
        match best {
            Some((other, _)) if score < other => {}
            Some((other, _)) if score == other => tied = Some(delimiter),
            _ => (best, tied) = (Some((score, delimiter)), None),
        }
    }
    if let (Some((_, first)), Some(second)) = (best, tied) {
        let option = |delimiter| match delimiter {
            b'\t' => "--delimiter tab".to_owned(),
            other => format!("--delimiter '{}'", char::from(other)),
        };
        return Err(Error::Failed(format!(
            "{name}: the delimiter could be {:?} or {:?}; specify it with {} or {}",
            char::from(first),
            char::from(second),
            option(first),
            option(second)
        )));
    }
    Ok(best.map(|(_, delimiter)| delimiter))
}

/// Whether the comma between two cells is a decimal comma, as in `price;12,50`: the first cell ends with another
/// delimiter and a number.
fn ends_with_number(cell: &[u8], next: &[u8]) -> bool {
    let other = cell.iter().rposition(|byte| *byte != b',' && DELIMITERS.contains(byte));
    let number = other.map_or(&b""[..], |at| cell[at + 1..].trim_ascii());
    let is_number = |byte: &u8| byte.is_ascii_digit() || matches!(byte, b'.' | b'-' | b'+');
    next.first().is_some_and(u8::is_ascii_digit)
        && number.last().is_some_and(u8::is_ascii_digit)
        && number.iter().all(is_number)
}

/// The indices of the key and value columns, if `names` is a header row.
fn heading(names: &[String], columns: Option<&Columns>) -> Result<Option<(usize, usize)>, String> {
    let named = |wanted: &str| names.iter().position(|name| name.eq_ignore_ascii_case(wanted));
    match columns {
        None => Ok(named("key").zip(named("value"))),
        // Indices do not depend on the header, but a row that contains "key" and "value" is still a header,
        // not a record.
        Some(Columns::Positions(key, value)) => Ok(named("key").and(named("value")).map(|_| (*key, *value))),
        Some(Columns::Names(key, value)) => {
            let found = |wanted: &String| named(wanted).ok_or_else(|| wanted.clone());
            Ok(Some((found(key)?, found(value)?)))
        }
    }
}

/// Advice in case the first row, which was imported as a record, is really a header.
fn heading_advice(names: &[String], key: usize, value: usize) -> String {
    let name = |index: usize| names.get(index).map_or("", String::as_str);
    let columns = format!("{},{}", name(key), name(value));
    let is_understood = matches!(Columns::parse(&columns), Ok(parsed @ Columns::Names(..))
        if heading(names, Some(&parsed)) == Ok(Some((key, value))));
    // The first row is usually data, which may be long or contain anything.
    let is_plain = !name(key).is_empty()
        && !name(value).is_empty()
        && columns.len() <= 100
        && !columns.contains(|c: char| matches!(c, '\'' | char::REPLACEMENT_CHARACTER) || c.is_control());
    if is_understood && is_plain {
        format!("import it with --columns '{columns}'")
    } else {
        "remove it".to_owned()
    }
}

/// Finds the columns of a table. Also returns the length of the header, including everything above it.
pub(super) fn find_columns(
    sample: &[u8],
    delimiter: u8,
    quoted: bool,
    columns: Option<&Columns>,
    name: &str,
    say: &mut dyn FnMut(String),
) -> Result<(Layout, usize), Error> {
    // The first row with two non-empty cells is the header or the first record. Rows above the header are
    // titles.
    let (mut titles, mut first) = (Vec::new(), None);
    for_each_row(sample, delimiter, quoted, |cells, end| {
        if cells.filled() > 1 {
            // Trailing empty cells in the first row count as columns only with `--columns`. If they always
            // counted, a later value that contains the delimiter would spill into these extra columns and be
            // silently truncated.
            let width = if columns.is_none() { cells.used() } else { cells.len() };
            first = Some((cells.names(), width, end));
        } else if cells.filled() == 1 {
            titles.push(cells.names().concat());
        }
        first.is_none()
    });
    let plain = delimiter == b'\t' && !quoted && columns.is_none();
    let Some((names, width, end)) = first else {
        // There is no row in which to look up column names, so `--columns` is used only if it gives
        // positions.
        let (key, value) = match columns {
            Some(Columns::Positions(key, value)) => (*key, *value),
            _ => (0, 1),
        };
        let table = Table { delimiter, quoted, key, value, width: key.max(value) + 1, expiry: None };
        table.report_ignored_columns(&[], name, say);
        return Ok((if plain { Layout::Pairs } else { Layout::Table(table) }, 0));
    };
    let found = heading(&names, columns).map_err(|wanted| {
        Error::Failed(format!("{name} has no column {wanted:?}; its first row is: {}", names.join(", ")))
    })?;
    if let Some(Columns::Positions(key, value)) = columns
        && width <= *key.max(value)
    {
        return Err(Error::Failed(format!("{name} only has columns 1 to {width}")));
    }
    if let Some((key, value)) = found {
        for title in titles {
            say(format!("{name}: skipping a row above the header: {title:?}"));
        }
        let pairs = plain && (key, value, width) == (0, 1, 2);
        let expiry = names.iter().position(|name| is_expiry(name));
        let expiry = expiry.filter(|column| ![key, value].contains(column));
        let table = Table { delimiter, quoted, key, value, width, expiry };
        table.report_ignored_columns(&names, name, say);
        return Ok((if pairs { Layout::Pairs } else { Layout::Table(table) }, end));
    }
    let (key, value) = match columns {
        Some(Columns::Positions(key, value)) => (*key, *value),
        _ if names.len() > 2 && !plain => {
            return Err(Error::Failed(format!(
                "{name} has {} columns, but no header that names a key and a value column; choose two with \
                 --columns, by name or by position (--columns 1,2). Its first row is: {}",
                names.len(),
                names.join(", ")
            )));
        }
        _ => (0, 1),
    };
    say(format!(
        "{name} has columns separated by {:?} and no header with key and value, so its first row is \
         imported as a record. If that row is a header, {}",
        char::from(delimiter),
        heading_advice(&names, key, value)
    ));
    if plain {
        return Ok((Layout::Pairs, 0));
    }
    let table = Table { delimiter, quoted, key, value, width, expiry: None };
    table.report_ignored_columns(&[], name, say);
    Ok((Layout::Table(table), 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guess(sample: &str, columns: Option<&str>) -> Result<Option<u8>, Error> {
        let columns = columns.map(|columns| Columns::parse(columns).unwrap());
        guess_delimiter(sample.as_bytes(), true, columns.as_ref(), "a.csv")
    }

    /// Returns the key column, the value column, the number of columns, the header length and the messages
    /// printed.
    fn find(sample: &str, columns: Option<&str>) -> (usize, usize, usize, usize, String) {
        let columns = columns.map(|columns| Columns::parse(columns).unwrap());
        let mut said = String::new();
        let mut say = |line: String| said += &line;
        let found = find_columns(sample.as_bytes(), b',', true, columns.as_ref(), "a.csv", &mut say);
        let Ok((Layout::Table(table), heading)) = found else { panic!("{found:?}") };
        (table.key, table.value, table.width, heading, said)
    }

    #[test]
    fn delimiter_that_splits_most_rows_is_detected() {
        for (sample, columns, delimiter) in [
            ("a,1\nb,2\nc,x;y\n", None, b','),
            ("a,1\nb,2\nc,x\ty\n", None, b','),
            ("sku,price\na,1;2\nb,3;4\n", Some("sku,price"), b','),
            ("a;1,5;x\nb;2,5;y\n", Some("1,3"), b';'),
            ("price;12,50\nsize;-1.009,99\n", None, b';'),
            ("price\t12,50\n", None, b'\t'),
            ("a;x, y\nb;z, w\n\"c\";3\n", None, b';'),
        ] {
            assert_eq!(guess(sample, columns), Ok(Some(delimiter)), "{sample:?}");
        }
        for sample in ["Berlin,52.5;13.4\nParis,48.8;2.35\n", "a,x|y\n", "1,2;3\n"] {
            assert!(
                matches!(guess(sample, None), Err(Error::Failed(why)) if why.contains("--delimiter ','")),
                "{sample:?}"
            );
        }
    }

    #[test]
    fn columns_given_as_two_numbers_are_positions() {
        let (key, value, _, heading, said) = find("1,2\n3,4\n", Some("1,2"));
        assert!((key, value, heading) == (0, 1, 0) && said.contains("is a header, remove it"), "{said}");
        let (key, value, _, heading, _) = find("3,apple,1\n4,pear,2\n", Some("1,3"));
        assert_eq!((key, value, heading), (0, 2, 0));
        let (key, value, _, heading, said) = find("id,name,price\n1,a,2\n", Some("1,3"));
        assert!((key, value, heading) == (0, 2, 0) && said.contains("--columns 'id,price'"), "{said}");
        assert_eq!(find("value,key\n1,a\n", Some("2,1")), (1, 0, 2, 10, String::new()));
        assert!(Columns::parse("0,1").is_err());
    }

    #[test]
    fn trailing_empty_cells_of_the_first_row_are_not_columns() {
        assert_eq!(find("key,value,,\nb,Hello, world\n", None).2, 2);
        assert_eq!(find("a,1,\nb,Hello, world\n", None).2, 2);
        assert_eq!(find("sku,price,,\na,1,x\n", Some("sku,price")).2, 4);
    }
}
