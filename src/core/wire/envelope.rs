//! The message envelope of version 2 of the client and peer protocols. It allows new messages to be added
//! without a version 3.
//!
//! ```text
//! ┌──────────┬──────────────────────────────┐
//! │ kind: 0  │ a version 1 message          │   bincode, frozen; unlike in version 1, records may have expiry times
//! └──────────┴──────────────────────────────┘
//! ┌──────────┬─────────────┬────────────────┐
//! │ kind: 1… │ number: u64 │ body           │   MessagePack with field names, or bincode (see below)
//! └──────────┴─────────────┴────────────────┘
//!   u16        0: no reply
//!              expected
//! ```
//!
//! Kinds 13, 14, 16, 24 and 26 have a bincode body. Kind 15 has a bincode body between nodes, but a MessagePack body
//! between a client and a node. Integers are little-endian. To evolve the protocol:
//!
//! * Give each new message a new kind. If a receiver does not know a message's kind, it replies "unsupported"
//!   with the same `number`, or ignores the message if `number` is zero. Either way the connection stays
//!   open.
//! * Give each new field of an existing body a default (`#[serde(default)]`). Receivers ignore unknown
//!   fields.
//! * Never reuse a kind.

use serde::Serialize;

use crate::codec::{self, DecodeError};

/// A connection's protocol version, negotiated in the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ProtocolVersion {
    /// Messages have no envelope, so no new message types can be added.
    V1,
    /// Every message has an envelope.
    V2,
}

impl ProtocolVersion {
    pub const NEWEST: ProtocolVersion = ProtocolVersion::V2;

    /// All versions, newest first.
    pub const ALL: [ProtocolVersion; 2] = [ProtocolVersion::V2, ProtocolVersion::V1];
}

/// The message type in a version 2 envelope.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Kind(pub u16);

