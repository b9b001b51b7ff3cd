//! One simulated machine: its clocks, its disk, and the node process that runs on it.

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use starling_core::causality::ClusterSecret;
use starling_core::config::NodeConfig;
use starling_core::id::NodeId;
use starling_core::ring::disk_space::DiskSpace;
use starling_core::ring::entry::Name;
use starling_core::time::{Moment, WallTime};
use starling_core::wire::client::Topology;
use starling_protocol::node::Node;

use super::clock::Clock;
use super::disk::Disk;
use super::slowdown::Slowdown;

/// The maximum slowdown of a disk, in thousandths of the usual time. Equal to the most severe single fault.
const SLOWNESS_MAX: u64 = 100_000;

/// The longest duration of an operation on a slow disk.
const SLOWED_MAX: Duration = Duration::from_secs(4);

/// One machine.
pub(super) struct Host {
    pub(super) config: NodeConfig,
    pub(super) clock: Clock,
    pub(super) disk: Disk,
    pub(super) process: Option<Process>,
    /// The number of starts. Used to discard events meant for an earlier process.
    pub(super) boot: u64,
    /// The id of the node, once known.
    pub(super) id: Option<NodeId>,
    /// The id that a scenario has chosen for the host's next new node.
    pub(super) chosen_id: Option<NodeId>,
    /// Events for this host are held back until this time.
    pub(super) paused_until: Moment,
    /// The extra time of disk operations, in thousandths of the usual time.
    pub(super) slowness: u64,
    /// Counts wake-ups, to detect a busy loop.
    pub(super) wakes: PerMillisecond,
    /// Whether a node on this host has ever served requests.
    pub(super) has_served: bool,
    /// Whether the host keeps its current state, running or not, until everything heals.
    pub(super) is_frozen: bool,
    /// Whether the host lost its disk and the node has not finished rebuilding.
    pub(super) needs_rebuild: bool,
    /// Whether a record that some other replica was missing has ever been corrupted here.
    pub(super) has_lost_a_record: bool,
    /// Whether the host runs from a stale copy of its disk, and whether other nodes can detect that.
    pub(super) copied: CopyState,
    /// When the latest process started.
    pub(super) started_at: Moment,
    /// The same moment on the monotonic clock.
    pub(super) started_monotonic: Moment,
    /// Whether the next sync fails.
    pub(super) sync_fails: bool,
    /// Whether syncs do not return.
    pub(super) has_hung_disk: bool,
    pub(super) slowdown: Slowdown,
}

/// Whether a machine runs from a stale copy, and how that can be detected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum CopyState {
    /// Its own disk.
    Original,
    /// A copy that no running node can detect.
    Undetectable,
    /// A copy that is missing writes which another running node has reported to a client as stored on this
    /// disk.
    LacksAcknowledged,
    /// A copy that all other nodes can detect, because each has durably stored a newer boot record for this
    /// node (its last start and log position).
    KnownOutdated,
}

/// Counts the events in the current virtual millisecond.
#[derive(Default)]
pub(super) struct PerMillisecond {
    millisecond: u64,
    count: usize,
    /// The number of events in this millisecond that are not counted.
    exempt: usize,
}

impl PerMillisecond {
    /// Counts an event, and returns how many came before it in the same millisecond.
    pub(super) fn count(&mut self, now: Moment) -> usize {
        let millisecond = now.0 / 1_000;
        if self.millisecond == millisecond {
            self.count += 1;
        } else {
            *self = PerMillisecond { millisecond, count: 0, exempt: 0 };
        }
        self.count.saturating_sub(self.exempt)
    }

    /// Leaves this many events of the current millisecond out of the count.
    pub(super) fn exempt(&mut self, events: usize) {
        self.exempt += events;
    }
}

/// A running process.
pub(super) struct Process {
    pub(super) node: Node,
    /// Whether the node has reported that its incarnation and actor are durable.
    pub(super) has_started: bool,
    /// The next wake-up, in virtual time. Any later wake-ups in the event queue are stale.
    pub(super) wakes_at: Moment,
    /// Whether an event to execute its disk requests is already queued.
    pub(super) disk_is_busy: bool,
    /// Whether it is shutting down cleanly.
    pub(super) is_stopping: bool,
    /// The disk space that the node was last told about.
    pub(super) disk_space: DiskSpace,
}

impl Process {
    pub(super) fn new(node: Node) -> Process {
        Process {
            node,
            has_started: false,
            wakes_at: Moment::NEVER,
            disk_is_busy: false,
            is_stopping: false,
            disk_space: DiskSpace::UNKNOWN,
        }
    }
}

