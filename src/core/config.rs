//! Node configuration, after parsing and validation.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::causality::{OPERATIONS_MAX, Record};
use crate::codec::DECODED_BYTES_MAX;
use crate::ring::entry::Name;
use crate::ring::member::{Weight, Zone};
use crate::ring::replicas::Replicas;
use crate::wire::frame::CLIENT_REQUEST_BYTES_MAX;

/// The configuration of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeConfig {
    /// The node's name; unique in the cluster.
    pub name: Name,
    /// The addresses that other nodes connect to, in order of preference.
    pub addresses: Vec<SocketAddr>,
    /// Addresses to contact while this node knows no other member, and occasionally afterwards.
    pub seeds: Vec<SocketAddr>,
    /// Seeds are configured, but none has resolved to an address yet. The node waits for them instead of
    /// bootstrapping its own cluster.
    pub awaits_seeds: bool,
    /// The number of initial members needed to bootstrap ("found") a new cluster. If unset, a node with no
    /// data and no seeds bootstraps a single-node cluster, and a node with seeds never bootstraps.
    pub found: Option<u16>,
    /// Whether a new node asks to join the ring of the cluster that it discovers. Default true.
    pub joins: bool,
    /// The replication factor. Used only when this node takes part in bootstrapping a cluster.
    pub replicas: Replicas,
    /// What to do after data loss in a slot that has no other replica to rebuild from: if true, the node
    /// serves the data that is left. Default false.
    pub accept_loss: bool,
    /// The node's failure zone.
    pub zone: Zone,
    /// The node's relative share of the ring.
    pub weight: Weight,
    /// Size limits for the writes that this node coordinates.
    pub limits: Limits,
    /// Failure detection and gossip.
    pub membership: MembershipConfig,
    /// Request limits and timeouts.
    pub replication: ReplicationConfig,
    /// Hinted handoff.
    pub hints: HintConfig,
    /// Anti-entropy and the repair rate.
    pub antientropy: AntiEntropyConfig,
    /// Tombstone GC.
    pub gc: GcConfig,
}

impl NodeConfig {
    /// Creates the default configuration for a node with this name and address.
    #[must_use]
    pub fn new(name: Name, address: SocketAddr) -> NodeConfig {
        NodeConfig {
            name,
            addresses: vec![address],
            seeds: Vec::new(),
            awaits_seeds: false,
            found: None,
            joins: true,
            replicas: Replicas::default(),
            accept_loss: false,
            zone: Zone::default(),
            weight: Weight::default(),
            limits: Limits::default(),
            membership: MembershipConfig::default(),
            replication: ReplicationConfig::default(),
            antientropy: AntiEntropyConfig::default(),
            gc: GcConfig::default(),
            hints: HintConfig::default(),
        }
    }
}

/// Hinted handoff settings. When a limit is reached, the node stops accepting hints and anti-entropy updates
/// the unreachable replica instead. Writes that reach their quorum without hints are unaffected.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HintConfig {
    /// The maximum total size of hints, including their memory overhead. Default 256 MiB.
    pub bytes_max: u64,
    /// The maximum size of the hints for any one replica. Default 128 MiB.
    pub bytes_per_target_max: u64,
    /// The interval between two batches of replayed hints. Default 100 ms.
    pub replay_every: Duration,
    /// Hints per batch. Default 256, which allows at most 2,560 hints per second. Replay is also limited by
    /// the node's repair budget, which it shares with anti-entropy.
    pub replay_batch: usize,
}

impl Default for HintConfig {
    fn default() -> Self {
        HintConfig {
            bytes_max: 256 << 20,
            bytes_per_target_max: 128 << 20,
            replay_every: Duration::from_millis(100),
            replay_batch: 256,
        }
    }
}