impl Kind {
    /// A version 1 message.
    const VERSION_1: Kind = Kind(0);
    /// The receiver did not recognise the kind of the message with this number, and ignored it. Has no body.
    pub const UNSUPPORTED: Kind = Kind(1);
    /// [`ReleaseInfo`](super::release_info::ReleaseInfo).
    pub const RELEASE_INFO: Kind = Kind(2);
    /// An empty request and its response, [`Releases`](super::release_info::Releases).
    pub const RELEASES: Kind = Kind(3);
    /// [`RingMessage`](super::ring::RingMessage).
    pub const RING: Kind = Kind(4);
    /// [`RingRequest`](super::ring_request::RingRequest) and its response,
    /// [`RingAnswer`](super::ring_request::RingAnswer).
    pub const RING_REQUEST: Kind = Kind(5);
    /// Between nodes, [`KeysMessage`](super::keys::KeysMessage). With clients,
    /// [`ListKeys`](super::keys::ListKeys) and its response, [`ListedKeys`](super::keys::ListedKeys).
    pub const KEYS: Kind = Kind(6);
    /// A version 1 message plus an *extension*, which holds fields that version 1 has no room for. Here the
    /// extension is a TTL or an expiry time.
    pub const EXPIRING: Kind = Kind(7);
    /// A version 1 message with a counter increment as an extension.
    pub const ADDING: Kind = Kind(8);
    /// A version 1 message whose extension is a write's precondition or, in a response, the key's state that
    /// did not satisfy the precondition.
    pub const CONDITIONAL: Kind = Kind(9);
    /// [`ReadLocal`](super::local_record::ReadLocal) and its response,
    /// [`LocalRecord`](super::local_record::LocalRecord).
    pub const LOCAL_RECORD: Kind = Kind(10);
    /// Between nodes, [`HistoryMessage`](super::changes::HistoryMessage). With clients,
    /// [`PollChanges`](super::changes::PollChanges) and its response,
    /// [`ChangePage`](super::changes::ChangePage).
    pub const CHANGES: Kind = Kind(11);
    /// An empty request and its response, [`NodeSettings`](super::settings::NodeSettings).
    pub const SETTINGS: Kind = Kind(12);
    /// The request of a [digest read](super::digest_read), with a [fixed](encode_fixed) (bincode) body.
    pub const FETCH_UNLESS_EQUAL: Kind = Kind(13);
    /// [`Equal`](super::digest_read::Equal), with a fixed body.
    pub const EQUAL: Kind = Kind(14);
    /// Between nodes, [`InsertMessage`](super::insert::InsertMessage) with a fixed body. With clients,
    /// [`Insert`](super::insert::Insert) and its response, [`Inserted`](super::insert::Inserted), with named
    /// fields.
    pub const INSERT: Kind = Kind(15);
    /// [`DirectRead`](super::direct_read::DirectRead) and its response, an optional
    /// [`DirectReply`](super::direct_read::DirectReply). Both have fixed bodies.
    pub const DIRECT_READ: Kind = Kind(16);
    /// A version 1 write whose extension holds the other fields of a [`Replace`](super::write::Replace).
    pub const REPLACING: Kind = Kind(17);
    /// A version 1 write that is applied [at most once](super::write::Mutation::Once), with its TTL.
    pub const ONCE: Kind = Kind(18);
    /// [`SetClientFaults`](super::client::Request::SetClientFaults). Its response is a version 1 message.
    pub const CLIENT_FAULTS: Kind = Kind(19);
    /// Like [`Kind::RING`], for messages with a ring version that states the replication factor. Release 0.2.0
    /// would adopt such a version without that field, but it skips a message of an unknown kind.
    /// Clients need no such protection, because they read the factor from each topology response.
    pub const RING_WITH_REPLICAS: Kind = Kind(20);
    /// A version 1 write whose extension makes it a [`MapEdit`](super::write::MapEdit). If an older node merely
    /// ignored the field's name, it would take a removal for a delete of the key.
    pub const MAP_EDIT: Kind = Kind(21);
    /// Like [`Kind::RING_WITH_REPLICAS`], for ring versions that enable maps, which release 0.3.0 must skip.
    pub const RING_WITH_MAPS: Kind = Kind(22);
    /// The same for ring versions that enable data format 12, which release 0.4.0 must skip.
    pub const RING_WITH_FORMAT_12: Kind = Kind(23);
    /// [`Kind::EQUAL`], followed by the node time.
    pub const EQUAL_WITH_TIME: Kind = Kind(24);
    /// A [`RunHistory`](super::run_history::RunHistory), which follows the release information.
    pub const RUN_HISTORY: Kind = Kind(25);
    /// Like [`Kind::DIRECT_READ`], for an atomic read. In a response, the reply is followed by the node time.
    pub const ATOMIC_DIRECT_READ: Kind = Kind(26);
    /// The sender's disk is slow. The body is nil.
    pub const SLOW_DISK: Kind = Kind(27);
    /// [`ActivityRequest`](super::activity::ActivityRequest) and its response, [`Activity`](super::activity::Activity).
    pub const ACTIVITY: Kind = Kind(28);
    /// Like [`Kind::KEYS`], for a request in descending order. If an older node merely ignored the direction, it would
    /// return the other end of the range.
    pub const REVERSE_KEYS: Kind = Kind(29);
}

/// A frame with its envelope parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    /// A version 1 message. Decode it with [`codec::decode`].
    Version1(&'a [u8]),
    /// A message added in version 2.
    Added {
        kind: Kind,
        /// The request id, echoed in the reply; zero if no reply is expected.
        number: u64,
        /// Decode with [`codec::decode_named`], unless the kind has a [fixed](encode_fixed) body.
        body: &'a [u8],
    },
}

