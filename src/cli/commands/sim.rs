//! `starling sim`: simulates whole clusters in virtual time and checks their invariants.

mod plot;
mod progress;
mod scale;
mod summary;
mod workers;

use std::collections::BTreeSet;
use std::ops::ControlFlow;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use starling_check::invariants::Invariant;
use starling_core::ring::replicas::Replicas;
use starling_core::units::{self, Bare};
use starling_sim::campaign::Totals;
use starling_sim::faults::{FAULT_KINDS, FaultKind};
use starling_sim::shrink::{self, Shrunk};
use starling_sim::{Options, Recording, Report};
use starling_text::to_line;

use crate::args::local_path::{self, local_path};
use crate::failure::{CommandResult, Failure};
use progress::Progress;
use summary::{Pace, ReportJson};
use workers::CampaignEvent;

/// Run deterministic simulations and check their invariants
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Runs whole clusters in virtual time. The seed determines everything: faults, timing and operations. The \
same seed gives the same trace hash on every machine.

If a run violates an invariant, the simulator shrinks it to a smaller run that fails in the same way, \
prints the timeline of that run and the command that reproduces it, and exits with code 1.

Examples:
  starling sim --seed 7
  starling sim --seed 1 --count 10000
  starling sim --seed 1 --count 10000 --short
  starling sim --seed 1 --count 500 --faults crash,partition --stop-after 1
  starling sim --seed 7 --trace faults
  starling sim --seed 7 --trace key=k3
  starling sim --seed 7 --trace run7.txt
  starling sim --scale 10,100 --plot scale.svg
  starling sim --scenario tests/scenarios/split_brain.scenario")]
pub(crate) struct SimArgs {
    /// First seed to run
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Number of seeds to run
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..))]
    count: u64,
    /// Run short seeds: small clusters with 15 s of dense faults, each aimed at some rare branches
    #[arg(long, conflicts_with_all = ["scenario", "scale"])]
    short: bool,
    /// Number of seeds to run in parallel [default: one per core]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1024))]
    jobs: Option<u16>,
    /// Number of nodes [default: chosen by the seed]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    nodes: Option<u16>,
    /// Number of zones [default: chosen by the seed; 3 with --scale]
    #[arg(long, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    zones: Option<u16>,
    /// Number of clients [default: chosen by the seed]
    #[arg(long)]
    clients: Option<u32>,
    /// Number of keys [default: chosen by the seed]
    #[arg(long)]
    keys: Option<u32>,
    /// Operations per second, across all clients [default: chosen by the seed]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    rate: Option<u32>,
    /// Replicas per key [default: chosen by the seed]
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..=7))]
    replicas: Option<u8>,
    /// How long to inject faults, in virtual minutes [default: 1]
    #[arg(long, conflicts_with = "seconds")]
    minutes: Option<u64>,
    /// How long to inject faults, in virtual seconds, such as 90 or 2.5
    #[arg(long, value_parser = parse_seconds)]
    seconds: Option<Duration>,
    /// Kinds of fault to inject, such as crash,partition,loss; or none [default: chosen by the seed]
    #[arg(long, value_name = "KINDS", value_parser = parse_kinds)]
    faults: Option<Kinds>,
    /// Inject only the faults with these numbers, as shown in a trace; or none [default: all]
    #[arg(long, value_name = "NUMBERS", value_parser = parse_numbers)]
    only_faults: Option<Numbers>,
    /// Run every seed twice and compare the traces
    #[arg(long)]
    twice: bool,
    /// Count the seeds that pass only because a checker excuses a documented limit
    #[arg(long, conflicts_with_all = ["scenario", "scale"])]
    exemptions: bool,
    /// Run the scenario in this file; the seed still determines IDs, delays and other random choices
    #[arg(long, value_name = "FILE", conflicts_with_all = [
        "count", "jobs", "nodes", "clients", "keys", "rate", "replicas", "minutes", "seconds", "faults", "only_faults",
        "twice", "no_shrink", "stop_after", "zones",
    ])]
    scenario: Option<PathBuf>,
    /// Measure traffic, failure detection and convergence at these cluster sizes, such as 10,100,1000. The
    /// phase with message loss lasts 10 virtual minutes, unless --minutes or --seconds is given
    #[arg(long, value_name = "SIZES", value_delimiter = ',',
        value_parser = clap::value_parser!(u16).range(4..=1_000), conflicts_with_all = [
        "count", "jobs", "nodes", "clients", "keys", "rate", "replicas", "faults", "only_faults", "twice",
        "scenario", "trace", "no_shrink", "stop_after",
    ])]
    scale: Vec<u16>,
    /// Plot the results of --scale in this SVG file
    #[arg(long, value_name = "FILE", requires = "scale", value_parser = local_path())]
    plot: Option<PathBuf>,
    /// Print a trace, where WHAT is faults, all or key=KEY. Pass FILE to write the full trace to a file, or
    /// WHAT:FILE to write a filtered one
    #[arg(long, value_name = "WHAT or FILE", value_parser = parse_trace)]
    trace: Option<Trace>,
    /// Report a failing run as it is, without shrinking it
    #[arg(long)]
    no_shrink: bool,
    /// Stop after this many failing seeds [default: run all seeds]
    #[arg(long, value_name = "FAILURES", value_parser = clap::value_parser!(u64).range(1..))]
    stop_after: Option<u64>,
    /// Print one JSON object per seed, followed by the totals if there are several
    #[arg(long)]
    json: bool,
}

