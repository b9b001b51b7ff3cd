//! `starling top`: why a cluster is slow, who is using it, and what fills its disks.

mod disk_usage;
mod report;
mod screen;
mod tables;

use std::io::{IsTerminal, stdin, stdout};
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use starling_client::{Client, Name, Role};
use starling_core::wire::activity::ActivityRequest;
use starling_text::to_line;

use self::disk_usage::DiskUsage;
use self::report::{Report, Snapshot};
use crate::args::connection::ConnectionArgs;
use crate::cluster::status::connector;
use crate::failure::{CommandResult, Failure};
use crate::output;
use crate::output::node_names::natural_order;
use crate::requests::session::Session;

const INTERVAL: Duration = Duration::from_secs(2);

/// The most rows that a report has in each table, except that of the nodes.
const ROWS_MAX: usize = 10;

/// Show latency, clients, hot keys and disk use, live
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Refreshes every two seconds. The arrow keys scroll, and q quits. Without a terminal, it prints one report \
after another. Values are never shown, and key names only to an admin.

Latency is measured on the nodes, and a request is slow from 100 ms on. `sync` is the time to write and sync \
the log. Requests are `rejected` when a node is overloaded. Hot keys and disk use are estimated from samples. \
Disk use counts one replica of each key, and includes deleted and expired keys until they are \
garbage-collected.

Examples:
  starling top --lab ./lab
  starling top --once --json --lab ./lab | jq '.clients[0]'")]
pub(crate) struct TopArgs {
    /// Print one report, which takes two seconds, and exit
    #[arg(long)]
    once: bool,
    /// Print each report as one line of JSON
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl TopArgs {
    pub(crate) fn run(self) -> CommandResult {
        let session = Session::open(connector(&self.connection)?).map_err(Failure::failed)?;
        let reports = reports(session);
        let has_terminal =
            stdin().is_terminal() && stdout().is_terminal() && std::env::var("TERM").as_deref() != Ok("dumb");
        if has_terminal && !self.once && !self.json {
            return screen::show(reports)
                .map_err(|error| Failure::Failed(format!("cannot use the terminal: {error}")));
        }
        for report in reports {
            output::line(&if self.json {
                to_line(&report)
            } else {
                tables::render(&report, ROWS_MAX, usize::MAX) + "\n"
            });
            if self.once {
                let has_answer = report.nodes.iter().any(|node| node.error.is_none());
                return has_answer
                    .then_some(())
                    .ok_or_else(|| Failure::failed("no node has reported its activity"));
            }
        }
        Ok(())
    }
}

fn reports(session: Session) -> impl Iterator<Item = Report> {
    let shows_keys = session.connector().options.credentials.identity().role() == Role::Admin;
    let (mut disk_usage, mut previous) = (DiskUsage::default(), None);
    let mut due = Instant::now();
    std::iter::repeat_with(move || {
        std::thread::sleep(due.saturating_duration_since(Instant::now()));
        due = Instant::now() + INTERVAL;
        let snapshot = ask_nodes(session.client(), session.connector().options.via.as_ref());
        if shows_keys {
            disk_usage.update(session.client(), &snapshot);
        }
        let report =
            previous.as_ref().map(|previous| Report::between(previous, &snapshot, &disk_usage, shows_keys));
        previous = Some(snapshot);
        report
    })
    .flatten()
}

fn ask_nodes(client: &Client, only: Option<&Name>) -> Snapshot {
    let members = client.members().into_iter().map(|member| member.entry.name);
    let mut names = only.map_or_else(|| members.collect(), |name| vec![name.clone()]);
    names.sort_by_key(|name| natural_order(name.as_str()));
    let replies =
        block_on(client.batch(names.iter().map(|name| client.activity(name, ActivityRequest::default()))));
    names.into_iter().zip(replies.into_iter().map(|reply| reply.map_err(|error| error.to_string()))).collect()
}

/// A key on one line, with control characters and invalid UTF-8 escaped.
fn key_text(key: &[u8]) -> String {
    key.utf8_chunks()
        .map(|chunk| format!("{}{}", chunk.valid().escape_debug(), chunk.invalid().escape_ascii()))
        .collect()
}
