//! `starling soak`: runs a real cluster under load and fault injection, and checks the client history.

use std::io::IsTerminal;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use serde::Serialize;
use starling_check::invariants;
use starling_core::units;
use starling_lab::soak::Soak;
use starling_lab::soak::bank::{BankCounts, teller};
use starling_lab::soak::counts::Counts;
use starling_lab::soak::event_recorder::EventRecorder;
use starling_lab::soak::evidence::{Evidence, FILE};
use starling_lab::soak::fault::FaultKind;
use starling_lab::soak::options::SoakOptions;
use starling_lab::soak::report::SoakReport;
use starling_sim::check_counts;
use starling_text::to_line;

use super::lab::{TemporaryDirectory, catch_signals};
use crate::args::local_path::local_path;
use crate::failure::{CommandResult, Failure};
use crate::output::{self, Columns};

/// Check a real cluster's client history under load and faults
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Starts real node processes, and runs the simulator's clients on them: plain values, maps, TTLs, \
counters, CAS, leases, watches, listings and bulk inserts. \
Meanwhile it injects faults: it kills nodes (sometimes a majority, and sometimes again during startup), \
stops and pauses them, wipes disks, changes the membership, drops links in one or both directions, and \
delays and drops datagrams.

At the end it heals the cluster, which must then accept writes and serve every key from all of its replicas. \
The simulator's checkers search the history for lost writes, stale reads and other broken guarantees. \
Each violation is printed as a timeline, and the exit code is then 1.

The seed determines the faults and requests, but not their timing, so a run cannot be reproduced exactly. \
Instead, the history is saved if there is a violation or --dir is given. Ctrl-C stops the load and still \
checks the history; a second Ctrl-C exits immediately.

Examples:
  # Five minutes, five nodes, every kind of fault
  starling soak

  # One hour, keeping the history and the node logs in ./soak
  starling soak --minutes 60 --dir ./soak

  # Check that history again
  starling soak --judge ./soak

  # Only SIGKILL, or no faults at all
  starling soak --seed 7 --seconds 30 --faults kill
  starling soak --faults none --clients 32")]
pub(crate) struct SoakArgs {
    /// Seed for the faults and requests [default: random]
    #[arg(long)]
    seed: Option<u64>,
    /// How long to inject faults, in minutes [default: 5]
    #[arg(long, conflicts_with = "seconds")]
    minutes: Option<u64>,
    /// How long to inject faults, in seconds
    #[arg(long, value_parser = units::seconds_within(0..=31_536_000))]
    seconds: Option<u64>,
    /// Number of nodes
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u16).range(1..=50))]
    nodes: u16,
    /// Number of clients for plain values; the other features have their own
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    clients: u32,
    /// Number of keys that those clients share
    #[arg(long, default_value_t = 200, value_parser = clap::value_parser!(u64).range(1..=1_000_000))]
    keys: u64,
    /// Size of each plain value, in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 100, value_parser = units::size_within(0..=1_048_576))]
    value_size: u32,
    /// Kinds of fault to inject: kill, stop, pause, cut, oneway, delay, loss, wipe, members; or none
    /// [default: all]
    #[arg(long, value_name = "KINDS", value_parser = parse_faults)]
    faults: Option<Faults>,
    /// Also send Redis commands through three gateways, and check that they are linearizable
    #[arg(long)]
    redis: bool,
    /// Also run a bank, whose clients are killed during their transactions, and check the total of every consistent read
    /// and restored backup
    #[arg(long)]
    bank: bool,
    /// Run as one of the bank's clients, on the lab in this directory
    #[arg(long, value_name = "DIR", hide = true)]
    teller: Option<PathBuf>,
    /// Directory for the cluster; the history and node logs are kept there
    #[arg(long, value_name = "DIR", value_parser = local_path())]
    dir: Option<PathBuf>,
    /// Check the history saved in this directory again, instead of running a soak
    #[arg(long, value_name = "DIR", conflicts_with_all = ["seed", "minutes", "seconds", "faults", "redis", "bank", "dir"])]
    judge: Option<PathBuf>,
    /// Print JSON: one object for the run's options, and one for its result
    #[arg(long)]
    json: bool,
}

/// The value of `--faults`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Faults(Vec<FaultKind>);

fn parse_faults(text: &str) -> Result<Faults, String> {
    if text == "none" {
        return Ok(Faults(Vec::new()));
    }
    let mut kinds = text.split(',').map(str::parse).collect::<Result<Vec<FaultKind>, _>>()?;
    kinds.sort_unstable();
    kinds.dedup();
    Ok(Faults(kinds))
}

