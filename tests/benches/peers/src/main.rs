//! Benchmarks Starling against etcd, Garage, Valkey and Kvrocks: three local nodes of each, the same workload from one
//! generator, one store at a time. See `docs/operations/performance.md` for how to run it and read the results.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the real clock")]
#![allow(clippy::disallowed_types, reason = "nothing here depends on the order of a hash map")]

mod failover;
mod growth;
mod holds;
mod lab;
mod load;
mod servers;
mod steal;
mod stores;
mod summary;
mod table;
mod usage;

use std::path::PathBuf;
use std::time::Instant;

use clap::Parser;
use plotters::style::RGBColor;

use load::{Load, Work};
use servers::{Cluster, Elections, Program};
use steal::StealMeter;
use stores::Dataset;
use summary::Summary;
use table::{Row, Table};
use usage::Usage;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// With its metadata synced, Garage writes only a few hundred keys a second.
const GARAGE_KEYS_MAX: u32 = 100_000;

/// The colours of a chart's lines.
const COLOURS: [RGBColor; 2] = [RGBColor(0, 114, 178), RGBColor(213, 94, 0)];

/// Benchmarks Starling against etcd, Garage, Valkey and Kvrocks, with three local nodes of each
#[derive(Debug, Parser)]
#[command(after_help = "\
etcd, garage, valkey-server and kvrocks must be on PATH; a missing store is skipped. Starling is built from this directory.

Columns:
  CPU/op      CPU time of all nodes per operation
  client CPU  the same for the load generator
  write amp.  bytes that a node writes to disk per byte of value written
  peak RSS    the largest resident memory of any node during the workload
  first/this  the throughput of the workload's first row, divided by this row's")]
struct Arguments {
    /// The stores to measure
    #[arg(long, value_delimiter = ',', default_value = "starling,etcd,garage,valkey,kvrocks")]
    stores: Vec<Program>,
    /// The Starling binary, for example an earlier release [default: built from this directory]
    #[arg(long, value_name = "FILE", global = true)]
    starling: Option<PathBuf>,
    /// Another Starling binary to compare; the table labels it with its file name
    #[arg(long, value_name = "FILE")]
    beside: Vec<PathBuf>,
    /// The workloads to run
    #[arg(long, value_delimiter = ',', default_value = "put,get,modify,cas")]
    work: Vec<Work>,
    /// The numbers of keys; each gets fresh clusters and its own table
    #[arg(long, value_delimiter = ',', default_value = "100000,1000000")]
    keys: Vec<u32>,
    /// Value size in bytes
    #[arg(long, default_value_t = 1024)]
    value_size: usize,
    /// How often each store is measured; the stores take turns
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// Draw the median throughputs to this SVG file
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
    #[command(flatten)]
    load: Load,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Measures how Starling alone scales with load, value size, nodes and keys, and under faults
    Growth(growth::Arguments),
    /// Measures the latency of steady load while a node fails
    Failover(failover::Arguments),
    /// Measures how much consistent reads slow down busy counters
    Holds(holds::Arguments),
}

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Every client library gets one thread, since the generator shares the cores with the stores.
#[tokio::main(worker_threads = 1)]
async fn main() -> Result<(), Error> {
    let threads = async_global_executor::GlobalExecutorConfig::default();
    async_global_executor::init_with_config(threads.with_min_threads(1).with_max_threads(1));
    let mut arguments = Arguments::parse();
    if let Some(command) = arguments.command {
        let program = arguments.starling.map_or_else(|| Program::Starling.find(), |path| Ok(Some(path)))?;
        let program = program.ok_or("Starling is not built")?.canonicalize()?;
        return match command {
            Command::Growth(growth) => growth.run(&program),
            Command::Failover(failover) => failover.run(&program).await,
            Command::Holds(holds) => holds.run(&program).await,
        };
    }
    let keys_min =
        arguments.work.iter().map(|work| work.shared_keys().unwrap_or(arguments.load.in_flight)).max();
    if let Some(keys_min) = keys_min.filter(|min| arguments.keys.iter().any(|keys| keys < min)) {
        return Err(
            format!("--keys must be at least {keys_min} for these workloads and this --in-flight").into()
        );
    }
    // These turn Starling's keys into registers, which would slow down later puts and gets. A transfer also outdates
    // the versions that CAS remembers.
    arguments.work.sort_by_key(|work| (work.needs_consensus(), work.shared_keys().is_some()));
    let stores = find_stores(&arguments)?;
    for store in &stores {
        println!("{}: {}", store.name, servers::version(&store.path)?);
    }
    let (mut result, mut summary) = (Ok(()), Summary::default());
    for &keys in arguments.keys.iter().flat_map(|keys| std::iter::repeat_n(keys, arguments.rounds as usize)) {
        let data = Dataset { keys, value_size: arguments.value_size };
        let mut table = Table::start(data);
        for store in &stores {
            if store.program == Program::Garage && keys > GARAGE_KEYS_MAX {
                eprintln!("skipping Garage, which would take too long to load {keys} keys");
                continue;
            }
            let report = |row: Row| {
                summary.add(keys, row.work, &store.name, store.program, table.print(&store.name, row))
            };
            if let Err(error) = measure(store, data, &arguments, report).await {
                eprintln!("{}: {error}; skipping its remaining workloads", store.name);
                result = Err("the results are incomplete".into());
            }
        }
    }
    summary.print();
    arguments.plot.map_or(Ok(()), |file| summary.draw(&file)).and(result)
}

