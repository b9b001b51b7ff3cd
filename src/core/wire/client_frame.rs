//! Encodes and decodes the frames between clients and nodes, for both protocol versions.

use serde::{Deserialize, Serialize};

use super::client::{Answer, Code, Problem, Request};
use super::envelope::{self, Frame, Kind, ProtocolVersion};
use super::extension::{Extensible, Extension};
use super::program::AskPrograms;
use super::settings::AskSettings;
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

/// The body of a version 2 request that needs a deadline.
#[derive(Serialize, Deserialize)]
struct Deadlined<T> {
    /// As in [`ClientFrame`].
    deadline_ms: u32,
    request: T,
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

impl ClientFrame {
    /// The lowest protocol version that can carry the request.
    #[must_use]
    pub fn since(request: &Request) -> ProtocolVersion {
        match request {
            Request::Programs
            | Request::Settings
            | Request::Ring(_)
            | Request::Insert(_)
            | Request::DirectRead(_)
            | Request::ListKeys(_)
            | Request::ReadLocal(_)
            | Request::PollChanges(_) => ProtocolVersion::V2,
            request if request.extension().is_some() => ProtocolVersion::V2,
            _ => ProtocolVersion::V1,
        }
    }

    /// Appends the encoded frame to `out`. `version` must [support](ClientFrame::since) the request.
    pub fn encode(&self, version: ProtocolVersion, out: &mut Vec<u8>) {
        match &self.request {
            Request::Programs => envelope::encode_added(Kind::PROGRAMS, self.id, &AskPrograms {}, out),
            Request::Settings => envelope::encode_added(Kind::SETTINGS, self.id, &AskSettings {}, out),
            Request::Ring(request) => envelope::encode_added(Kind::RING_REQUEST, self.id, request, out),
            Request::ReadLocal(ask) => envelope::encode_added(Kind::LOCAL_RECORD, self.id, ask, out),
            Request::DirectRead(read) => envelope::encode_fixed(Kind::DIRECT_READ, self.id, read, out),
            Request::PollChanges(ask) => {
                let ask = Deadlined { deadline_ms: self.deadline_ms, request: ask };
                envelope::encode_added(Kind::CHANGES, self.id, &ask, out);
            }
            Request::ListKeys(ask) => {
                let ask = Deadlined { deadline_ms: self.deadline_ms, request: ask };
                envelope::encode_added(Kind::KEYS, self.id, &ask, out);
            }
            Request::Insert(insert) => {
                let insert = Deadlined { deadline_ms: self.deadline_ms, request: insert };
                envelope::encode_added(Kind::INSERT, self.id, &insert, out);
            }
            _ => self.encode_extended(version, self.id, out),
        }
    }

