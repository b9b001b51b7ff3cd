//! `starling delete --prefix` and `--all`: counts the keys, asks for confirmation, and deletes them with a progress display.

use std::io::{IsTerminal, Write, stderr, stdin};

use bytes::Bytes;
use futures_lite::future::block_on;
use serde::Serialize;
use starling_client::{Code, DeletePrefix, Level, Problem};
use starling_http::json::ErrorJson;
use starling_text::{self as text, to_line};

use crate::args::connection::ConnectionArgs;
use crate::failure::{CommandResult, Failure};
use crate::output::{self, OutputOptions};
use crate::requests::session::Session;

/// The number of keys deleted between progress updates.
const STEP_KEYS: u64 = 10_000;

/// Selects many keys to delete.
#[derive(Debug, clap::Args)]
#[group(skip)]
pub(super) struct PrefixArgs {
    /// Delete every key that begins with this prefix
    #[arg(long, group = "target", conflicts_with_all = ["context", "condition", "sloppy"])]
    prefix: Option<String>,
    /// Delete every key in the cluster
    #[arg(long, group = "target", conflicts_with_all = ["context", "condition", "sloppy"])]
    all: bool,
    /// With --prefix or --all: do not ask for confirmation
    #[arg(long, conflicts_with = "name")]
    yes: bool,
    /// With --prefix or --all: only count the keys
    #[arg(long, conflicts_with = "name")]
    dry_run: bool,
}

#[derive(Default, Serialize)]
struct Totals {
    deleted: u64,
    leases_kept: u64,
    /// Deletes whose outcome is unknown.
    unknown: u64,
    error: Option<ErrorJson>,
}

impl PrefixArgs {
    pub(super) fn run(&self, connection: &ConnectionArgs, shown: OutputOptions, w: Level) -> CommandResult {
        let prefix = self.prefix(shown.base64)?;
        let scope = match self.all {
            true => "in the cluster".to_owned(),
            false => format!("with the prefix {}", text::shown(&prefix, shown.base64)),
        };
        let failed =
            |problem: Problem| report(Totals { error: Some((&problem).into()), ..Totals::default() }, shown);
        let session = match Session::connect(connection) {
            Err(Failure::Failed(message)) => return failed(Problem::new(Code::Connection, message)),
            session => session?,
        };
        let deletion = session.client().delete_prefix(prefix).allow_empty_prefix().w(w);
        if self.yes && !self.dry_run {
            return report(delete(&deletion, None), shown);
        }
        let spinner = output::spinner("counting keys");
        let count = block_on(deletion.count());
        spinner.finish_and_clear();
        let count = match count {
            Ok(count) => count,
            Err(error) => return failed(error.problem),
        };
        let matching = format!("{} {scope}", keys(count));
        if self.dry_run {
            let json = format!("{{\"count\":{count}}}");
            output::line(&if shown.json {
                json
            } else {
                format!("{matching}; dry run, nothing was deleted")
            });
            return Ok(());
        }
        if count == 0 {
            return report(Totals::default(), shown);
        }
        match confirm(&matching) {
            Ok(()) => report(delete(&deletion, Some(count)), shown),
            Err(message) => failed(Problem::new(Code::BadRequest, message)),
        }
    }

    fn prefix(&self, base64: bool) -> Result<Bytes, Failure> {
        let prefix =
            text::parse_bytes(self.prefix.as_deref().unwrap_or_default(), base64).map_err(Failure::Usage)?;
        // An empty prefix most likely comes from an unset shell variable.
        if prefix.is_empty() && !self.all {
            return Err(Failure::Usage("the prefix is empty; to delete every key, use --all".to_owned()));
        }
        Ok(prefix)
    }
}

fn confirm(matching: &str) -> Result<(), String> {
    if !stdin().is_terminal() {
        return Err(format!("found {matching}, and there is no terminal to ask for confirmation: add --yes"));
    }
    let _ = write!(stderr(), "Delete {matching}? This cannot be undone. [y/N] ");
    let mut answer = String::new();
    let _ = stdin().read_line(&mut answer);
    match answer.trim().to_ascii_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err("not confirmed".to_owned()),
    }
}

fn delete(deletion: &DeletePrefix, count: Option<u64>) -> Totals {
    let spinner = output::spinner("deleting keys");
    let of_count = count.map(|count| format!(" of {count}")).unwrap_or_default();
    let (mut totals, mut next) = (Totals::default(), Some(Bytes::new()));
    while let Some(after) = next.take() {
        match block_on(deletion.clone().after(after).limit(STEP_KEYS).into_future()) {
            Ok(step) => {
                totals.deleted += step.deleted;
                totals.leases_kept += step.leases_kept;
                next = step.next;
            }
            Err(error) => {
                totals.deleted += error.deleted;
                totals.unknown = error.unknown;
                totals.error = Some((&error.problem).into());
            }
        }
        spinner.set_message(format!("deleted {}{of_count} keys", totals.deleted));
    }
    spinner.finish_and_clear();
    totals
}

fn report(totals: Totals, shown: OutputOptions) -> CommandResult {
    let mut summary = format!("deleted {}", keys(totals.deleted));
    if totals.unknown > 0 {
        summary += &format!(" and possibly {} more", totals.unknown);
    }
    if totals.leases_kept > 0 {
        summary += &format!("; kept {} in use as a lease", keys(totals.leases_kept));
    }
    if shown.json {
        output::line(&to_line(&totals));
    } else if totals.error.is_none() {
        output::line(&summary);
    }
    let Some(ErrorJson { message, .. }) = totals.error else { return Ok(()) };
    Err(Failure::Failed(match totals.deleted + totals.unknown {
        0 => format!("nothing was deleted: {message}"),
        _ => format!("{summary}, then stopped: {message}. Run the command again to delete the rest"),
    }))
}

fn keys(count: u64) -> String {
    format!("{count} {}", if count == 1 { "key" } else { "keys" })
}
