//! The encoding of messages between nodes.

use super::client::{answer_v1, request_v1};
use super::extension::Extension;
use super::notes::{Noted, Notes};
use super::{Encoder, unknown_tag};
use crate::causality::{Record, RecordFormat};
use crate::codec::{self, DecodeError};
use crate::wire::antientropy::AntiEntropyMessage;
use crate::wire::digest_read::Equal;
use crate::wire::envelope::{self, Frame, Kind, ProtocolVersion};
use crate::wire::keys::KeysMessage;
use crate::wire::peer::{PeerMessage, ReceivedMessage};
use crate::wire::release_info::ReleaseInfo;
use crate::wire::run_history::RunHistory;

impl Encoder<'_, ()> {
    fn peer_message(self, message: &PeerMessage) {
        match message {
            PeerMessage::Hello(hello) => self.v1(0, hello),
            PeerMessage::Replicate { request, digest, epoch, actor, key, record, .. } => {
                self.noted(1, &(request, digest, epoch, actor, key, record), Notes::of(message));
            }
            PeerMessage::Stored { request, entry, progress, .. } => {
                self.noted(2, &(request, entry, progress), Notes::of(message))
            }
            PeerMessage::Fetch {
                request,
                digest,
                key,
                known: Some(known),
                wants_time: false,
                attempt: None,
            } if self.is_v2() => {
                self.fixed(Kind::FETCH_UNLESS_EQUAL, &(request, digest, key, known));
            }
            PeerMessage::Fetch { request, digest, key, .. } => {
                self.noted(3, &(request, digest, key), Notes::of(message))
            }
            PeerMessage::Fetched { request, raised, committed, progress, record, .. } => {
                self.noted(4, &(request, raised, committed, progress, record), Notes::of(message));
            }
            PeerMessage::Refused { request, reason } => self.v1(5, &(request, reason)),
            PeerMessage::Forward { request, deadline_ms, ask } => {
                self.with_header((6_u32, request, deadline_ms)).request(ask, *deadline_ms);
            }
            PeerMessage::Forwarded { request, progress, answer } => {
                self.with_header((7_u32, request, progress)).answer(answer);
            }
            PeerMessage::Gossip(gossip) => self.noted(8, gossip, Notes::of(message)),
            PeerMessage::AntiEntropy(message) => self.v1(9, message),
            PeerMessage::Gc(message) => self.v1(10, message),
            PeerMessage::Hint { request, digest, epoch, target, key, record } => {
                self.v1(11, &(request, digest, epoch, target, key, record));
            }
            PeerMessage::Hinted { request, progress } => self.v1(12, &(request, progress)),
            PeerMessage::AskHints { request, slots } => self.v1(13, &(request, slots)),
            PeerMessage::NoHints { request, slots } => self.v1(14, &(request, slots)),
            PeerMessage::Ring(message)
                if message.rings().iter().any(|ring| ring.record_format() >= RecordFormat::V12) =>
            {
                self.named(Kind::RING_WITH_FORMAT_12, message);
            }
            PeerMessage::Ring(message)
                if message.rings().iter().any(|ring| ring.record_format() >= RecordFormat::V11) =>
            {
                self.named(Kind::RING_WITH_MAPS, message);
            }
            PeerMessage::Ring(message)
                if message.rings().iter().any(|ring| ring.stated_replicas().is_some()) =>
            {
                self.named(Kind::RING_WITH_REPLICAS, message);
            }
            PeerMessage::Ring(message) => self.named(Kind::RING, message),
            PeerMessage::Keys(message @ KeysMessage::Ask { range, .. }) if range.reverse => {
                self.named(Kind::REVERSE_KEYS, message)
            }
            PeerMessage::Keys(message) => self.named(Kind::KEYS, message),
            PeerMessage::History(message) => self.named(Kind::CHANGES, message),
            PeerMessage::Equal(equal) => match equal.time {
                Some(time) => self.fixed(Kind::EQUAL_WITH_TIME, &(equal, time)),
                None => self.fixed(Kind::EQUAL, equal),
            },
            PeerMessage::Insert(message) => self.fixed(Kind::INSERT, message),
        }
    }
}

