//! `starling bench`: measures throughput, latency and CPU time of a cluster under load.

mod keys;
mod latencies;
mod load;

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use async_std::task::{block_on, sleep, spawn};
use nix::sys::resource::{UsageWho, getrusage};
use serde::Serialize;
use starling_client::Client;
use starling_core::units;
use starling_core::wire::client::Level;
use starling_core::wire::count::Count;
use starling_text::to_line;

use self::keys::{Distribution, KeyPicker};
use self::latencies::{Latencies, OperationStats, round, stats};
use self::load::{Load, Mix, Values};
use crate::args::connection::ConnectionArgs;
use crate::cluster::status;
use crate::failure::{CommandResult, Failure};
use crate::output::{self, Columns};
use crate::requests::session::Session;

/// The concurrency of the preload, regardless of `--in-flight`.
const PRELOAD_WORKERS: usize = 256;

/// Measure the throughput and latency of a cluster
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Without --rate the load is a closed loop: each of the --in-flight workers sends its next operation when \
the previous one completes. With --rate, operations are scheduled at fixed times and latency is measured \
from the scheduled time, so it includes any wait for a free worker. Set --in-flight higher than the rate \
multiplied by the typical latency.

The keys are bench:00000000 and so on, and stay in the cluster. Each is written once before the run. \
Puts replace the previous value. If concurrent puts have left \
siblings, the next put of that key reads it first so that it replaces them all.

Examples:
  starling bench --lab ./lab
  starling bench --mix put --seconds 10 --in-flight 64 --value-size 1024 \\
      --lab ./lab
  starling bench --mix update --distribution zipf --rate 2000 --lab ./lab
  starling bench --mix get --keys 100000 --json --connect 10.0.0.1:7400")]
pub(crate) struct BenchArgs {
    /// Duration of the measurement
    #[arg(long, default_value_t = 10, value_parser = units::seconds_within(1..=86_400))]
    seconds: u64,
    /// Duration of the warm-up before the measurement
    #[arg(long, value_name = "SECONDS", default_value_t = 1, value_parser = units::seconds_within(0..=86_400))]
    warm_up: u64,
    /// Target rate, in operations per second [default: unlimited]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    rate: Option<u32>,
    /// Maximum number of operations in flight
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u16).range(1..))]
    in_flight: u16,
    /// Size of each value, in bytes
    #[arg(long, value_name = "BYTES", default_value_t = 1024, value_parser = units::size_within(0..=1_048_576))]
    value_size: u32,
    /// Number of keys
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    keys: u32,
    /// How operations are distributed over the keys
    #[arg(long, default_value = "uniform")]
    distribution: Distribution,
    /// Mix of operations
    #[arg(long, default_value = "half")]
    mix: Mix,
    /// Do not write the keys before the run
    #[arg(long)]
    no_preload: bool,
    /// How many replicas must reply to a get: one, majority, all or a number
    #[arg(long, value_name = "LEVEL", default_value = "majority", value_parser = starling_text::parse_level)]
    r: Level,
    /// How many replicas must have a put on disk: one, majority, all or a number
    #[arg(long, value_name = "LEVEL", default_value = "majority", value_parser = starling_text::parse_level)]
    w: Level,
    /// Print the result as a JSON object
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    connection: ConnectionArgs,
}

#[derive(Debug, Serialize)]
struct BenchResult {
    mix: String,
    distribution: String,
    in_flight: u16,
    rate: Option<u32>,
    value_size: u32,
    keys: u32,
    seconds: f64,
    operations: u64,
    failed: u64,
    last_failure: Option<String>,
    /// Scheduled operations that never started because all workers were busy until the end.
    not_begun: u64,
    per_second: f64,
    put: Option<OperationStats>,
    get: Option<OperationStats>,
    update: Option<OperationStats>,
    client_cpu_us_per_operation: f64,
    nodes_cpu_us_per_operation: f64,
    nodes: Vec<NodeCost>,
}

#[derive(Debug, Serialize)]
struct NodeCost {
    node: String,
    cpu_us: u64,
}

