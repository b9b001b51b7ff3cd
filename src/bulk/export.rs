//! Exports keys in key order.

use std::fs::{File, Permissions};
use std::io::{self, BufWriter, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::stream::block_on;
use memchr::memrchr;
use serde::{Deserialize, Serialize};
use starling_client::{Client, List, ReadError, Reading};
use starling_text::map::FieldJson;
use starling_text::{self as text, Text, to_line};

use crate::{Error, NAMED_KEYS_MAX, Progress, files};

/// A line of the export. For `import`, it has exactly one of `value`, `values` and `fields`.
#[derive(Serialize)]
struct RecordJson {
    key: Text,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<Text>,
    /// Oldest first.
    #[serde(skip_serializing_if = "Option::is_none")]
    values: Option<Vec<Text>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    context: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<ExpiryJson>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fields: Option<Vec<FieldJson>>,
}

#[derive(Serialize)]
#[serde(untagged)]
enum ExpiryJson {
    One(Option<u64>),
    PerValue(Vec<Option<u64>>),
}

/// The only field of a line that is needed to resume an export.
#[derive(Deserialize)]
struct KeyJson {
    key: Text,
}

/// The chunk size for reading the file backwards to find its last line.
const TAIL_BYTES: u64 = 1 << 20;

/// Large writes let the kernel fill its page cache with fewer allocations.
const BUFFER_BYTES: usize = 256 << 10;

/// Progress is reported once per this many keys.
const PROGRESS_KEYS: usize = 1_000;

/// Opens or creates the partial file, which only its owner may read.
fn open(partial: &Path, truncate: bool) -> io::Result<File> {
    let file =
        File::options().read(true).write(true).create(true).truncate(truncate).mode(0o600).open(partial)?;
    // An existing file may have a wider mode. Some file systems have no modes, and refuse the change.
    let _ = file.set_permissions(Permissions::from_mode(0o600));
    Ok(file)
}

/// Reopens the partial file of a failed export and truncates it after its last complete line. Also returns
/// the key on that line.
fn reopen(partial: &Path) -> io::Result<(File, Option<Bytes>)> {
    let mut file = open(partial, false)?;
    let (mut begin, mut tail) = (file.metadata()?.len(), Vec::new());
    loop {
        let end = memrchr(b'\n', &tail);
        let start = end.and_then(|end| memrchr(b'\n', &tail[..end])).map(|before| before + 1);
        if let (Some(end), Some(start)) = (end, start.or((begin == 0).then_some(0))) {
            file.set_len(begin + end as u64 + 1)?;
            file.seek(SeekFrom::End(0))?;
            let line: KeyJson = serde_json::from_slice(&tail[start..end])?;
            return line.key.into_bytes().map(|key| (file, Some(key))).map_err(io::Error::other);
        }
        if begin == 0 {
            file.set_len(0)?;
            file.rewind()?;
            return Ok((file, None));
        }
        let from = begin.saturating_sub(TAIL_BYTES);
        let mut earlier = vec![0; (begin - from) as usize];
        file.seek(SeekFrom::Start(from))?;
        file.read_exact(&mut earlier)?;
        earlier.append(&mut tail);
        (begin, tail) = (from, earlier);
    }
}

/// How each key is written.
#[derive(Clone, Copy)]
pub enum Format<'a> {
    /// A line of JSON that `import` reads.
    Json,
    /// A line of JSON that always lists the values, and has their context.
    JsonWithContext,
    /// Whatever the function returns for the newest value. `None` skips the key. Such an export cannot be resumed
    /// from its file.
    Custom(&'a dyn Fn(&Reading) -> Option<Bytes>),
}

/// The options of an export.
pub struct Exporter<'a> {
    pub client: &'a Client,
    pub prefix: &'a str,
    /// Export only keys that sort after this one.
    pub after: Option<Bytes>,
    /// Export only keys for which this returns true.
    pub filter: &'a dyn Fn(&Bytes) -> bool,
    pub format: Format<'a>,
    /// Whether to leave out all but the newest of a key's siblings.
    pub newest: bool,
    /// How long to keep retrying when keys cannot be read.
    pub patience: Duration,
    pub progress: &'a dyn Progress,
}

/// The counts of a finished export.
#[derive(Default)]
pub struct Summary {
    pub keys: u64,
    /// Exported keys that have siblings.
    pub conflicts: u64,
    /// Keys that were skipped because they are leases.
    pub leases: u64,
    /// Keys that the format cannot represent.
    pub skipped: u64,
}

