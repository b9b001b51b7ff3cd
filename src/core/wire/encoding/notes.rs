//! Notes: optional fields of version 1 messages between nodes.
//!
//! They travel in the body of [`Kind::EXPIRING`]. Every release since 0.2.0 accepts that extension on any message,
//! and ignores it except on a forwarded request or its response. Notes therefore need no negotiation.

use serde::{Deserialize, Serialize};

use super::Encoder;
use crate::causality::RecordHash;
use crate::codec;
use crate::time::WallTime;
use crate::wire::envelope::{self, Kind};
use crate::wire::gossip::Gossip;
use crate::wire::peer::{KeyedAttempt, PeerMessage};

/// Each field is documented on the message that has it.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Notes {
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    supports_format_12: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    attempt: Option<KeyedAttempt>,
    #[serde(skip_serializing_if = "Option::is_none")]
    time: Option<WallTime>,
    /// The hash of a `Fetch` that wants the time.
    #[serde(skip_serializing_if = "Option::is_none")]
    known: Option<RecordHash>,
}

/// A version 1 message with its notes. It borrows the message, which may hold a large record.
#[derive(Serialize, Deserialize)]
pub(super) struct Noted<'a> {
    #[serde(with = "serde_bytes")]
    pub(super) message: &'a [u8],
    /// Unused, but older releases require it.
    ms: u64,
    /// `None` if the frame is a forwarded request or response with a TTL.
    pub(super) notes: Option<Notes>,
}

impl Notes {
    pub(super) fn of(message: &PeerMessage) -> Notes {
        let none = Notes::default();
        match *message {
            PeerMessage::Gossip(Gossip { supports_format_12, time, .. }) => {
                Notes { supports_format_12, time, ..none }
            }
            PeerMessage::Replicate { attempt, .. } => Notes { attempt, ..none },
            PeerMessage::Fetch { attempt, known, wants_time, .. } => {
                Notes { attempt, known: known.filter(|_| wants_time), ..none }
            }
            PeerMessage::Stored { time, .. } | PeerMessage::Fetched { time, .. } => Notes { time, ..none },
            _ => none,
        }
    }

    /// The inverse of [`of`](Notes::of).
    pub(super) fn added_to(self, mut message: PeerMessage) -> PeerMessage {
        match &mut message {
            PeerMessage::Gossip(gossip) => {
                (gossip.supports_format_12, gossip.time) = (self.supports_format_12, self.time);
            }
            PeerMessage::Replicate { attempt, .. } => *attempt = self.attempt,
            PeerMessage::Fetch { attempt, known, wants_time, .. } => {
                (*attempt, *known, *wants_time) = (self.attempt, self.known, self.known.is_some());
            }
            PeerMessage::Stored { time, .. } | PeerMessage::Fetched { time, .. } => *time = self.time,
            _ => {}
        }
        message
    }
}

impl Encoder<'_, ()> {
    /// Writes the version 1 form, with any notes. Protocol version 1 drops them.
    pub(super) fn noted(self, tag: u32, fields: &impl Serialize, notes: Notes) {
        if notes == Notes::default() || !self.is_v2() {
            return self.v1(tag, fields);
        }
        // `out` usually has room already, whereas a new buffer would grow several times.
        let start = self.out.len();
        codec::encode_into(&(tag, fields), self.out);
        let message = &self.out.split_off(start);
        envelope::encode_added(Kind::EXPIRING, 0, &Noted { message, ms: 0, notes: Some(notes) }, self.out);
    }
}
