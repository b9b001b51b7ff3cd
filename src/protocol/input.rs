//! Inputs of the node's state machine.

use std::net::SocketAddr;
use std::time::Duration;

use starling_core::config::NodeConfig;
use starling_core::id::{NodeId, SessionId};
use starling_core::ring::disk_space::DiskSpace;
use starling_core::ring::version::VersionedRing;
use starling_core::wire::client::{KeyRequest, Request};
use starling_core::wire::peer::PeerMessage;

use starling_storage::op::DiskReply;

/// An event for a [`Node`](crate::node::Node) to handle. Inputs are handled one at a time, and the
/// node's state changes in that order (Singular Update Queue).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// A message from another node, whose identity the transport layer has verified.
    Peer { from: NodeId, message: PeerMessage },
    /// A request from a client.
    Client {
        /// The connection to respond on.
        session: SessionId,
        id: u64,
        /// How long the client waits, in milliseconds.
        deadline_ms: u32,
        request: Request,
    },
    /// A reply from the disk.
    Disk(DiskReply),
    /// The free space or the size of the data has changed.
    DiskSpace(DiskSpace),
    /// The node's timer has fired. Firing early is harmless.
    Deadline,
    /// The configured host names of this node and its seeds now resolve to these addresses.
    Addresses {
        /// This node's addresses, in order of preference.
        own: Vec<SocketAddr>,
        seeds: Vec<SocketAddr>,
    },
    /// Proposes the next ring version. Has no effect if it does not follow from the current version, or if
    /// the members choose a different one.
    ProposeRing(VersionedRing),
    /// The configuration was reloaded. Only the limits, replication and hint settings, and repair
    /// rates take effect.
    Reconfigure(Box<NodeConfig>),
    /// Starts a graceful shutdown: the node notifies the other members and stops accepting new work.
    Stop,
}

impl Input {
    /// Shortens a request's deadline, and keeps the wait from looking like an error in the client's clock.
    pub fn account_for_wait(&mut self, waited: Duration) {
        if let Input::Client { deadline_ms, .. }
        | Input::Peer { message: PeerMessage::Forward { deadline_ms, .. }, .. } = self
        {
            *deadline_ms = deadline_ms.saturating_sub(waited.as_millis().try_into().unwrap_or(u32::MAX));
        }
        if let Input::Client { request: Request::Key(KeyRequest::Write(write)), .. }
        | Input::Peer { message: PeerMessage::Forward { ask: KeyRequest::Write(write), .. }, .. } = self
        {
            write.sent = write.sent.map(|sent| sent.plus(waited));
        }
    }
}