impl BenchArgs {
    pub(crate) fn run(self) -> CommandResult {
        let session = Session::connect(&self.connection)?;
        let client = session.client();
        let mut load = self.load(client)?;
        if !self.no_preload {
            let progress = output::spinner(&format!("writing {} keys", self.keys));
            load = self.preload(load)?;
            progress.finish_and_clear();
        }
        // Query the nodes before the load starts, because a node that is down takes seconds to time out.
        let (nodes_before, client_before) = (nodes_cpu(client), client_cpu());
        load.begun = Instant::now();
        load.measured_from = load.begun + Duration::from_secs(self.warm_up);
        load.until = load.measured_from + Duration::from_secs(self.seconds);
        let load = Arc::new(load);
        let work = |worker| {
            let load = Arc::clone(&load);
            spawn(async move { load.work(worker).await })
        };
        let workers: Vec<_> = (0..u64::from(self.in_flight)).map(work).collect();
        let mut latencies = self.watch(&load)?;
        workers.into_iter().for_each(block_on);
        latencies.add(&load.take_latencies());
        let client_cost = client_cpu().saturating_sub(client_before);
        let nodes = cpu_used(&nodes_before, &nodes_cpu(client));
        let (operations, seconds) = (latencies.operations(), self.seconds as f64);
        let begun = operations + latencies.failed;
        let per = |micros: u64| round(micros as f64 / (begun + latencies.warm_up).max(1) as f64);
        let result = BenchResult {
            mix: format!("{:?}", self.mix).to_lowercase(),
            distribution: format!("{:?}", self.distribution).to_lowercase(),
            in_flight: self.in_flight,
            rate: self.rate,
            value_size: self.value_size,
            keys: self.keys,
            seconds,
            operations,
            failed: latencies.failed,
            last_failure: latencies.failure,
            not_begun: self.rate.map_or(0, |rate| (u64::from(rate) * self.seconds).saturating_sub(begun)),
            per_second: round(operations as f64 / seconds),
            put: stats(&latencies.put, seconds),
            get: stats(&latencies.get, seconds),
            update: stats(&latencies.update, seconds),
            client_cpu_us_per_operation: per(client_cost),
            nodes_cpu_us_per_operation: per(nodes.iter().map(|node| node.cpu_us).sum()),
            nodes,
        };
        output::line(&if self.json { to_line(&result) } else { summary_text(&result) });
        if result.failed > 0 && result.operations == 0 { Err(Failure::AlreadyReported) } else { Ok(()) }
    }

    fn load(&self, client: &Client) -> Result<Load, Failure> {
        let mut seed = [0; 8];
        getrandom::fill(&mut seed).map_err(Failure::failed)?;
        let (now, has_puts) = (Instant::now(), matches!(self.mix, Mix::Put | Mix::Half));
        Ok(Load {
            client: client.clone(),
            keys: KeyPicker::new(self.distribution, self.keys),
            values: Values::new(self.value_size),
            mix: self.mix,
            r: self.r,
            w: self.w,
            rate: self.rate,
            seed: u64::from_le_bytes(seed),
            begun: now,
            measured_from: now,
            until: now,
            contexts: (0..if has_puts { self.keys } else { 0 }).map(|_| Mutex::default()).collect(),
            next: AtomicU64::new(0),
            latencies: Mutex::new(Latencies::new().map_err(Failure::failed)?),
        })
    }

    /// Writes every key once, replacing its current values.
    fn preload(&self, load: Load) -> Result<Load, Failure> {
        let load = Arc::new(load);
        let write = |_| {
            let load = Arc::clone(&load);
            spawn(async move { load.preload().await })
        };
        let workers: Vec<_> = (0..PRELOAD_WORKERS).map(write).collect();
        for worker in workers {
            block_on(worker).map_err(|error| Failure::Failed(format!("cannot preload the keys: {error}")))?;
        }
        let mut load = Arc::into_inner(load)
            .ok_or_else(|| Failure::Failed("a preload worker is still running".to_owned()))?;
        load.next = AtomicU64::new(0);
        Ok(load)
    }

    /// Shows the throughput every second until the run ends, and returns all measurements.
    fn watch(&self, load: &Load) -> Result<Latencies, Failure> {
        let progress = output::spinner("warming up");
        let mut total = Latencies::new().map_err(Failure::failed)?;
        let mut last = load.begun;
        while last < load.until {
            block_on(sleep(load.until.saturating_duration_since(last).min(Duration::from_secs(1))));
            let (now, latencies) = (Instant::now(), load.take_latencies());
            let operations = latencies.operations() + latencies.warm_up;
            progress.set_message(format!(
                "{}: {:.0} per second, {} s left",
                if last < load.measured_from { "warming up" } else { "measuring" },
                operations as f64 / (now - last).as_secs_f64(),
                load.until.saturating_duration_since(now).as_secs()
            ));
            last = now;
            total.add(&latencies);
        }
        progress.finish_and_clear();
        Ok(total)
    }
}

