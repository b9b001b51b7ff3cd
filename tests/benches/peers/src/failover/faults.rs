//! Starling under each kind of fault, with equal shares of puts, gets, compare-and-sets, Redis SETs, and Redis INCRs
//! of one key.

use std::fs::{self, DirEntry};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use starling::client::{Client, Condition};

use super::print_row;
use super::probe::Probe;
use super::steady_load::{self, BEFORE, DATA, Sample, Worker};
use crate::Error;
use crate::lab::Lab;
use crate::load::preload;
use crate::stores::{Connection, Operation, Starling};

/// Longer than a request's deadline, so that a node that resumes finds every request too old.
const FAULT_SPAN: Duration = Duration::from_secs(6);

/// How long the load continues after the fault has ended.
const RECOVERY_SPAN: Duration = Duration::from_secs(4);

#[derive(Clone, Copy)]
pub(super) enum Fault {
    /// The lab commands that start and end the fault. `NODE` is replaced with the failing node, and `OTHERS` with the
    /// rest.
    Lab(&'static str, &'static str),
    /// Each sync of the log takes this much longer.
    SlowSyncs(&'static str),
    /// The process runs for a millisecond, and is then stopped for this many seconds.
    SlowCpu(&'static str),
}

pub(super) const FAILURES: [(&str, Fault); 4] = [
    ("killed", Fault::Lab("kill NODE", "restart NODE")),
    ("paused", Fault::Lab("pause NODE", "resume NODE")),
    ("cut off", Fault::Lab("partition NODE", "heal")),
    ("disk hangs", Fault::SlowSyncs("60s")),
];

pub(super) const SLOWDOWNS: [(&str, Fault); 7] = [
    FAILURES[0],
    ("links take 3 ms", Fault::Lab("delay 3ms NODE <> OTHERS", "heal")),
    ("links take 30 ms", Fault::Lab("delay 30ms NODE <> OTHERS", "heal")),
    ("syncs take 10 ms", Fault::SlowSyncs("10ms")),
    ("syncs take 100 ms", Fault::SlowSyncs("100ms")),
    ("runs 1 ms in 10", Fault::SlowCpu("0.009")),
    ("runs 1 ms in 100", Fault::SlowCpu("0.099")),
];

pub(super) async fn measure(
    program: &Path,
    sizes: &[u32],
    faults: &[(&str, Fault)],
    runs: u32,
) -> Result<(), Error> {
    for &nodes in sizes {
        for (name, fault) in faults {
            let (mut results, mut after_end, mut above_probe) = (Vec::new(), Duration::ZERO, Duration::ZERO);
            for run in 0..runs {
                let (samples, stall) =
                    run_once(&Lab::start(program, nodes)?, (run % nodes) as usize, *fault).await?;
                for Sample { due, latency, .. } in &samples {
                    above_probe = above_probe.max(latency.saturating_sub(stall));
                    if *due + *latency >= BEFORE + FAULT_SPAN {
                        after_end = after_end.max(*latency);
                    }
                }
                results.push(samples);
            }
            let cells = format!(" {} ms | {} ms |", after_end.as_millis(), above_probe.as_millis());
            print_row(&format!("{nodes} nodes, {name}"), results, &cells);
        }
    }
    Ok(())
}

/// Returns the requests, and the machine's longest stall.
async fn run_once(lab: &Lab, victim: usize, fault: Fault) -> Result<(Vec<Sample>, Duration), Error> {
    let nodes =
        lab.command("--json status")?.lines().map(serde_json::from_str).collect::<Result<Vec<Value>, _>>()?;
    let port = |node: &Value| node["address"].as_str()?.rsplit(':').next()?.parse().ok();
    let ports = Vec::from_iter(nodes.iter().filter_map(port));
    let store = Connection::Starling(Starling::open(&ports, DATA).await?);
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
    let pid = nodes[victim]["pid"].to_string();
    let mut others = Vec::from_iter((1..=nodes.len()).map(|number| format!("n{number}")));
    let name = others.remove(victim);
    let (newcomer, mut first) = (Starling::connect(&ports[victim..=victim]).await?, None);
    let command =
        |words: &str| lab.command(&words.replace("NODE", &name).replace("OTHERS", &others.join(",")));
    let probe = Probe::start(lab.folder())?;
    let mut samples = steady_load::run(workers, FAULT_SPAN + RECOVERY_SPAN, async || {
        let ends_at = tokio::time::Instant::now() + FAULT_SPAN;
        let helper = match fault {
            Fault::Lab(start, _) => command(start).map(|_| None)?,
            Fault::SlowSyncs(delay) => Some(delay_syncs(&pid, delay)?),
            Fault::SlowCpu(seconds) => Some(throttle(&pid, seconds)?),
        };
        first = Some(tokio::spawn(first_requests(newcomer)));
        tokio::time::sleep_until(ends_at).await;
        if let Fault::Lab(_, end) = fault {
            command(end)?;
        }
        helper.map_or(Ok(()), |helper| end_helper(helper, &pid))
    })
    .await?;
    samples.push(first.ok_or("the fault was not injected")?.await?);
    Ok((samples, probe.finish()?))
}

/// Ends the process that slows down the node with this `pid`.
fn end_helper(mut helper: Child, pid: &str) -> Result<(), Error> {
    if helper.try_wait()?.is_some() {
        return Err("could not slow down the node; strace may be unable to attach".into());
    }
    helper.kill()?;
    helper.wait()?;
    Command::new("kill").args(["-CONT", pid]).status()?;
    Ok(())
}

/// The slowest of the first requests of a client that is connected only to the failing node.
async fn first_requests(client: Client) -> Sample {
    let started = Instant::now();
    let writes =
        Vec::from_iter((0..16).map(|key| client.put_if(format!("new{key}"), Condition::Absent, "v")));
    let error = client.batch(writes).await.into_iter().find_map(Result::err).map(|error| error.to_string());
    Sample { due: BEFORE, latency: started.elapsed(), error }
}

/// Waits with `read`, because `sleep` would start a process each time.
fn throttle(pid: &str, seconds: &str) -> Result<Child, Error> {
    let script = format!(
        "while kill -STOP {pid}; do read -t {seconds}; kill -CONT {pid}; read -t 0.001; (($? > 128)) || exit; done"
    );
    Ok(Command::new("bash").args(["-c", &script]).stdin(Stdio::piped()).spawn()?)
}

/// Only the log's thread is traced, because tracing slows down every system call.
fn delay_syncs(pid: &str, delay: &str) -> Result<Child, Error> {
    let is_log = |task: &DirEntry| {
        fs::read_to_string(task.path().join("comm")).is_ok_and(|name| name.trim() == "starling-log")
    };
    let thread = fs::read_dir(format!("/proc/{pid}/task"))?
        .flatten()
        .find(is_log)
        .ok_or("the node has no log thread")?;
    let mut strace = Command::new("strace");
    strace.args([
        "-qq",
        "-o",
        "/dev/null",
        "-e",
        &format!("inject=fsync,fdatasync:delay_enter={delay}"),
        "-p",
    ]);
    Ok(strace.arg(thread.file_name()).spawn()?)
}
