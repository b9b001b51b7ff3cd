//! The backup file format: gzip-compressed JSON Lines.
//!
//! ```text
//! {"starling_backup":2,"id":…,"base":…,"cluster":…,"prefix":…,"started_ms":…}
//! {"key":…,"values":[…],"expires_at_ms":[…]}    in key order; no values means deleted since the base
//! {"key":…,"values":[…],"fields":[…]}           a map: the field of each value (since format 2)
//! {"end":{"keys":…,"records":…,"checksum":…}}   xxh3-128 of all preceding lines
//! ```
//!
//! A backup that was read from single replicas has `"r_one":true` in its first line, and may have `"unread_slots"`, as
//! inclusive ranges, in its last.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use starling_client::Reading;
use starling_core::causality::Item;
use starling_core::ring::slot_set::SlotSet;
use starling_core::time::WallTime;
use starling_text::{Text, to_line};
use xxhash_rust::xxh3::Xxh3;

use crate::Error;
use crate::files;

/// The format version that this release writes. It also reads earlier ones.
pub(super) const FORMAT: u32 = 2;

/// The maximum length of a line. It is enough for the largest record, even if every byte is escaped.
const LINE_BYTES_MAX: u64 = 256 << 20;

/// The first line.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Header {
    #[serde(rename = "starling_backup")]
    pub format: u32,
    /// A random ID.
    pub id: String,
    /// For an incremental backup, the ID of the previous backup.
    pub base: Option<String>,
    pub cluster: String,
    pub prefix: String,
    pub started_ms: u64,
    /// Whether each key was read from one replica. Such a backup may be stale or incomplete, so it is in no chain.
    #[serde(default, rename = "r_one", skip_serializing_if = "std::ops::Not::not")]
    pub is_r_one: bool,
}

impl Header {
    pub(super) fn is_of(&self, cluster: &str, prefix: &str) -> bool {
        self.cluster == cluster && self.prefix == prefix
    }
}

/// The last line.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Summary {
    /// The number of keys that the backup restores. For an incremental backup, this includes unchanged keys
    /// that are stored only in earlier files.
    pub keys: u64,
    /// The number of records in this file.
    pub records: u64,
    /// The slots of which keys may be missing.
    #[serde(default, skip_serializing_if = "SlotSet::is_empty")]
    pub unread_slots: SlotSet,
    checksum: String,
}

/// A key and its values, as clients see them. A lease has none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Record {
    pub(super) key: Bytes,
    /// The values, oldest first.
    pub(super) values: Vec<Item>,
}

impl From<&Reading> for Record {
    fn from(reading: &Reading) -> Record {
        let values = if reading.is_lease() { Vec::new() } else { reading.items() };
        Record { key: reading.key().clone(), values }
    }
}

#[derive(Serialize, Deserialize)]
struct RecordLine {
    key: Text,
    values: Vec<Text>,
    #[serde(default, skip_serializing_if = "all_none")]
    expires_at_ms: Vec<Option<u64>>,
    #[serde(default, skip_serializing_if = "all_none")]
    fields: Vec<Option<Text>>,
}

fn all_none<T>(list: &[Option<T>]) -> bool {
    list.iter().all(Option::is_none)
}

#[derive(Serialize, Deserialize)]
struct EndLine {
    end: Summary,
}

/// Writes a backup file under its [temporary name](files::partial).
pub(super) struct Writer {
    out: BufWriter<GzEncoder<File>>,
    hash: Xxh3,
    records: u64,
}

impl Writer {
    pub(super) fn create(path: &Path, header: &Header) -> io::Result<Writer> {
        let file =
            File::options().write(true).create(true).truncate(true).mode(0o600).open(files::partial(path))?;
        let out = BufWriter::with_capacity(64 << 10, GzEncoder::new(file, Compression::fast()));
        let mut writer = Writer { out, hash: Xxh3::new(), records: 0 };
        writer.line(header)?;
        Ok(writer)
    }

    pub(super) fn push(&mut self, record: &Record) -> io::Result<()> {
        self.records += 1;
        let (items, text) = (|| record.values.iter(), |bytes: &Bytes| Text::of(bytes, false));
        self.line(&RecordLine {
            key: text(&record.key),
            values: items().map(|item| text(&item.value)).collect(),
            expires_at_ms: items().map(|item| item.expires.map(|at| at.0)).collect(),
            fields: items().map(|item| item.field.as_ref().map(text)).collect(),
        })
    }

    pub(super) fn finish(mut self, keys: u64, unread_slots: SlotSet) -> io::Result<Summary> {
        let end = Summary { keys, records: self.records, unread_slots, checksum: checksum(&self.hash) };
        self.line(&EndLine { end: end.clone() })?;
        self.out.into_inner()?.finish()?.sync_all().map(|()| end)
    }

    fn line(&mut self, content: &impl Serialize) -> io::Result<()> {
        let line = to_line(content) + "\n";
        self.hash.update(line.as_bytes());
        self.out.write_all(line.as_bytes())
    }
}

