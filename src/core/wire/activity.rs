//! A node's activity report for `starling top`.
//!
//! Only an admin receives keys, and they are truncated to [`KEY_BYTES_MAX`]. No message contains a value.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub const KEY_BYTES_MAX: usize = 128;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActivityRequest {
    /// Whether to take a [`DiskSample`], which reads some thousand record headers.
    pub samples_disk: bool,
}

/// Counters accumulate from the start of the process, so a rate takes two responses.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Activity {
    pub uptime_micros: u64,
    pub cpu_micros: u64,
    /// The number of requests by latency in microseconds, rounded down.
    pub latencies: BTreeMap<u64, u64>,
    /// The number of failed requests by error code.
    pub errors: BTreeMap<String, u64>,
    pub syncs: u64,
    pub sync_micros: u64,
    /// The last sync, or the one in progress if that is longer.
    pub latest_sync_micros: u64,
    /// Round trips in microseconds, slowest peer first.
    pub round_trips: Vec<(String, u64)>,
    pub clients: BTreeMap<String, Usage>,
    pub slow_requests: Vec<SlowRequest>,
    /// Estimated requests per second, over the last few seconds.
    pub hot_keys: Vec<(Bytes, u64)>,
    /// Sizes in bytes, from recent requests and the disk sample.
    pub large_keys: Vec<(Bytes, u64)>,
    pub disk: Option<DiskSample>,
}

/// One client's requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Usage {
    pub requests: u64,
    pub errors: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlowRequest {
    /// The node's uptime when it responded.
    pub ended_micros: u64,
    pub took_micros: u64,
    pub operation: String,
    pub client: String,
    pub key: Option<Bytes>,
    pub waited_for: String,
}

/// The records of some slots. Keys are hashed to slots, so they are a uniform sample of the cluster's keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskSample {
    /// While the ring is unchanged, a node's samples of as many slots are of the same slots.
    pub slots: u32,
    /// The records and bytes under the largest prefixes, including the empty one. A record counts for all its prefixes.
    pub prefixes: BTreeMap<Bytes, (u64, u64)>,
}