/// The value of `--faults`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Kinds(BTreeSet<FaultKind>);

fn parse_kinds(text: &str) -> Result<Kinds, String> {
    if text == "none" {
        return Ok(Kinds(BTreeSet::new()));
    }
    let kind = |name: &str| {
        FaultKind::of_name(name).ok_or_else(|| {
            let names: Vec<&str> = FAULT_KINDS.iter().map(|(_, name)| *name).collect();
            format!("unknown fault {name:?}; expected none, or any of {}", names.join(","))
        })
    };
    text.split(',').map(kind).collect::<Result<_, _>>().map(Kinds)
}

/// The value of `--only-faults`.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Numbers(BTreeSet<u32>);

fn parse_numbers(text: &str) -> Result<Numbers, String> {
    if text == "none" {
        return Ok(Numbers(BTreeSet::new()));
    }
    let number = |text: &str| {
        text.parse().map_err(|_| format!("{text:?} is not a number; expected none, or a list such as 3,7,9"))
    };
    text.split(',').map(number).collect::<Result<_, _>>().map(Numbers)
}

/// Accepts only whole milliseconds, so that a run ends at the same event on every machine.
fn parse_seconds(text: &str) -> Result<Duration, String> {
    let span = units::span(text, Bare::Seconds)?;
    match span.subsec_nanos() % 1_000_000 {
        0 => Ok(span),
        _ => Err("expected seconds such as 90 or 2.5, with at most three decimal places".to_owned()),
    }
}

/// The value of `--trace`: what to record, and where to write it.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Trace {
    recording: Recording,
    file: Option<PathBuf>,
}

fn parse_trace(text: &str) -> Result<Trace, String> {
    let what = |what: &str| match what.split_once('=') {
        None if what == "faults" => Some(Recording::Faults),
        None if what == "all" => Some(Recording::Everything),
        Some(("key", key)) => Some(Recording::Key(bytes::Bytes::copy_from_slice(key.as_bytes()))),
        _ => None,
    };
    if let Some((before, file)) = text.split_once(':')
        && let Some(recording) = what(before)
        && !file.is_empty()
    {
        return Ok(Trace { recording, file: Some(local_path::check(file.into())?) });
    }
    match what(text) {
        Some(recording) => Ok(Trace { recording, file: None }),
        None if text.is_empty() => Err("expected faults, all, key=KEY or a file name".to_owned()),
        None => Ok(Trace { recording: Recording::Everything, file: Some(local_path::check(text.into())?) }),
    }
}