impl PeerMessage {
    /// The lowest protocol version that can carry the message.
    #[must_use]
    pub fn since(&self) -> ProtocolVersion {
        let needs_v2 = match self {
            PeerMessage::Forward { ask, .. } => return ask.since(),
            PeerMessage::Replicate { record, .. } | PeerMessage::Hint { record, .. } => needs_v2(record),
            PeerMessage::Fetched { record, .. } => record.as_ref().is_some_and(needs_v2),
            PeerMessage::AntiEntropy(
                AntiEntropyMessage::Records { items, .. } | AntiEntropyMessage::PulledRecords { items, .. },
            ) => items.iter().any(|item| needs_v2(&item.record)),
            PeerMessage::Hello(_)
            | PeerMessage::Stored { .. }
            | PeerMessage::Fetch { .. }
            | PeerMessage::Refused { .. }
            | PeerMessage::Forwarded { .. }
            | PeerMessage::Gossip(_)
            | PeerMessage::AntiEntropy(_)
            | PeerMessage::Gc(_)
            | PeerMessage::Hinted { .. }
            | PeerMessage::AskHints { .. }
            | PeerMessage::NoHints { .. } => false,
            PeerMessage::Ring(_)
            | PeerMessage::Keys(_)
            | PeerMessage::History(_)
            | PeerMessage::Equal(_)
            | PeerMessage::Insert(_) => true,
        };
        if needs_v2 { ProtocolVersion::V2 } else { ProtocolVersion::V1 }
    }

    /// Appends the encoded message to `out`. `version` must [support](PeerMessage::since) it.
    pub fn encode(&self, version: ProtocolVersion, out: &mut Vec<u8>) {
        Encoder::frame(version, 0, out).peer_message(self);
    }

    /// Like [`encode`](PeerMessage::encode), but into a new buffer.
    #[must_use]
    pub fn to_bytes(&self, version: ProtocolVersion) -> Vec<u8> {
        let mut bytes = Vec::new();
        self.encode(version, &mut bytes);
        bytes
    }

    /// Appends the message without its envelope or extension, for the simulator's trace hash.
    pub fn encode_payload(&self, out: &mut Vec<u8>) {
        Encoder::payload(out).peer_message(self);
    }

    /// Decodes a frame received on a connection with the given protocol version. Fails only if the envelope or
    /// a version 1 message is malformed.
    pub fn decode(version: ProtocolVersion, frame: &[u8]) -> Result<ReceivedMessage, DecodeError> {
        Ok(match Frame::open(version, frame)? {
            Frame::Version1(message) => ReceivedMessage::Known(message_v1(message, None)?),
            Frame::Added { kind, number, body } => {
                added_message(kind, number, body).unwrap_or_else(ReceivedMessage::Undecodable)
            }
        })
    }
}

impl ReleaseInfo {
    /// Appends the encoded message to `out`. Requires protocol version 2.
    pub fn encode(&self, out: &mut Vec<u8>) {
        envelope::encode_added(Kind::RELEASE_INFO, 0, self, out);
    }
}

impl RunHistory {
    /// Appends the encoded message to `out`. Requires protocol version 2.
    pub fn encode(&self, out: &mut Vec<u8>) {
        envelope::encode_added(Kind::RUN_HISTORY, 0, self, out);
    }
}

/// Whether the record has a TTL, a counter, a register or a map, which version 1 nodes cannot decode.
fn needs_v2(record: &Record) -> bool {
    RecordFormat::of(record) > RecordFormat::V1
}

