//! `starling import`.

mod dry_run;
mod redis;

use std::io::{IsTerminal, stdin};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use signal_hook::consts::{SIGINT, SIGTERM};
use starling_bulk::import::{self, Columns, Encoding, Importer, Options, Summary};
use starling_core::wire::client::Level;
use starling_redis::migration::Url;
use starling_text::{counted, to_line};

use self::redis::RedisArgs;
use crate::args::connection::ConnectionArgs;
use crate::args::local_path::local_path;
use crate::failure::{CommandResult, Failure};
use crate::output::{self, JobProgress};
use crate::requests::session::Session;

/// Import keys and values from CSV, TSV, JSON or a Redis server
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Reads tab-separated text (KEY, a tab and VALUE on each line), CSV, or JSON objects with the fields \"key\" \
and \"value\", either one per line or in an array. If a table has a header row, the columns named key and \
value are used, in any order. In JSON, a value that is an object or an array is stored as its text. A column \
or field named expires_at_ms sets the expiry time, in milliseconds since 1970. Expired records are \
skipped. The field \"values\" is only for a key's concurrent values (siblings), as `starling export` writes them.

Lines that are malformed, or that would lose data or be misread, are reported by line number and not stored, \
and the exit code is then 1. Values that are already stored are skipped, so it is safe to repeat an import \
after any failure.

With redis://[USER:PASSWORD@]HOST[:PORT][/DB] or rediss://, it copies one database of a live server, with \
types and TTLs, into the form that `starling gateway` reads. The password can also be in REDISCLI_AUTH. Keys \
that cannot be copied, such as streams, are reported, and the exit code is then 1.

Examples:
  starling import users.csv --prefix users/ --dry-run
  starling import packages.jsonl --lab ./lab
  starling import words.tsv --w all --connect 10.0.0.1:7400
  starling import prices.csv.gz --columns sku,price --lab ./lab
  starling import dump.tsv --escapes decode --lab ./lab
  starling import big.jsonl --resume big.progress --lab ./lab
  starling import redis://127.0.0.1:6379/0 --prefix shop/ --lab ./lab")]
