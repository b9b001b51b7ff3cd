//! Inputs of the node's state machine.

use std::net::SocketAddr;

use crate::protocol::config::NodeConfig;
use crate::protocol::id::{NodeId, SessionId};
use crate::protocol::ring::version::VersionedRing;
use crate::protocol::storage::op::DiskReply;
use crate::protocol::wire::client::Request;
use crate::protocol::wire::peer::PeerMessage;

/// Everything that can happen to a [`Node`](crate::protocol::node::Node). The order in which inputs are handled is the order in which
/// the node's state changes (Singular Update Queue).
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// A message from another node, whose identity the transport layer has verified.
    Peer {
        /// The sender.
        from: NodeId,
        /// The message.
        message: PeerMessage,
    },
    /// A request from a client.
    Client {
        /// Where the answer goes.
        session: SessionId,
        /// The client's number for the request.
        id: u64,
        /// How long the client waits, in milliseconds.
        deadline_ms: u32,
        /// The request.
        request: Request,
    },
    /// A reply from the disk.
    Disk(DiskReply),
    /// The deadline that the node requested has come. Early calls are harmless.
    Deadline,
    /// The configured names of this node and its seeds resolve to these addresses now.
    Addresses {
        /// Where others reach this node, best first.
        own: Vec<SocketAddr>,
        /// Where the seeds are.
        seeds: Vec<SocketAddr>,
    },
    /// The ring is to change to this version, which follows from the one in force. Nothing happens if it does not, or if
    /// the members choose another one.
    ProposeRing(VersionedRing),
    /// The configuration has changed. Limits, replication, hints, secrets and the rates of repair take effect.
    Reconfigure(Box<NodeConfig>),
    /// The operator stops the node: it announces this to the other members and accepts no new work.
    Stop,
}
