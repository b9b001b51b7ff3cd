//! Measures Starling beside etcd and Redis: three nodes of each on this machine, the same work from one generator, in
//! alternating rounds. `docs/performance.md` says how to run it and how to read it.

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

/// The stores are idle when all of them together take less than this much CPU time within [`IDLE_SPAN`].
const IDLE_CPU_MAX: Duration = Duration::from_millis(100);
const IDLE_SPAN: Duration = Duration::from_millis(300);

/// How long a window waits for that.
const IDLE_WAIT_MAX: Duration = Duration::from_secs(60);

/// Measures Starling beside etcd and Redis, three nodes of each on this machine
#[derive(Debug, Parser)]
#[command(after_help = "\
etcd and redis-server come from your distribution, such as `apt install etcd-server redis-server`. A store whose program \
is not there is left out. Starling is built from this directory.")]
struct Arguments {
    /// The stores to measure
    #[arg(long, value_delimiter = ',', default_value = "starling,etcd,redis")]
    stores: Vec<Program>,
    /// The program of Starling, such as that of an earlier version [default: built from this directory]
    #[arg(long, value_name = "FILE", global = true)]
    starling: Option<PathBuf>,
    /// Another program of Starling to measure beside it; the table calls it by the name of its file
    #[arg(long, value_name = "FILE")]
    beside: Vec<PathBuf>,
    /// The kinds of work
    #[arg(long, value_delimiter = ',', default_value = "put,get,half")]
    work: Vec<Work>,
    /// Each store runs each kind of work this often, in turns with the others
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// How long each of these windows is
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u64).range(1..))]
    seconds: u64,
    /// Operations under way at once
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=4096))]
    in_flight: u32,
    /// How many keys
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(1..))]
    keys: u32,
    /// Bytes of a value
    #[arg(long, default_value_t = 1024)]
    value_size: usize,
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Measures Starling alone as load, values, nodes and keys grow, and with faults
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
            None => eprintln!("{program} is left out: there is no program {}", program.name()),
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

/// Gives the stores one kind of work in turns. All windows count, and so does the CPU time between them: stores put off
/// work such as checkpoints, which a median would leave out.
async fn measure(stores: &mut [Store], load: Load, work: Work, rounds: u32) -> Result<Vec<Row>, Error> {
    let mut rows = Vec::new();
    for Store { name, cluster, .. } in stores.iter() {
        rows.push(Row { name: name.clone(), window: Window::empty()?, cpu: cluster.cpu_time()? });
    }
    for round in 0..rounds as usize {
        eprintln!("{work}: round {} of {rounds}", round + 1);
        for turn in 0..stores.len() {
            // Another one comes first in each round.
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

/// Lets the stores finish what they have put off, such as the rewrite of a log. It would slow the next window, which is
/// that of another store.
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
