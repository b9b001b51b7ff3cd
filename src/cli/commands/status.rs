//! `starling status`: the status of every node and the health of the cluster.

mod health;
mod settings;
mod verdict;
mod zones;

use std::io::IsTerminal;
use std::time::Duration;

use futures_lite::future::block_on;
use serde::Serialize;
use starling_client::{Client, Deadlines};
use starling_core::ring::entry::Name;
use starling_core::wire::access::{AccessAnswer, AccessRequest};
use starling_core::wire::client::{Problem, Status};
use starling_core::wire::count::Count;
use starling_http::json::StatusJson;
use starling_text::{parse_wait, to_line};

use self::health::ClusterHealth;
use self::settings::SettingsReport;
use self::verdict::Verdict;
use crate::args::connection::ConnectionArgs;
use crate::cluster::access::unconfirmed_text;
use crate::cluster::admission::check_settled;
use crate::cluster::copying::CopyProgress;
use crate::cluster::links;
use crate::cluster::replicas::ReplicaStates;
use crate::cluster::ring_change::change_text;
use crate::cluster::status::{Answers, ask_nodes, connector, is_well, state, total};
use crate::cluster::wait::{wait_for_connection, wait_until_caught_up};
use crate::failure::{CommandResult, Failure};
use crate::output::{self, Columns, coloured, duration_text};
use crate::requests::session::Session;

/// Show the status of every node and the health of the cluster
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Queries every member, then summarises the cluster: how many of the 16384 slots have a quorum, how many are \
fully replicated, how much repair work is left, the number of replicas, and which zone failures the cluster would survive. \
The last line is a verdict: healthy, degraded or \
unavailable. The exit code is 0 whatever the verdict; use --wait to fail if the cluster has not caught up. \
With --via, only that node is queried and there is no summary.

Examples:
  starling status --lab ./lab

  # Refresh every second and show repair progress, until Ctrl-C
  starling status --watch --lab ./lab

  # During a rolling restart, wait before restarting the next node
  starling status --wait 5m --lab ./lab

  # CPU time per node, and the verdict alone
  starling status --json --lab ./lab |
      jq 'select(.node) | {node, cpu: .counts.cpu_micros}'
  starling status --json --lab ./lab | jq 'select(.node == null) | .verdict'")]
pub(crate) struct StatusArgs {
    /// Print one JSON object per node, with all of its metrics, and one for the cluster, whose `node` is null
    #[arg(long)]
    json: bool,
    /// Refresh the report every second, or every SECONDS
    #[arg(long, value_name = "SECONDS", num_args = 0..=1, default_missing_value = "1",
        value_parser = clap::value_parser!(u64).range(1..=3_600))]
    watch: Option<u64>,
    /// First wait until all nodes have joined, are ready and have caught up, so that it is safe to stop one. Warns
    /// if the cluster is too small for that. Fails after TIME (10m if omitted)
    #[arg(long, value_name = "TIME", num_args = 0..=1, default_missing_value = "10m", value_parser = parse_wait)]
    wait: Option<Duration>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

impl StatusArgs {
    pub(crate) fn run(self) -> CommandResult {
        let time_left = self.wait.map(|span| wait_for_connection(&self.connection, span)).transpose()?;
        let mut connector = connector(&self.connection)?;
        if let Some(span) = time_left {
            let spinner = output::spinner("");
            wait_until_caught_up(&connector, span, |why| {
                spinner.set_message(crate::output::escape::controls(why).into_owned());
                true
            })
            .map_err(Failure::Failed)?;
            // The members have just answered, so the report must not take a slow one for a dead one.
            connector.options.deadlines.request =
                self.connection.deadline.unwrap_or(Deadlines::default().request);
        }
        let session = Session::open(connector).map_err(Failure::failed)?;
        if self.wait.is_some()
            && let Ok(Err(warning)) =
                check_settled(session.client()).map(|cluster| cluster.tolerance(session.client()))
        {
            eprintln!("warning: {warning}");
        }
        let Some(pause) = self.watch else {
            output::line(&self.report(session.client(), &mut 0));
            return Ok(());
        };
        let mut most = 0;
        loop {
            let text = self.report(session.client(), &mut most);
            // On a terminal, the new report replaces the old one.
            if !self.json && std::io::stdout().is_terminal() {
                output::clear_screen();
            }
            output::line(&text);
            std::thread::sleep(Duration::from_secs(pause));
        }
    }