/// CPU time of this process, in microseconds.
fn client_cpu() -> u64 {
    let micros = |time: nix::sys::time::TimeVal| time.tv_sec() as u64 * 1_000_000 + time.tv_usec() as u64;
    getrusage(UsageWho::RUSAGE_SELF)
        .map_or(0, |usage| micros(usage.user_time()) + micros(usage.system_time()))
}

/// The CPU time of every node that replies, in microseconds since it started.
fn nodes_cpu(client: &Client) -> Vec<(String, u64)> {
    let names = client.members().iter().map(|member| member.entry.name.clone()).collect();
    let answers = status::ask_nodes(client, names);
    let cpu = answers
        .into_iter()
        .filter_map(|(name, answer)| Some((name.to_string(), answer.ok()?.count(Count::CpuMicros)?)));
    cpu.collect()
}

fn cpu_used(before: &[(String, u64)], after: &[(String, u64)]) -> Vec<NodeCost> {
    let cost = |(node, cpu): &(String, u64)| {
        let earlier = before.iter().find(|(name, _)| name == node)?.1;
        // If the node has restarted, its counter started again from zero.
        Some(NodeCost { node: node.clone(), cpu_us: cpu.checked_sub(earlier).unwrap_or(*cpu) })
    };
    after.iter().filter_map(cost).collect()
}

fn summary_text(result: &BenchResult) -> String {
    let mut columns = Columns::new(&["", ">operations", ">per second", ">p50", ">p99", ">p99.9", ">max"]);
    for (name, stats) in [("put", &result.put), ("get", &result.get), ("update", &result.update)] {
        if let Some(stats) = stats {
            let ms = |micros: u64| format!("{:.2} ms", micros as f64 / 1e3);
            columns.row([
                name.to_owned(),
                stats.operations.to_string(),
                format!("{:.0}", stats.per_second),
                ms(stats.p50_us),
                ms(stats.p99_us),
                ms(stats.p999_us),
                ms(stats.max_us),
            ]);
        }
    }
    let nodes: Vec<_> =
        result.nodes.iter().map(|node| format!("{} {:.1} s", node.node, node.cpu_us as f64 / 1e6)).collect();
    let rate = result.rate.map_or_else(String::new, |rate| format!(" of {rate}"));
    let mut notes = String::new();
    if let Some(reason) = &result.last_failure {
        notes.push_str(&format!("\nlast failure: {reason}"));
    }
    if result.not_begun > 0 {
        notes.push_str(&format!(
            "\n{} scheduled operations never started because all {} workers were busy: the cluster is too \
             slow for this rate, or --in-flight is too low",
            result.not_begun, result.in_flight
        ));
    }
    if cfg!(debug_assertions) {
        notes.push_str(
            "\nthis is an unoptimised build and is slow: benchmark a release build, such as one from `cargo \
             install`",
        );
    }
    format!(
        "{}\n{} operations in {:.1} s, {:.0}{rate} per second, {} failed; {} in flight, {} keys, {}-byte \
         values\nCPU per operation: {:.1} µs client, {:.1} µs nodes ({}){notes}",
        columns.text(),
        result.operations,
        result.seconds,
        result.per_second,
        result.failed,
        result.in_flight,
        result.keys,
        result.value_size,
        result.client_cpu_us_per_operation,
        result.nodes_cpu_us_per_operation,
        nodes.join(", "),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_of_a_restarted_node_counts_from_zero() {
        let at = |pairs: &[(&str, u64)]| pairs.iter().map(|(n, c)| ((*n).to_owned(), *c)).collect::<Vec<_>>();
        let cpu_used = cpu_used(&at(&[("n1", 100), ("n2", 900)]), &at(&[("n1", 150), ("n2", 30), ("n3", 5)]));
        let cpu_used: Vec<_> = cpu_used.iter().map(|cost| (cost.node.as_str(), cost.cpu_us)).collect();
        assert_eq!(cpu_used, [("n1", 50), ("n2", 30)]);
    }
}
