//! Fields that the frozen version 1 encoding has no room for. Version 2 sends them alongside the encoded
//! message.

use std::time::Duration;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::client::{Answer, ReadAnswer, Request};
use super::envelope::{self, Kind, ProtocolVersion};
use crate::causality::Condition;
use crate::codec::{self, DecodeError};
use crate::time::WallTime;

/// The fields of a message that its version 1 encoding omits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Extension {
    /// On a write, the TTL in milliseconds. On a response, the expiry time in milliseconds since the Unix
    /// epoch.
    Expiry(u64),
    /// On a response with several values, the expiry time of the newest and of each of the others.
    Expiries(Option<WallTime>, Vec<Option<WallTime>>),
    /// On a write, the amount to increment a counter by.
    Addition(i64),
    /// On a write, the precondition and the TTL in milliseconds.
    Condition(Condition, Option<u64>),
    /// On the response to a conditional write, the state that failed the precondition.
    Found(Box<ReadAnswer>),
}

/// A version 1 message with a TTL or expiry times.
#[derive(Serialize, Deserialize)]
struct Expiring {
    message: Bytes,
    /// `u64::MAX` if only `others` expire.
    ms: u64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    others: Vec<Option<WallTime>>,
}

impl Expiring {
    /// Splits this into the encoded message and its extension.
    fn open(self) -> (Bytes, Extension) {
        let Expiring { message, ms, others } = self;
        let newest = (ms < u64::MAX).then_some(WallTime(ms));
        (message, if others.is_empty() { Extension::Expiry(ms) } else { Extension::Expiries(newest, others) })
    }
}

/// A version 1 message with a counter increment.
#[derive(Serialize, Deserialize)]
struct Adding {
    message: Bytes,
    number: i64,
}

/// A version 1 message with a precondition, or with the state that failed one.
#[derive(Serialize, Deserialize)]
struct Conditional {
    message: Bytes,
    #[serde(default)]
    condition: Option<Condition>,
    #[serde(default)]
    ms: Option<u64>,
    #[serde(default)]
    found: Option<Bytes>,
    #[serde(default)]
    found_expires: Option<u64>,
}

impl Conditional {
    /// Splits this into the encoded message and its extension.
    fn open(self) -> Result<(Bytes, Extension), DecodeError> {
        let extension = match (self.condition, self.found) {
            (Some(condition), _) => Extension::Condition(condition, self.ms),
            (None, Some(found)) => {
                let found: ReadAnswer = codec::decode(&found)?;
                let expires = self.found_expires.map(WallTime);
                Extension::Found(Box::new(ReadAnswer { expires, ..found }))
            }
            (None, None) => return Err(DecodeError::new("a conditional message has no condition")),
        };
        Ok((self.message, extension))
    }
}

/// A message that may have an [`Extension`].
pub(super) trait Extensible: Serialize + DeserializeOwned {
    /// Extracts the fields that the version 1 encoding omits.
    fn extension(&self) -> Option<Extension>;

    /// Restores the omitted fields after decoding.
    fn extend(&mut self, extension: Extension);

    /// Appends the encoded message. Protocol version 1 drops the extension.
    fn encode_extended(&self, version: ProtocolVersion, number: u64, out: &mut Vec<u8>) {
        let message = || codec::encode(self).into();
        match self.extension().filter(|_| version != ProtocolVersion::V1) {
            None => envelope::encode_version_1(version, self, out),
            Some(Extension::Expiry(ms)) => {
                let expiring = Expiring { message: message(), ms, others: Vec::new() };
                envelope::encode_added(Kind::EXPIRING, number, &expiring, out);
            }
            Some(Extension::Expiries(newest, others)) => {
                let expiring =
                    Expiring { message: message(), ms: newest.map_or(u64::MAX, |at| at.0), others };
                envelope::encode_added(Kind::EXPIRING, number, &expiring, out);
            }
            Some(Extension::Addition(by)) => {
                let adding = Adding { message: message(), number: by };
                envelope::encode_added(Kind::ADDING, number, &adding, out);
            }
            Some(Extension::Condition(condition, ms)) => {
                let (condition, found, found_expires) = (Some(condition), None, None);
                let conditional = Conditional { message: message(), condition, ms, found, found_expires };
                envelope::encode_added(Kind::CONDITIONAL, number, &conditional, out);
            }
            Some(Extension::Found(read)) => {
                let (condition, ms, found) = (None, None, Some(codec::encode(&read).into()));
                let found_expires = read.expires.map(|at| at.0);
                let conditional = Conditional { message: message(), condition, ms, found, found_expires };
                envelope::encode_added(Kind::CONDITIONAL, number, &conditional, out);
            }
        }
    }

    /// Decodes a message with an extension. Returns `None` if `kind` is not an extension kind.
    fn decode_extended(kind: Kind, body: &[u8]) -> Option<Result<Self, DecodeError>> {
        let decoded = match kind {
            Kind::EXPIRING => codec::decode_named(body).map(Expiring::open),
            Kind::ADDING => codec::decode_named(body)
                .map(|Adding { message, number }| (message, Extension::Addition(number))),
            Kind::CONDITIONAL => codec::decode_named(body).and_then(Conditional::open),
            _ => return None,
        };
        Some(decoded.and_then(|(message, extension)| {
            let mut message: Self = codec::decode(&message)?;
            message.extend(extension);
            Ok(message)
        }))
    }
}