/// Failure detection and gossip settings. The defaults suit 3 to 1,000 nodes on one continent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipConfig {
    /// How often a node gossips and sends heartbeats. Default 1 s.
    pub period: Duration,
    /// The number of nodes that monitor each node. Default 5.
    pub observers: usize,
    /// How long a monitored node may be silent before other nodes are asked to ping it. Default 2 s.
    pub silence_max: Duration,
    /// How much time a suspected node is given to refute the suspicion before it is declared down. Default 3
    /// s.
    pub suspicion: Duration,
    /// The maximum number of departed or failed members kept in the member table. Default 4,096.
    pub book_max: usize,
    /// How often an otherwise silent connection to another node carries a keep-alive. Default 60 s.
    pub keep_alive: Duration,
}

impl Default for MembershipConfig {
    fn default() -> Self {
        MembershipConfig {
            keep_alive: crate::wire::peer::KEEP_ALIVE_INTERVAL,
            period: Duration::from_secs(1),
            observers: 5,
            silence_max: Duration::from_secs(2),
            suspicion: Duration::from_secs(3),
            book_max: 4_096,
        }
    }
}

/// Request limits and timeouts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicationConfig {
    /// The maximum number of client requests in flight. Further requests are refused as *overloaded*. Default
    /// 4,096.
    pub requests_max: usize,
    /// How long to wait for a replica's reply before resending. The interval doubles with each resend.
    /// Default 250 ms.
    pub resend_after: Duration,
    /// The minimum delay before a slow read is hedged by asking another replica. Default 5 ms.
    pub hedge_min: Duration,
    /// How many of every thousand single-replica reads are checked against a majority after the response is
    /// sent. Default 10.
    pub staleness_sample_per_mille: u32,
}

impl Default for ReplicationConfig {
    fn default() -> Self {
        ReplicationConfig {
            requests_max: 4_096,
            resend_after: Duration::from_millis(250),
            hedge_min: Duration::from_millis(5),
            staleness_sample_per_mille: 10,
        }
    }
}

/// Anti-entropy settings: how often a node compares its slots with the other replicas, and how
/// fast it repairs differences.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AntiEntropyConfig {
    /// The interval between sessions with a replica that is in sync. Default 30 s. The node starts a session
    /// sooner if the replica has just come back, or if the node knows that the replica missed a write.
    pub cycle: Duration,
    /// The maximum number of records sent per second. Listing 32 keys counts as one record. Default 10,000.
    pub keys_per_second: u64,
    /// The maximum number of bytes sent per second. Default 16 MiB.
    pub bytes_per_second: u64,
    /// How many times higher both rates are while a node without clients copies slots for a join or a rebuild.
    /// Default 8, or 1 if either rate is configured.
    pub idle_speedup: u64,
}

impl Default for AntiEntropyConfig {
    fn default() -> Self {
        AntiEntropyConfig {
            cycle: Duration::from_secs(30),
            keys_per_second: 10_000,
            bytes_per_second: 16 << 20,
            idle_speedup: 8,
        }
    }
}

/// Tombstone GC settings. A node keeps track of the deletes that it sees, so it can collect their
/// tombstones without waiting for the periodic sweep to find them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GcConfig {
    /// The duration of one sweep over the slots for which this node is the first replica. The sweep finds
    /// tombstones left from before a restart, or by a failed GC round. Default 1 hour.
    pub sweep: Duration,
    /// The minimum time between the last operation on a key and the removal of its tombstone. Default 62 s:
    /// the period during which the record recognises retries, plus a margin for clock skew. A shorter time is
    /// safe, because a retry that arrives after the removal is refused, but slow clients then see more of
    /// their retries fail.
    pub rest: Duration,
}

impl Default for GcConfig {
    fn default() -> Self {
        GcConfig { sweep: Duration::from_secs(3_600), rest: Duration::from_secs(62) }
    }
}

