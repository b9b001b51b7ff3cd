//! Notes: optional fields of version 1 messages between nodes.
//!
//! They travel in the body of [`Kind::EXPIRING`]. Every release since 0.2.0 accepts that extension on any message,
//! and ignores it except on a forwarded request or its response. Notes therefore need no negotiation.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::Encoder;
use crate::codec::{self, DecodeError};
use crate::wire::envelope::{self, Kind};
use crate::wire::peer::{KeyedAttempt, PeerMessage};

/// Each field is documented on the message that has it.
#[derive(Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Notes {
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    supports_format_12: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    attempt: Option<KeyedAttempt>,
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
            PeerMessage::Gossip(ref gossip) => {
                Notes { supports_format_12: gossip.supports_format_12, ..none }
            }
            PeerMessage::Replicate { attempt, .. } | PeerMessage::Fetch { attempt, .. } => {
                Notes { attempt, ..none }
            }
            _ => none,
        }
    }

    /// Fills in the fields of `message` from the body of the frame that carried it.
    pub(super) fn restore(message: &mut PeerMessage, body: &[u8]) -> Result<(), DecodeError> {
        let notes = || codec::decode_named(body).map(|body: OnlyNotes| body.notes);
        match message {
            PeerMessage::Gossip(gossip) => gossip.supports_format_12 = notes()?.supports_format_12,
            PeerMessage::Replicate { attempt, .. } | PeerMessage::Fetch { attempt, .. } => {
                *attempt = notes()?.attempt
            }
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
