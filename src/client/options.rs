//! Connection and request options.

use std::net::SocketAddr;
use std::time::Duration;

use starling_core::ring::entry::Name;
use starling_core::wire::client::{Level, ReadMode};

/// The options of `ConnectOptions` that apply on every platform.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "documented in `ConnectOptions`")]
pub struct Settings {
    pub seeds: Vec<SocketAddr>,
    pub deadlines: Deadlines,
    pub via: Option<Name>,
    pub hedge: bool,
}

/// A client's timeouts and intervals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deadlines {
    /// The time limit for a request, including retries, unless the request sets its own. Default: 5 s.
    pub request: Duration,
    /// The time limit for connecting to one node. Default: 2 s.
    pub dial: Duration,
    /// The time limit for [`Client::connect`](super::Client::connect) as a whole. Default: 5 s.
    pub connect: Duration,
    /// The longest wait for a response before retrying through another node. The wait is much shorter if the
    /// node has stopped responding altogether. The first attempt stays in flight and may still succeed. Default: 1.5 s.
    pub patience: Duration,
    /// How often to refresh the topology when there is no sign of a change. Default: 10 s.
    pub refresh: Duration,
    /// The minimum delay before a read is hedged, however fast the cluster is. Default: 2 ms.
    pub hedge_min: Duration,
}

impl Default for Deadlines {
    fn default() -> Deadlines {
        Deadlines {
            request: Duration::from_secs(5),
            dial: Duration::from_secs(2),
            connect: Duration::from_secs(5),
            patience: Duration::from_millis(1_500),
            refresh: Duration::from_secs(10),
            hedge_min: Duration::from_millis(2),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ReadOptions {
    pub(super) r: Level,
    /// See [`Read::atomic`](starling_core::wire::client::Read::atomic).
    pub(super) atomic: Option<bool>,
    /// Whether direct reads are disabled.
    pub(super) coordinated: bool,
    pub(super) mode: ReadMode,
    pub(super) common: CommonOptions,
}

/// Options that every request has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CommonOptions {
    /// The time limit, including retries.
    pub(super) deadline: Duration,
    /// The maximum number of attempts, including hedged requests.
    pub(super) attempts: u32,
    /// How long to keep retrying after a node reports that too few of the key's replicas are available.
    pub(super) wait_for_owners: Duration,
}

impl CommonOptions {
    pub(super) fn new(deadlines: &Deadlines) -> CommonOptions {
        CommonOptions { deadline: deadlines.request, attempts: u32::MAX, wait_for_owners: Duration::MAX }
    }
}

impl ReadOptions {
    pub(super) fn new(deadlines: &Deadlines) -> ReadOptions {
        ReadOptions {
            r: Level::default(),
            atomic: None,
            coordinated: false,
            mode: ReadMode::Values,
            common: CommonOptions::new(deadlines),
        }
    }
}
