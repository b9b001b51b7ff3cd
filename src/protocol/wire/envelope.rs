//! How messages are told apart in version 2 of both protocols, so that new ones can be added without a version 3.
//!
//! ```text
//! ┌──────────┬──────────────────────────────┐
//! │ kind: 0  │ a message of version 1       │   bincode, frozen byte for byte; only here values of records may expire
//! └──────────┴──────────────────────────────┘
//! ┌──────────┬─────────────┬────────────────┐
//! │ kind: 1… │ number: u64 │ body           │   MessagePack: a map with the names of the fields; bincode for kinds 13 to 16
//! └──────────┴─────────────┴────────────────┘
//!   u16        0: no answer
//!              is expected
//! ```
//!
//! Integers are little-endian. The rules for changes:
//!
//! * A new message gets a new kind. A receiver that does not know the kind skips the message if its number is zero.
//!   Otherwise it answers that it does not support the message, under the same number. The link stays open.
//! * A new field of an existing body has a default (`#[serde(default)]`). Receivers skip fields that they do not know.
//! * A kind is never used again for something else.

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::protocol::codec::{self, DecodeError};

/// The version of a link's protocol, which both sides agree on in the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ProtocolVersion {
    /// Messages without an envelope. No message can be added.
    V1,
    /// Every message has an envelope.
    V2,
}

impl ProtocolVersion {
    /// All versions, the newest first.
    pub const ALL: [ProtocolVersion; 2] = [ProtocolVersion::V2, ProtocolVersion::V1];
}

/// What a message of version 2 is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Kind(pub u16);

impl Kind {
    /// A message of version 1.
    const VERSION_1: Kind = Kind(0);
    /// The receiver did not know the kind of the message with this number, and has done nothing. Without a body.
    pub const UNSUPPORTED: Kind = Kind(1);
    /// [`Program`](super::program::Program).
    pub const PROGRAM: Kind = Kind(2);
    /// [`AskPrograms`](super::program::AskPrograms), and its answer [`Programs`](super::program::Programs).
    pub const PROGRAMS: Kind = Kind(3);
    /// [`RingMessage`](super::ring::RingMessage).
    pub const RING: Kind = Kind(4);
    /// [`RingRequest`](super::ring_request::RingRequest), and its answer
    /// [`RingAnswer`](super::ring_request::RingAnswer).
    pub const RING_REQUEST: Kind = Kind(5);
    /// Between nodes [`KeysMessage`](super::keys::KeysMessage); of clients [`ListKeys`](super::keys::ListKeys), and its
    /// answer [`ListedKeys`](super::keys::ListedKeys).
    pub const KEYS: Kind = Kind(6);
    /// A message of version 1 about a value that expires; see [`Extension`](super::extension::Extension).
    pub const EXPIRING: Kind = Kind(7);
    /// A message of version 1 about an addition to a counter. As above.
    pub const ADDING: Kind = Kind(8);
    /// A message of version 1 about a write on a condition, or an answer to one. As above.
    pub const CONDITIONAL: Kind = Kind(9);
    /// [`ReadLocal`](super::local_record::ReadLocal), and its answer [`LocalRecord`](super::local_record::LocalRecord).
    pub const LOCAL_RECORD: Kind = Kind(10);
    /// Between nodes [`HistoryMessage`](super::changes::HistoryMessage); of clients
    /// [`PollChanges`](super::changes::PollChanges), and its answer [`ChangePage`](super::changes::ChangePage).
    pub const CHANGES: Kind = Kind(11);
    /// [`AskSettings`](super::settings::AskSettings), and its answer [`NodeSettings`](super::settings::NodeSettings).
    pub const SETTINGS: Kind = Kind(12);
    /// The question of a [digest read](super::digest_read), with a [fixed](encode_fixed) body.
    pub const FETCH_UNLESS_EQUAL: Kind = Kind(13);
    /// [`Equal`](super::digest_read::Equal), with a fixed body.
    pub const EQUAL: Kind = Kind(14);
    /// Between nodes [`InsertMessage`](super::insert::InsertMessage), with a fixed body; of clients
    /// [`Insert`](super::insert::Insert), and its answer [`Inserted`](super::insert::Inserted), with named fields.
    pub const INSERT: Kind = Kind(15);
    /// [`DirectRead`](super::direct_read::DirectRead), and its answer, an optional
    /// [`DirectReply`](super::direct_read::DirectReply); with fixed bodies.
    pub const DIRECT_READ: Kind = Kind(16);
}

