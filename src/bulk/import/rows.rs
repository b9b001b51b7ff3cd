//! Finds the ends of table rows and splits them into cells.

use csv_core::{ReadRecordResult, Reader, ReaderBuilder, Terminator};
use memchr::memchr;

/// Finds the end of a row whose quoted cells may contain line feeds. The text may arrive in pieces.
#[derive(Debug)]
pub(super) struct RowScan {
    delimiter: u8,
    state: State,
    scanned: usize,
    /// The position where the last quoted cell began.
    pub(super) opened: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum State {
    CellStart,
    Plain,
    Quoted,
    /// After a quote within a quoted cell: the end of the cell, or the first half of an escaped quote.
    Closed,
}

/// The result of a scan.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum RowEnd {
    /// The row ends at the line feed at this position.
    At(usize),
    /// At this position there is text after a closing quote.
    Stray(usize),
    /// The row is not complete yet.
    Open,
}

impl RowScan {
    pub(super) fn new(delimiter: u8) -> RowScan {
        RowScan { delimiter, state: State::CellStart, scanned: 0, opened: 0 }
    }

    /// Continues the scan. `text` must extend the text passed to the previous call.
    pub(super) fn scan(&mut self, text: &[u8]) -> RowEnd {
        while let Some(&byte) = text.get(self.scanned) {
            let at = self.scanned;
            if self.state == State::Quoted {
                let Some(quote) = memchr(b'"', &text[at..]) else {
                    self.scanned = text.len();
                    return RowEnd::Open;
                };
                self.state = State::Closed;
                self.scanned = at + quote + 1;
                continue;
            }
            self.state = match (self.state, byte) {
                (_, b'\n') => return RowEnd::At(at),
                (State::CellStart, b'"') => {
                    self.opened = at;
                    State::Quoted
                }
                (State::Closed, b'"') => State::Quoted,
                (State::Closed, b'\r') => State::Closed,
                (_, byte) if byte == self.delimiter => State::CellStart,
                (State::Closed, _) => return RowEnd::Stray(at),
                _ => State::Plain,
            };
            self.scanned += 1;
        }
        RowEnd::Open
    }

    /// Whether the scanned text ends inside a quoted cell.
    pub(super) fn is_quoted(&self) -> bool {
        self.state == State::Quoted
    }
}

/// Splits rows into cells. Holds the cells of one row.
pub(super) struct Cells {
    reader: Reader,
    text: Vec<u8>,
    ends: Vec<usize>,
    count: usize,
}

impl Cells {
    pub(super) fn new(delimiter: u8, quoted: bool) -> Cells {
        let mut builder = ReaderBuilder::new();
        builder.delimiter(delimiter).quoting(quoted).terminator(Terminator::Any(b'\n'));
        Cells { reader: builder.build(), text: Vec::new(), ends: vec![0; 16], count: 0 }
    }

    /// Splits a row, given without its line feed. Replaces the cells of the previous row.
    pub(super) fn split(&mut self, mut row: &[u8]) {
        self.reader.reset();
        self.count = 0;
        // This buffer is large enough, because removing the quotes never makes a cell longer.
        self.text.resize(self.text.len().max(row.len() + 1), 0);
        let mut written = 0;
        loop {
            let ends = &mut self.ends[self.count..];
            let (result, read, wrote, ended) = self.reader.read_record(row, &mut self.text[written..], ends);
            row = &row[read..];
            written += wrote;
            self.count += ended;
            match result {
                // The next call, without input, ends the row.
                ReadRecordResult::InputEmpty => {}
                ReadRecordResult::OutputFull => self.text.resize(self.text.len() * 2, 0),
                ReadRecordResult::OutputEndsFull => self.ends.resize(self.ends.len() * 2, 0),
                ReadRecordResult::Record | ReadRecordResult::End => return,
            }
        }
    }

    /// The number of cells.
    pub(super) fn len(&self) -> usize {
        self.count
    }

    /// Returns a cell, or an empty slice if `index` is out of range.
    pub(super) fn get(&self, index: usize) -> &[u8] {
        if index >= self.count {
            return b"";
        }
        let start = if index == 0 { 0 } else { self.ends[index - 1] };
        &self.text[start..self.ends[index]]
    }

    /// The number of cells, ignoring trailing empty ones.
    pub(super) fn used(&self) -> usize {
        (0..self.count)
            .rev()
            .find(|index| !self.get(*index).trim_ascii().is_empty())
            .map_or(0, |last| last + 1)
    }

    /// The number of cells that are not empty.
    pub(super) fn filled(&self) -> usize {
        (0..self.count).filter(|index| !self.get(*index).trim_ascii().is_empty()).count()
    }

    /// The text of each cell, ignoring trailing empty ones.
    pub(super) fn names(&self) -> Vec<String> {
        (0..self.used()).map(|index| String::from_utf8_lossy(self.get(index)).trim().to_owned()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn end(text: &str) -> RowEnd {
        let mut scan = RowScan::new(b',');
        // Feed one byte at a time, as a slow producer might.
        for length in 0..text.len() {
            let end = scan.scan(&text.as_bytes()[..length]);
            if end != RowEnd::Open {
                return end;
            }
        }
        scan.scan(text.as_bytes())
    }

    #[test]
    fn row_ends_at_the_first_line_feed_outside_of_quotes() {
        assert_eq!(end("a,b\r\nc"), RowEnd::At(4));
        assert_eq!(end("a,\"b\nc\"\r\nd"), RowEnd::At(8));
        assert_eq!(end("a,\"b \"\"c\"\"\n\"\n"), RowEnd::At(12));
        assert_eq!(end("12\" disc,5\n"), RowEnd::At(10));
        assert_eq!(end("a,\"b\"c\n"), RowEnd::Stray(5));
        assert_eq!(end("a,\"b\n"), RowEnd::Open);
    }

    #[test]
    fn quotes_around_cells_are_removed() {
        let mut cells = Cells::new(b';', true);
        cells.split("price;12,50;;".as_bytes());
        assert_eq!((cells.len(), cells.used(), cells.filled(), cells.get(1)), (4, 2, 2, &b"12,50"[..]));
        cells.split("\"a;b\";\"say \"\"hi\"\"\nto all\"".as_bytes());
        assert_eq!((cells.get(0), cells.get(1), cells.len()), (&b"a;b"[..], &b"say \"hi\"\nto all"[..], 2));
        cells.split(&[b';'; 40]);
        assert_eq!((cells.len(), cells.used()), (41, 0));
        cells.split(b"");
        assert_eq!(cells.get(0), b"");
        let mut plain = Cells::new(b'\t', false);
        plain.split(b"k\t\"v\"");
        assert_eq!(plain.get(1), b"\"v\"");
    }
}
