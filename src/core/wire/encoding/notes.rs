//! Notes: optional fields of version 1 messages between nodes.
//!
//! They travel in the body of [`Kind::EXPIRING`]. Every release since 0.2.0 accepts that extension on any message,
//! and ignores it except on a forwarded request or its response. Notes therefore need no negotiation.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Encoder;
use crate::causality::RecordHash;
use crate::codec::{self, DecodeError};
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

#[derive(Serialize)]
struct Noted {
    message: Bytes,
    /// Unused, but older releases require it.
    ms: u64,
    notes: Notes,
}

#[derive(Deserialize)]
struct OnlyNotes {
    #[serde(default)]
    notes: Notes,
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

    /// Fills in the fields of `message` from the body of the frame that carried it.
    pub(super) fn restore(message: &mut PeerMessage, body: &[u8]) -> Result<(), DecodeError> {
        let notes = || codec::decode_named(body).map(|body: OnlyNotes| body.notes);
        match message {
            PeerMessage::Gossip(gossip) => {
                Notes { supports_format_12: gossip.supports_format_12, time: gossip.time, .. } = notes()?
            }
            PeerMessage::Replicate { attempt, .. } => *attempt = notes()?.attempt,
            PeerMessage::Fetch { attempt, known, wants_time, .. } => {
                Notes { attempt: *attempt, known: *known, .. } = notes()?;
                *wants_time = known.is_some();
            }
            PeerMessage::Stored { time, .. } | PeerMessage::Fetched { time, .. } => *time = notes()?.time,
            _ => {}
        }
        Ok(())
    }
}

impl Encoder<'_, ()> {
    /// Writes the version 1 form, with any notes. Protocol version 1 drops them.
    pub(super) fn noted(self, tag: u32, fields: &impl Serialize, notes: Notes) {
        if notes == Notes::default() || !self.is_v2() {
            return self.v1(tag, fields);
        }
        let message = codec::encode(&(tag, fields)).into();
        envelope::encode_added(Kind::EXPIRING, 0, &Noted { message, ms: 0, notes }, self.out);
    }
}
