//! The options of a client and of its requests.

use std::net::SocketAddr;
use std::time::Duration;

use crate::protocol::ring::entry::Name;
use crate::protocol::wire::client::Level;
use crate::transport::certificate::Credentials;

/// The options of [`Client::connect`](super::Client::connect).
#[derive(Clone, Debug)]
pub struct ConnectOptions {
    /// Addresses of some nodes. One that answers is enough: the client learns the addresses of the others from it.
    pub seeds: Vec<SocketAddr>,
    /// The certificate and key of this program, and the certificate of the authority that it trusts.
    pub credentials: Credentials,
    /// Time limits.
    pub deadlines: Deadlines,
    /// Sends every request to the node of this name, owner of the key or not. To inspect what one node sees; for
    /// other uses it only adds a hop and a point of failure.
    pub via: Option<Name>,
    /// Whether a read that is slower than most is also sent to another owner. Default true. Without it no read is
    /// [direct](super::Get::coordinated), since that waits for the slowest of several owners.
    pub hedge: bool,
}

impl ConnectOptions {
    /// These seeds and credentials, and the defaults for everything else.
    #[must_use]
    pub fn new(seeds: impl Into<Vec<SocketAddr>>, credentials: Credentials) -> ConnectOptions {
        ConnectOptions {
            seeds: seeds.into(),
            credentials,
            deadlines: Deadlines::default(),
            via: None,
            hedge: true,
        }
    }

    /// Sets [`via`](ConnectOptions::via).
    #[must_use]
    pub fn via(mut self, node: Name) -> ConnectOptions {
        self.via = Some(node);
        self
    }
}

/// The time limits and intervals of a client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deadlines {
    /// For a request with all its attempts, unless the request sets its own. Default 5 s.
    pub request: Duration,
    /// For connecting to one node. Default 2 s.
    pub dial: Duration,
    /// For [`Client::connect`](super::Client::connect) as a whole. Default 5 s.
    pub connect: Duration,
    /// How long to wait for the answer to an attempt before the next one is sent through another node. The first one
    /// may still answer. Default 1.5 s.
    pub patience: Duration,
    /// How often the topology is refreshed while nothing seems to change. Default 10 s.
    pub refresh: Duration,
    /// The least time after which a read is hedged, however fast the cluster is. Default 2 ms.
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

/// The options of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ReadOptions {
    pub(super) r: Level,
    pub(super) atomic: bool,
    /// Whether it is never a direct read.
    pub(super) coordinated: bool,
    pub(super) common: CommonOptions,
}

/// The options of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct WriteOptions {
    pub(super) w: Level,
    /// Whether hints count towards `w`; `None` unless the caller has chosen.
    pub(super) sloppy: Option<bool>,
    pub(super) common: CommonOptions,
}

/// The options of every request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct CommonOptions {
    /// For all attempts together.
    pub(super) deadline: Duration,
    /// The most attempts, hedges included.
    pub(super) attempts: u32,
    /// How long to keep trying after a node answered that too few owners can serve the key.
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
            atomic: false,
            coordinated: false,
            common: CommonOptions::new(deadlines),
        }
    }
}

impl WriteOptions {
    pub(super) fn new(deadlines: &Deadlines) -> WriteOptions {
        WriteOptions { w: Level::default(), sloppy: None, common: CommonOptions::new(deadlines) }
    }
}
