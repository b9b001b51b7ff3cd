//! Client requests, grouped by the part of a node that serves them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::access::AccessRequest;
use super::activity::ActivityRequest;
use super::client::{
    AdminRequest, ClientFaultSource, DirectRead, Insert, Level, ListKeys, PollChanges, Read, ReadLocal,
    RingRequest, Write,
};
use super::decisions::PollDecisions;
use super::link::Relay;
use super::transaction::Hold;

/// A client request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    Key(KeyRequest),
    Range(RangeRequest),
    Node(NodeRequest),
    Server(ServerRequest),
}

/// A request that one of its key's replicas must coordinate. Other nodes forward it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum KeyRequest {
    /// Changes one key.
    Write(Write),
    /// Fetches all concurrent values of a key.
    Read(Read),
    /// Reports which replica holds which sibling of a key.
    Explain { key: Bytes },
}

/// A request that spans slots. Any node can coordinate it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RangeRequest {
    /// Lists keys in order.
    ListKeys(ListKeys),
    /// Fetches the next changes for a watch.
    PollChanges(PollChanges),
    /// Bulk insert. Skips keys that already exist.
    Insert(Insert),
    /// Fetches the keys that transactions have written during a backup.
    PollDecisions(PollDecisions),
    /// Like `ListKeys`, but leaves out the slots that have too few reachable replicas, instead of failing.
    ListAvailable(ListKeys),
}

/// A request that a node answers from its own state, without a quorum.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum NodeRequest {
    /// Fetches the routing information: members, replication factor and node time. This is the client's
    /// handshake.
    Topology,
    /// Fetches the node's status.
    Status,
    /// Fetches the ring, and optionally requests a ring change.
    Ring(RingRequest),
    /// Fetches the node's local record of a key.
    ReadLocal(ReadLocal),
    /// One replica's part of a read that the client coordinates.
    DirectRead(DirectRead),
    /// Delays writes for a moment.
    Hold(Hold),
}

/// A request that concerns the process. The server answers it without the protocol.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServerRequest {
    /// Requires the admin role.
    Admin(AdminRequest),
    /// Fetches the Starling version of each node.
    Releases,
    /// Fetches the node's settings.
    Settings,
    /// Starts injecting faults into client writes, or with `None`, stops. The node must have been started with
    /// `--faults`.
    SetClientFaults(Option<ClientFaultSource>),
    /// Fetches what the node is doing.
    Activity(ActivityRequest),
    /// Reads or edits the access list.
    Access(Box<AccessRequest>),
    /// Passes a question on to another node.
    Relay(Relay),
}

impl Request {
    /// The lengths of the request's key, value and context, in bytes.
    #[must_use]
    pub fn field_lengths(&self) -> (usize, usize, usize) {
        match self {
            Request::Key(request) => request.field_lengths(),
            Request::Node(NodeRequest::ReadLocal(ReadLocal { key }))
            | Request::Range(RangeRequest::PollDecisions(PollDecisions { prefix: key, .. }))
            | Request::Range(RangeRequest::PollChanges(PollChanges { prefix: key, .. })) => (key.len(), 0, 0),
            Request::Node(NodeRequest::DirectRead(read)) => {
                (read.keys.iter().map(|asked| asked.key.len()).sum(), 0, 0)
            }
            Request::Range(
                RangeRequest::ListKeys(ListKeys { range, .. })
                | RangeRequest::ListAvailable(ListKeys { range, .. }),
            ) => (range.from.len() + range.to.as_ref().map_or(0, Bytes::len), 0, 0),
            // An insert has many keys. The client's connection rejects the request if it is too large as a
            // whole.
            Request::Range(RangeRequest::Insert(_)) | Request::Node(_) | Request::Server(_) => (0, 0, 0),
        }
    }
}

impl KeyRequest {
    #[must_use]
    pub fn key(&self) -> &Bytes {
        match self {
            KeyRequest::Write(Write { key, .. })
            | KeyRequest::Read(Read { key, .. })
            | KeyRequest::Explain { key } => key,
        }
    }

    #[must_use]
    pub fn level(&self) -> Level {
        match self {
            KeyRequest::Write(write) => write.w,
            KeyRequest::Read(read) => read.r,
            KeyRequest::Explain { .. } => Level::One,
        }
    }

    #[must_use]
    pub fn as_write(&self) -> Option<&Write> {
        if let KeyRequest::Write(write) = self { Some(write) } else { None }
    }

    /// The write, if the request is an increment.
    #[must_use]
    pub fn increment(&self) -> Option<&Write> {
        self.as_write().filter(|write| write.mutation.is_increment())
    }

    /// The lengths of the request's key, value and context, in bytes.
    #[must_use]
    pub fn field_lengths(&self) -> (usize, usize, usize) {
        let Some(Write { key, mutation, .. }) = self.as_write() else { return (self.key().len(), 0, 0) };
        (key.len(), mutation.value_bytes(), mutation.context().map_or(0, |context| context.as_bytes().len()))
    }
}

/// Implements `From` for a group of requests, and for the bodies that identify one of its variants.
macro_rules! conversions {
    ($variant:ident($group:ident): $($name:ident($body:ty)),*) => {
        impl From<$group> for Request {
            fn from(request: $group) -> Request {
                Request::$variant(request)
            }
        }
        $(
            impl From<$body> for $group {
                fn from(body: $body) -> $group {
                    $group::$name(body)
                }
            }

            impl From<$body> for Request {
                fn from(body: $body) -> Request {
                    Request::$variant(body.into())
                }
            }
        )*
    };
}

conversions!(Key(KeyRequest): Write(Write), Read(Read));
conversions!(Range(RangeRequest): ListKeys(ListKeys), PollChanges(PollChanges), Insert(Insert), PollDecisions(PollDecisions));
conversions!(Node(NodeRequest): Ring(RingRequest), ReadLocal(ReadLocal), DirectRead(DirectRead), Hold(Hold));
conversions!(Server(ServerRequest): Admin(AdminRequest), Activity(ActivityRequest), Relay(Relay));
