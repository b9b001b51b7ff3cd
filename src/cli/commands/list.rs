//! `starling list`.

use std::io::{IsTerminal, stdout};

use starling_core::wire::client::Level;
use starling_text as text;
use starling_text::request::{Action, Operation, Options};

use crate::args::connection::ConnectionArgs;
use crate::failure::{CommandResult, Failure};
use crate::output::{self, OutputOptions};
use crate::requests::answer::Answer;
use crate::requests::session::Session;

/// The number of keys requested per page.
const PAGE_KEYS: usize = 1_000;

/// List keys in order
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Prints keys to stdout, one per line, in byte order. Every key that exists for the whole listing appears \
exactly once, even while nodes fail, join or leave. With --json, prints one object per page of up to 1,000 \
keys. A consistent listing is one page.

Examples:
  starling list --lab ./lab
  starling list --from 2026-01 --to 2026-02 --values --lab ./lab
  starling list user: --count --lab ./lab
  starling list account: --values --consistent --lab ./lab
  starling list order: --reverse --limit 10 --lab ./lab

  # One page of keys, then the next
  starling list user: --limit 20 --lab ./lab
  starling list user: --after user:20 --limit 20 --lab ./lab")]
pub(crate) struct ListArgs {
    /// List only keys with this prefix [default: all keys]
    #[arg(default_value = "", hide_default_value = true)]
    prefix: String,
    /// Lower bound of the keys (inclusive)
    #[arg(long, value_name = "KEY")]
    from: Option<String>,
    /// Upper bound of the keys (exclusive)
    #[arg(long, value_name = "KEY")]
    to: Option<String>,
    /// Start after this key, usually the last key of the previous page
    #[arg(long, value_name = "KEY")]
    after: Option<String>,
    /// List in descending order
    #[arg(long)]
    reverse: bool,
    /// How many replicas of each slot must reply: one or majority. With one, the listing may be stale
    #[arg(long, value_name = "LEVEL", default_value = "majority", value_parser = text::parse_level)]
    r: Level,
    /// Maximum number of keys to list
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    limit: Option<u64>,
    /// List up to 10,000 keys as they were at one instant
    #[arg(long, conflicts_with_all = ["r", "limit"])]
    consistent: bool,
    /// Print the values too
    #[arg(long)]
    values: bool,
    /// Print only the number of keys
    #[arg(long, conflicts_with_all = ["values", "limit"])]
    count: bool,
    #[command(flatten)]
    shown: OutputOptions,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl ListArgs {
    pub(crate) fn run(self) -> CommandResult {
        let base64 = self.shown.base64;
        let bytes = |text: &String| text::parse_bytes(text, base64).map_err(Failure::Usage);
        let mut operation = Operation {
            action: Action::List,
            key: bytes(&self.prefix)?,
            options: Options {
                from: self.from.as_ref().map(bytes).transpose()?,
                to: self.to.as_ref().map(bytes).transpose()?,
                after: self.after.as_ref().map(bytes).transpose()?,
                reverse: self.reverse,
                r: self.r,
                values: self.values,
                consistent: self.consistent,
                ..Options::default()
            },
        }
        .check_quorum()
        .map_err(Failure::Usage)?;
        let mut session = Session::connect(&self.connection)?;
        let spinner = self.count.then(|| output::spinner("counting"));
        let mut left = self.limit.unwrap_or(u64::MAX);
        let mut count = 0;
        loop {
            operation.options.limit = Some(left.min(PAGE_KEYS as u64) as usize);
            let answer = session.run(&operation, stdout().is_terminal());
            let list = match &answer {
                Answer::Listed(Ok(list)) => list,
                _ => {
                    if self.shown.json {
                        output::line(&answer.json(&operation, session.names(), base64));
                    } else {
                        eprintln!("starling: {}", answer.line(&operation, session.names(), base64));
                    }
                    return Err(Failure::AlreadyReported);
                }
            };
            count += list.keys.len() as u64;
            left -= list.keys.len() as u64;
            if let Some(spinner) = &spinner {
                spinner.set_message(format!("{count} keys so far"));
            } else if self.shown.json {
                output::line(&answer.json(&operation, session.names(), base64));
            } else {
                list.lines(base64).iter().for_each(|line| output::line(line));
            }
            let Some(next) = list.next.clone() else { break };
            if left == 0 {
                if !self.shown.json {
                    match text::word(&next, base64) {
                        Some(next) => eprintln!("more keys follow: --after {next}"),
                        None => eprintln!(
                            "more keys follow, but the last key is not plain text: use --base64 to continue"
                        ),
                    }
                }
                break;
            }
            operation.options.after = Some(next);
        }
        if let Some(spinner) = spinner {
            spinner.finish_and_clear();
            match self.shown.json {
                true => output::line(&format!("{{\"count\":{count}}}")),
                false => output::line(&count.to_string()),
            }
        } else if count == 0 && !self.shown.json {
            eprintln!("no keys");
        }
        Ok(())
    }
}
