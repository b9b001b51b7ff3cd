//! Benchmarks Starling against etcd and Redis: three local nodes of each, the same workload from one
//! generator, in alternating rounds. See `docs/performance.md` for how to run it and read the results.

#![allow(clippy::disallowed_methods, reason = "a benchmark reads the real clock")]
#![allow(clippy::disallowed_types, reason = "nothing here depends on the order of a hash map")]

mod growth;
mod load;
mod servers;
mod steal;
mod stores;
mod table;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Parser;

use load::{Load, Window, Work};
use servers::{Cluster, Program};
use steal::StealMeter;
use stores::Connection;
use table::Row;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// The stores count as idle when together they use less than this much CPU time within [`IDLE_SPAN`].
const IDLE_CPU_MAX: Duration = Duration::from_millis(100);
const IDLE_SPAN: Duration = Duration::from_millis(300);

/// How long to wait for the stores to become idle.
const IDLE_WAIT_MAX: Duration = Duration::from_secs(60);

/// Benchmarks Starling against etcd and Redis, with three local nodes of each
#[derive(Debug, Parser)]
#[command(after_help = "\
etcd and redis-server come from your distribution, such as `apt install etcd-server redis-server`. A store whose program \
is not there is left out. Starling is built from this directory.")]
struct Arguments {
    /// The stores to measure
    #[arg(long, value_delimiter = ',', default_value = "starling,etcd,redis")]
    stores: Vec<Program>,
    /// The Starling binary, for example an earlier release [default: built from this directory]
    #[arg(long, value_name = "FILE", global = true)]
    starling: Option<PathBuf>,
    /// Another Starling binary to compare; the table labels it with its file name
    #[arg(long, value_name = "FILE")]
    beside: Vec<PathBuf>,
    /// The workloads to run
    #[arg(long, value_delimiter = ',', default_value = "put,get,half")]
    work: Vec<Work>,
    /// How many times each store runs each workload, taking turns with the others
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// The length of each run
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Operations in flight
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=4096))]
    in_flight: u32,
    /// Number of keys
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..))]
    keys: u32,
    /// Value size in bytes
    #[arg(long, default_value_t = 1024)]
    value_size: usize,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Measures how Starling alone scales with load, value size, nodes and keys, and under faults
    Growth(growth::Arguments),
}

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Every client library gets one thread, since the generator shares the cores with the stores.
#[tokio::main(worker_threads = 1)]
async fn main() -> Result<(), Error> {
    let threads = async_global_executor::GlobalExecutorConfig::default();
    async_global_executor::init_with_config(threads.with_min_threads(1).with_max_threads(1));
    let arguments = Arguments::parse();
    if let Some(Command::Growth(growth)) = arguments.command {
        let program = arguments.starling.map_or_else(|| Program::Starling.find(), |path| Ok(Some(path)))?;
        return growth.run(&program.ok_or("Starling is not built")?);
    }
    let load = Load {
        in_flight: arguments.in_flight,
        keys: arguments.keys,
        value_size: arguments.value_size,
        window: Duration::from_secs(arguments.seconds),
    };
    let mut programs = Vec::new();
    for program in arguments.stores {
        let given = arguments.starling.clone().filter(|_| program == Program::Starling);
        match given.map_or_else(|| program.find(), |path| Ok(Some(path.canonicalize()?)))? {
            Some(path) => programs.push((program.to_string(), program, path)),
            None => eprintln!("skipping {program}: {} not found", program.name()),
        }
    }
    for path in arguments.beside {
        let name = path.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let path = path.canonicalize().map_err(|error| format!("{}: {error}", path.display()))?;
        programs.push((name, Program::Starling, path));
    }
    let mut stores = Vec::new();
    for (name, program, path) in programs {
        eprintln!("{name}: starting three nodes, writing {} keys", load.keys);
        let cluster = Cluster::start(program, &path).await?;
        let mut connections = cluster.connect(load.in_flight).await?;
        load.run(Work::Preload, &mut connections).await?;
        stores.push(Store { name, cluster, connections });
    }
    wait_until_idle(&stores).await?;
    let (mut results, mut stolen) = (Vec::new(), Vec::new());
    for work in arguments.work {
        let steal = StealMeter::start()?;
        results.push((work, measure(&mut stores, load, work, arguments.rounds).await?));
        stolen.push(format!("{work} {} %", steal.percent()?));
    }
    println!("{}\nsteal time: {}", table::text(&results), stolen.join(", "));
    Ok(())
}

/// A running store, with the connections of all workers.
struct Store {
    name: String,
    cluster: Cluster,
    connections: Vec<Connection>,
}

/// Runs one workload against each store in turn. The result sums all measurement windows, and includes the
/// CPU time between them: stores defer work such as checkpoints, which a median would hide.
async fn measure(stores: &mut [Store], load: Load, work: Work, rounds: u32) -> Result<Vec<Row>, Error> {
    let mut rows = Vec::new();
    for Store { name, cluster, .. } in stores.iter() {
        rows.push(Row { name: name.clone(), window: Window::empty()?, cpu: cluster.cpu_time()? });
    }
    for round in 0..rounds as usize {
        eprintln!("{work}: round {} of {rounds}", round + 1);
        for turn in 0..stores.len() {
            // Rotate which store goes first.
            let next = (round + turn) % stores.len();
            rows[next].window.add(load.run(work, &mut stores[next].connections).await?)?;
            wait_until_idle(stores).await?;
        }
    }
    for (row, store) in rows.iter_mut().zip(stores) {
        row.cpu = store.cluster.cpu_time()? - row.cpu;
    }
    Ok(rows)
}

/// Lets the stores finish deferred work, such as a log rewrite, which would otherwise slow down the next
/// store's window.
async fn wait_until_idle(stores: &[Store]) -> Result<(), Error> {
    let cpu_time = || stores.iter().map(|store| store.cluster.cpu_time()).sum::<Result<Duration, _>>();
    let begun = Instant::now();
    while begun.elapsed() < IDLE_WAIT_MAX {
        let before = cpu_time()?;
        tokio::time::sleep(IDLE_SPAN).await;
        if cpu_time()?.saturating_sub(before) < IDLE_CPU_MAX {
            return Ok(());
        }
    }
    eprintln!("the stores are still busy after {IDLE_WAIT_MAX:?} without load, which slows the next window");
    Ok(())
}
