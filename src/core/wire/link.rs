//! Messages between the processes of two nodes. The protocol does not see them.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::client::{Answer, NodeRequest, Request, ServerRequest};
use super::ring_request::RingRequest;
use crate::access::{Digest, ListPart};
use crate::id::NodeId;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LinkMessage {
    /// How the sender authenticates others. It follows the run history on a new link.
    Authenticates(Authentication),
    /// The entries of the sender's access list that the receiver may be missing: when a link opens and the lists differ,
    /// and after each change.
    List(Box<ListPart>),
    /// The address from which the receiver's packets arrive. Behind NAT, that is its router's.
    SeenAs(SocketAddr),
    /// A [relayed](Relay) question.
    Ask {
        id: u64,
        question: Question,
    },
    Answer {
        id: u64,
        answer: Box<Answer>,
    },
}

/// As in [`AccessAnswer`](super::access::AccessAnswer).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Authentication {
    OwnCa,
    Convertible,
    List(Digest),
}

/// Asks a node to put a question to another one, which the client cannot reach, for example because it is behind NAT.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Relay {
    pub to: NodeId,
    pub question: Question,
}

impl Relay {
    /// The reply of a node that expects to be reachable at the address that it advertises.
    pub const NOT_ADVERTISED: &str = "its peers reach it, but this client cannot";
}

/// The [requests](Request) that can be relayed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Question {
    Topology,
    Status,
    Settings,
    Ring(RingRequest),
}

impl From<Question> for Request {
    fn from(question: Question) -> Request {
        match question {
            Question::Topology => Request::Node(NodeRequest::Topology),
            Question::Status => Request::Node(NodeRequest::Status),
            Question::Settings => Request::Server(ServerRequest::Settings),
            Question::Ring(request) => Request::from(request),
        }
    }
}