    /// Queries every node once and returns the report. `most` tracks the peak repair backlog, in records.
    fn report(&self, client: &Client, most: &mut u64) -> String {
        if let Some(via) = &self.connection.via {
            return render(&ask_nodes(client, vec![via.clone()]), self.json);
        }
        let names = client.members().iter().map(|member| member.entry.name.clone()).collect();
        let answers = ask_nodes(client, names);
        let topology = block_on(client.topology()).ok();
        let health = topology.as_ref().and_then(|topology| ClusterHealth::of(topology, &answers));
        let nodes = render(&answers, self.json);
        let (Some(topology), Some(health)) = (&topology, health) else {
            return if self.json { nodes } else { format!("{nodes}\n\n{}", Verdict::without_ring(&answers)) };
        };
        let copying = CopyProgress::of(&answers);
        let health = ClusterHealth { ring_change: change_text(client, &answers), copying, ..health };
        let settings = SettingsReport::ask(client, &answers);
        let unconfirmed = match block_on(client.access(None, AccessRequest::Show)) {
            Ok(AccessAnswer::List(list)) => unconfirmed_text(list.unconfirmed()),
            _ => None,
        };
        let verdict =
            Verdict::of(&ReplicaStates::of(topology, &answers), health.slots, &settings, unconfirmed.clone());
        if self.json {
            return format!(
                "{nodes}\n{}",
                to_line(&ClusterJson { health: health.json(), settings, verdict })
            );
        }
        *most = if health.backlog_keys() == 0 { 0 } else { health.backlog_keys().max(*most) };
        let mut lines =
            vec![nodes, String::new(), health.lines(if self.watch.is_some() { *most } else { 0 })];
        lines.push(health.replicas_line());
        lines.extend(health.zones.line());
        lines.extend(health.zones.warning());
        lines.extend(links::describe(topology, &answers).map(|links| format!("links: {links}")));
        lines.extend(unconfirmed.map(|text| format!("access: {text}")));
        lines.extend(staleness_line(&answers));
        lines.extend(certificates_line(&answers));
        lines.extend(settings.lines());
        lines.push(verdict.to_string());
        lines.join("\n")
    }
}

/// The statuses, as a table or as JSON lines.
pub(crate) fn render(answers: &[(Name, Result<Status, Problem>)], json: bool) -> String {
    if json {
        let lines = answers.iter().map(|(name, answer)| to_line(&StatusJson::of(name, answer)));
        return lines.collect::<Vec<_>>().join("\n");
    }
    let mut columns = Columns::new(&[
        "node",
        "state",
        ">up",
        ">slots",
        ">records",
        ">requests",
        ">memory",
        ">cpu",
        ">clock",
        "address",
    ]);
    // The details of a state go below the table, where they widen no column.
    let mut notes = String::new();
    for (name, answer) in answers {
        let whole = answer.as_ref().map_or_else(|problem| format!("no answer: {problem}"), state);
        let short = whole.split(':').next().unwrap_or_default();
        if short != whole {
            notes += &format!("\n{name}: {}", output::escape::controls(&whole));
        }
        match answer {
            Ok(status) => columns.row([
                name.as_str().into(),
                coloured(short, is_well(status)),
                duration_text(status.uptime_ms).into(),
                status.slots_owned.to_string().into(),
                status.count(Count::Keys).map(|keys| keys.to_string()).unwrap_or_default().into(),
                status.requests.to_string().into(),
                status
                    .count(Count::MemoryBytes)
                    .map(|b| format!("{} MiB", b >> 20))
                    .unwrap_or_default()
                    .into(),
                status.count(Count::CpuMicros).map(|us| duration_text(us / 1_000)).unwrap_or_default().into(),
                format!("{:+} ms", status.clock_offset_ms).into(),
                status.address.map(|address| address.to_string()).unwrap_or_default().into(),
            ]),
            Err(_) => columns.row([name.as_str().into(), coloured(short, false)]),
        }
    }
    if notes.is_empty() { columns.text() } else { format!("{}\n{notes}", columns.text()) }
}

#[derive(Serialize)]
struct ClusterJson<H> {
    #[serde(flatten)]
    health: H,
    #[serde(flatten)]
    settings: SettingsReport,
    #[serde(flatten)]
    verdict: Verdict,
}

/// Lists the nodes whose certificates expire within 30 days, if any.
fn certificates_line(answers: &Answers) -> Option<String> {
    let ending = answers.iter().filter_map(|(name, answer)| {
        let days = days_until_expiry(answer.as_ref().ok()?)?;
        Some(format!("{days} on {name}"))
    });
    let ending = Vec::from_iter(ending).join(", ");
    (!ending.is_empty()).then(|| format!("certificates: days left: {ending}"))
}