pub(crate) struct ImportArgs {
    /// Input file, - for stdin, or the URL of a Redis server
    file: PathBuf,
    #[command(flatten)]
    layout: LayoutArgs,
    /// Store every key under this prefix. For a Redis server, use the gateway's --prefix [default: none]
    #[arg(long)]
    prefix: Option<String>,
    /// Read the whole file, print every problem and the first records as they would be stored, and write
    /// nothing. Needs no cluster
    #[arg(long, conflicts_with = "resume")]
    dry_run: bool,
    /// Maximum number of records in flight; lower it to leave more capacity for other clients [default: 2048
    /// in bulk inserts of new keys, and 512 in single writes]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=4096))]
    in_flight: Option<u16>,
    /// How many replicas must have each record on disk: one, majority, all or a number
    #[arg(long, value_name = "LEVEL", default_value = "majority", value_parser = starling_text::parse_level)]
    w: Level,
    /// How long to keep retrying when the cluster does not accept records
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = starling_text::parse_duration)]
    patience: Duration,
    /// Save progress in this file, and resume from it if it exists
    #[arg(long, value_name = "FILE", value_parser = local_path())]
    resume: Option<PathBuf>,
    /// Print the summary as a JSON object
    #[arg(long)]
    json: bool,
    /// Decode keys and values in CSV and TSV files as base64
    #[arg(long)]
    base64: bool,
    #[command(flatten)]
    accept: AcceptArgs,
    #[command(flatten)]
    redis: RedisArgs,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// The input formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Format {
    /// One record per line: key, tab, value
    Tsv,
    /// Delimited rows whose cells may be quoted
    Csv,
    /// JSON objects, one per line or in an array
    #[value(alias = "json", alias = "ndjson")]
    Jsonl,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Compression {
    None,
    Gzip,
    Zstd,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
enum Escapes {
    /// Decode escapes such as `\n` and `\t`, which PostgreSQL, MySQL and jq write
    Decode,
    /// Backslashes are ordinary text
    Keep,
}

#[derive(Debug, Default, PartialEq, clap::Args)]
#[command(next_help_heading = "Accept input that is refused by default")]
struct AcceptArgs {
    /// Leave out other columns, other JSON fields, and rows above the header
    #[arg(long)]
    ignore_extra: bool,
    /// Store the last value of a key that occurs more than once. This also saves 15 bytes of memory per key
    #[arg(long)]
    allow_repeated_keys: bool,
    /// Skip records as expired even if their expires_at_ms is before March 1973, as a time in seconds is
    #[arg(long)]
    allow_early_expiry: bool,
    /// Accept an expires_at_ms after the year 9999, although a time in microseconds or nanoseconds looks the same
    #[arg(long)]
    allow_distant_expiry: bool,
    /// Store text as it is written, even if it looks like a header, or like another tool's quoting or encoding
    #[arg(long)]
    verbatim: bool,
}

/// Options that describe the input file.
#[derive(Debug, Default, PartialEq, clap::Args)]
struct LayoutArgs {
    /// Input format [default: from the file's extension and its first line]
    #[arg(long)]
    format: Option<Format>,
    /// Compression of the input [default: gzip for .gz, zstd for .zst, otherwise none]
    #[arg(long)]
    compression: Option<Compression>,
    /// Key and value columns, by header name or by number, starting at 1
    #[arg(long, value_name = "KEY,VALUE", value_parser = Columns::parse)]
    columns: Option<Columns>,
    /// Column delimiter: a single character, or tab [default: the one in the header or the first row]
    #[arg(long, value_name = "CHAR", value_parser = parse_delimiter)]
    delimiter: Option<u8>,
    /// Character encoding, such as windows-1252, or binary to store the bytes unchanged [default: UTF-8, or
    /// UTF-16 with a byte-order mark]
    #[arg(long, value_name = "NAME", value_parser = Encoding::parse)]
    encoding: Option<Encoding>,
    /// How to read backslashes in tab-separated text [default: refuse lines that may have escapes]
    #[arg(long)]
    escapes: Option<Escapes>,
    /// Remove white space around keys and values
    #[arg(long, conflicts_with = "base64")]
    trim: bool,
}

fn parse_delimiter(text: &str) -> Result<u8, String> {
    match text.as_bytes() {
        b"tab" | b"\\t" => Ok(b'\t'),
        [byte] if byte.is_ascii() && !matches!(byte, b'"' | b'\r' | b'\n') => Ok(*byte),
        _ => Err("expected a single character such as ';', or the word tab".to_owned()),
    }
}

impl ImportArgs {
    pub(crate) fn run(self) -> CommandResult {
        if let Some(url) = self.file.to_str().filter(|text| Url::is_url(text)) {
            let has_file_options = self.layout != LayoutArgs::default()
                || self.accept != AcceptArgs::default()
                || self.base64
                || self.dry_run
                || self.resume.is_some()
                || self.in_flight.is_some()
                || self.w != Level::Majority;
            if has_file_options {
                return Err(Failure::Usage(
                    "the options for files, --dry-run, --in-flight and --w do not apply to a Redis server"
                        .to_owned(),
                ));
            }
            return self.redis.import(
                url,
                self.prefix.unwrap_or_default(),
                &self.connection,
                self.patience,
                self.json,
            );
        }
        if self.redis != RedisArgs::default() {
            return Err(Failure::Usage(
                "--drop-field-ttls and the --source options apply only to a redis:// or rediss:// URL"
                    .to_owned(),
            ));
        }
        let interrupt = Interrupt::catch()?;
        let done = self.import(&interrupt);
        interrupt.exit_by_signal();
        done
    }

    fn import(self, interrupt: &Interrupt) -> CommandResult {
        let LayoutArgs { format, compression, columns, delimiter, encoding, escapes, trim } = self.layout;
        let AcceptArgs {
            ignore_extra,
            allow_repeated_keys,
            allow_early_expiry,
            allow_distant_expiry,
            verbatim,
        } = self.accept;
        let compression = compression.map(|compression| match compression {
            Compression::None => import::Compression::None,
            Compression::Gzip => import::Compression::Gzip,
            Compression::Zstd => import::Compression::Zstd,
        });
        let format = format.map(|format| match format {
            Format::Tsv => import::Format::Tsv,
            Format::Csv => import::Format::Csv,
            Format::Jsonl => import::Format::Jsonl,
        });
        let escapes = escapes.map(|escapes| match escapes {
            Escapes::Decode => import::Escapes::Decode,
            Escapes::Keep => import::Escapes::Keep,
        });
        let importer = Importer {
            file: self.file,
            options: Options {
                format,
                compression,
                encoding,
                columns,
                delimiter,
                escapes,
                prefix: self.prefix.unwrap_or_default(),
                base64: self.base64,
                trim,
                ignore_extra,
                allow_repeated_keys,
                allow_early_expiry,
                allow_distant_expiry,
                verbatim,
            },
            in_flight: self.in_flight,
            w: self.w,
            patience: self.patience,
            resume: self.resume,
            interrupted: Arc::clone(&interrupt.raised),
        };
        if importer.file.as_os_str() == "-" && importer.resume.is_none() && stdin().is_terminal() {
            eprintln!("reading records from the terminal; press Ctrl-D to finish");
        }
        let input = importer.open(&|line| eprintln!("{line}"))?;
        let length = input.length;
        let progress = || JobProgress::new(output::bytes_bar(length));
        let summary = if self.dry_run {
            let (sample, summary) = importer.dry_run(input, &progress())?;
            dry_run::print(&sample, &summary, self.json);
            summary
        } else {
            let session = Session::connect(&self.connection)?;
            let summary = importer.run(input, session.client(), &progress())?;
            output::line(&if self.json { to_line(&summary) } else { summary_text(&summary) });
            summary
        };
        if summary.is_complete() { Ok(()) } else { Err(Failure::AlreadyReported) }
    }
}

/// Catches SIGINT and SIGTERM so that the import can stop gracefully. A second signal terminates the process
/// immediately.
struct Interrupt {
    /// Whether a signal was received.
    raised: Arc<AtomicBool>,
    /// The number of the last signal.
    signal: Arc<AtomicUsize>,
}

impl Interrupt {
    fn catch() -> Result<Interrupt, Failure> {
        let interrupt = Interrupt { raised: Arc::default(), signal: Arc::default() };
        for signal in [SIGINT, SIGTERM] {
            signal_hook::flag::register_conditional_default(signal, Arc::clone(&interrupt.raised))
                .and_then(|_| signal_hook::flag::register(signal, Arc::clone(&interrupt.raised)))
                .and_then(|_| {
                    signal_hook::flag::register_usize(signal, Arc::clone(&interrupt.signal), signal as usize)
                })
                .map_err(Failure::failed)?;
        }
        Ok(interrupt)
    }

    /// If a signal was received, runs its default action, so that a calling shell breaks out of its loop.
    fn exit_by_signal(&self) {
        if self.raised.load(Ordering::Relaxed) {
            let signal = self.signal.load(Ordering::Relaxed) as i32;
            // If this fails, exit code 1 still shows that the import is incomplete.
            let _ = signal_hook::low_level::emulate_default_handler(signal);
        }
    }
}

fn summary_text(summary: &Summary) -> String {
    let counts = format!(
        "{} records, {} written, {} unchanged, {} bytes in {:.1} s ({:.0} records/s)",
        summary.records,
        summary.written,
        summary.unchanged,
        summary.bytes,
        summary.seconds,
        summary.records_per_second
    );
    counts + &exceptions_text(summary)
}

/// Counts the keys with siblings and the records that were not stored, each kind after a semicolon.
fn exceptions_text(summary: &Summary) -> String {
    let mut summary_text = String::new();
    if summary.siblings > 0 {
        summary_text += &format!("; {} with concurrent values (siblings)", counted(summary.siblings, "key"));
    }
    if summary.expired > 0 {
        summary_text += &format!("; {} skipped as expired", summary.expired);
    }
    if summary.failed > 0 {
        summary_text += &format!("; {} not loaded", summary.failed);
    }
    if summary.malformed > 0 {
        summary_text += &format!("; {} malformed lines", summary.malformed);
    }
    if summary.repeated > 0 {
        summary_text += &format!("; {} refused as repeated keys", summary.repeated);
    }
    if let Some(line) = summary.stopped_at_line {
        summary_text += &format!("; stopped before line {line}");
    }
    summary_text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_names_failures() {
        let summary = Summary {
            records: 3,
            written: 2,
            failed: 1,
            malformed: 4,
            seconds: 2.0,
            stopped_at_line: Some(9),
            ..Summary::default()
        };
        let summary_text = summary_text(&summary);
        assert!(summary_text.contains("3 records, 2 written"), "{summary_text}");
        assert!(
            summary_text.contains("1 not loaded; 4 malformed lines; stopped before line 9"),
            "{summary_text}"
        );
    }
}
