//! Iterates over the records of the input, and applies the checks that all formats share.

use std::collections::BTreeSet;
use std::io::{Read, Result as IoResult};
use std::path::Path;

use encoding_rs::UTF_8;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::options::{Encoding, Options};
use super::record::{Fault, FaultKind, KeyValue, excerpt, without_padding};
use super::repeats::{Fingerprint, SeenKeys};
use super::window::{RECORD_BYTES_MAX, Window};
use super::{expiry, layout, source, unreadable};
use crate::Error;

pub(super) const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Reports a warning, which is printed only for the first line that it applies to.
pub(super) type Warn<'a> = &'a mut dyn FnMut(&'static str);

/// The reader of one format.
pub(super) trait Parser {
    fn window(&mut self) -> &mut Window;

    /// Moves the window to the next record, and returns its length. After a fault, the caller skips a line.
    fn split(&mut self) -> IoResult<Option<Result<usize, Fault>>>;

    /// Parses the record that `split` found. Returns `None` if it is blank.
    fn parse(&mut self, length: usize, options: &Options, warn: Warn) -> Result<Option<KeyValue>, Fault>;
}

pub(super) struct Item {
    /// The line on which the record starts, or the line of its fault, from 1.
    pub(super) line: u64,
    /// The column of the fault, from 1.
    pub(super) column: Option<u64>,
    pub(super) result: Result<KeyValue, Fault>,
    /// Whether this is a last line without a terminator, which may be extended if the file grows.
    pub(super) is_unterminated: bool,
}

/// A place between two records.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Position {
    /// The number of records before it.
    pub(super) records: u64,
    /// A hash of those records as they are stored, so that it also depends on the options.
    pub(super) digest: u64,
}

pub(super) struct Records {
    parser: Box<dyn Parser>,
    options: Options,
    encoding: Encoding,
    seen: SeenKeys,
    warned: BTreeSet<&'static str>,
    pub(super) position: Position,
    /// Whether a [fatal](FaultKind::Fatal) fault has ended the iteration.
    pub(super) has_failed: bool,
}

impl Records {
    /// Reads up to the first record. `path` is only used as the name of the input.
    pub(super) fn open(
        raw: impl Read + 'static,
        path: &Path,
        options: &Options,
        say: &dyn Fn(&str),
    ) -> Result<Records, Error> {
        let (text, encoding) = source::decode(raw, path, options).map_err(|why| unreadable(path, &why))?;
        if options.encoding.is_some_and(|named| named != encoding) {
            say("--encoding has no effect, because a byte-order mark names another encoding");
        }
        Ok(Records {
            parser: layout::detect(Window::new(text), encoding, path, options, say)?,
            options: options.clone(),
            encoding,
            seen: SeenKeys::new(),
            warned: BTreeSet::new(),
            position: Position::default(),
            has_failed: false,
        })
    }

    /// The line on which the next record begins, from 1.
    pub(super) fn line(&mut self) -> u64 {
        let window = self.parser.window();
        window.locate(window.text().len() - window.text().trim_ascii_start().len()).0
    }

    /// Reads past the records that an earlier import loaded. Returns false if they have changed.
    pub(super) fn skip_to(&mut self, place: Position) -> IoResult<bool> {
        while self.position.records < place.records && self.next(&|_| {})?.is_some() {}
        Ok(self.position == place)
    }