impl SoakArgs {
    pub(crate) fn run(self) -> CommandResult {
        if let Some(dir) = &self.judge {
            return self.check_again(dir);
        }
        let options = self.options()?;
        if let Some(dir) = &self.teller {
            return teller::run(dir, options.seed).map_err(Failure::failed);
        }
        self.announce(&options);
        crate::private::set_umask();
        let mut temporary = None;
        let dir = match &self.dir {
            Some(dir) => dir.clone(),
            None => temporary.insert(TemporaryDirectory::new("starling-soak")?).path().to_owned(),
        };
        let stop = catch_signals()?;
        let spinner = output::spinner("starting");
        let soak = Soak::start(options, &dir, &mut |message| spinner.set_message(message.to_owned()));
        spinner.finish_and_clear();
        let soak = soak.map_err(Failure::failed)?;
        let watch = Watch::begin(soak.recorder(), soak.options().duration);
        let report = soak.run(&stop);
        watch.end();

        let is_kept = self.dir.is_some() || !report.is_ok();
        if is_kept {
            let saved = report.evidence.save(&dir);
            saved.map_err(|error| Failure::Failed(format!("{}: {error}", dir.display())))?;
            if let Some(temporary) = temporary {
                temporary.keep();
            }
        } else {
            // Clean up before printing, because the process exits on the spot if stdout is closed.
            drop(temporary);
        }
        self.print_report(&report, is_kept.then_some(dir.as_path()));
        if report.is_ok() { Ok(()) } else { Err(Failure::AlreadyReported) }
    }

    fn options(&self) -> Result<SoakOptions, Failure> {
        let seed = match self.seed {
            Some(seed) => seed,
            // Only 32 bits, so that the seed is easy to copy.
            None => u64::from(getrandom::u32().map_err(Failure::failed)?),
        };
        let mut options = SoakOptions::new(seed);
        let seconds = self.seconds.or(self.minutes.map(|minutes| minutes.saturating_mul(60)));
        if let Some(seconds) = seconds {
            options.duration = Duration::from_secs(seconds);
        }
        (options.nodes, options.clients, options.keys) = (self.nodes, self.clients, self.keys);
        options.value_size = self.value_size as usize;
        (options.redis, options.bank) = (self.redis, self.bank);
        if let Some(Faults(kinds)) = &self.faults {
            options.faults.clone_from(kinds);
        }
        Ok(options)
    }

    fn announce(&self, options: &SoakOptions) {
        output::line(&if self.json {
            to_line(&RunJson { event: "run", command: options.to_string(), seed: options.seed })
        } else {
            options.to_string()
        });
    }

    fn print_report(&self, report: &SoakReport, kept: Option<&Path>) {
        if self.json {
            output::line(&to_line(&ResultJson::of(report, kept)));
            return;
        }
        output::line(&summary(report));
        for remark in &report.nemesis_report.remarks {
            output::line(&format!("note: {remark}"));
        }
        for timeline in report.timelines() {
            output::line(&format!("\n{timeline}"));
        }
        if let Some(dir) = kept {
            let dir = dir.display();
            output::line(&format!(
                "saved the history in {dir}/{}, and the node logs in {dir}/n1/log and so on",
                FILE
            ));
        }
        if !report.is_ok() {
            eprintln!("starling: {} violations", report.violations.len());
        }
    }

    fn check_again(&self, dir: &Path) -> CommandResult {
        let failed = |error| Failure::Failed(format!("{}: {error}", dir.display()));
        let report = SoakReport::again(Evidence::load(dir).map_err(failed)?);
        if self.json {
            output::line(&to_line(&ResultJson::of(&report, Some(dir))));
        } else {
            output::line(&report.evidence.options);
            let operations = report.evidence.history.operations.len();
            let violations = report.violations.len();
            output::line(&format!("{operations} operations, {violations} violations"));
            for timeline in report.timelines() {
                output::line(&format!("\n{timeline}"));
            }
        }
        if report.is_ok() { Ok(()) } else { Err(Failure::AlreadyReported) }
    }
}