/// Size limits that a coordinator enforces on client writes.
///
/// Repairs, handoffs and hints are exempt, because an accepted write must be able to reach every replica. A
/// record can therefore grow to three times these sizes if three partitioned coordinators each fill it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The maximum key size. Default 4 KiB.
    pub key_bytes_max: usize,
    /// The maximum value size. Default 1 MiB.
    pub value_bytes_max: usize,
    /// The maximum encoded size of a record. Default 4 MiB.
    pub record_bytes_max: u64,
    /// The maximum number of siblings of a key, including deletions. Default 64.
    pub siblings_max: usize,
    /// The maximum number of actors in a context. Default 1,024.
    pub context_entries_max: usize,
}

impl Default for Limits {
    fn default() -> Self {
        Limits {
            key_bytes_max: 4 << 10,
            value_bytes_max: 1 << 20,
            record_bytes_max: 4 << 20,
            siblings_max: 64,
            context_entries_max: 1_024,
        }
    }
}

impl Limits {
    /// The lowest allowed `context_entries_max`. Every node restart adds an actor, so with a lower limit a
    /// key would soon refuse writes from its own replicas.
    pub const CONTEXT_ENTRIES_MAX_FLOOR: usize = 16;

    /// The highest allowed `record_bytes_max`. Merges are exempt from the limits, so each replica of a key
    /// may add this much, and the merged record must still fit into one message and one log entry.
    pub const RECORD_BYTES_MAX_CEILING: u64 = (DECODED_BYTES_MAX - (1 << 20)) / Replicas::MAX as u64;

    /// The lowest allowed `record_bytes_max`: enough for one value of the maximum size, a context of the
    /// maximum length, and the deduplication marks of [`OPERATIONS_MAX`] operations.
    #[must_use]
    pub fn record_bytes_max_floor(&self) -> u64 {
        let entries = self.context_entries_max as u64;
        Record::size_of(entries, 1, OPERATIONS_MAX as u64).saturating_add(self.value_bytes_max as u64)
    }

    /// Returns an error if these limits would make keys unwritable in normal use, or allow records that no message
    /// can carry.
    pub fn check(&self) -> Result<(), String> {
        if self.key_bytes_max == 0 || self.siblings_max == 0 {
            return Err("key_bytes_max and siblings_max must be at least 1".to_owned());
        }
        if self.context_entries_max < Limits::CONTEXT_ENTRIES_MAX_FLOOR {
            return Err(format!(
                "context_entries_max must be at least {}: a key's context gains an entry each time a node \
                 restarts and writes that key",
                Limits::CONTEXT_ENTRIES_MAX_FLOOR
            ));
        }
        let least = self.record_bytes_max_floor();
        if self.record_bytes_max < least {
            return Err(format!(
                "record_bytes_max is {} but must be at least {least}: a record must have room for one value \
                 of value_bytes_max = {}, {OPERATIONS_MAX} operation ids and context_entries_max = {} \
                 context entries; raise it, or lower one of those limits",
                self.record_bytes_max, self.value_bytes_max, self.context_entries_max
            ));
        }
        if self.record_bytes_max > Limits::RECORD_BYTES_MAX_CEILING {
            return Err(format!(
                "record_bytes_max is {} but must be at most {}: up to {} replicas can each add that much to \
                 a record, and the merged record must fit in one message",
                self.record_bytes_max,
                Limits::RECORD_BYTES_MAX_CEILING,
                Replicas::MAX
            ));
        }
        if self.key_bytes_max.saturating_add(self.value_bytes_max) > PUT_BYTES_MAX {
            return Err(format!(
                "key_bytes_max is {} and value_bytes_max is {}, but their sum must be at most \
                 {PUT_BYTES_MAX} to fit in one request",
                self.key_bytes_max, self.value_bytes_max
            ));
        }
        Ok(())
    }
}

/// The maximum combined size of a key and its value. The rest of a request is reserved for the context.
const PUT_BYTES_MAX: usize = CLIENT_REQUEST_BYTES_MAX - (256 << 10);

/// How far a node's wall clock may be from node time: 500 ms.
pub const CLOCK_SKEW_MAX: Duration = Duration::from_millis(500);
