//! The frames that clients and nodes exchange.

use super::client::{Answer, Code, Problem, Request};

/// A request with an id (Request Pipeline). The response carries the same id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientFrame {
    /// Chosen by the client; unique within the connection.
    pub id: u64,
    /// How much longer the client will wait, in milliseconds. The node drops the request once this has
    /// elapsed.
    pub deadline_ms: u32,
    pub request: Request,
}

/// A response, tagged with the id of its request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AnswerFrame {
    pub id: u64,
    pub answer: Answer,
}

/// A client's frame as decoded by a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReceivedRequest {
    Known(ClientFrame),
    /// A request from a newer release of Starling. The node responds with [`unsupported`].
    Unknown {
        /// The request id; zero if no response is expected.
        id: u64,
    },
}

/// The error returned for an unknown request.
#[must_use]
pub fn unsupported() -> Problem {
    let message = "the node runs a version of Starling that does not support this request: upgrade the node";
    Problem::new(Code::BadRequest, message)
}
