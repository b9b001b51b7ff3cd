//! Adds process-level statistics to a node's status.

use nix::sys::resource::{UsageWho, getrusage};
use starling_core::wire::client::Status;
use starling_protocol::node::Node;
use starling_store::Disk;

use super::peers::Peers;

/// Adds CPU time, memory, disk statistics, the number of connections, and the days until the node's
/// certificate expires. Sorts all counts by name.
pub(super) fn add_to(status: &mut Status, node: &Node, disk: Option<&Disk>, peers: &Peers) {
    let mut add = |name: &str, count: u64| status.counts.push((name.to_owned(), count));
    if let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) {
        let micros = |time: nix::sys::time::TimeVal| time.tv_sec() as u64 * 1_000_000 + time.tv_usec() as u64;
        add("cpu_micros", micros(usage.user_time()) + micros(usage.system_time()));
    }
    if let Some(bytes) = resident_bytes() {
        add("memory_bytes", bytes);
    }
    add("ready", u64::from(why_unready(node, disk).is_none()));
    add("peer_links", peers.links() as u64);
    add("certificate_days_left", u64::try_from(peers.endpoint().lifetime().days_left()).unwrap_or(0));
    if let Some(disk) = disk {
        add("keys", disk.sums().iter().map(|(_, sum)| sum.count).sum());
        add("log_position", disk.durable().0);
        add("untrusted_slots", disk.untrusted_slots().len() as u64);
        disk.counts().into_iter().for_each(|(name, count)| add(name, count));
        status.add_dirty(disk.untrusted_slots().iter().copied());
    }
    status.counts.sort();
}

/// Why clients should prefer another node; `None` if this one is ready.
pub(super) fn why_unready(node: &Node, disk: Option<&Disk>) -> Option<String> {
    let is_verifying = disk.is_some_and(|disk| !disk.is_verified());
    node.why_unready().or(is_verifying.then(|| "the node is verifying its store against its log".to_owned()))
}

/// The resident set size in bytes.
#[cfg(target_os = "macos")]
fn resident_bytes() -> Option<u64> {
    use sysinfo::{ProcessRefreshKind, ProcessesToUpdate, System};
    let (mut system, pid) = (System::new().ok()?, sysinfo::get_current_pid().ok()?);
    let memory = ProcessRefreshKind::nothing().with_memory();
    system.refresh_processes_specifics(ProcessesToUpdate::Some(&[pid]), false, memory);
    system.process(pid).map(sysinfo::Process::memory)
}

/// The resident set size in bytes; `None` if `/proc` is not mounted.
#[cfg(target_os = "linux")]
fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kib: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    Some(kib << 10)
}
