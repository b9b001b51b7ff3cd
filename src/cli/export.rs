//! `starling export`.

use std::fs::File;
use std::io::{self, BufWriter, IsTerminal, Read, Seek, SeekFrom, Write, stdout};
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future::block_on;
use memchr::memrchr;
use serde::{Deserialize, Serialize};
use starling_client::{ReadError, Reading};
use starling_gateway::json;
use starling_text::{self as text, Text, to_line};

use crate::batches::{Batches, sized};
use crate::connection::ConnectionArgs;
use crate::failure::{CommandResult, Failure};
use crate::lease::values::is_marked;
use crate::session::Session;
use crate::{escape, output};

/// Export keys and values to a JSON Lines file
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Writes one JSON object per line, with the fields \"key\" and \"value\", in key order. `starling import` \
reads this format. Binary data is written as {\"base64\":\"...\"}, and values that expire have \
\"expires_at_ms\", in milliseconds since 1970. Leases are skipped.

If a key has concurrent values (siblings), only the newest is written, and the summary counts such keys. \
--siblings writes \"values\" and \"context\" instead of \"value\"; `import` cannot read that format.

Output goes to FILE.partial, which is renamed to FILE when it is complete. If an export fails, repeat the \
command with --resume to continue where it stopped.

Examples:
  starling export all.jsonl --lab ./lab
  starling export users.jsonl --prefix user: --lab ./lab
  starling export - --lab ./lab | zstd > all.jsonl.zst
  starling export all.jsonl --siblings --connect 10.0.0.1:7400")]
pub(crate) struct ExportArgs {
    /// Output file, or - for stdout
    file: PathBuf,
    /// Export only keys with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Export only keys that sort after this one
    #[arg(long, value_name = "KEY")]
    after: Option<String>,
    /// Continue a failed export
    #[arg(long)]
    resume: bool,
    /// Write all concurrent values of each key, with their causal context
    #[arg(long)]
    siblings: bool,
    /// How long to keep retrying when keys cannot be read
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = starling_text::parse_duration)]
    patience: Duration,
    #[command(flatten)]
    connection: ConnectionArgs,
}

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

impl ExportArgs {
    pub(crate) fn run(self) -> CommandResult {
        let session = Session::connect(&self.connection)?;
        let after = self.after.as_ref().map(|after| Bytes::copy_from_slice(after.as_bytes()));
        if self.file.as_os_str() == "-" {
            if self.resume {
                return Err(Failure::Usage("an export to standard output cannot be resumed".to_owned()));
            }
            return self.export(&session, &mut BufWriter::new(stdout().lock()), after);
        }
        let mut name = self.file.clone().into_os_string();
        name.push(".partial");
        let partial = PathBuf::from(name);
        let failed = |what, error| Failure::Failed(format!("cannot {what} {}: {error}", partial.display()));
        let (file, after) = if self.resume {
            let (file, last) = reopen(&partial).map_err(|error| failed("resume", error))?;
            (file, last.or(after))
        } else {
            (File::create(&partial).map_err(|error| failed("create", error))?, after)
        };
        let mut file = BufWriter::new(file);
        self.export(&session, &mut file, after)?;
        let file = file.into_inner().map_err(|error| failed("write", error.into_error()))?;
        file.sync_all().map_err(|error| failed("write", error))?;
        std::fs::rename(&partial, &self.file).map_err(|error| failed("rename", error))
    }

    /// Exports the keys that sort after `after`.
    fn export(&self, session: &Session, out: &mut dyn Write, mut after: Option<Bytes>) -> CommandResult {
        let (client, spinner) = (session.client(), output::spinner("exporting"));
        let (mut keys, mut conflicts, mut leases) = (0_u64, 0_u64, 0_u64);
        let is_terminal = self.file.as_os_str() == "-" && stdout().is_terminal();
        let mut batches = Batches::new(client);
        loop {
            let list = client.list(&self.prefix).deadline(self.patience);
            let list = after.iter().fold(list, |list, after| list.after(after));
            let page =
                block_on(list.into_future()).map_err(|error| self.stopped(&error, keys, after.as_ref()))?;
            for (key, reading) in
                batches.results(&page.keys, |key| sized(client.get(key).wait_for_owners(self.patience)))
            {
                let reading = reading.map_err(|error| self.stopped(&error, keys, after.as_ref()))?;
                after = Some(key.clone());
                if reading.values().iter().all(|value| is_marked(value)) {
                    leases += u64::from(!reading.is_absent());
                    continue;
                }
                keys += 1;
                conflicts += u64::from(reading.values().len() > 1);
                let line = self.line(&reading);
                let written = writeln!(
                    out,
                    "{}",
                    if is_terminal { escape::controls(&line) } else { line.as_str().into() }
                );
                written.map_err(|error| Failure::Failed(format!("cannot write the export: {error}")))?;
            }
            spinner.set_message(format!("{keys} keys"));
            after = page.next;
            if after.is_none() {
                break;
            }
        }
        out.flush().map_err(|error| Failure::Failed(format!("cannot write the export: {error}")))?;
        spinner.finish_and_clear();
        let note = match (conflicts, self.siblings) {
            (0, _) => String::new(),
            (count, true) => format!("; {count} of them have concurrent values"),
            (count, false) => {
                format!(
                    "; {count} of them have concurrent values, and only the newest was exported (--siblings \
                     exports all)"
                )
            }
        };
        let leases = if leases > 0 { format!("; {leases} leases skipped") } else { String::new() };
        eprintln!("{keys} keys exported{note}{leases}");
        Ok(())
    }

    /// Builds the error for a read that failed after `keys` keys, up to `last`, were written.
    fn stopped(&self, error: &ReadError, keys: u64, last: Option<&Bytes>) -> Failure {
        let advice = match last.and_then(|last| text::word(last, false)) {
            _ if self.file.as_os_str() != "-" => " To continue, repeat the command with --resume.".to_owned(),
            Some(last) => format!(" To continue, add --after {last}."),
            None => String::new(),
        };
        Failure::Failed(format!("the export failed after {keys} keys: {error}.{advice}"))
    }

    fn line(&self, reading: &Reading) -> String {
        let text = |bytes: &Bytes| Text::of(bytes, false);
        let key = text(reading.key());
        let expires_at_ms = json::expires_at_ms(reading);
        if self.siblings {
            let values = reading.values().iter().map(text).collect();
            let context = reading.context().token().map(text::context_text);
            return to_line(&SiblingsJson { key, values, context, expires_at_ms });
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
