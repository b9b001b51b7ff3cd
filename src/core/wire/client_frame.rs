//! The frames that clients and nodes exchange.

use serde::{Deserialize, Serialize};

use super::client::{Answer, Code, Problem, Request};
use crate::codec::{self, DecodeError};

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

impl ClientFrame {
    /// The response to a frame that does not decode, probably because it is from a later release. Fails if the
    /// frame is too short to be a request of any release.
    pub fn refuse_unknown(frame: &[u8]) -> Result<AnswerFrame, DecodeError> {
        let (id, _deadline_ms, _variant) = codec::decode_message::<(u64, u32, u32)>(frame)?;
        let message =
            "the node runs a version of Starling that does not support this request: upgrade the node";
        Ok(AnswerFrame { id, answer: Answer::Refused(Problem::new(Code::BadRequest, message)) })
    }
}
