//! The encoding of client requests and their responses.

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::extension::{Annotations, Extension};
use super::write::{WriteV1, extension_of};
use super::{Encoder, unknown_tag};
use crate::causality::ContextToken;
use crate::codec::{self, DecodeError};
use crate::time::WallTime;
use crate::wire::client::{
    Answer, AnswerFrame, ClientFrame, Explanation, Read, ReadAnswer, Request, Written,
};
use crate::wire::client_frame::ReceivedRequest;
use crate::wire::direct_read::{DirectRead, DirectReply};
use crate::wire::envelope::{Frame, Kind, ProtocolVersion};

/// The deadline of a request whose encoding has none.
const NO_DEADLINE: u32 = u32::MAX;

/// The body of a request that was added in protocol version 2 and has no fields yet.
#[derive(Serialize)]
struct Empty {}

/// The body of a request that was added in protocol version 2 and needs a deadline.
#[derive(Serialize, Deserialize)]
struct WithDeadline<T> {
    deadline_ms: u32,
    request: T,
}

impl<H: Serialize> Encoder<'_, H> {
    pub(super) fn request(self, request: &Request, deadline_ms: u32) {
        match request {
            Request::Write(write) => {
                let (fields, extension) = WriteV1::of(write);
                self.extended(0, &fields, extension);
            }
            Request::InvalidWrite(write) => self.extended(0, &write.fields, Some(write.extension.clone())),
            Request::Read(read) => {
                self.extended(1, read, read.context_only.then_some(Extension::ContextOnly))
            }
            Request::Explain { key } => self.v1(2, key),
            Request::Topology => self.v1(3, &()),
            Request::Status => self.v1(4, &()),
            Request::SetClientFaults(source) => self.named(Kind::CLIENT_FAULTS, source),
            Request::Admin(request) => self.v1(5, request),
            Request::Releases => self.named(Kind::RELEASES, &Empty {}),
            Request::Activity(request) => self.named(Kind::ACTIVITY, request),
            Request::Settings => self.named(Kind::SETTINGS, &Empty {}),
            Request::Ring(request) => self.named(Kind::RING_REQUEST, request),
            Request::ReadLocal(request) => self.named(Kind::LOCAL_RECORD, request),
            Request::ListKeys(request) if request.range.reverse => {
                self.named_with_deadline(Kind::REVERSE_KEYS, request, deadline_ms)
            }
            Request::ListKeys(request) => self.named_with_deadline(Kind::KEYS, request, deadline_ms),
            Request::PollChanges(request) => self.named_with_deadline(Kind::CHANGES, request, deadline_ms),
            Request::Insert(request) => self.named_with_deadline(Kind::INSERT, request, deadline_ms),
            Request::DirectRead(request) if request.atomic => self.fixed(Kind::ATOMIC_DIRECT_READ, request),
            Request::DirectRead(request) => self.fixed(Kind::DIRECT_READ, request),
        }
    }

    fn named_with_deadline(self, kind: Kind, request: &impl Serialize, deadline_ms: u32) {
        match self.framing {
            Some(_) => self.named(kind, &WithDeadline { deadline_ms, request }),
            None => self.named(kind, request),
        }
    }

    pub(super) fn answer(self, answer: &Answer) {
        match answer {
            Answer::Written(written) => {
                self.extended(0, written, written.found.clone().map(Extension::Found))
            }
            Answer::Read(read) => match read.context.as_ref().map(ContextToken::split) {
                Some((context, marks)) if !marks.is_empty() || !read.fields.is_empty() => {
                    let fields = ReadAnswer { context: Some(context), ..read.clone() };
                    let annotations = Annotations { marks, fields: read.fields.clone() };
                    self.extended(1, &fields, Extension::annotated(expiries_of(read), annotations));
                }
                _ => self.extended(1, read, expiries_of(read)),
            },
            Answer::Explained(explanation) => {
                let annotations = Annotations { marks: Bytes::new(), fields: explanation.field_tags() };
                let untagged = explanation.clone().with_field_tags(&[]);
                self.extended(2, &untagged, Extension::annotated(None, annotations));
            }
            Answer::Topology(topology) => self.v1(3, topology),
            Answer::Status(status) => self.v1(4, status),
            Answer::Admin(answer) => self.v1(5, answer),
            Answer::Refused(problem) => self.v1(6, problem),
            Answer::Releases(releases) => self.named(Kind::RELEASES, releases),
            Answer::Activity(activity) => self.named(Kind::ACTIVITY, activity),
            Answer::Settings(settings) => self.named(Kind::SETTINGS, settings),
            Answer::Ring(ring) => self.named(Kind::RING_REQUEST, ring),
            Answer::LocalRecord(record) => self.named(Kind::LOCAL_RECORD, record),
            Answer::Keys(keys) => self.named(Kind::KEYS, keys),
            Answer::Changes(page) => self.named(Kind::CHANGES, page),
            Answer::Inserted(inserted) => self.named(Kind::INSERT, inserted),
            Answer::Direct(Some(reply @ DirectReply { time: Some(time), .. })) => {
                self.fixed(Kind::ATOMIC_DIRECT_READ, &(reply, time))
            }
            Answer::Direct(reply) => self.fixed(Kind::DIRECT_READ, reply),
        }
    }
}