/// Reads a backup file. The records are not verified until the checksum at the end has been read.
pub(super) struct Reader {
    path: PathBuf,
    input: BufReader<MultiGzDecoder<File>>,
    /// The hash of all lines before `line`.
    hash: Xxh3,
    line: Vec<u8>,
    /// The contents of the last line. Set once the end of the file is reached.
    summary: Option<Summary>,
}

impl Reader {
    pub(super) fn open(path: &Path) -> Result<(Header, Reader), Error> {
        let file = File::open(path)
            .map_err(|error| Error::Failed(format!("cannot read {}: {error}", path.display())))?;
        let input = BufReader::new(MultiGzDecoder::new(file));
        let mut reader =
            Reader { path: path.to_owned(), input, hash: Xxh3::new(), line: Vec::new(), summary: None };
        reader.read_line()?;
        if reader.parse::<serde_json::Value>()?["starling_backup"].as_u64() > Some(FORMAT.into()) {
            return Err(Error::Failed(format!(
                "{} was written by a newer version of Starling; upgrade to read it",
                path.display()
            )));
        }
        Ok((reader.parse()?, reader))
    }

    pub(super) fn next(&mut self) -> Result<Option<Record>, Error> {
        self.read_line()?;
        if !self.line.starts_with(b"{\"end\"") {
            let RecordLine { key, values, expires_at_ms, fields } = self.parse()?;
            let bytes = |text: Text| text.into_bytes().map_err(|_| self.corrupt("invalid line"));
            let (mut expiries, mut fields) = (expires_at_ms.into_iter(), fields.into_iter());
            let item = |value| {
                let field = fields.next().flatten().map(bytes).transpose()?;
                Ok(Item { field, value: bytes(value)?, expires: expiries.next().flatten().map(WallTime) })
            };
            let values = values.into_iter().map(item).collect::<Result<_, Error>>()?;
            return Ok(Some(Record { key: bytes(key)?, values }));
        }
        let EndLine { end } = self.parse()?;
        let is_right = end.checksum == checksum(&self.hash);
        // Reading to EOF makes gzip verify its own checksum, which also covers the last line.
        self.read_line()?;
        if !is_right || !self.line.is_empty() {
            return Err(self.corrupt("checksum mismatch"));
        }
        self.summary = Some(end);
        Ok(None)
    }

    /// Verifies the file by reading all of it. Passes `on_record` the number of records read so far.
    pub(super) fn check(mut self, on_record: impl Fn(u64)) -> Result<Summary, Error> {
        let mut records = 0;
        while self.next()?.is_some() {
            records += 1;
            on_record(records);
        }
        Ok(self.summary.unwrap_or_default())
    }

    fn read_line(&mut self) -> Result<(), Error> {
        self.hash.update(&self.line);
        self.line.clear();
        let read = (&mut self.input).take(LINE_BYTES_MAX).read_until(b'\n', &mut self.line);
        read.map(drop).map_err(|error| self.corrupt(error))
    }

    fn parse<T: DeserializeOwned>(&self) -> Result<T, Error> {
        let why = if self.line.ends_with(b"\n") { "invalid line" } else { "unexpected end of file" };
        serde_json::from_slice(&self.line).map_err(|_| self.corrupt(why))
    }

    fn corrupt(&self, why: impl Display) -> Error {
        Error::Failed(format!("{} is corrupt: {why}. {REMEDY}", self.path.display()))
    }
}

/// Advice for a backup file that is corrupt or missing.
pub(super) const REMEDY: &str =
    "Replace it with a good copy, restore an earlier backup (--number), or take a new backup with --full";

fn checksum(hash: &Xxh3) -> String {
    format!("{:032x}", hash.digest128())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bit_flips_and_truncation_never_yield_wrong_records() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        let header = Header {
            format: FORMAT,
            id: "a".into(),
            base: None,
            cluster: "c".into(),
            prefix: String::new(),
            started_ms: 1,
            is_r_one: false,
        };
        let values = vec![
            Item { field: None, value: "".into(), expires: None },
            Item { field: None, value: "\n{\"end\"".into(), expires: Some(WallTime(7)) },
            Item { field: Some(vec![0xfd].into()), value: vec![0xff].into(), expires: None },
        ];
        let record = Record { key: vec![0xfe].into(), values };
        let mut writer = Writer::create(&path, &header).unwrap();
        writer.push(&record).unwrap();
        writer.finish(1, SlotSet::new()).unwrap();
        assert!(!path.exists());
        let whole = std::fs::read(files::partial(&path)).unwrap();
        let read = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            let (_, mut reader) = Reader::open(&path)?;
            std::iter::from_fn(|| reader.next().transpose()).collect::<Result<Vec<_>, _>>()
        };
        assert_eq!(read(&whole), Ok(vec![record.clone()]));
        for bit in 0..8 * whole.len() {
            let mut corrupt = whole.clone();
            corrupt[bit / 8] ^= 1 << (bit % 8);
            // Some bits in the gzip header are ignored.
            assert!(read(&corrupt).ok().is_none_or(|records| records == [record.clone()]));
            assert!(read(&whole[..bit / 8]).is_err());
        }
    }
}