/// The content of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Frame<'a> {
    /// A message of version 1, to be decoded with [`codec::decode`].
    Version1(&'a [u8]),
    /// A message that version 1 does not have.
    Added {
        /// What it is.
        kind: Kind,
        /// Comes back with the answer; zero if no answer is expected.
        number: u64,
        /// To be decoded with [`codec::decode_named`], unless the kind has a [fixed](encode_fixed) body.
        body: &'a [u8],
    },
}

impl<'a> Frame<'a> {
    /// Reads the envelope of a frame that arrived on a link of this version.
    pub fn open(version: ProtocolVersion, frame: &'a [u8]) -> Result<Frame<'a>, DecodeError> {
        if version == ProtocolVersion::V1 {
            return Ok(Frame::Version1(frame));
        }
        let cut_off = || DecodeError::new("the envelope is cut off");
        let (kind, rest) = frame.split_first_chunk().ok_or_else(cut_off)?;
        let kind = Kind(u16::from_le_bytes(*kind));
        if kind == Kind::VERSION_1 {
            return Ok(Frame::Version1(rest));
        }
        let (number, body) = rest.split_first_chunk().ok_or_else(cut_off)?;
        Ok(Frame::Added { kind, number: u64::from_le_bytes(*number), body })
    }
}

/// Appends a message of version 1, as links of this version carry it.
pub fn encode_version_1<T: Serialize>(version: ProtocolVersion, message: &T, out: &mut Vec<u8>) {
    begin_version_1(version, out);
    codec::encode_into(message, out);
}

/// Appends what precedes the encoding of a message of version 1.
pub fn begin_version_1(version: ProtocolVersion, out: &mut Vec<u8>) {
    if version != ProtocolVersion::V1 {
        out.extend(Kind::VERSION_1.0.to_le_bytes());
    }
}

/// Decodes a frame that holds a message of version 1, on a link of either version.
pub fn decode_version_1<T: DeserializeOwned>(
    version: ProtocolVersion,
    frame: &[u8],
) -> Result<T, DecodeError> {
    match Frame::open(version, frame)? {
        Frame::Version1(message) => codec::decode(message),
        Frame::Added { kind, .. } => {
            Err(DecodeError::new(format!("a message of kind {} is not expected", kind.0)))
        }
    }
}

/// Appends the answer to a message of a kind that this program does not know.
pub fn encode_unsupported(number: u64, out: &mut Vec<u8>) {
    out.extend(Kind::UNSUPPORTED.0.to_le_bytes());
    out.extend(number.to_le_bytes());
}

/// Appends a message that only links of version 2 carry. `number` is zero if no answer is expected.
pub fn encode_added<T: Serialize>(kind: Kind, number: u64, body: &T, out: &mut Vec<u8>) {
    out.extend(kind.0.to_le_bytes());
    out.extend(number.to_le_bytes());
    codec::encode_named_into(body, out);
}

/// Appends such a message with a body in bincode, which is quicker and can never change.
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
            encode_version_1(version, &0x0102_u16, &mut frame);
            assert_eq!(decode_version_1(version, &frame), Ok(0x0102_u16));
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
    fn a_frame_that_is_cut_off_is_an_error() {
        let whole = added(&Old { text: "a".into() });
        for length in 0..whole.len() {
            let is_whole = match Frame::open(ProtocolVersion::V2, &whole[..length]) {
                Ok(Frame::Added { body, .. }) => codec::decode_named::<Old>(body).is_ok(),
                Ok(Frame::Version1(_)) => panic!("the kind is another one"),
                Err(_) => false,
            };
            assert!(!is_whole, "{length}");
        }
    }
}
