//! Exports keys in key order.

use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::block_on;
use memchr::memrchr;
use serde::{Deserialize, Serialize};
use starling_client::{Client, KeyPage, ReadError, Reading};
use starling_text::map::FieldJson;
use starling_text::{self as text, Text, to_line};

use crate::batches::{Batches, sized};
use crate::leases::is_marked;
use crate::{Error, Progress};

/// The record format that `import` reads.
#[derive(Serialize)]
struct RecordJson {
    key: Text,
    value: Text,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<u64>,
}

#[derive(Serialize)]
struct SiblingsJson {
    key: Text,
    values: Vec<Text>,
    context: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    fields: Option<Vec<FieldJson>>,
}

#[derive(Serialize)]
struct MapJson {
    key: Text,
    fields: Vec<FieldJson>,
}

/// The only field of a line that is needed to resume an export.
#[derive(Deserialize)]
struct KeyJson {
    key: Text,
}

/// The chunk size for reading the file backwards to find its last line.
const TAIL_BYTES: u64 = 1 << 20;

/// Reopens the partial file of a failed export and truncates it after its last complete line. Also returns
/// the key on that line.
fn reopen(partial: &Path) -> io::Result<(File, Option<Bytes>)> {
    let mut file = File::options().read(true).write(true).create(true).truncate(false).open(partial)?;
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
    /// A line of JSON with the newest value.
    Newest,
    /// A line of JSON with all values and their context.
    Siblings,
    /// Whatever the function returns. `None` skips the key. Such an export cannot be resumed from its file.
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
        let (mut after, mut count) = (self.after.clone(), 0);
        loop {
            let page = self
                .page(after.as_ref())
                .map_err(|error| Error::Failed(format!("cannot list the keys: {error}")))?;
            let is_found = page.keys.iter().any(&matches);
            if is_found || page.next.is_none() {
                return Ok(is_found);
            }
            (after, count) = (page.next, count + page.keys.len());
            self.progress.status(format!("{count} keys listed"));
        }
    }

    /// Exports to `PATH.partial`, and renames that file to `PATH` when it is complete. With `resume`,
    /// continues an existing partial file.
    pub fn to_file(&self, path: &Path, resume: bool) -> Result<Summary, Error> {
        let after = self.after.clone();
        let mut name = path.as_os_str().to_owned();
        name.push(".partial");
        let partial = PathBuf::from(name);
        let failed = |what, error| Error::Failed(format!("cannot {what} {}: {error}", partial.display()));
        let (file, after) = if resume {
            let (file, last) = reopen(&partial).map_err(|error| failed("resume", error))?;
            (file, last.or(after))
        } else {
            (File::create(&partial).map_err(|error| failed("create", error))?, after)
        };
        let mut file = BufWriter::new(file);
        let advice = |_: Option<&Bytes>| match self.format {
            Format::Custom(_) => String::new(),
            _ => " To continue, repeat the command with --resume.".to_owned(),
        };
        let summary = self.export(&mut file, after, advice)?;
        let file = file.into_inner().map_err(|error| failed("write", error.into_error()))?;
        file.sync_all().map_err(|error| failed("write", error))?;
        std::fs::rename(&partial, path).map_err(|error| failed("rename", error))?;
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
        let (client, Summary { mut keys, mut conflicts, mut leases, mut skipped }) =
            (self.client, Summary::default());
        let stopped = |error: ReadError, keys: u64, last: Option<&Bytes>| {
            Error::Failed(format!("the export failed after {keys} keys: {error}.{}", advice(last)))
        };
        let unwritten = |error| Error::Failed(format!("cannot write the export: {error}"));
        let mut batches = Batches::new(client);
        loop {
            let page = self.page(after.as_ref()).map_err(|error| stopped(error, keys, after.as_ref()))?;
            for (key, reading) in
                batches.results(&page.keys, |key| sized(client.get(key).wait_for_owners(self.patience)))
            {
                let reading = reading.map_err(|error| stopped(error, keys, after.as_ref()))?;
                after = Some(key.clone());
                if !reading.is_map() && reading.values().iter().all(|value| is_marked(value)) {
                    leases += u64::from(!reading.is_absent());
                    continue;
                }
                let Some(record) = self.record(&reading) else {
                    self.progress.note(&format!(
                        "skipped {}: this format cannot represent it",
                        text::shown(key, false)
                    ));
                    skipped += 1;
                    continue;
                };
                keys += 1;
                conflicts += u64::from(reading.values().len() > 1 && !reading.is_map());
                out.write_all(&record).map_err(unwritten)?;
            }
            self.progress.status(format!("{keys} keys"));
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        out.flush().map_err(unwritten)?;
        Ok(Summary { keys, conflicts, leases, skipped })
    }

    fn page(&self, after: Option<&Bytes>) -> Result<KeyPage, ReadError> {
        let list = self.client.list(self.prefix).deadline(self.patience);
        let list = if let Some(after) = after { list.after(after) } else { list };
        let mut page = block_on(list.into_future())?;
        page.keys.retain(self.filter);
        Ok(page)
    }

    fn record(&self, reading: &Reading) -> Option<Bytes> {
        match self.format {
            Format::Custom(encode) => encode(reading),
            Format::Newest | Format::Siblings => Some((self.line(reading) + "\n").into()),
        }
    }

    fn line(&self, reading: &Reading) -> String {
        let text = |bytes: &Bytes| Text::of(bytes, false);
        let key = text(reading.key());
        let expires_at_ms = reading.expires().and_then(text::unix_millis);
        let fields = FieldJson::list(&reading.items(), false);
        if let Format::Siblings = self.format {
            // In a map, each field has its own expiry time.
            let expires_at_ms = expires_at_ms.filter(|_| fields.is_none());
            let values = reading.values().iter().map(text).collect();
            let context = reading.context().token().map(text::context_text);
            return to_line(&SiblingsJson { key, values, context, expires_at_ms, fields });
        }
        if let Some(fields) = fields {
            return to_line(&MapJson { key, fields });
        }
        let value = reading.values().last().map_or_else(|| Text::Plain(String::new()), text);
        to_line(&RecordJson { key, value, expires_at_ms })
    }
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