/// The days until a node's certificate expires, if fewer than 30.
fn days_until_expiry(status: &Status) -> Option<u64> {
    status.count(Count::CertificateDaysLeft).filter(|days| *days < 30)
}

/// Reports how many sampled `r=one` reads were stale, or `None` if no reads were sampled.
fn staleness_line(answers: &Answers) -> Option<String> {
    let sum = |count| total(answers, count);
    let (compared, stale) = (sum(Count::StalenessReadsCompared), sum(Count::StalenessReadsStale));
    let percent = 100.0 * stale as f64 / compared.max(1) as f64;
    let line =
        format!("staleness: {stale} of {compared} sampled reads with r=one were stale ({percent:.1} %)");
    match sum(Count::StalenessReadsUnanswered) {
        0 => (compared > 0).then_some(line),
        unanswered => Some(format!("{line}; {unanswered} more samples got no majority response")),
    }
}

#[cfg(test)]
mod tests {
    use starling_core::id::{Incarnation, NodeId};
    use starling_core::wire::client::Code;

    use super::*;

    fn answers() -> Vec<(Name, Result<Status, Problem>)> {
        let status = Status {
            node: NodeId(1),
            name: Name::new("n1").unwrap(),
            address: Some(([127, 0, 0, 1], 7_000).into()),
            cluster: None,
            waiting_for: Some("2 more nodes to found a cluster of 3".to_owned()),
            incarnation: Incarnation(2),
            uptime_ms: 65_432,
            slots_owned: 0,
            requests: 0,
            clock_offset_ms: -3,
            counts: vec![("cpu_micros".to_owned(), 1_234_000)],
            dirty: vec![],
            unreachable: vec![],
            down_seconds: [].into(),
        };
        let silent = Problem::new(Code::Timeout, "no answer within 2 s");
        vec![(Name::new("n1").unwrap(), Ok(status)), (Name::new("n2").unwrap(), Err(silent))]
    }

    #[test]
    fn json_has_one_object_per_node_even_if_it_does_not_reply() {
        let json = render(&answers(), true);
        let mut lines = json.lines();
        assert_eq!(
            lines.next().unwrap(),
            r#"{"node":"n1","id":"0000000000000001","address":"127.0.0.1:7000","cluster":null,"serving":false,"waiting_for":"2 more nodes to found a cluster of 3","incarnation":2,"uptime_ms":65432,"slots_owned":0,"requests":0,"clock_offset_ms":-3,"counts":{"cpu_micros":1234000},"error":null}"#
        );
        assert!(
            lines
                .next()
                .unwrap()
                .ends_with(r#""counts":{},"error":{"code":"timeout","message":"no answer within 2 s"}}"#)
        );
    }

    #[test]
    fn table_shows_what_a_node_waits_for() {
        let table = render(&answers(), false);
        assert!(
            table.contains("2 more nodes") && table.contains("1m05s") && table.contains("1.2s"),
            "{table}"
        );
        assert!(table.contains("no answer: no answer within 2 s"));
    }

    #[test]
    fn long_error_widens_no_row() {
        let mut answers = answers();
        let table = |answers: &Answers| render(answers, false).split("\n\n").next().unwrap().to_owned();
        let before = table(&answers);
        answers[1].1 = Err(Problem::new(Code::Timeout, "long ".repeat(50)));
        assert_eq!(table(&answers), before);
    }

    #[test]
    fn table_shows_nodes_that_are_out_of_disk_space() {
        let mut answers = answers();
        let Ok(status) = &mut answers[0].1 else { panic!("n1 should have a status") };
        status.waiting_for = None;
        let mut short = |refuses: u64| {
            let counts = [
                ("disk_free_bytes", 100 << 20),
                ("disk_free_floor_bytes", 512 << 20),
                ("disk_refuses_writes", refuses),
            ];
            status.counts = counts.map(|(name, count)| (name.to_owned(), count)).to_vec();
            (state(status), is_well(status))
        };
        assert_eq!(short(0), ("serving".to_owned(), true));
        let expected = "serving, refuses writes: 100 MiB of disk free, below the minimum of 512 MiB";
        assert_eq!(short(1), (expected.to_owned(), false));
        assert!(render(&answers, false).contains(expected));
    }

    #[test]
    fn durations_are_rounded_for_display() {
        assert_eq!(
            [duration_text(850), duration_text(12_345), duration_text(245_000), duration_text(12_000_000)],
            ["850ms", "12.3s", "4m05s", "3h20m"]
        );
    }
}