    /// Decodes a frame received on a connection with the given protocol version.
    pub fn decode(version: ProtocolVersion, frame: &[u8]) -> Result<ReceivedRequest, DecodeError> {
        let added =
            |id, request| Ok(ReceivedRequest::Known(ClientFrame { id, deadline_ms: u32::MAX, request }));
        match Frame::open(version, frame)? {
            Frame::Version1(message) => codec::decode(message).map(ReceivedRequest::Known),
            Frame::Added { kind: Kind::PROGRAMS, number, .. } => added(number, Request::Programs),
            Frame::Added { kind: Kind::SETTINGS, number, .. } => added(number, Request::Settings),
            Frame::Added { kind: Kind::RING_REQUEST, number, body } => {
                // An unknown ring edit from a newer release must not close the connection.
                match codec::decode_named(body) {
                    Ok(request) => added(number, Request::Ring(request)),
                    Err(_) => Ok(ReceivedRequest::Unknown { id: number }),
                }
            }
            Frame::Added { kind: Kind::KEYS, number: id, body } => {
                let Deadlined { deadline_ms, request } = codec::decode_named(body)?;
                let request = Request::ListKeys(request);
                Ok(ReceivedRequest::Known(ClientFrame { id, deadline_ms, request }))
            }
            Frame::Added { kind: Kind::INSERT, number: id, body } => {
                let Deadlined { deadline_ms, request } = codec::decode_named(body)?;
                let request = Request::Insert(request);
                Ok(ReceivedRequest::Known(ClientFrame { id, deadline_ms, request }))
            }
            Frame::Added { kind: Kind::CHANGES, number: id, body } => {
                let Deadlined { deadline_ms, request } = codec::decode_named(body)?;
                let request = Request::PollChanges(request);
                Ok(ReceivedRequest::Known(ClientFrame { id, deadline_ms, request }))
            }
            Frame::Added { kind: Kind::LOCAL_RECORD, number, body } => {
                added(number, Request::ReadLocal(codec::decode_named(body)?))
            }
            Frame::Added { kind: Kind::DIRECT_READ, number, body } => {
                added(number, Request::DirectRead(codec::decode(body)?))
            }
            Frame::Added { kind, number: id, body } => match ClientFrame::decode_extended(kind, body) {
                Some(frame) => frame.map(ReceivedRequest::Known),
                None => Ok(ReceivedRequest::Unknown { id }),
            },
        }
    }
}

impl AnswerFrame {
    /// Appends the encoded frame to `out`.
    pub fn encode(&self, version: ProtocolVersion, out: &mut Vec<u8>) {
        match &self.answer {
            Answer::Programs(programs) => envelope::encode_added(Kind::PROGRAMS, self.id, programs, out),
            Answer::Settings(settings) => envelope::encode_added(Kind::SETTINGS, self.id, settings, out),
            Answer::Ring(ring) => envelope::encode_added(Kind::RING_REQUEST, self.id, ring, out),
            Answer::LocalRecord(local) => envelope::encode_added(Kind::LOCAL_RECORD, self.id, local, out),
            Answer::Changes(page) => envelope::encode_added(Kind::CHANGES, self.id, page, out),
            Answer::Inserted(inserted) => envelope::encode_added(Kind::INSERT, self.id, inserted, out),
            Answer::Direct(reply) => envelope::encode_fixed(Kind::DIRECT_READ, self.id, reply, out),
            Answer::Keys(keys) => envelope::encode_added(Kind::KEYS, self.id, keys, out),
            _ => self.encode_extended(version, self.id, out),
        }
    }

    /// Decodes a frame received on a connection with the given protocol version. Returns `None` for an
    /// unknown kind, which cannot be the response to any request this client sent.
    pub fn decode(version: ProtocolVersion, frame: &[u8]) -> Result<Option<AnswerFrame>, DecodeError> {
        match Frame::open(version, frame)? {
            Frame::Version1(message) => codec::decode(message).map(Some),
            Frame::Added { kind: Kind::PROGRAMS, number: id, body } => {
                let programs = codec::decode_named(body)?;
                Ok(Some(AnswerFrame { id, answer: Answer::Programs(programs) }))
            }
            Frame::Added { kind: Kind::RING_REQUEST, number: id, body } => {
                let ring = codec::decode_named(body)?;
                Ok(Some(AnswerFrame { id, answer: Answer::Ring(ring) }))
            }
            Frame::Added { kind: Kind::KEYS, number: id, body } => {
                Ok(Some(AnswerFrame { id, answer: Answer::Keys(codec::decode_named(body)?) }))
            }
            Frame::Added { kind: Kind::CHANGES, number: id, body } => {
                Ok(Some(AnswerFrame { id, answer: Answer::Changes(codec::decode_named(body)?) }))
            }
            Frame::Added { kind: Kind::INSERT, number: id, body } => {
                Ok(Some(AnswerFrame { id, answer: Answer::Inserted(codec::decode_named(body)?) }))
            }
            Frame::Added { kind: Kind::SETTINGS, number: id, body } => {
                Ok(Some(AnswerFrame { id, answer: Answer::Settings(codec::decode_named(body)?) }))
            }
            Frame::Added { kind: Kind::LOCAL_RECORD, number: id, body } => {
                Ok(Some(AnswerFrame { id, answer: Answer::LocalRecord(codec::decode_named(body)?) }))
            }
            Frame::Added { kind: Kind::DIRECT_READ, number: id, body } => {
                Ok(Some(AnswerFrame { id, answer: Answer::Direct(codec::decode(body)?) }))
            }
            Frame::Added { kind, body, .. } => AnswerFrame::decode_extended(kind, body).transpose(),
        }
    }
}

impl Extensible for ClientFrame {
    fn extension(&self) -> Option<Extension> {
        self.request.extension()
    }

