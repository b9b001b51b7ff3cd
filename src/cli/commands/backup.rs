//! `starling backup`.

use std::fs::{self, Permissions};
use std::num::NonZeroUsize;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::time::Duration;

use indicatif::HumanBytes;
use serde::Serialize;
use starling_bulk::backup::{self, Backup, BackupOptions, Header, Summary};
use starling_bulk::files;
use starling_core::ring::slot_set::SlotSet;
use starling_text::to_line;
use starling_transport::validity::format_utc;

use crate::args::connection::ConnectionArgs;
use crate::args::local_path::local_path;
use crate::args::scan_level::{ScanLevelArgs, check_complete};
use crate::failure::{CommandResult, Failure};
use crate::output::{self, JobProgress};
use crate::requests::cluster_wait::ClusterWait;
use crate::requests::session::Session;

const PATIENCE: Duration = Duration::from_secs(60);

/// Back up a running cluster to a directory
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Reads each key from a majority of its replicas and saves all of its concurrent values, so the backup \
contains every write that reached a majority before the backup began. It is not a point-in-time snapshot: \
keys are read at different times. But it holds each transaction wholly or not at all. Leases are skipped.

The first backup in a directory is full, the next 29 are incremental, and then the cycle repeats. An \
incremental backup still reads every key, but stores only the changes. A backup that fails or is killed \
does not affect earlier ones. If an earlier file is missing or corrupt, the new backup is full.

--keep verifies all backups after taking the new one, and then deletes whole chains: a full backup with its \
incremental ones. So up to 29 more than N remain. If the disk is too full for the new backup, it first deletes the \
chains that the newest N do not need. Backups of other clusters or prefixes, and files that it cannot open, are never \
deleted.

--r one saves what the surviving nodes have when a majority is gone. Such a backup may be stale, and may hold part of a \
transaction. If some slots cannot be read, it names them and the exit code is 1. No incremental backup builds on it, \
--keep neither counts nor deletes it, and `restore --prune` refuses it.

Examples:
  starling backup ./backups --lab ./lab
  starling backup ./users --prefix user: --full --lab ./lab
  starling backup ./backups --keep 30 --patience 30m --lab ./lab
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
    #[arg(long, conflicts_with_all = ["full", "prefix", "r"])]
    check: bool,
    #[command(flatten)]
    level: ScanLevelArgs,
    /// Delete old backups, but keep at least the newest N [default: keep all]
    #[arg(long, value_name = "N", env = "STARLING_BACKUP_KEEP", hide_env_values = true, value_parser = parse_keep)]
    keep: Option<NonZeroUsize>,
    /// Write the time of the last successful backup to this file, for node_exporter's textfile collector
    #[arg(long, value_name = "FILE", env = "STARLING_BACKUP_METRICS_FILE", hide_env_values = true, value_parser = local_path())]
    metrics_file: Option<PathBuf>,
    /// How long to keep retrying when keys cannot be read. If given, also how long to wait for a cluster that is down or
    /// starting [default: 60s]
    #[arg(long, value_name = "TIME", value_parser = starling_text::parse_wait)]
    patience: Option<Duration>,
    /// Print one JSON object per backup
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub(super) fn parse_keep(text: &str) -> Result<NonZeroUsize, String> {
    text.parse()
        .map_err(|_| "expected a number of backups, at least 1; for a month of nightly ones, 30".to_owned())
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
    r_one: bool,
    unread_slots: SlotSet,
}

impl BackupArgs {
    pub(crate) fn run(self) -> CommandResult {
        if self.check {
            return self.check();
        }
        // The alert must also fire if no backup ever succeeds.
        if self.metrics_file.as_ref().is_some_and(|file| !file.exists()) {
            self.write_metric(0);
        }
        let session = match self.patience {
            Some(limit) => ClusterWait::new(Some(limit)).connect(&self.connection)?,
            None => Session::connect(&self.connection)?,
        };
        let options = BackupOptions {
            dir: self.dir.clone(),
            prefix: self.prefix.clone(),
            full: self.full,
            is_r_one: self.level.is_one(),
            keep: self.keep,
            patience: self.patience.unwrap_or(PATIENCE),
        };
        let backup = options.run(session.client(), &JobProgress::spinner_or_log())?;
        if !backup.header.is_r_one {
            self.write_metric(backup.header.started_ms / 1_000);
        }
        self.show(&backup);
        check_complete("backup", &backup.summary.unread_slots)
    }

    /// A failure is only a warning, because the backup matters more.
    fn write_metric(&self, seconds: u64) {
        let Some(file) = &self.metrics_file else { return };
        let name = "starling_backup_last_success_timestamp_seconds";
        let directory = std::path::absolute(&self.dir).unwrap_or_default().display().to_string();
        let label = directory.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
        let text = format!(
            "# HELP {name} When the last successful backup began, or 0.\n# TYPE {name} gauge\n\
             {name}{{directory=\"{label}\"}} {seconds}\n"
        );
        // The exporter runs as another user.
        let written = files::replace(file, &text)
            .and_then(|()| fs::set_permissions(file, Permissions::from_mode(0o644)));
        if let Err(error) = written {
            eprintln!("warning: cannot write {}: {error}", file.display());
        }
    }

    fn check(&self) -> CommandResult {
        let (progress, mut result) = (JobProgress::spinner_or_log(), Ok(()));
        backup::check(&self.dir, &progress, |checked| {
            progress.suspend(|| match checked {
                Ok(backup) => self.show(&backup),
                Err(error) => {
                    let _ = Failure::from(error).report();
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
                r_one: header.is_r_one,
                unread_slots: backup.summary.unread_slots.clone(),
            }));
        }
        let kind = match backup.summary.unread_slots.len() {
            0 if full => "full".to_owned(),
            0 => format!("incremental, {records} changed"),
            slots => format!("incomplete, {slots} slots unread"),
        };
        output::line(&format!("{}: {keys} keys; {kind}, {}", title(number, header), HumanBytes(bytes)));
    }
}

pub(super) fn title(number: u32, header: &Header) -> String {
    let part = if header.prefix.is_empty() { String::new() } else { format!(", prefix {:?}", header.prefix) };
    let level = if header.is_r_one { ", read with r=one" } else { "" };
    format!("backup {number} of {}{part}{level}", format_utc((header.started_ms / 1_000) as i64))
}
