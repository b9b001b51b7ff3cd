//! Starling under each kind of fault, with equal shares of puts, gets, compare-and-sets, Redis SETs, and Redis INCRs
//! of one key.

use std::fs::{self, DirEntry};
use std::path::Path;
use std::process::{Child, Command};

use serde_json::Value;

use super::print_row;
use super::steady_load::{self, DATA, Sample, Worker};
use crate::Error;
use crate::lab::Lab;
use crate::load::preload;
use crate::stores::{Connection, Operation, Starling};

/// Each fault, and the lab's command for it. The lab cannot hang a disk.
const FAULTS: [(&str, Option<&str>); 4] = [
    ("killed", Some("kill")),
    ("paused", Some("pause")),
    ("cut off", Some("partition")),
    ("disk hangs", None),
];

pub(super) async fn measure(program: &Path, runs: u32) -> Result<(), Error> {
    for nodes in [3, 5] {
        for (name, command) in FAULTS {
            let mut results = Vec::new();
            for run in 0..runs {
                results.push(run_once(&Lab::start(program, nodes)?, (run % nodes) as usize, command).await?);
            }
            print_row(&format!("{nodes} nodes, {name}"), results);
        }
    }
    Ok(())
}

async fn run_once(lab: &Lab, victim: usize, command: Option<&str>) -> Result<Vec<Sample>, Error> {
    let nodes =
        lab.command("--json status")?.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
    let port = |node: &Value| node["address"].as_str()?.rsplit(':').next()?.parse().ok();
    let store =
        Connection::Starling(Starling::open(&Vec::from_iter(nodes.iter().filter_map(port)), DATA).await?);
    preload(&store, DATA).await?;
    let redis = lab.command("redis")?;
    let url = redis.lines().next().unwrap_or_default();
    let mut workers = Vec::new();
    for key in 0..DATA.keys {
        workers.push(match key % 5 {
            0 => Worker::Store(store.for_worker().await?, Operation::Put),
            1 => Worker::Store(store.for_worker().await?, Operation::Get),
            2 => Worker::Store(store.for_worker().await?, Operation::Cas),
            3 => Worker::redis(url, format!("SET session:{key} value")).await?,
            _ => Worker::redis(url, "INCR hot".to_owned()).await?,
        });
    }
    let mut tracer = None;
    let samples = steady_load::run(workers, || {
        match command {
            Some(command) => drop(lab.command(&format!("{command} n{}", victim + 1))?),
            None => tracer = Some(hang_syncs(&nodes[victim]["pid"].to_string())?),
        }
        Ok(())
    })
    .await;
    if let Some(mut tracer) = tracer {
        if tracer.try_wait()?.is_some() {
            return Err("strace could not attach to the node".into());
        }
        tracer.kill()?;
        tracer.wait()?;
    }
    samples
}

/// Delays every sync of a node's log by a minute. Only the log's thread is traced, because tracing slows down every
/// system call.
fn hang_syncs(pid: &str) -> Result<Child, Error> {
    let is_log = |task: &DirEntry| {
        fs::read_to_string(task.path().join("comm")).is_ok_and(|name| name.trim() == "starling-log")
    };
    let thread = fs::read_dir(format!("/proc/{pid}/task"))?
        .flatten()
        .find(is_log)
        .ok_or("the node has no log thread")?;
    let mut strace = Command::new("strace");
    strace.args(["-qq", "-o", "/dev/null", "-e", "inject=fsync,fdatasync:delay_enter=60s", "-p"]);
    Ok(strace.arg(thread.file_name()).spawn()?)
}
