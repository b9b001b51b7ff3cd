//! The frames that clients and nodes exchange.

use serde::{Deserialize, Serialize};

use super::client::{Answer, Request};

/// A request with an id (Request Pipeline). The response carries the same id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientFrame {
    /// Chosen by the client; unique within the connection.
    pub id: u64,
    /// How much longer the client will wait, in milliseconds. The node drops the request once this has
    /// elapsed.
    pub deadline_ms: u32,
    pub request: Request,
}

/// A response, tagged with the id of its request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnswerFrame {
    pub id: u64,
    pub answer: Answer,
}
