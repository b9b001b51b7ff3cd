//! `starling restore`.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use starling_bulk::backup::{RestoreOptions, Restored, Verdict};
use starling_text::to_line;

use super::backup::title;
use crate::args::connection::ConnectionArgs;
use crate::args::local_path::local_path;
use crate::failure::{CommandResult, Failure};
use crate::output::{self, JobProgress};
use crate::requests::session::Session;

/// Restore a backup into this cluster, or another of any size
#[derive(Debug, clap::Args)]
#[command(after_help = "\
The backup is verified before anything is written. By default, only keys that are missing from the cluster \
are restored. Keys whose values differ from the backup are left alone, and the exit code is then 1. No \
option creates, changes or releases a lease.

To finish an interrupted restore, run the same command again. A key with over 1 MiB of concurrent values \
takes several writes; if it then differs from the backup, add --overwrite.

Examples:
  starling restore ./backups --lab ./lab
  starling restore ./backups --number 3 --prefix user: --overwrite --lab ./lab

  # Compare the cluster with the backup
  starling restore ./backups --dry-run --lab ./lab

  # Make the cluster match the backup exactly
  starling restore ./backups --overwrite --prune --lab ./lab")]
pub(crate) struct RestoreArgs {
    /// Backup directory
    #[arg(value_parser = local_path())]
    dir: PathBuf,
    /// Number of the backup to restore [default: the newest]
    #[arg(long)]
    number: Option<u32>,
    /// Restore only keys with this prefix
    #[arg(long, default_value = "", hide_default_value = true)]
    prefix: String,
    /// Replace values that differ from the backup
    #[arg(long)]
    overwrite: bool,
    /// Delete keys that are not in the backup
    #[arg(long)]
    prune: bool,
    /// Allow --prune even though the backup was taken from a different cluster
    #[arg(long)]
    other_cluster: bool,
    /// Report what would be done, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// How long to keep retrying when a key cannot be read or written
    #[arg(long, value_name = "TIME", default_value = "60s", value_parser = starling_text::parse_wait)]
    patience: Duration,
    /// Print the counts as one JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// The JSON field name and the display text of each verdict.
const NAMES: [(Verdict, &str, &str); 9] = [
    (Verdict::Equal, "equal", "equal"),
    (Verdict::Added, "added", "added"),
    (Verdict::Overwritten, "overwritten", "overwritten"),
    (Verdict::Differing, "differing", "with different values (--overwrite replaces them)"),
    (Verdict::Deleted, "deleted", "deleted"),
    (Verdict::Extra, "extra", "only in the cluster (--prune deletes them)"),
    (Verdict::Expired, "expired", "expired"),
    (Verdict::Lease, "leases", "skipped as leases"),
    (Verdict::Refused, "refused", "refused"),
];

impl RestoreArgs {
    pub(crate) fn run(self) -> CommandResult {
        let options = RestoreOptions {
            dir: self.dir.clone(),
            number: self.number,
            prefix: self.prefix.clone(),
            overwrite: self.overwrite,
            prune: self.prune,
            other_cluster: self.other_cluster,
            dry_run: self.dry_run,
            patience: self.patience,
        };
        let mut session = None;
        let connect = || Session::connect(&self.connection).map(|new| session.insert(new).client().clone());
        let restored = options.run(connect, &JobProgress::spinner_or_log())?;
        self.show(&restored);
        match restored.count(Verdict::Differing) + restored.count(Verdict::Refused) {
            0 => Ok(()),
            _ => Err(Failure::AlreadyReported),
        }
    }

    fn show(&self, restored: &Restored) {
        if self.json {
            return output::line(&to_line(&BTreeMap::from(
                NAMES.map(|(verdict, name, _)| (name, restored.count(verdict))),
            )));
        }
        let named =
            NAMES.iter().filter(|(verdict, ..)| restored.count(*verdict) > 0 || *verdict == Verdict::Equal);
        let parts =
            Vec::from_iter(named.map(|(verdict, _, name)| format!("{} {name}", restored.count(*verdict))));
        let note = if self.dry_run { "; dry run, nothing was changed" } else { "" };
        output::line(&format!("{}: {}{note}", title(restored.number, &restored.header), parts.join(", ")));
    }
}