impl Exporter<'_> {
    /// Whether any key of the export matches. Reads no values.
    pub fn has_key(&self, matches: impl Fn(&Bytes) -> bool) -> Result<bool, Error> {
        for (key, count) in block_on(self.list(self.after.as_ref()).keys()).zip(1..) {
            let key = key.map_err(|error| Error::Failed(format!("cannot list the keys: {error}")))?;
            if (self.filter)(&key) && matches(&key) {
                return Ok(true);
            }
            if count % PROGRESS_KEYS == 0 {
                self.progress.status(format!("{count} keys listed"));
            }
        }
        Ok(false)
    }

    /// Exports to `PATH.partial`, and renames that file to `PATH` when it is complete. With `resume`,
    /// continues an existing partial file.
    pub fn to_file(&self, path: &Path, resume: bool) -> Result<Summary, Error> {
        let (after, partial) = (self.after.clone(), files::partial(path));
        let failed = |what, error| Error::Failed(format!("cannot {what} {}: {error}", partial.display()));
        let (file, after) = if resume {
            let (file, last) = reopen(&partial).map_err(|error| failed("resume", error))?;
            (file, last.or(after))
        } else {
            (open(&partial, true).map_err(|error| failed("create", error))?, after)
        };
        let mut file = BufWriter::with_capacity(BUFFER_BYTES, file);
        let advice = |_: Option<&Bytes>| match self.format {
            Format::Custom(_) => String::new(),
            _ => " To continue, repeat the command with --resume.".to_owned(),
        };
        let summary = self.export(&mut file, after, advice)?;
        let file = file.into_inner().map_err(|error| failed("write", error.into_error()))?;
        file.sync_all().map_err(|error| failed("write", error))?;
        files::complete(path).map_err(|error| failed("rename", error))?;
        Ok(summary)
    }

    /// Writes to a stream, with one call of `write_all` per key.
    pub fn to_stream(&self, out: &mut dyn Write) -> Result<Summary, Error> {
        self.export(out, self.after.clone(), |last| {
            let last = last.and_then(|last| text::word(last, false));
            last.map(|last| format!(" To continue, add --after {last}.")).unwrap_or_default()
        })
    }

    /// Exports the keys that sort after `after`. If the export fails, `advice` is called with the last
    /// exported key, and returns the part of the error message that explains how to continue.
    fn export(
        &self,
        out: &mut dyn Write,
        mut after: Option<Bytes>,
        advice: impl Fn(Option<&Bytes>) -> String,
    ) -> Result<Summary, Error> {
        let Summary { mut keys, mut conflicts, mut leases, mut skipped } = Summary::default();
        let stopped = |error: ReadError, keys: u64, last: Option<&Bytes>| {
            Error::Failed(format!("the export failed after {keys} keys: {error}.{}", advice(last)))
        };
        let unwritten = |error| Error::Failed(format!("cannot write the export: {error}"));
        for (count, reading) in block_on(self.list(after.as_ref()).values_where(self.filter)).enumerate() {
            let reading = reading.map_err(|error| stopped(error, keys, after.as_ref()))?;
            let key = after.insert(reading.key().clone());
            if count % PROGRESS_KEYS == 0 {
                self.progress.status(format!("{keys} keys"));
            }
            if reading.is_lease() {
                leases += 1;
                continue;
            }
            let record = match self.record(&reading) {
                Ok(record) => record,
                Err(why) => {
                    skipped += 1;
                    if skipped <= NAMED_KEYS_MAX {
                        self.progress.note(&format!("skipped {}: {why}", text::shown(key, false)));
                    }
                    continue;
                }
            };
            keys += 1;
            conflicts += u64::from(has_siblings(&reading));
            out.write_all(&record).map_err(unwritten)?;
        }
        out.flush().map_err(unwritten)?;
        Ok(Summary { keys, conflicts, leases, skipped })
    }

    fn list(&self, after: Option<&Bytes>) -> List {
        after.into_iter().fold(self.client.list(self.prefix).deadline(self.patience), List::after)
    }

    /// Encodes a key, or says why the format cannot hold it.
    fn record(&self, reading: &Reading) -> Result<Bytes, &'static str> {
        match self.format {
            Format::Custom(_) if has_siblings(reading) && !self.newest => Err(
                "this format cannot hold its concurrent values; merge them, or add --newest to export only the newest",
            ),
            Format::Custom(encode) => encode(reading).ok_or("this format cannot represent it"),
            Format::Json | Format::JsonWithContext => Ok((self.line(reading) + "\n").into()),
        }
    }

    fn line(&self, reading: &Reading) -> String {
        let (items, text) = (reading.items(), |bytes: &Bytes| Text::of(bytes, false));
        let fields = FieldJson::list(&items, false);
        let items = if self.newest { &items[items.len() - 1..] } else { &items };
        let with_context = matches!(self.format, Format::JsonWithContext);
        let is_list = with_context || items.len() > 1 && fields.is_none();
        // In a map, each field has its own expiry time.
        let expires = fields.is_none() && items.iter().any(|item| item.expires.is_some());
        let expiry = || match Vec::from_iter(items.iter().map(|item| item.expires.map(|at| at.0))) {
            times if times.len() == 1 => ExpiryJson::One(times[0]),
            times => ExpiryJson::PerValue(times),
        };
        to_line(&RecordJson {
            key: text(reading.key()),
            value: (!is_list && fields.is_none()).then(|| text(&items[0].value)),
            values: is_list.then(|| reading.values().iter().map(text).collect()),
            context: reading.context().token().filter(|_| with_context).map(text::context_text),
            expires_at_ms: expires.then(expiry),
            fields,
        })
    }
}

fn has_siblings(reading: &Reading) -> bool {
    reading.values().len() > 1 && !reading.is_map()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn export_resumes_after_its_last_complete_line() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("all.partial");
        let long = "x".repeat(TAIL_BYTES as usize);
        let whole = format!(
            "{{\"key\":\"a\",\"value\":\"1\"}}\n{{\"key\":{{\"base64\":\"/w==\"}},\"value\":\"{long}\"}}\n"
        );
        for (text, kept, last) in [
            ("", "", None),
            ("{\"key\":", "", None),
            (&whole, &whole, Some(&[0xff][..])),
            (&format!("{whole}{{\"key\":\"c\",\"val"), &whole, Some(&[0xff])),
            (&whole[..24], &whole[..24], Some(b"a")),
        ] {
            std::fs::write(&path, text).unwrap();
            let (mut file, key) = reopen(&path).unwrap();
            assert_eq!(key.as_deref(), last);
            file.write_all(b"more").unwrap();
            assert_eq!(std::fs::read_to_string(&path).unwrap(), format!("{kept}more"));
        }
    }
}
