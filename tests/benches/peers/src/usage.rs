//! The CPU time, disk writes and memory of a cluster's nodes, read from `/proc`.

use std::fs;
use std::time::{Duration, Instant};

use crate::Error;

/// The nodes count as idle when together they stay below both limits for [`IDLE_SPAN`].
const IDLE_CPU_MAX: Duration = Duration::from_millis(100);
const IDLE_WRITTEN_MAX: u64 = 1 << 20;
const IDLE_SPAN: Duration = Duration::from_millis(500);

const IDLE_WAIT_MAX: Duration = Duration::from_secs(60);

/// Totals over all nodes and their child processes, because Valkey forks to rewrite its log.
#[derive(Clone, Copy, Default)]
pub(crate) struct Usage {
    pub(crate) cpu: Duration,
    /// Bytes written to disk.
    pub(crate) written: u64,
}

impl Usage {
    pub(crate) fn of(nodes: &[u32]) -> Result<Usage, Error> {
        let mut usage = Usage::default();
        for &node in nodes {
            usage.add_process(node)?;
            for child in children(node) {
                // A child may have just exited.
                let _ = usage.add_process(child);
            }
        }
        Ok(usage)
    }

    pub(crate) fn since(self, earlier: Usage) -> Usage {
        Usage {
            cpu: self.cpu.saturating_sub(earlier.cpu),
            written: self.written.saturating_sub(earlier.written),
        }
    }

    /// Both counters include the process's exited children.
    fn add_process(&mut self, pid: u32) -> Result<(), Error> {
        let stat = fs::read_to_string(format!("/proc/{pid}/stat"))?;
        // Fields 14 to 17 in proc_pid_stat(5). The second field, a name in parentheses, may contain spaces.
        let fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace();
        let ticks = fields.skip(11).take(4).map(str::parse::<u64>).sum::<Result<u64, _>>()?;
        self.cpu += Duration::from_secs_f64(ticks as f64 / rustix::param::clock_ticks_per_second() as f64);
        self.written += field(pid, "io", "write_bytes:")?;
        Ok(())
    }
}

/// Lets the nodes finish deferred work, such as a checkpoint, so that it is charged to the workload that
/// caused it and does not slow down the next one.
pub(crate) async fn wait_until_idle(nodes: &[u32]) -> Result<(), Error> {
    let start = Instant::now();
    while start.elapsed() < IDLE_WAIT_MAX {
        let before = Usage::of(nodes)?;
        tokio::time::sleep(IDLE_SPAN).await;
        let used = Usage::of(nodes)?.since(before);
        if used.cpu < IDLE_CPU_MAX && used.written < IDLE_WRITTEN_MAX {
            return Ok(());
        }
    }
    eprintln!("the nodes are still busy after {IDLE_WAIT_MAX:?} without load, which slows the next workload");
    Ok(())
}

/// See `proc_pid_clear_refs(5)`.
pub(crate) fn reset_peak_memory(nodes: &[u32]) -> Result<(), Error> {
    Ok(nodes.iter().try_for_each(|pid| fs::write(format!("/proc/{pid}/clear_refs"), "5"))?)
}

/// The largest resident set of any node since the last reset, in bytes. Includes mapped files, such as
/// etcd's database, but not child processes.
pub(crate) fn peak_memory(nodes: &[u32]) -> Result<u64, Error> {
    nodes.iter().try_fold(0, |peak: u64, pid| Ok(peak.max(field(*pid, "status", "VmHWM:")? << 10)))
}

pub(crate) fn children(pid: u32) -> Vec<u32> {
    let list = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    list.split_whitespace().filter_map(|child| child.parse().ok()).collect()
}

/// The number that follows `label` in one of the process's files.
fn field(pid: u32, file: &str, label: &str) -> Result<u64, Error> {
    let text = fs::read_to_string(format!("/proc/{pid}/{file}"))?;
    let number = text.split_whitespace().skip_while(|word| *word != label).nth(1);
    Ok(number
        .ok_or_else(|| format!("/proc/{pid}/{file} has no {label} the node may have exited"))?
        .parse()?)
}

/// The CPU time of the load generator, without its running children.
pub(crate) fn own_cpu() -> Result<Duration, Error> {
    let mut usage = Usage::default();
    usage.add_process(std::process::id())?;
    Ok(usage.cpu)
}
