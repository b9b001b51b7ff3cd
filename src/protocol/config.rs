//! The configuration of a node, parsed once into valid values.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::protocol::causality::{ClusterSecret, OPERATIONS_MAX, Record};
use crate::protocol::codec::DECODED_BYTES_MAX;
use crate::protocol::ring::entry::Name;
use crate::protocol::ring::member::{Weight, Zone};
use crate::protocol::ring::replicas::Replicas;
use crate::protocol::wire::frame::CLIENT_REQUEST_BYTES_MAX;

/// The configuration of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeConfig {
    /// The node's name; unique in the cluster.
    pub name: Name,
    /// The addresses at which other nodes reach it, best first.
    pub addresses: Vec<SocketAddr>,
    /// Addresses of nodes to contact before any member is known, and occasionally afterwards.
    pub seeds: Vec<SocketAddr>,
    /// Seeds were named, and none of them has an address yet: the node waits for them and founds no cluster of its own.
    pub awaits_seeds: bool,
    /// The number of founders, if there is no cluster yet. A node without data, seeds and this setting founds a
    /// cluster of one; a node with seeds and without this setting never founds.
    pub found: Option<u16>,
    /// Whether a new node asks to own slots of the cluster that it meets. Default yes.
    pub joins: bool,
    /// Replicas of every key, in a cluster that the node helps to found.
    pub replicas: Replicas,
    /// Whether slots that no other node owns are served again after a loss of data, with the data that remains.
    /// Default no.
    pub accept_loss: bool,
    /// The failure zone of the node.
    pub zone: Zone,
    /// Its share of the ring.
    pub weight: Weight,
    /// The limits on writes that it coordinates.
    pub limits: Limits,
    /// Failure detection and gossip.
    pub membership: MembershipConfig,
    /// Requests: limits and timeouts.
    pub replication: ReplicationConfig,
    /// Hints for unreachable owners.
    pub hints: HintConfig,
    /// Anti-entropy with the other owners.
    pub exchange: ExchangeConfig,
    /// Removal of tombstones.
    pub reap: ReapConfig,
    /// The secrets for contexts: see [`Keyring`](crate::protocol::causality::Keyring).
    pub secrets: Vec<Option<ClusterSecret>>,
}

impl NodeConfig {
    /// A node with this name and address, and defaults for everything else.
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
            exchange: ExchangeConfig::default(),
            reap: ReapConfig::default(),
            hints: HintConfig::default(),
            secrets: Vec::new(),
        }
    }
}

/// Hinted Handoff: what a node keeps for unreachable owners. Beyond a bound no more hints are kept, and
/// anti-entropy updates the owner instead; no write is refused for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HintConfig {
    /// Bytes of all hints, including their overhead in memory. Default 256 MiB.
    pub bytes_max: u64,
    /// Bytes of hints for any one owner. Default 128 MiB.
    pub bytes_per_target_max: u64,
    /// The interval between two batches of replayed hints. Default 100 ms.
    pub replay_every: Duration,
    /// Hints per batch: with the default of 256 at most 2,560 hints a second. The node's repair budget, which hints
    /// share with exchanges, slows them down further.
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

/// How a node watches the others. The defaults suit 3 to 1,000 nodes on one continent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipConfig {
    /// How often a node gossips and sends heartbeats. Default 1 s.
    pub period: Duration,
    /// How many others watch each node. Default 5.
    pub observers: usize,
    /// How long a watched node may be silent before other nodes are asked to ping it. Default 2 s.
    pub silence_max: Duration,
    /// How long a suspicion stands before it counts, if it is not refuted. Default 3 s.
    pub suspicion: Duration,
    /// The most members that left or failed that the member table keeps. Default 4,096.
    pub book_max: usize,
}

impl Default for MembershipConfig {
    fn default() -> Self {
        MembershipConfig {
            period: Duration::from_secs(1),
            observers: 5,
            silence_max: Duration::from_secs(2),
            suspicion: Duration::from_secs(3),
            book_max: 4_096,
        }
    }
}

/// How a node runs requests.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReplicationConfig {
    /// Client requests under way at once; more are answered *overloaded*. Default 4,096.
    pub requests_max: usize,
    /// After how long a message to an owner that has not answered is sent again; doubles each time. Default 250 ms.
    pub resend_after: Duration,
    /// The least time before a slow replica is hedged by asking another one. Default 5 ms.
    pub hedge_min: Duration,
    /// Reads of one owner, in a thousand, that are compared with a majority behind the answer. Default 10.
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

/// How a node compares itself with the other owners of its slots, and at which rate it repairs what differs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExchangeConfig {
    /// How long after one comparison with an equal owner the next one follows. Default 30 s. One that has come back, or
    /// that is known to have missed a write, is not kept waiting for it.
    pub cycle: Duration,
    /// Records that are sent in a second at most; 32 keys that are only listed count as one. Default 10,000.
    pub keys_per_second: u64,
    /// Bytes that are sent in a second at most. Default 16 MiB.
    pub bytes_per_second: u64,
}