impl<'a> Frame<'a> {
    /// Parses the envelope of a frame received on a connection with the given protocol version.
    pub fn open(version: ProtocolVersion, frame: &'a [u8]) -> Result<Frame<'a>, DecodeError> {
        if version == ProtocolVersion::V1 {
            return Ok(Frame::Version1(frame));
        }
        let cut_off = || DecodeError::new("the envelope is truncated");
        let (kind, rest) = frame.split_first_chunk().ok_or_else(cut_off)?;
        let kind = Kind(u16::from_le_bytes(*kind));
        if kind == Kind::VERSION_1 {
            return Ok(Frame::Version1(rest));
        }
        let (number, body) = rest.split_first_chunk().ok_or_else(cut_off)?;
        Ok(Frame::Added { kind, number: u64::from_le_bytes(*number), body })
    }
}

/// Appends the envelope for a version 1 message, if `version` requires one.
pub fn begin_version_1(version: ProtocolVersion, out: &mut Vec<u8>) {
    if version != ProtocolVersion::V1 {
        out.extend(Kind::VERSION_1.0.to_le_bytes());
    }
}

/// Appends the reply to a message of an unknown kind.
pub fn encode_unsupported(number: u64, out: &mut Vec<u8>) {
    out.extend(Kind::UNSUPPORTED.0.to_le_bytes());
    out.extend(number.to_le_bytes());
}

/// Appends a version 2 message with a MessagePack body. `number` is zero if no reply is expected.
pub fn encode_added<T: Serialize>(kind: Kind, number: u64, body: &T, out: &mut Vec<u8>) {
    out.extend(kind.0.to_le_bytes());
    out.extend(number.to_le_bytes());
    codec::encode_named_into(body, out);
}

/// Appends a version 2 message with a bincode body, which is faster but can never change.
pub fn encode_fixed<T: Serialize>(kind: Kind, number: u64, body: &T, out: &mut Vec<u8>) {
    codec::encode_into(&(kind.0, number, body), out);
}

#[cfg(test)]
mod tests {
    use serde::Deserialize;

    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Old {
        text: String,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct New {
        flags: Vec<Option<(u8, f32)>>,
        text: String,
        #[serde(default)]
        limit: u64,
    }

    fn added(body: &impl Serialize) -> Vec<u8> {
        let mut frame = Vec::new();
        encode_added(Kind(7), 0x11, body, &mut frame);
        frame
    }

    fn body_of(frame: &[u8]) -> &[u8] {
        match Frame::open(ProtocolVersion::V2, frame) {
            Ok(Frame::Added { kind: Kind(7), number: 0x11, body }) => body,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_bytes_of_both_versions_match_the_pinned_format() {
        let frame = |version| {
            let mut frame = Vec::new();
            begin_version_1(version, &mut frame);
            frame.extend([2, 1]);
            assert_eq!(Frame::open(version, &frame), Ok(Frame::Version1(&[2, 1])));
            frame
        };
        assert_eq!(frame(ProtocolVersion::V1), [2, 1]);
        assert_eq!(frame(ProtocolVersion::V2), [0, 0, 2, 1]);
        let text = added(&Old { text: "a".into() });
        let map_of_one = 0x81;
        let text_of = |length: u8| 0xa0 + length;
        let body = [&[map_of_one, text_of(4)], &b"text"[..], &[text_of(1)], b"a"].concat();
        assert_eq!(text, [&[7, 0, 0x11, 0, 0, 0, 0, 0, 0, 0], &body[..]].concat());
    }

    #[test]
    fn unknown_fields_are_skipped_and_missing_ones_take_their_defaults() {
        let new = New { flags: vec![None, Some((1, 0.5))], text: "a".into(), limit: 3 };
        assert_eq!(codec::decode_named(body_of(&added(&new))), Ok(Old { text: "a".into() }));
        #[derive(Serialize)]
        struct Shorter {
            text: &'static str,
            flags: [(); 0],
        }
        let shorter = added(&Shorter { text: "b", flags: [] });
        let expected = New { flags: Vec::new(), text: "b".into(), limit: 0 };
        assert_eq!(codec::decode_named(body_of(&shorter)), Ok(expected));
    }

    #[test]
    fn truncated_frame_is_an_error() {
        let whole = added(&Old { text: "a".into() });
        for length in 0..whole.len() {
            let is_whole = match Frame::open(ProtocolVersion::V2, &whole[..length]) {
                Ok(Frame::Added { body, .. }) => codec::decode_named::<Old>(body).is_ok(),
                Ok(Frame::Version1(_)) => panic!("decoded as the wrong kind"),
                Err(_) => false,
            };
            assert!(!is_whole, "{length}");
        }
    }
}