fn summary(report: &SoakReport) -> String {
    let SoakReport { counts, nemesis_report, gaps, evidence, loaded, .. } = report;
    let share = |count: u64| format!("{:.1}%", 100.0 * count as f64 / counts.operations().max(1) as f64);
    let mut operations = Columns::new(&["operations", ">count", ">share"]);
    for (name, count) in [
        ("writes committed", counts.committed),
        ("writes of unknown outcome", counts.unknown),
        ("writes not applied", counts.not_applied),
        ("reads answered", counts.answered),
        ("reads unavailable", counts.unavailable),
        ("all", counts.operations()),
    ] {
        operations.row([name.to_owned(), count.to_string(), share(count)]);
    }
    let mut faults = Columns::new(&["faults", ">count"]);
    for (kind, count) in &nemesis_report.faults.by_kind {
        faults.row([kind.name().to_owned(), count.to_string()]);
    }
    faults.row([
        "killed again while starting".to_owned(),
        nemesis_report.faults.killed_while_starting.to_string(),
    ]);
    faults.row(["no majority left".to_owned(), nemesis_report.faults.majorities_lost.to_string()]);
    let mut rest = Columns::new(&["seen by clients", ""]);
    let seconds = loaded.as_secs_f64().max(0.001);
    rest.row([
        "under load".to_owned(),
        format!("{loaded:.0?}, {:.0} operations/s", counts.operations() as f64 / seconds),
    ]);
    rest.row(["longest gap between successes".to_owned(), format!("{:.1?}", gaps.of_all)]);
    rest.row(["longest gap for a single client".to_owned(), format!("{:.1?}", gaps.of_one)]);
    rest.row([
        "keys read from all replicas at the end".to_owned(),
        evidence.history.final_reads.len().to_string(),
    ]);
    if let Some(Counts { committed, unknown, not_applied, answered, unavailable }) =
        Counts::of_redis(&evidence.redis)
    {
        let (succeeded, failed) = (committed + answered, not_applied + unavailable);
        rest.row([
            "Redis commands".to_owned(),
            format!("{succeeded} succeeded, {unknown} unknown, {failed} failed"),
        ]);
    }
    if let Some(BankCounts { transfers, killed_clients, reads, backups }) = report.bank {
        rest.row(["bank transfers".to_owned(), format!("{transfers}, with {killed_clients} clients killed")]);
        rest.row([
            "bank totals checked".to_owned(),
            format!("{reads} consistent reads, {backups} restored backups"),
        ]);
    }
    let mut checked = Columns::new(&["checked", ">count", ""]);
    for (invariant, count, unit) in check_counts::of_history(&evidence.history) {
        checked.row([invariant.name().to_owned(), count.to_string(), unit.to_owned()]);
    }
    let result = match report.violations.len() {
        0 => "no violations".to_owned(),
        1 => "1 VIOLATION".to_owned(),
        many => format!("{many} VIOLATIONS"),
    };
    format!("{}\n\n{}\n\n{}\n\n{}\n\n{result}", operations.text(), faults.text(), rest.text(), checked.text())
}