impl SimArgs {
    pub(crate) fn run(self) -> CommandResult {
        if let Some(script) = &self.scenario {
            let trace = self.trace.map(|trace| (trace.recording, trace.file));
            return super::scenario::simulate(script, self.seed, trace, self.json);
        }
        if !self.scale.is_empty() {
            return scale::run(&self);
        }
        if self.count > 1 && self.trace.as_ref().is_some_and(|trace| trace.file.is_some()) {
            return Err(Failure::Usage("a trace file holds only one seed; omit --count".to_owned()));
        }
        let stop = Arc::new(AtomicBool::new(false));
        // The first Ctrl-C stops the campaign gracefully, and the second exits immediately.
        for signal in [signal_hook::consts::SIGINT, signal_hook::consts::SIGTERM] {
            signal_hook::flag::register_conditional_shutdown(signal, 130, stop.clone())
                .and_then(|_| signal_hook::flag::register(signal, stop.clone()))
                .map_err(Failure::failed)?;
        }
        let jobs = self.jobs.map_or_else(workers::cores, usize::from);
        let first = self.options(self.seed).map_err(Failure::Usage)?;
        let mut campaign = Campaign {
            args: &self,
            stop: &stop,
            progress: Progress::new(self.count),
            totals: Totals::default(),
            reported: BTreeSet::new(),
            again: None,
            trace_error: None,
        };
        if !self.json {
            // Print the command first, in case the run hangs.
            let many = if self.count > 1 { format!(" --count {}", self.count) } else { String::new() };
            campaign.progress.line(&format!("{}{many}", first.command()));
        }
        let seeds = self.seed..self.seed.saturating_add(self.count);
        let options = |seed| {
            let mut options = first.clone();
            options.seed = seed;
            options
        };
        workers::run_all(seeds, jobs, &stop, options, |news| match news {
            CampaignEvent::Ran(simulated) => campaign.progress.ran(simulated),
            CampaignEvent::Next(report) => campaign.take(&report),
            CampaignEvent::Tick => campaign.progress.set_status(""),
        });
        campaign.end()
    }

    /// Parses a single seed, given as a number or as a command line of `starling sim`.
    pub(super) fn parse_seed(line: &str) -> Result<Options, String> {
        use clap::{Args, FromArgMatches};
        let mut arguments = shell_words::split(line).map_err(|_| "unterminated quote")?;
        arguments.drain(..arguments.iter().position(|word| word == "sim").map_or(0, |at| at + 1));
        if arguments.first().is_some_and(|word| !word.starts_with('-')) {
            arguments.insert(0, "--seed".to_owned());
        }
        let command = SimArgs::augment_args(clap::Command::new("starling sim")).no_binary_name(true);
        let args =
            command.try_get_matches_from(arguments).and_then(|matches| SimArgs::from_arg_matches(&matches));
        let args = args.map_err(|error| error.to_string())?;
        if args.count > 1 || args.scenario.is_some() {
            return Err(
                "only one seed is supported here: omit --count, and open scenarios as files".to_owned()
            );
        }
        if !args.scale.is_empty() {
            return Err("only one seed is supported here: omit --scale".to_owned());
        }
        args.options(args.seed)
    }

    fn options(&self, seed: u64) -> Result<Options, String> {
        let mut options = if self.short { Options::short(seed) } else { Options::new(seed) };
        options.nodes = self.nodes;
        options.zones = self.zones;
        options.clients = self.clients;
        options.keys = self.keys;
        options.rate = self.rate;
        let replicas = self.replicas.map(Replicas::new).transpose();
        options.replicas = replicas.map_err(|error| error.to_string())?;
        let minutes = |minutes: u64| Duration::from_secs(minutes.saturating_mul(60));
        if let Some(duration) = self.seconds.or(self.minutes.map(minutes)) {
            options.duration = duration;
        }
        options.faults = self.faults.clone().map(|Kinds(kinds)| kinds);
        options.only_faults = self.only_faults.clone().map(|Numbers(numbers)| numbers);
        options.twice = self.twice;
        options.counts_exemptions = self.exemptions;
        options.recording = self.trace.clone().map(|trace| trace.recording).unwrap_or_default();
        Ok(options)
    }
}