    fn extend(&mut self, extension: Extension) {
        self.request.extend(extension);
    }
}

impl Extensible for AnswerFrame {
    fn extension(&self) -> Option<Extension> {
        self.answer.extension()
    }

    fn extend(&mut self, extension: Extension) {
        self.answer.extend(extension);
    }
}

/// The error returned for an unknown request.
#[must_use]
pub fn unsupported() -> Problem {
    let message = "the node runs a version of Starling that does not support this request: upgrade the node";
    Problem::new(Code::BadRequest, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::id::NodeId;
    use crate::wire::client::{ListKeys, ListedKeys, NodeProgram, Program, Programs};
    use crate::wire::keys::KeyRange;

    #[test]
    fn frames_round_trip_in_both_protocol_versions() {
        let request = ClientFrame { id: 3, deadline_ms: 5, request: Request::Topology };
        let answer = AnswerFrame { id: 3, answer: Answer::Refused(unsupported()) };
        for version in ProtocolVersion::ALL {
            let mut frame = Vec::new();
            request.encode(version, &mut frame);
            assert_eq!(ClientFrame::decode(version, &frame), Ok(ReceivedRequest::Known(request.clone())));
            frame.clear();
            answer.encode(version, &mut frame);
            assert_eq!(AnswerFrame::decode(version, &frame), Ok(Some(answer.clone())));
        }
    }

    #[test]
    fn software_version_query_requires_protocol_version_2() {
        let request = ClientFrame { id: 3, deadline_ms: u32::MAX, request: Request::Programs };
        let mut frame = Vec::new();
        assert_eq!(ClientFrame::since(&request.request), ProtocolVersion::V2);
        request.encode(ProtocolVersion::V2, &mut frame);
        assert_eq!(ClientFrame::decode(ProtocolVersion::V2, &frame), Ok(ReceivedRequest::Known(request)));
        let program = Program { version: "0.2.0".into() };
        let programs = Programs { nodes: vec![NodeProgram { node: NodeId(7), program }] };
        let answer = AnswerFrame { id: 3, answer: Answer::Programs(programs) };
        frame.clear();
        answer.encode(ProtocolVersion::V2, &mut frame);
        assert_eq!(AnswerFrame::decode(ProtocolVersion::V2, &frame), Ok(Some(answer)));
    }

    #[test]
    fn listings_round_trip_in_protocol_version_2() {
        let range = KeyRange { from: "a".into(), to: None };
        let request = Request::ListKeys(ListKeys { range, keys_max: 9 });
        let request = ClientFrame { id: 3, deadline_ms: 250, request };
        let mut frame = Vec::new();
        request.encode(ProtocolVersion::V2, &mut frame);
        assert_eq!(ClientFrame::decode(ProtocolVersion::V2, &frame), Ok(ReceivedRequest::Known(request)));
        let keys = ListedKeys { keys: vec!["a".into()], undecided: vec![0], through: Some("b".into()) };
        let answer = AnswerFrame { id: 3, answer: Answer::Keys(keys) };
        frame.clear();
        answer.encode(ProtocolVersion::V2, &mut frame);
        assert_eq!(AnswerFrame::decode(ProtocolVersion::V2, &frame), Ok(Some(answer)));
    }

    #[test]
    fn unknown_request_is_distinguished_from_garbage() {
        let mut frame = Vec::new();
        envelope::encode_added(Kind(999), 4, &"what a later version asks", &mut frame);
        let unknown = ReceivedRequest::Unknown { id: 4 };
        assert_eq!(ClientFrame::decode(ProtocolVersion::V2, &frame), Ok(unknown));
        assert_eq!(AnswerFrame::decode(ProtocolVersion::V2, &frame), Ok(None));
        assert!(ClientFrame::decode(ProtocolVersion::V1, &frame).is_err());
    }
}