impl Request {
    /// The lowest protocol version that can carry the request.
    #[must_use]
    pub fn since(&self) -> ProtocolVersion {
        match self {
            Request::Write(write) if extension_of(&write.mutation).is_some() => ProtocolVersion::V2,
            Request::Write(_)
            | Request::Read(_)
            | Request::Explain { .. }
            | Request::Topology
            | Request::Status
            | Request::Admin(_) => ProtocolVersion::V1,
            Request::InvalidWrite(_)
            | Request::Releases
            | Request::SetClientFaults(_)
            | Request::Activity(_)
            | Request::Settings
            | Request::Ring(_)
            | Request::ReadLocal(_)
            | Request::ListKeys(_)
            | Request::PollChanges(_)
            | Request::Insert(_)
            | Request::DirectRead(_) => ProtocolVersion::V2,
        }
    }

    /// Appends the request without its id, deadline, envelope or extension, for the simulator's trace hash.
    pub fn encode_payload(&self, out: &mut Vec<u8>) {
        Encoder::payload(out).request(self, NO_DEADLINE);
    }
}

impl Answer {
    /// Like [`Request::encode_payload`].
    pub fn encode_payload(&self, out: &mut Vec<u8>) {
        Encoder::payload(out).answer(self);
    }
}

impl ClientFrame {
    /// Appends the encoded frame to `out`. `version` must [support](Request::since) the request.
    pub fn encode(&self, version: ProtocolVersion, out: &mut Vec<u8>) {
        let encoder = Encoder::frame(version, self.id, out).with_header((self.id, self.deadline_ms));
        encoder.request(&self.request, self.deadline_ms);
    }

    /// Decodes a frame received on a connection with the given protocol version.
    pub fn decode(version: ProtocolVersion, frame: &[u8]) -> Result<ReceivedRequest, DecodeError> {
        let decode_v1 = |message: &[u8], extension| {
            let ((id, deadline_ms), rest) = codec::decode_header(message)?;
            Ok(ReceivedRequest::Known(ClientFrame { id, deadline_ms, request: request_v1(rest, extension)? }))
        };
        let (kind, id, body) = match Frame::open(version, frame)? {
            Frame::Version1(message) => return decode_v1(message, None),
            Frame::Added { kind, number, body } => (kind, number, body),
        };
        let (request, deadline_ms) = match kind {
            Kind::RELEASES => (Request::Releases, NO_DEADLINE),
            Kind::ACTIVITY => (Request::Activity(codec::decode_named(body)?), NO_DEADLINE),
            Kind::SETTINGS => (Request::Settings, NO_DEADLINE),
            Kind::RING_REQUEST => match codec::decode_named(body) {
                Ok(request) => (Request::Ring(request), NO_DEADLINE),
                // An unknown ring edit from a newer release must not close the connection.
                Err(_) => return Ok(ReceivedRequest::Unknown { id }),
            },
            Kind::LOCAL_RECORD => (Request::ReadLocal(codec::decode_named(body)?), NO_DEADLINE),
            Kind::CLIENT_FAULTS => (Request::SetClientFaults(codec::decode_named(body)?), NO_DEADLINE),
            Kind::KEYS | Kind::REVERSE_KEYS => decode_with_deadline(body, Request::ListKeys)?,
            Kind::CHANGES => decode_with_deadline(body, Request::PollChanges)?,
            Kind::INSERT => decode_with_deadline(body, Request::Insert)?,
            Kind::ATOMIC_DIRECT_READ => {
                (Request::DirectRead(DirectRead { atomic: true, ..codec::decode(body)? }), NO_DEADLINE)
            }
            Kind::DIRECT_READ => (Request::DirectRead(codec::decode(body)?), NO_DEADLINE),
            _ => match Extension::split(kind, body)? {
                Some((message, extension)) => return decode_v1(&message, Some(extension)),
                None => return Ok(ReceivedRequest::Unknown { id }),
            },
        };
        Ok(ReceivedRequest::Known(ClientFrame { id, deadline_ms, request }))
    }
}

impl AnswerFrame {
    /// Appends the encoded frame to `out`.
    pub fn encode(&self, version: ProtocolVersion, out: &mut Vec<u8>) {
        Encoder::frame(version, self.id, out).with_header(self.id).answer(&self.answer);
    }