/// A campaign: the simulation of a range of seeds.
struct Campaign<'a> {
    args: &'a SimArgs,
    stop: &'a AtomicBool,
    progress: Progress,
    totals: Totals,
    /// Invariants for which a violation has been reported in full. For later violations of the same
    /// invariant, only a summary and the command are printed.
    reported: BTreeSet<Invariant>,
    /// The command that reproduces the first failure, shrunk if possible.
    again: Option<String>,
    trace_error: Option<Failure>,
}

impl Campaign<'_> {
    /// Handles the next report, in seed order.
    fn take(&mut self, report: &Report) {
        let failures = self.totals.failed.len() as u64;
        if self.args.stop_after.is_some_and(|limit| failures >= limit) {
            return;
        }
        self.totals.add(report);
        let shrunk = report.violations.first().and_then(|violation| {
            self.progress.failed();
            self.reported.insert(violation.invariant).then(|| self.shrink(report)).flatten()
        });
        if self.args.json {
            self.progress
                .line(&to_line(&ReportJson::of(report, shrunk.as_ref().map(|shrunk| &shrunk.report))));
        } else {
            self.print_report(report, shrunk.as_ref());
        }
        if !report.is_ok() {
            let smallest = shrunk.as_ref().map_or(report, |shrunk| &shrunk.report);
            self.again.get_or_insert_with(|| smallest.options.command());
            if self.args.stop_after.is_some_and(|limit| failures + 1 >= limit) {
                self.stop.store(true, Ordering::Relaxed);
            }
        }
        self.write_trace(report);
    }

    /// Searches for a smaller run that violates the same invariant.
    fn shrink(&mut self, report: &Report) -> Option<Shrunk> {
        if self.args.no_shrink {
            return None;
        }
        let (stop, progress, seed) = (self.stop, &mut self.progress, report.options.seed);
        if !self.args.json {
            progress
                .line(&format!("seed {seed} failed; searching for a smaller run that fails in the same way"));
        }
        shrink::shrink(&report.options, shrink::RUNS_MAX, &mut |search| {
            progress.set_status(&format!(
                "seed {seed}: {} after {} runs of {}",
                search.size, search.runs, search.runs_max
            ));
            if stop.load(Ordering::Relaxed) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })
    }

    /// Prints a seed's report. With several seeds, only failures are printed.
    fn print_report(&self, report: &Report, shrunk: Option<&Shrunk>) {
        let mut text = String::new();
        match (shrunk, report.violations.first()) {
            (Some(shrunk), Some(violation)) => {
                text += &format!("seed {}: {violation}\n", report.options.seed);
                text += &format!("        {}\n", report.options.command());
                text += &format!("shrunk in {} runs\n", shrunk.runs);
                text += &format!("  from  {}\n  to    {}\n\n{}", shrunk.before, shrunk.after, shrunk.report);
            }
            // This invariant has already been reported in full, so the command is enough.
            (None, Some(violation)) if self.args.count > 1 && !self.args.no_shrink => {
                let command = report.options.command();
                text += &format!("seed {}: {violation}\n        {command}", report.options.seed);
            }
            (_, None) if self.args.count > 1 => {}
            _ => text += &report.to_string(),
        }
        if self.args.trace.as_ref().is_some_and(|trace| trace.file.is_none()) {
            for line in &report.timeline {
                text += &format!("\n{line}");
            }
        }
        if !text.is_empty() {
            self.progress.line(text.trim_end());
        }
    }

    fn write_trace(&mut self, report: &Report) {
        let Some(file) = self.args.trace.as_ref().and_then(|trace| trace.file.as_ref()) else { return };
        let mut text = report.to_string();
        for line in &report.timeline {
            text += &format!("{line}\n");
        }
        if let Err(error) = std::fs::write(file, text) {
            self.trace_error = Some(Failure::failed(format!("cannot write {}: {error}", file.display())));
        }
    }

    /// Prints the summary and returns the result of the command.
    fn end(self) -> CommandResult {
        self.progress.end();
        let pace = Pace {
            elapsed: self.progress.elapsed(),
            simulated_per_core_second: self.progress.simulated_per_core_second(),
        };
        let (totals, count) = (&self.totals, self.args.count);
        if count > 1 && self.args.json {
            self.progress.line(&to_line(&summary::json(totals, pace)));
        } else if count > 1 {
            self.progress.line(&format!("\n{}", summary::table(totals, pace)));
        }
        if totals.seeds < count {
            eprintln!("starling: stopped after {} of {count} seeds", totals.seeds);
        }
        if let Some(again) = self.again {
            let failed = totals.failed.len();
            eprintln!(
                "starling: {failed} of {} seeds violated an invariant; to reproduce: {again}",
                totals.seeds
            );
            return Err(Failure::AlreadyReported);
        }
        self.trace_error.map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::{Cli, Command};

    #[test]
    fn a_seed_is_a_number_or_a_command_line() {
        for start in ["7", "--seed 7", "starling sim --seed 7", "cargo run --release -- sim --seed=7"] {
            let options = SimArgs::parse_seed(&format!("{start} --nodes 1 --seconds 1")).unwrap();
            assert_eq!(options.command(), "starling sim --seed 7 --nodes 1 --seconds 1");
        }
        for (line, why) in [("seven", "invalid value 'seven'"), ("7 --count 2", "one seed")] {
            let error = SimArgs::parse_seed(line).err().unwrap();
            assert!(error.contains(why), "{error}");
        }
    }

    #[test]
    fn reported_command_reproduces_the_run() {
        let line = "starling sim --seed 9 --nodes 3 --clients 2 --keys 5 --rate 50 --replicas 1 --seconds 2.050 --faults crash,loss --only-faults 3,11";
        let Command::Sim(args) = Cli::try_parse_from(line.split(' ')).unwrap().command else { panic!() };
        assert_eq!(args.options(9).unwrap().command(), line);
    }

    #[test]
    fn parses_kinds_of_faults() {
        assert_eq!(parse_kinds("none"), Ok(Kinds(BTreeSet::new())));
        assert_eq!(parse_kinds("loss,crash"), Ok(Kinds(BTreeSet::from([FaultKind::Crash, FaultKind::Loss]))));
        assert!(parse_kinds("crash,earthquake").unwrap_err().contains("one-way"));
    }

    #[test]
    fn parses_fault_numbers_and_seconds() {
        assert_eq!(parse_numbers("none"), Ok(Numbers(BTreeSet::new())));
        assert_eq!(parse_numbers("3,11"), Ok(Numbers(BTreeSet::from([3, 11]))));
        assert!(parse_numbers("3,x").is_err());
        assert_eq!(parse_seconds("90"), Ok(Duration::from_secs(90)));
        assert_eq!(parse_seconds("2.05"), Ok(Duration::from_millis(2_050)));
        for wrong in ["", ".", "1.2345", "-1", "a", "1e3"] {
            assert!(parse_seconds(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn parses_trace_content_and_file() {
        let trace = |recording, file: Option<&str>| Ok(Trace { recording, file: file.map(PathBuf::from) });
        assert_eq!(parse_trace("faults"), trace(Recording::Faults, None));
        assert_eq!(parse_trace("key=a=b"), trace(Recording::Key("a=b".into()), None));
        assert_eq!(parse_trace("run.txt"), trace(Recording::Everything, Some("run.txt")));
        assert_eq!(parse_trace("key=k1:./run.txt"), trace(Recording::Key("k1".into()), Some("./run.txt")));
        assert!(parse_trace("").is_err());
    }
}