/// A thread that shows progress on a terminal.
struct Watch {
    over: Arc<AtomicBool>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Watch {
    fn begin(recorder: &Arc<EventRecorder>, duration: Duration) -> Watch {
        let over = Arc::new(AtomicBool::new(false));
        if !std::io::stderr().is_terminal() {
            return Watch { over, thread: None };
        }
        let (recorder, is_over) = (Arc::clone(recorder), Arc::clone(&over));
        let show = move || {
            let bar = output::time_bar(duration);
            let started = Instant::now();
            let (mut before, mut since) = (Counts::default(), Instant::now());
            let mut rate = 0;
            while !is_over.load(Ordering::Relaxed) {
                let counts = recorder.counts();
                if since.elapsed() >= Duration::from_secs(1) {
                    let more = counts.operations() - before.operations();
                    rate = (more as f64 / since.elapsed().as_secs_f64()) as u64;
                    (before, since) = (counts, Instant::now());
                }
                bar.set_position(started.elapsed().min(duration).as_secs());
                let Counts { committed, unknown, not_applied, unavailable, .. } = counts;
                let failed = not_applied + unavailable;
                let now = recorder.status();
                bar.set_message(format!(
                    "{rate}/s  {committed} committed, {unknown} unknown, {failed} failed  {now}"
                ));
                std::thread::sleep(Duration::from_millis(200));
            }
            bar.finish_and_clear();
        };
        Watch { over, thread: Some(std::thread::spawn(show)) }
    }

    fn end(self) {
        self.over.store(true, Ordering::Relaxed);
        if let Some(thread) = self.thread {
            // The thread only draws: nothing is lost if it panicked.
            let _ = thread.join();
        }
    }
}

#[derive(Serialize)]
struct RunJson {
    event: &'static str,
    command: String,
    seed: u64,
}

#[derive(Serialize)]
struct ResultJson {
    event: &'static str,
    ok: bool,
    seconds: f64,
    operations: Counts,
    #[serde(skip_serializing_if = "Option::is_none")]
    redis_commands: Option<Counts>,
    #[serde(skip_serializing_if = "Option::is_none")]
    bank: Option<BankCounts>,
    faults: std::collections::BTreeMap<&'static str, u64>,
    killed_while_starting: u64,
    majorities_lost: u64,
    longest_without_success_ms: u64,
    longest_of_one_client_ms: u64,
    keys_read_at_the_end: usize,
    judged: Vec<&'static str>,
    /// The number of items that each checker examined, with the same keys as in `starling sim`.
    checked: std::collections::BTreeMap<String, u64>,
    remarks: Vec<String>,
    violations: Vec<ViolationJson>,
    evidence: Option<String>,
}

#[derive(Serialize)]
struct ViolationJson {
    invariant: u8,
    name: &'static str,
    key: Option<String>,
    evidence: String,
    story: Vec<String>,
}

impl ResultJson {
    fn of(report: &SoakReport, kept: Option<&Path>) -> ResultJson {
        let violation = |timeline: starling_lab::soak::violation_timeline::ViolationTimeline| ViolationJson {
            invariant: timeline.violation.invariant.number(),
            name: timeline.violation.invariant.json_name(),
            key: timeline.violation.key.as_ref().map(|key| String::from_utf8_lossy(key).into_owned()),
            evidence: timeline.violation.evidence.clone(),
            story: timeline.lines.iter().map(ToString::to_string).collect(),
        };
        let millis = |span: Duration| u64::try_from(span.as_millis()).unwrap_or(u64::MAX);
        ResultJson {
            event: "result",
            ok: report.is_ok(),
            seconds: report.loaded.as_secs_f64(),
            operations: report.counts,
            redis_commands: Counts::of_redis(&report.evidence.redis),
            bank: report.bank,
            faults: report
                .nemesis_report
                .faults
                .by_kind
                .iter()
                .map(|(kind, count)| (kind.name(), *count))
                .collect(),
            killed_while_starting: report.nemesis_report.faults.killed_while_starting,
            majorities_lost: report.nemesis_report.faults.majorities_lost,
            longest_without_success_ms: millis(report.gaps.of_all),
            longest_of_one_client_ms: millis(report.gaps.of_one),
            keys_read_at_the_end: report.evidence.history.final_reads.len(),
            judged: invariants::CHECKERS.iter().map(|(invariant, _)| invariant.json_name()).collect(),
            checked: check_counts::of_history(&report.evidence.history)
                .into_iter()
                .map(|(invariant, count, _)| {
                    (format!("{} {}", invariant.number(), invariant.json_name()), count)
                })
                .collect(),
            remarks: report.nemesis_report.remarks.clone(),
            violations: report.timelines().into_iter().map(violation).collect(),
            evidence: kept.map(|dir| dir.display().to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::{Cli, Command};

    fn parse(line: &str) -> Result<SoakArgs, clap::Error> {
        Cli::try_parse_from(line.split(' ')).map(|cli| match cli.command {
            Command::Soak(args) => *args,
            other => panic!("{other:?}"),
        })
    }

    #[test]
    fn printed_command_reproduces_the_options() {
        for line in [
            "starling soak --seed 9 --seconds 30 --nodes 3 --clients 2 --keys 5 --value-size 0 --faults kill,cut",
            "starling soak --seed 1 --seconds 300 --nodes 5 --clients 8 --keys 200 --value-size 100 --faults none --bank",
        ] {
            assert_eq!(parse(line).unwrap().options().unwrap().to_string(), line);
        }
        let options = parse("starling soak --minutes 2").unwrap().options().unwrap();
        assert_eq!(
            options,
            SoakOptions { duration: Duration::from_secs(120), ..SoakOptions::new(options.seed) }
        );
    }

    #[test]
    fn invalid_options_are_refused() {
        for line in [
            "starling soak --faults fire",
            "starling soak --nodes 0",
            "starling soak --seconds 1 --minutes 1",
            "starling soak --judge a --dir b",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