struct Store {
    name: String,
    program: Program,
    path: PathBuf,
}

fn find_stores(arguments: &Arguments) -> Result<Vec<Store>, Error> {
    let resolve =
        |path: &PathBuf| path.canonicalize().map_err(|error| format!("{}: {error}", path.display()));
    let mut stores = Vec::new();
    for &program in &arguments.stores {
        let given = arguments.starling.as_ref().filter(|_| program == Program::Starling);
        match given.map_or_else(|| program.find(), |path| Ok(Some(resolve(path)?)))? {
            Some(path) => stores.push(Store { name: program.to_string(), program, path }),
            None => eprintln!("skipping {program}: {} not found", program.name()),
        }
    }
    for path in &arguments.beside {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        stores.push(Store { name, program: Program::Starling, path: resolve(path)? });
    }
    // Measure the Starling binaries back to back, since the machine's speed drifts.
    stores.sort_by_key(|store| store.program != Program::Starling);
    Ok(stores)
}

/// Runs all workloads on a fresh cluster, and reports a row after each.
async fn measure(
    store: &Store,
    data: Dataset,
    arguments: &Arguments,
    mut report: impl FnMut(Row),
) -> Result<(), Error> {
    let mut workloads = arguments.work.clone();
    workloads.retain(|work| store.program.supports(*work));
    if workloads.is_empty() {
        return Ok(());
    }
    let start = Instant::now();
    let cluster = Cluster::start(store.program, &store.path, Elections::Patient)?;
    let (connection, nodes) = (cluster.connect(data).await?, cluster.pids());
    load::preload(&connection, data).await?;
    usage::wait_until_idle(&nodes).await?;
    eprintln!("{}: started and preloaded in {:.1?}", store.name, start.elapsed());
    for work in workloads {
        usage::reset_peak_memory(&nodes)?;
        let (before, steal) = (Usage::of(&nodes)?, StealMeter::start()?);
        let client_before = usage::own_cpu()?;
        let window = arguments.load.run(work, &connection, data).await?;
        let client_cpu = usage::own_cpu()? - client_before;
        let steal_percent = steal.percent()?;
        usage::wait_until_idle(&nodes).await?;
        let (used, peak_memory) = (Usage::of(&nodes)?.since(before), usage::peak_memory(&nodes)?);
        report(Row { work, window, used, client_cpu, peak_memory, steal_percent });
    }
    Ok(())
}