    /// Decodes a frame received on a connection with the given protocol version. Returns `None` for an
    /// unknown kind, which cannot be the response to any request this client sent.
    pub fn decode(version: ProtocolVersion, frame: &[u8]) -> Result<Option<AnswerFrame>, DecodeError> {
        let decode_v1 = |message: &[u8], extension| {
            let (id, rest) = codec::decode_header(message)?;
            Ok(Some(AnswerFrame { id, answer: answer_v1(rest, extension)? }))
        };
        let (kind, id, body) = match Frame::open(version, frame)? {
            Frame::Version1(message) => return decode_v1(message, None),
            Frame::Added { kind, number, body } => (kind, number, body),
        };
        let answer = match kind {
            Kind::RELEASES => Answer::Releases(codec::decode_named(body)?),
            Kind::ACTIVITY => Answer::Activity(codec::decode_named(body)?),
            Kind::SETTINGS => Answer::Settings(codec::decode_named(body)?),
            Kind::RING_REQUEST => Answer::Ring(codec::decode_named(body)?),
            Kind::LOCAL_RECORD => Answer::LocalRecord(codec::decode_named(body)?),
            Kind::KEYS => Answer::Keys(codec::decode_named(body)?),
            Kind::CHANGES => Answer::Changes(codec::decode_named(body)?),
            Kind::INSERT => Answer::Inserted(codec::decode_named(body)?),
            Kind::ATOMIC_DIRECT_READ => {
                let (reply, time) = codec::decode(body)?;
                Answer::Direct(Some(DirectReply { time: Some(time), ..reply }))
            }
            Kind::DIRECT_READ => Answer::Direct(codec::decode(body)?),
            _ => match Extension::split(kind, body)? {
                Some((message, extension)) => return decode_v1(&message, Some(extension)),
                None => return Ok(None),
            },
        };
        Ok(Some(AnswerFrame { id, answer }))
    }
}

fn decode_with_deadline<T: DeserializeOwned>(
    body: &[u8],
    variant: fn(T) -> Request,
) -> Result<(Request, u32), DecodeError> {
    codec::decode_named(body).map(|WithDeadline { deadline_ms, request }| (variant(request), deadline_ms))
}

/// Decodes the tag and fields of a version 1 request.
pub(super) fn request_v1(bytes: &[u8], extension: Option<Extension>) -> Result<Request, DecodeError> {
    let (tag, fields) = codec::decode_header(bytes)?;
    match tag {
        0 => codec::decode(fields).map(|write: WriteV1| write.into_request(extension)),
        1 => {
            let context_only = extension == Some(Extension::ContextOnly);
            codec::decode(fields).map(|read| Request::Read(Read { context_only, ..read }))
        }
        2 => codec::decode(fields).map(|key| Request::Explain { key }),
        3 => codec::decode(fields).map(|()| Request::Topology),
        4 => codec::decode(fields).map(|()| Request::Status),
        5 => codec::decode(fields).map(Request::Admin),
        _ => Err(unknown_tag("request", tag)),
    }
}

/// Decodes the tag and fields of a version 1 response. Ignores an extension that is meant for another message.
pub(super) fn answer_v1(bytes: &[u8], extension: Option<Extension>) -> Result<Answer, DecodeError> {
    let (tag, fields) = codec::decode_header(bytes)?;
    Ok(match (tag, extension) {
        (0, Some(Extension::Found(found))) => {
            Answer::Written(Written { found: Some(found), ..codec::decode(fields)? })
        }
        (0, _) => Answer::Written(codec::decode(fields)?),
        (1, extension) => Answer::Read(extended_read(codec::decode(fields)?, extension)),
        (2, extension) => {
            let tags = Extension::without_annotations(extension).1.fields;
            Answer::Explained(codec::decode::<Explanation>(fields)?.with_field_tags(&tags))
        }
        (3, _) => Answer::Topology(codec::decode(fields)?),
        (4, _) => Answer::Status(codec::decode(fields)?),
        (5, _) => Answer::Admin(codec::decode(fields)?),
        (6, _) => Answer::Refused(codec::decode(fields)?),
        _ => return Err(unknown_tag("response", tag)),
    })
}

fn extended_read(mut read: ReadAnswer, extension: Option<Extension>) -> ReadAnswer {
    let (extension, Annotations { marks, fields }) = Extension::without_annotations(extension);
    read.fields = fields;
    read.context = read.context.map(|context| context.join(&marks));
    match extension {
        Some(Extension::Expiry(ms)) => ReadAnswer { expires: Some(WallTime(ms)), ..read },
        Some(Extension::Expiries(expires, others_expire)) => ReadAnswer { expires, others_expire, ..read },
        _ => read,
    }
}

fn expiries_of(read: &ReadAnswer) -> Option<Extension> {
    if read.others_expire.is_empty() {
        return read.expires.map(|at| Extension::Expiry(at.0));
    }
    Some(Extension::Expiries(read.expires, read.others_expire.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::envelope;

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