impl Extensible for Request {
    fn extension(&self) -> Option<Extension> {
        let Request::Write(write) = self else { return None };
        let ttl = write.ttl.map(|ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX));
        if let Some(condition) = &write.condition {
            return Some(Extension::Condition(Condition::clone(condition), ttl));
        }
        write.adds.map(Extension::Addition).or(ttl.map(Extension::Expiry))
    }

    fn extend(&mut self, extension: Extension) {
        let Request::Write(write) = self else { return };
        match extension {
            Extension::Expiry(ms) => write.ttl = Some(Duration::from_millis(ms)),
            Extension::Addition(number) => write.adds = Some(number),
            Extension::Condition(condition, ms) => {
                write.condition = Some(Box::new(condition));
                write.ttl = ms.map(Duration::from_millis);
            }
            Extension::Found(_) | Extension::Expiries(..) => {}
        }
    }
}

impl Extensible for Answer {
    fn extension(&self) -> Option<Extension> {
        match self {
            Answer::Read(read) if !read.others_expire.is_empty() => {
                Some(Extension::Expiries(read.expires, read.others_expire.clone()))
            }
            Answer::Read(read) => read.expires.map(|at| Extension::Expiry(at.0)),
            Answer::Written(written) => written.found.clone().map(Extension::Found),
            _ => None,
        }
    }

    fn extend(&mut self, extension: Extension) {
        match (self, extension) {
            (Answer::Read(read), Extension::Expiry(ms)) => read.expires = Some(WallTime(ms)),
            (Answer::Read(read), Extension::Expiries(newest, others)) => {
                (read.expires, read.others_expire) = (newest, others)
            }
            (Answer::Written(written), Extension::Found(found)) => written.found = Some(found),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::causality::OperationId;
    use crate::id::RequestId;
    use crate::wire::boot::LogProgress;
    use crate::wire::client::{AnswerFrame, ClientFrame, Level, Outcome, ReadAnswer, Write, Written};
    use crate::wire::client_frame::ReceivedRequest;
    use crate::wire::envelope::{Frame, ProtocolVersion};
    use crate::wire::peer::PeerMessage;

    fn write() -> Request {
        Request::Write(Write {
            key: "k".into(),
            value: Some("v".into()),
            context: None,
            operation: OperationId { started: WallTime(5), nonce: 1 },
            attempt: 1,
            w: Level::Majority,
            sloppy: false,
            ttl: Some(Duration::from_secs(60)),
            adds: None,
            condition: None,
        })
    }

    fn addition() -> Request {
        let Request::Write(write) = write() else { panic!() };
        Request::Write(Write { value: None, ttl: None, adds: Some(-7), ..write })
    }

    fn conditional(ttl: Option<Duration>) -> Request {
        let Request::Write(write) = write() else { panic!() };
        Request::Write(Write { ttl, condition: Some(Box::new(Condition::Value("old".into()))), ..write })
    }

    fn refused() -> Answer {
        let Answer::Read(found) = read(Some(WallTime(9))) else { panic!() };
        Answer::Written(Written {
            outcome: Outcome::NotApplied,
            context: None,
            dot: None,
            siblings: 0,
            acks: Vec::new(),
            hinted: Vec::new(),
            problem: None,
            found: Some(Box::new(found)),
        })
    }

    fn read(expires: Option<WallTime>) -> Answer {
        Answer::Read(ReadAnswer {
            available: true,
            values: Vec::new(),
            deleted: false,
            context: None,
            replies: Vec::new(),
            problem: None,
            expires,
            others_expire: Vec::new(),
        })
    }

    #[test]
    fn extensions_round_trip_in_client_frames() {
        let mut frame = Vec::new();
        let ttl = Some(Duration::from_secs(3));
        for request in [write(), addition(), conditional(None), conditional(ttl)] {
            frame.clear();
            let request = ClientFrame { id: 3, deadline_ms: 250, request };
            assert_eq!(ClientFrame::since(&request.request), ProtocolVersion::V2);
            request.encode(ProtocolVersion::V2, &mut frame);
            assert_eq!(ClientFrame::decode(ProtocolVersion::V2, &frame), Ok(ReceivedRequest::Known(request)));
        }
        frame.clear();
        let refused = AnswerFrame { id: 3, answer: refused() };
        refused.encode(ProtocolVersion::V2, &mut frame);
        assert_eq!(AnswerFrame::decode(ProtocolVersion::V2, &frame), Ok(Some(refused)));
        for (version, seen) in [(ProtocolVersion::V2, Some(WallTime(9))), (ProtocolVersion::V1, None)] {
            frame.clear();
            AnswerFrame { id: 3, answer: read(Some(WallTime(9))) }.encode(version, &mut frame);
            let answer = AnswerFrame { id: 3, answer: read(seen) };
            assert_eq!(AnswerFrame::decode(version, &frame), Ok(Some(answer)));
        }
    }

    #[test]
    fn extensions_round_trip_in_peer_frames() {
        let request = RequestId(4);
        let answer = read(Some(WallTime(9)));
        let forwarded = PeerMessage::Forwarded { request, progress: LogProgress::default(), answer };
        assert_eq!(forwarded.since(), ProtocolVersion::V1, "an old node gets the answer without the time");
        let forward = |ask| PeerMessage::Forward { request, deadline_ms: 250, ask };
        assert!([write(), addition()].map(forward).iter().all(|ask| ask.since() == ProtocolVersion::V2));
        let refused = PeerMessage::Forwarded { request, progress: LogProgress::default(), answer: refused() };
        for message in [forward(write()), forward(addition()), forward(conditional(None)), forwarded, refused]
        {
            let mut frame = Vec::new();
            message.encode(ProtocolVersion::V2, &mut frame);
            let Ok(Frame::Added { kind, body, .. }) = Frame::open(ProtocolVersion::V2, &frame) else {
                panic!()
            };
            assert_eq!(PeerMessage::decode_added(kind, body), Some(Ok(message)));
        }
    }
}
