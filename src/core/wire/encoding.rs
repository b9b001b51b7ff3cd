//! Translates requests, responses and peer messages to and from the bytes of both protocol versions. The
//! formats are frozen, but `Request`, `Write`, `Answer` and `PeerMessage` are free to change. That freedom
//! does not extend to the structs nested in these types: if a struct derives `Serialize`, it is encoded as
//! declared, so its fields are part of the format.
//!
//! A message takes one of three forms:
//!
//! | form | bytes | used for |
//! | --- | --- | --- |
//! | version 1 | bincode: a header, a `u32` tag, and the fields | the messages of release 0.1.0 |
//! | extended | MessagePack: the version 1 bytes, and an `Extension` | TTLs, increments, conditions, and notes between nodes |
//! | added | a body in MessagePack, or in bincode if speed matters | all newer messages |
//!
//! The last two forms require protocol version 2, whose [`envelope`] identifies them by their [`Kind`].

use serde::Serialize;

use self::extension::Extension;
pub use self::write::InvalidWrite;
use super::envelope::{self, Kind, ProtocolVersion};
use crate::codec::{self, DecodeError};

mod client;
mod extension;
mod notes;
mod peer;
mod write;

/// Appends one message to a buffer, in the form that the caller picks.
struct Encoder<'a, H> {
    /// The fields that precede the tag in the version 1 form.
    header: H,
    /// `None` writes only the message's payload: no envelope, deadline or extension.
    framing: Option<Framing>,
    out: &'a mut Vec<u8>,
}

#[derive(Clone, Copy)]
struct Framing {
    version: ProtocolVersion,
    /// The request id for the envelope; zero if no reply is expected.
    number: u64,
}

impl<'a> Encoder<'a, ()> {
    fn frame(version: ProtocolVersion, number: u64, out: &'a mut Vec<u8>) -> Self {
        Encoder { header: (), framing: Some(Framing { version, number }), out }
    }

    fn payload(out: &'a mut Vec<u8>) -> Self {
        Encoder { header: (), framing: None, out }
    }

    fn with_header<H: Serialize>(self, header: H) -> Encoder<'a, H> {
        Encoder { header, framing: self.framing, out: self.out }
    }
}

impl<H: Serialize> Encoder<'_, H> {
    /// Whether the message may use the forms of protocol version 2.
    fn is_v2(&self) -> bool {
        self.framing.is_some_and(|framing| framing.version >= ProtocolVersion::V2)
    }

    /// Writes the version 1 form.
    fn v1(self, tag: u32, fields: &impl Serialize) {
        if let Some(framing) = self.framing {
            envelope::begin_version_1(framing.version, self.out);
        }
        codec::encode_into(&(self.header, tag, fields), self.out);
    }

    /// Writes the extended form. Protocol version 1 drops the extension.
    fn extended(self, tag: u32, fields: &impl Serialize, extension: Option<Extension>) {
        match (extension, self.framing) {
            (Some(extension), Some(framing)) if self.is_v2() => {
                let message = codec::encode(&(self.header, tag, fields));
                extension.wrap(message.into(), framing.number, self.out);
            }
            _ => self.v1(tag, fields),
        }
    }

    /// Writes the added form with a MessagePack body, which may gain fields later.
    fn named(self, kind: Kind, body: &impl Serialize) {
        match self.framing {
            Some(framing) => envelope::encode_added(kind, framing.number, body, self.out),
            None => codec::encode_named_into(body, self.out),
        }
    }

    /// Writes the added form with a bincode body, which can never change.
    fn fixed(self, kind: Kind, body: &impl Serialize) {
        match self.framing {
            Some(framing) => envelope::encode_fixed(kind, framing.number, body, self.out),
            None => codec::encode_into(body, self.out),
        }
    }
}

fn unknown_tag(what: &str, tag: u32) -> DecodeError {
    DecodeError::new(format!("unknown {what} tag {tag}"))
}