fn added_message(kind: Kind, number: u64, body: &[u8]) -> Result<ReceivedMessage, DecodeError> {
    Ok(ReceivedMessage::Known(match kind {
        Kind::UNSUPPORTED => return Ok(ReceivedMessage::Unsupported),
        Kind::RELEASE_INFO => return codec::decode_named(body).map(ReceivedMessage::ReleaseInfo),
        Kind::SLOW_DISK => return Ok(ReceivedMessage::SlowDisk),
        Kind::RUN_HISTORY => return codec::decode_named(body).map(ReceivedMessage::RunHistory),
        Kind::RING | Kind::RING_WITH_REPLICAS | Kind::RING_WITH_MAPS | Kind::RING_WITH_FORMAT_12 => {
            PeerMessage::Ring(codec::decode_named(body)?)
        }
        Kind::KEYS | Kind::REVERSE_KEYS => PeerMessage::Keys(codec::decode_named(body)?),
        Kind::CHANGES => PeerMessage::History(codec::decode_named(body)?),
        Kind::FETCH_UNLESS_EQUAL => {
            let (request, digest, key, known) = codec::decode(body)?;
            PeerMessage::Fetch { request, digest, key, known: Some(known), attempt: None, wants_time: false }
        }
        Kind::EQUAL => PeerMessage::Equal(codec::decode(body)?),
        Kind::EQUAL_WITH_TIME => {
            let (equal, time) = codec::decode(body)?;
            PeerMessage::Equal(Equal { time: Some(time), ..equal })
        }
        Kind::INSERT => PeerMessage::Insert(codec::decode(body)?),
        Kind::EXPIRING if let Noted { message, notes: Some(notes), .. } = codec::decode_named(body)? => {
            notes.added_to(message_v1(message, None)?)
        }
        _ => match Extension::split(kind, body)? {
            Some((message, extension)) => message_v1(&message, Some(extension))?,
            None => return Ok(ReceivedMessage::Unknown { kind, number }),
        },
    }))
}

fn message_v1(bytes: &[u8], extension: Option<Extension>) -> Result<PeerMessage, DecodeError> {
    let (tag, fields) = codec::decode_header(bytes)?;
    Ok(match tag {
        0 => PeerMessage::Hello(codec::decode(fields)?),
        1 => {
            let (request, digest, epoch, actor, key, record) = codec::decode(fields)?;
            PeerMessage::Replicate { request, digest, epoch, actor, key, record, attempt: None }
        }
        2 => {
            let (request, entry, progress) = codec::decode(fields)?;
            PeerMessage::Stored { request, entry, progress, time: None }
        }
        3 => {
            let (request, digest, key) = codec::decode(fields)?;
            PeerMessage::Fetch { request, digest, key, known: None, attempt: None, wants_time: false }
        }
        4 => {
            let (request, raised, committed, progress, record) = codec::decode(fields)?;
            PeerMessage::Fetched { request, raised, committed, progress, record, time: None }
        }
        5 => {
            let (request, reason) = codec::decode(fields)?;
            PeerMessage::Refused { request, reason }
        }
        6 => {
            let ((request, deadline_ms), rest) = codec::decode_header(fields)?;
            PeerMessage::Forward { request, deadline_ms, ask: request_v1(rest, extension)? }
        }
        7 => {
            let ((request, progress), rest) = codec::decode_header(fields)?;
            PeerMessage::Forwarded { request, progress, answer: answer_v1(rest, extension)? }
        }
        8 => PeerMessage::Gossip(codec::decode(fields)?),
        9 => PeerMessage::AntiEntropy(codec::decode(fields)?),
        10 => PeerMessage::Gc(codec::decode(fields)?),
        11 => {
            let (request, digest, epoch, target, key, record) = codec::decode(fields)?;
            PeerMessage::Hint { request, digest, epoch, target, key, record }
        }
        12 => {
            let (request, progress) = codec::decode(fields)?;
            PeerMessage::Hinted { request, progress }
        }
        13 => {
            let (request, slots) = codec::decode(fields)?;
            PeerMessage::AskHints { request, slots }
        }
        14 => {
            let (request, slots) = codec::decode(fields)?;
            PeerMessage::NoHints { request, slots }
        }
        _ => return Err(unknown_tag("message", tag)),
    })
}