impl Host {
    /// A host without a process.
    pub(super) fn new(config: NodeConfig, clock: Clock, disk: Disk) -> Host {
        Host {
            config,
            clock,
            disk,
            process: None,
            boot: 0,
            id: None,
            chosen_id: None,
            paused_until: Moment::default(),
            slowness: 0,
            wakes: PerMillisecond::default(),
            has_served: false,
            is_frozen: false,
            needs_rebuild: false,
            has_lost_a_record: false,
            copied: CopyState::Original,
            started_at: Moment::default(),
            started_monotonic: Moment::default(),
            sync_fails: false,
            has_hung_disk: false,
            slowdown: Slowdown::default(),
        }
    }

    /// Whether a record is corrupt, or may not have been rebuilt yet.
    pub(super) fn may_lack_a_record(&self) -> bool {
        let is_whole = || self.node().is_some_and(|node| node.slots().incomplete().is_empty());
        self.disk.is_rotten() || self.has_lost_a_record && !is_whole()
    }

    /// The running node, if any.
    pub(super) fn node(&self) -> Option<&Node> {
        self.process.as_ref().map(|process| &process.node)
    }

    /// Whether the process with this boot number is still running.
    pub(super) fn runs(&self, boot: u64) -> bool {
        self.boot == boot && self.process.is_some()
    }

    /// Whether a node has started and accepts connections.
    pub(super) fn is_listening(&self) -> bool {
        self.process.as_ref().is_some_and(|process| process.has_started)
    }

    /// The secret that the node signs contexts with. `None` before bootstrap.
    pub(super) fn secret(&self) -> Option<&ClusterSecret> {
        self.node()?.membership().cluster().map(|cluster| &cluster.secret)
    }

    /// The node time, which clients use for their operation ids. Falls back to the wall clock if no process
    /// is running.
    pub(super) fn client_time(&self, now: Moment) -> WallTime {
        let now = self.clock.now(now);
        self.node().map_or(now.wall, |node| node.membership().time(now).now)
    }

    /// The running node's response to a client that connects.
    pub(super) fn topology(&self, now: Moment) -> Option<Topology> {
        Some(self.node()?.topology(self.clock.now(now)))
    }

    /// How long an operation takes on this disk if it takes `span` on a healthy one.
    ///
    /// Combined slowdowns are capped at [`SLOWNESS_MAX`], and the result at [`SLOWED_MAX`], because a disk
    /// operation that started before its host was healed must finish before the liveness checks begin.
    pub(super) fn slowed(&self, span: Duration) -> Duration {
        let slowness = self.slowness.min(SLOWNESS_MAX);
        let slowed = span + Duration::from_micros(span.as_micros() as u64 * slowness / 1_000);
        slowed.min(SLOWED_MAX.max(span))
    }
}

/// The name of the host with this index: n1, n2, ...
pub(super) fn name(index: usize) -> String {
    format!("n{}", index + 1)
}

/// The address of the host with this index.
pub(super) fn address(index: usize) -> SocketAddr {
    let [high, low] = (index as u16 + 1).to_be_bytes();
    SocketAddr::from((Ipv4Addr::new(10, 0, high, low), 7_000))
}

/// The index of the host with this address.
pub(super) fn at_address(address: SocketAddr) -> Option<usize> {
    match address {
        SocketAddr::V4(v4) => {
            let [_, _, high, low] = v4.ip().octets();
            usize::from(u16::from_be_bytes([high, low])).checked_sub(1)
        }
        SocketAddr::V6(_) => None,
    }
}

/// The configuration of the node on the host with this index, in a cluster of `nodes`.
pub(super) fn config(index: usize, nodes: usize) -> Result<NodeConfig, String> {
    let mut config = NodeConfig::new(Name::new(name(index))?, address(index));
    config.seeds = (0..nodes.min(3)).filter(|seed| *seed != index).map(address).collect();
    config.found = u16::try_from(nodes).ok();
    Ok(config)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exemption_lasts_for_one_millisecond() {
        let mut events = PerMillisecond::default();
        assert_eq!(events.count(Moment(5_000)), 0);
        events.exempt(2);
        assert_eq!([5_001, 5_002, 5_003].map(|at| events.count(Moment(at))), [0, 0, 1]);
        assert_eq!([6_000, 6_001].map(|at| events.count(Moment(at))), [0, 1]);
    }

    #[test]
    fn addresses_and_hosts_match() {
        for index in [0, 1, 254, 255, 999] {
            assert_eq!(at_address(address(index)), Some(index));
        }
    }
}
