//! `starling backup`.

use std::path::PathBuf;
use std::time::Duration;

use indicatif::HumanBytes;
use serde::Serialize;
use starling_bulk::backup::{self, Backup, BackupOptions, Header, Summary};
use starling_text::to_line;
use starling_transport::validity::format_utc;

use crate::args::connection::ConnectionArgs;
use crate::args::local_path::local_path;
use crate::failure::{CommandResult, Failure};
use crate::output::{self, JobProgress};
use crate::requests::session::Session;

/// Back up a running cluster to a directory
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Reads each key from a majority of its replicas and saves all of its concurrent values, so the backup \
contains every write that reached a majority before the backup began. It is not a point-in-time snapshot: \
keys are read at different times. Leases are skipped. Increments use a sloppy quorum by default, so a \
backup can miss those that were made while replicas were unreachable, until their hints are delivered.

The first backup in a directory is full, the next 29 are incremental, and then the cycle repeats. An \
incremental backup still reads every key, but stores only the changes. A backup that fails or is killed \
does not affect earlier ones.

Examples:
  starling backup ./backups --lab ./lab
  starling backup ./users --prefix user: --full --lab ./lab
  starling backup ./backups --check")]
pub(crate) struct BackupArgs {
    /// Backup directory; created if it does not exist
    #[arg(value_parser = local_path())]
    dir: PathBuf,
    /// Back up only keys with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Take a full backup, which does not depend on earlier ones
    #[arg(long)]
    full: bool,
    /// List the existing backups and verify their checksums, instead of taking one
    #[arg(long, alias = "list", alias = "verify", conflicts_with_all = ["full", "prefix"])]
    check: bool,
    /// How long to keep retrying when keys cannot be read
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = starling_text::parse_wait)]
    patience: Duration,
    /// Print one JSON object per backup
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Serialize)]
struct BackupJson {
    number: u32,
    file: String,
    cluster: String,
    prefix: String,
    full: bool,
    started_ms: u64,
    keys: u64,
    records: u64,
    bytes: u64,
}

impl BackupArgs {
    pub(crate) fn run(self) -> CommandResult {
        if self.check {
            return self.check();
        }
        let session = Session::connect(&self.connection)?;
        let options = BackupOptions {
            dir: self.dir.clone(),
            prefix: self.prefix.clone(),
            full: self.full,
            patience: self.patience,
        };
        let backup = options.run(session.client(), &JobProgress::spinner_or_log())?;
        self.show(&backup);
        Ok(())
    }

    fn check(&self) -> CommandResult {
        let (progress, mut result) = (JobProgress::spinner_or_log(), Ok(()));
        backup::check(&self.dir, &progress, |checked| {
            progress.suspend(|| match checked {
                Ok(backup) => self.show(&backup),
                Err(error) => {
                    Failure::from(error).report();
                    result = Err(Failure::AlreadyReported);
                }
            })
        })?;
        result
    }

    fn show(&self, backup: &Backup) {
        let (number, Backup { path, header, .. }) = (backup.number, backup);
        let Summary { keys, records, .. } = backup.summary;
        let (full, started_ms) = (header.base.is_none(), header.started_ms);
        let bytes = path.metadata().map_or(0, |about| about.len());
        if self.json {
            let (file, Header { cluster, prefix, .. }) = (path.display().to_string(), header.clone());
            return output::line(&to_line(&BackupJson {
                number,
                file,
                cluster,
                prefix,
                full,
                started_ms,
                keys,
                records,
                bytes,
            }));
        }
        let kind = if full { "full".to_owned() } else { format!("incremental, {records} changed") };
        output::line(&format!("{}: {keys} keys; {kind}, {}", title(number, header), HumanBytes(bytes)));
    }
}

pub(super) fn title(number: u32, header: &Header) -> String {
    let part = if header.prefix.is_empty() { String::new() } else { format!(", prefix {:?}", header.prefix) };
    format!("backup {number} of {}{part}", format_utc((header.started_ms / 1_000) as i64))
}