    /// Returns the next record, and passes warnings about it to `say`.
    pub(super) fn next(&mut self, say: &dyn Fn(&str)) -> IoResult<Option<Item>> {
        while !self.has_failed {
            let Some(mut extent) = self.parser.split()? else { break };
            if extent.as_ref().is_ok_and(|length| *length > RECORD_BYTES_MAX) {
                extent = Err(too_long());
            }
            let result = extent.clone().and_then(|length| self.parse(length, say)).transpose();
            let fault = result.as_ref().and_then(|result| result.as_ref().err());
            let (window, offset) = (self.parser.window(), fault.and_then(|fault| fault.offset));
            let (line, column) = window.locate(offset.unwrap_or(0));
            let is_unterminated = extent.as_ref().is_ok_and(|length| window.is_unterminated(*length));
            self.has_failed = fault.is_some_and(|fault| fault.kind == FaultKind::Fatal);
            match extent {
                _ if self.has_failed => {}
                Ok(length) => window.consume(length),
                Err(_) => window.skip_line()?,
            }
            if let Some(result) = result {
                self.position.records += 1;
                return Ok(Some(Item { line, column: offset.and(Some(column)), result, is_unterminated }));
            }
        }
        Ok(None)
    }

    fn parse(&mut self, length: usize, say: &dyn Fn(&str)) -> Result<Option<KeyValue>, Fault> {
        let (options, window) = (&self.options, self.parser.window());
        check_encoding(&window.text()[..length], self.encoding)?;
        let line = window.locate(0).0;
        let warn: Warn = &mut |warning| {
            if self.warned.insert(warning) {
                say(&format!("line {line}: {warning}"));
            }
        };
        let Some(mut record) = self.parser.parse(length, options, warn)? else { return Ok(None) };
        if options.trim {
            record.key = record.key.slice_ref(without_padding(&record.key));
            record.value = record.value.slice_ref(without_padding(&record.value));
        } else if !options.base64 {
            if without_padding(&record.key).len() < record.key.len() {
                warn("white space around keys is stored as part of them; --trim removes it");
            }
            // A final newline is normal if the value is a whole text file.
            let value = record.value.strip_suffix(b"\r\n").or(record.value.strip_suffix(b"\n"));
            let value = value.unwrap_or(&record.value);
            if without_padding(value).len() < value.len() {
                warn("white space around values is stored as part of them; --trim removes it");
            }
        }
        if record.key.is_empty() {
            return Err(Fault::new("the key is empty"));
        }
        expiry::check(&record, options)?;
        if !options.prefix.is_empty() {
            record.key = [options.prefix.as_bytes(), &record.key].concat().into();
        }
        let fingerprint = Fingerprint::of(&record);
        if !options.allow_repeated_keys && self.seen.contradicts(fingerprint) {
            let why = format!("the key {} is repeated with another value", excerpt(&record.key));
            return Err(Fault { kind: FaultKind::RepeatedKey, ..Fault::new(why) }.advise(
                "a repeated key keeps its first value. Choose a unique key, or pass --allow-repeated-keys to store \
                 the last value",
            ));
        }
        self.position.digest = xxh3_64_with_seed(&fingerprint.content.to_le_bytes(), self.position.digest);
        Ok(Some(record))
    }
}

pub(super) fn too_long() -> Fault {
    Fault::new(format!("the record exceeds the limit of {} MiB", RECORD_BYTES_MAX >> 20))
}

fn check_encoding(text: &[u8], encoding: Encoding) -> Result<(), Fault> {
    let fault = match encoding {
        Encoding::Binary => None,
        _ if let Some(at) = memchr::memchr(0, text) => {
            let why = "a NUL byte, so the input is not text; unpack an archive first, and write binary data as base64";
            return Err(Fault::new(why).at(at).fatal_if(true));
        }
        Encoding::Text(encoding) if encoding == UTF_8 => str::from_utf8(text).err().map(|error| {
            let why = "invalid UTF-8; if the file uses another encoding, specify it, for example --encoding \
                       windows-1252 (used by Excel in Western Europe and America)";
            Fault::new(why).at(error.valid_up_to())
        }),
        Encoding::Text(encoding) => memchr::memmem::find(text, "\u{fffd}".as_bytes()).map(|at| {
            Fault::new(format!("invalid {} or U+FFFD; convert the file to UTF-8", encoding.name())).at(at)
        }),
    };
    fault.map_or(Ok(()), |fault| Err(fault.general()))
}
