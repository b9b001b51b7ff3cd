//! The user's description of the input.

use std::path::Path;

/// How to read the input. Each field is the flag of the same name.
#[derive(Clone, Debug, Default)]
pub struct Options {
    pub format: Option<Format>,
    pub compression: Option<Compression>,
    pub encoding: Option<Encoding>,
    pub columns: Option<Columns>,
    pub delimiter: Option<u8>,
    pub escapes: Option<Escapes>,
    pub prefix: String,
    pub base64: bool,
    pub trim: bool,
    pub ignore_extra: bool,
    pub allow_repeated_keys: bool,
    pub allow_early_expiry: bool,
    pub allow_distant_expiry: bool,
    pub verbatim: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    Tsv,
    Csv,
    /// JSON objects, one per line or in an array.
    Jsonl,
}

impl Format {
    /// The format that a file's extension names, compressed or not.
    pub(super) fn of_name(path: &Path) -> Option<Format> {
        let is_compressed = Compression::of_name(path) != Compression::None;
        match &*extension(if is_compressed { path.file_stem()?.as_ref() } else { path }) {
            "json" | "jsonl" | "ndjson" => Some(Format::Jsonl),
            "csv" => Some(Format::Csv),
            "tsv" | "tab" => Some(Format::Tsv),
            _ => None,
        }
    }
}

/// The meaning of backslashes in tab-separated text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Escapes {
    Decode,
    Keep,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Compression {
    None,
    Gzip,
    Zstd,
}

impl Compression {
    pub(super) fn of_name(path: &Path) -> Compression {
        match &*extension(path) {
            "gz" | "gzip" => Compression::Gzip,
            "zst" | "zstd" => Compression::Zstd,
            _ => Compression::None,
        }
    }
}

pub(super) fn extension(path: &Path) -> String {
    path.extension().unwrap_or_default().to_string_lossy().to_ascii_lowercase()
}

/// The encoding of a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// Keys and values are stored byte for byte.
    Binary,
    /// The text is converted to UTF-8.
    Text(&'static encoding_rs::Encoding),
}

impl Encoding {
    /// Parses a WHATWG Encoding Standard label, or `binary`.
    pub fn parse(name: &str) -> Result<Encoding, String> {
        if name.eq_ignore_ascii_case("binary") {
            return Ok(Encoding::Binary);
        }
        match encoding_rs::Encoding::for_label(name.as_bytes()) {
            Some(encoding) if encoding != encoding_rs::REPLACEMENT => Ok(Encoding::Text(encoding)),
            _ => Err("expected utf-8, utf-16le, windows-1252, iso-8859-2, shift_jis, gbk, another encoding \
                      of the WHATWG Encoding Standard, or binary; convert other encodings with iconv"
                .to_owned()),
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
