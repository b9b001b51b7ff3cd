//! The latency of a steady load while one node fails: Starling beside etcd, and Starling under each kind of fault.

mod chart;
mod faults;
mod probe;
mod steady_load;

use std::path::{Path, PathBuf};
use std::time::Duration;

use self::steady_load::{AFTER, BEFORE, DATA, Sample, Worker};
use crate::Error;
use crate::load::preload;
use crate::servers::{Cluster, Elections, NODES, Program};
use crate::stores::{Connection, Etcd, Operation};
use crate::usage::Usage;

#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Runs per row
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    runs: u32,
    /// Instead of comparing with etcd, kill, pause or cut off each node in turn, or hang its disk, and then end the fault. Needs strace
    #[arg(long, conflicts_with = "plot")]
    all_faults: bool,
    /// Instead of comparing with etcd, slow down each node's links, disk or CPU in turn. Needs strace
    #[arg(long, conflicts_with_all = ["plot", "all_faults"])]
    slow: bool,
    /// Draw the median run of each store to this SVG file
    #[arg(long, value_name = "FILE")]
    plot: Option<PathBuf>,
}

impl Arguments {
    pub(crate) async fn run(&self, starling: &Path) -> Result<(), Error> {
        let (end, rule) = match self.all_faults || self.slow {
            true => (" slowest after the fault ends | most above the probe |", " ---: | ---: |"),
            false => ("", ""),
        };
        println!("| | slowest request, median | range | p99 from 2 s on | failed |{end}");
        println!("| --- | ---: | ---: | ---: | ---: |{rule}");
        if self.all_faults {
            return faults::measure(starling, &[3, 5], &faults::FAILURES, self.runs).await;
        }
        if self.slow {
            return faults::measure(starling, &[3], &faults::SLOWDOWNS, self.runs).await;
        }
        let etcd = Program::Etcd.find()?.ok_or("etcd is not on the PATH")?;
        let stores =
            [(Program::Starling, starling, "Starling, busiest node"), (Program::Etcd, &etcd, "etcd, leader")];
        let mut lines = Vec::new();
        for (program, path, name) in stores {
            let mut runs = Vec::new();
            for _ in 0..self.runs {
                runs.push(kill_one(program, path).await?);
            }
            lines.push((name, print_row(name, runs, "")));
        }
        self.plot.as_ref().map_or(Ok(()), |file| chart::draw(&lines, file))
    }
}

/// Kills the node that matters most during a load of puts.
async fn kill_one(program: Program, path: &Path) -> Result<Vec<Sample>, Error> {
    let mut cluster = Cluster::start(program, path, Elections::Default)?;
    let mut store = cluster.connect(DATA).await?;
    preload(&store, DATA).await?;
    let mut leader = None;
    if program == Program::Etcd {
        // A client of a surviving member does not have to reconnect.
        let index = *leader.insert(Etcd::leader(cluster.ports()).await?);
        store = Connection::Etcd(Etcd::connect(cluster.ports()[(index + 1) % NODES], DATA).await?);
    }
    let mut workers = Vec::new();
    for _ in 0..DATA.keys {
        workers.push(Worker::Store(store.for_worker().await?, Operation::Put));
    }
    let pids = cluster.pids();
    let usage = || pids.iter().map(|pid| Usage::of(&[*pid])).collect::<Result<Vec<_>, _>>();
    let before = usage()?;
    steady_load::run(workers, AFTER, async || {
        let after = usage()?;
        let busiest = (0..NODES).max_by_key(|node| after[*node].since(before[*node]).cpu);
        cluster.kill(leader.or(busiest).unwrap_or_default())
    })
    .await
}

/// Prints the figures of several runs, and returns the median run.
fn print_row(name: &str, mut runs: Vec<Vec<Sample>>, more_cells: &str) -> Vec<Sample> {
    let slowest = |run: &Vec<Sample>| run.iter().map(|sample| sample.latency).max().unwrap_or(Duration::ZERO);
    runs.sort_by_key(slowest);
    let middle = runs.len() / 2;
    let [least, median, most] = [0, middle, runs.len() - 1].map(|run| slowest(&runs[run]).as_millis());
    let errors: Vec<&String> = runs.iter().flatten().filter_map(|sample| sample.error.as_ref()).collect();
    let settled = runs
        .iter()
        .flatten()
        .filter(|sample| (BEFORE + Duration::from_secs(2)..BEFORE + AFTER).contains(&sample.due));
    let mut latencies = Vec::from_iter(settled.map(|sample| sample.latency));
    latencies.sort();
    let p99 = latencies[latencies.len() * 99 / 100].as_secs_f64() * 1e3;
    println!("| {name} | {median} ms | {least} to {most} ms | {p99:.1} ms | {} |{more_cells}", errors.len());
    if let Some(first) = errors.first() {
        eprintln!("{name}: the first failure was: {first}");
    }
    runs.swap_remove(middle)
}