impl Default for ExchangeConfig {
    fn default() -> Self {
        ExchangeConfig { cycle: Duration::from_secs(30), keys_per_second: 10_000, bytes_per_second: 16 << 20 }
    }
}

/// Reaping: the removal of tombstones. Deletions that the node sees happen are found without the sweep.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ReapConfig {
    /// The duration of one sweep over all slots whose first owner is this node. It finds tombstones left by an
    /// earlier start of the node or by a failed round. Default 1 hour.
    pub sweep: Duration,
    /// The minimum time from the last operation on a key to the removal of its tombstone. Default 62 s: the
    /// lifetime of an operation, during which the record recognises retries, plus room for clock differences. A
    /// retry that comes after the removal is refused, so a shorter time breaks nothing but refuses slow clients.
    pub rest: Duration,
}

impl Default for ReapConfig {
    fn default() -> Self {
        ReapConfig { sweep: Duration::from_secs(3_600), rest: Duration::from_secs(62) }
    }
}

/// What a coordinator refuses to exceed. Repairs, handoffs and hints are exempt: what was accepted once must be able
/// to spread, so a record can reach three times these sizes when three separated coordinators each filled it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// Bytes of a key. Default 4 KiB.
    pub key_bytes_max: usize,
    /// Bytes of a value. Default 1 MiB.
    pub value_bytes_max: usize,
    /// Canonical bytes of a record. Default 4 MiB.
    pub record_bytes_max: u64,
    /// Concurrent values of a key, deletions included. Default 64.
    pub siblings_max: usize,
    /// Actors in a context. Default 1,024.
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
    /// The lowest allowed `context_entries_max`. With less a key would soon refuse its own owners: every start of a
    /// node adds an actor.
    pub const CONTEXT_ENTRIES_MAX_FLOOR: usize = 16;

    /// The highest allowed `record_bytes_max`. Merges are exempt from the limits, so each owner of a key may add as
    /// much, and the whole record still has to fit into one message and one log entry.
    pub const RECORD_BYTES_MAX_CEILING: u64 = (DECODED_BYTES_MAX - (1 << 20)) / Replicas::MAX as u64;

    /// The lowest sensible `record_bytes_max`: one value of the largest size has to fit beside the marks of as many
    /// operations as a record remembers, and a full context.
    #[must_use]
    pub fn record_bytes_max_floor(&self) -> u64 {
        let entries = self.context_entries_max as u64;
        Record::size_of(entries, 1, OPERATIONS_MAX as u64).saturating_add(self.value_bytes_max as u64)
    }

    /// Returns an error if these limits would make keys unwritable in normal use, or allow records that no message
    /// can carry.
    pub fn check(&self) -> Result<(), String> {
        if self.key_bytes_max == 0 || self.siblings_max == 0 {
            return Err("key_bytes_max and siblings_max are at least 1".to_owned());
        }
        if self.context_entries_max < Limits::CONTEXT_ENTRIES_MAX_FLOOR {
            return Err(format!(
                "context_entries_max is at least {}: every start of a node that writes a key adds an entry to its context",
                Limits::CONTEXT_ENTRIES_MAX_FLOOR
            ));
        }
        let least = self.record_bytes_max_floor();
        if self.record_bytes_max < least {
            return Err(format!(
                "record_bytes_max is {} and has to be at least {least}: one value of value_bytes_max = {} has to fit beside \
                 the marks of {OPERATIONS_MAX} operations and context_entries_max = {} actors, or a single value may be \
                 beyond it; raise it, or lower one of those",
                self.record_bytes_max, self.value_bytes_max, self.context_entries_max
            ));
        }
        if self.record_bytes_max > Limits::RECORD_BYTES_MAX_CEILING {
            return Err(format!(
                "record_bytes_max is {} and can be {} at most: up to {} owners may each add as much to a record, which has \
                 to fit into one message",
                self.record_bytes_max,
                Limits::RECORD_BYTES_MAX_CEILING,
                Replicas::MAX
            ));
        }
        if self.key_bytes_max.saturating_add(self.value_bytes_max) > PUT_BYTES_MAX {
            return Err(format!(
                "key_bytes_max is {} and value_bytes_max is {}; together they can be {PUT_BYTES_MAX} at most, or no \
                 request can carry them",
                self.key_bytes_max, self.value_bytes_max
            ));
        }
        Ok(())
    }
}

/// The most bytes of a key and a value together: a request also carries a context.
const PUT_BYTES_MAX: usize = CLIENT_REQUEST_BYTES_MAX - (256 << 10);

/// The largest offset of a wall clock from the median that is tolerated: 500 ms.
pub const CLOCK_SKEW_MAX: Duration = Duration::from_millis(500);
