//! Fields that version 1 has no room for. Version 2 sends them alongside the encoded version 1 message.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::causality::{Condition, Expected, FieldTag, MapTarget, Revision};
use crate::codec::{self, DecodeError};
use crate::time::WallTime;
use crate::wire::client::ReadAnswer;
use crate::wire::envelope::{self, Kind};

/// The fields of a message that its version 1 encoding omits.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Extension {
    /// On a write, the TTL in milliseconds. On a response, the expiry time in milliseconds since the Unix
    /// epoch.
    Expiry(u64),
    /// On a response with several values, the expiry time of the newest and of each of the others.
    Expiries(Option<WallTime>, Vec<Option<WallTime>>),
    /// On a write, the amount to increment a counter by.
    Increment(i64),
    /// On a write, the precondition and the TTL in milliseconds.
    Condition(Condition, Option<u64>),
    /// On the response to a conditional write, the state that failed the precondition.
    Found(Box<ReadAnswer>),
    /// On a write, the fields of an atomic update.
    Replace { expected: Expected, expires: Option<WallTime>, reserve_ms: u64 },
    /// On a put or delete with an idempotency key, the TTL in milliseconds.
    Once(Option<u64>),
    /// On a put or delete, the fields that make it a map edit.
    Map(MapFields),
    /// On a write, [`Write::sent`](crate::wire::client::Write::sent) and another extension.
    Sent(WallTime, Box<Extension>),
    /// On a read, [`Read::context_only`](crate::wire::client::Read::context_only).
    ContextOnly,
    /// Annotations, and any other extension.
    Annotated(Annotations, Option<Box<Extension>>),
}

/// The parts of a message that older releases can safely ignore.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Annotations {
    /// On a write or the response to a read, the part of the context that holds its marks.
    pub(super) marks: Bytes,
    /// On the response to a read or an `explain`, which values are map entries.
    pub(super) fields: Vec<FieldTag>,
}

impl Annotations {
    pub(super) fn of_marks(marks: Bytes) -> Annotations {
        Annotations { marks, fields: Vec::new() }
    }

    fn is_empty(&self) -> bool {
        self.marks.is_empty() && self.fields.is_empty()
    }
}

/// The fields of a [`MapEdit`](crate::wire::client::MapEdit), apart from its value and context.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct MapFields {
    pub(super) target: MapTarget,
    pub(super) is_exact: bool,
    pub(super) ttl_ms: Option<u64>,
    pub(super) at_most_once: bool,
}

/// The body of [`Kind::MAP_EDIT`].
#[derive(Serialize, Deserialize)]
struct MapEditing {
    message: Bytes,
    edit: MapFields,
    sent: Option<WallTime>,
    marks: Bytes,
}

/// The body of [`Kind::EXPIRING`].
#[derive(Serialize, Deserialize)]
struct Expiring {
    message: Bytes,
    /// The TTL of a write, or the expiry time of the newest value in a response. `u64::MAX` if the newest
    /// value never expires but some of the `others` do.
    ms: u64,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    others: Vec<Option<WallTime>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sent: Option<WallTime>,
    #[serde(default, skip_serializing_if = "Bytes::is_empty")]
    marks: Bytes,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    fields: Vec<FieldTag>,
}

/// The body of [`Kind::ADDING`].
#[derive(Serialize, Deserialize)]
struct Adding {
    message: Bytes,
    number: i64,
}

/// The body of [`Kind::CONDITIONAL`]. Requests have a `condition`, and responses have `found`.
#[derive(Default, Serialize, Deserialize)]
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
    /// The expiry times of the older values in `found`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    found_others: Vec<Option<WallTime>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    found_revision: Option<Revision>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sent: Option<WallTime>,
    /// For a message that has only annotations. `found` is then a placeholder, because every release
    /// ignores that extension except on the response to a write.
    #[serde(default, skip_serializing_if = "Bytes::is_empty")]
    marks: Bytes,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    fields: Vec<FieldTag>,
    /// For a read. `found` is a placeholder here too.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    context_only: bool,
}

impl Conditional {
    /// A body that older releases accept and ignore.
    fn ignorable(message: Bytes) -> Conditional {
        Conditional {
            message,
            found: Some(codec::encode(&ReadAnswer::default()).into()),
            ..Conditional::default()
        }
    }
}

/// The body of [`Kind::REPLACING`].
#[derive(Serialize, Deserialize)]
struct Replacing {
    message: Bytes,
    expected: Expected,
    expires: Option<WallTime>,
    reserve_ms: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sent: Option<WallTime>,
}

/// The body of [`Kind::ONCE`].
#[derive(Serialize, Deserialize)]
struct Once {
    message: Bytes,
    ms: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    sent: Option<WallTime>,
    #[serde(default, skip_serializing_if = "Bytes::is_empty")]
    marks: Bytes,
}

impl Extension {
    pub(super) fn sent_at(self, sent: Option<WallTime>) -> Extension {
        match sent {
            Some(sent) => Extension::Sent(sent, Box::new(self)),
            None => self,
        }
    }

    pub(super) fn annotated(extension: Option<Extension>, annotations: Annotations) -> Option<Extension> {
        match annotations.is_empty() {
            true => extension,
            false => Some(Extension::Annotated(annotations, extension.map(Box::new))),
        }
    }

    /// The inverse of [`annotated`](Extension::annotated).
    pub(super) fn without_annotations(extension: Option<Extension>) -> (Option<Extension>, Annotations) {
        match extension {
            Some(Extension::Annotated(annotations, inner)) => (inner.map(|inner| *inner), annotations),
            extension => (extension, Annotations::default()),
        }
    }

    /// Appends a frame that holds the version 1 `message` and this extension.
    pub(super) fn wrap(self, message: Bytes, number: u64, out: &mut Vec<u8>) {
        self.wrap_with(message, number, None, Annotations::default(), out);
    }

    fn wrap_with(
        self,
        message: Bytes,
        number: u64,
        sent: Option<WallTime>,
        Annotations { marks, fields }: Annotations,
        out: &mut Vec<u8>,
    ) {
        match self {
            Extension::Sent(sent, extension) => {
                extension.wrap_with(message, number, Some(sent), Annotations { marks, fields }, out)
            }
            Extension::Annotated(annotations, Some(extension)) => {
                extension.wrap_with(message, number, sent, annotations, out)
            }
            Extension::Annotated(Annotations { marks, fields }, None) => {
                let body = Conditional { marks, fields, ..Conditional::ignorable(message) };
                envelope::encode_added(Kind::CONDITIONAL, number, &body, out);
            }
            Extension::ContextOnly => {
                let body = Conditional { context_only: true, ..Conditional::ignorable(message) };
                envelope::encode_added(Kind::CONDITIONAL, number, &body, out);
            }
            Extension::Expiry(ms) => {
                let body = Expiring { message, ms, others: Vec::new(), sent, marks, fields };
                envelope::encode_added(Kind::EXPIRING, number, &body, out);
            }
            Extension::Expiries(newest, others) => {
                let ms = newest.map_or(u64::MAX, |at| at.0);
                let body = Expiring { message, ms, others, sent, marks, fields };
                envelope::encode_added(Kind::EXPIRING, number, &body, out);
            }
            Extension::Map(edit) => {
                envelope::encode_added(
                    Kind::MAP_EDIT,
                    number,
                    &MapEditing { message, edit, sent, marks },
                    out,
                );
            }
            Extension::Increment(by) => {
                envelope::encode_added(Kind::ADDING, number, &Adding { message, number: by }, out);
            }
            Extension::Condition(condition, ms) => {
                let body =
                    Conditional { message, condition: Some(condition), ms, sent, ..Conditional::default() };
                envelope::encode_added(Kind::CONDITIONAL, number, &body, out);
            }
            Extension::Replace { expected, expires, reserve_ms } => {
                let body = Replacing { message, expected, expires, reserve_ms, sent };
                envelope::encode_added(Kind::REPLACING, number, &body, out);
            }
            Extension::Once(ms) => {
                envelope::encode_added(Kind::ONCE, number, &Once { message, ms, sent, marks }, out)
            }
            Extension::Found(read) => {
                let (found, found_expires) = (Some(codec::encode(&read).into()), read.expires.map(|at| at.0));
                let (found_others, found_revision) = (read.others_expire, read.revision);
                let body = Conditional {
                    message,
                    found,
                    found_expires,
                    found_others,
                    found_revision,
                    ..Conditional::default()
                };
                envelope::encode_added(Kind::CONDITIONAL, number, &body, out);
            }
        }
    }

    /// Splits a body into the version 1 message and its extension. Returns `None` if `kind` is not an
    /// extension kind.
    pub(super) fn split(kind: Kind, body: &[u8]) -> Result<Option<(Bytes, Extension)>, DecodeError> {
        let annotated = |extension, annotations: Annotations| match annotations.is_empty() {
            true => extension,
            false => Extension::Annotated(annotations, Some(Box::new(extension))),
        };
        Ok(Some(match kind {
            Kind::EXPIRING => {
                let Expiring { message, ms, others, sent, marks, fields } = codec::decode_named(body)?;
                let extension = match others.is_empty() {
                    true => Extension::Expiry(ms).sent_at(sent),
                    false => Extension::Expiries((ms < u64::MAX).then_some(WallTime(ms)), others),
                };
                (message, annotated(extension, Annotations { marks, fields }))
            }
            Kind::ADDING => {
                let Adding { message, number } = codec::decode_named(body)?;
                (message, Extension::Increment(number))
            }
            Kind::CONDITIONAL => match codec::decode_named(body)? {
                Conditional { message, condition: Some(condition), ms, sent, .. } => {
                    (message, Extension::Condition(condition, ms).sent_at(sent))
                }
                Conditional { message, context_only: true, .. } => (message, Extension::ContextOnly),
                Conditional { message, marks, fields, .. } if !marks.is_empty() || !fields.is_empty() => {
                    (message, Extension::Annotated(Annotations { marks, fields }, None))
                }
                Conditional {
                    message,
                    found: Some(found),
                    found_expires,
                    found_others,
                    found_revision: revision,
                    ..
                } => {
                    let (expires, others_expire) = (found_expires.map(WallTime), found_others);
                    let found = ReadAnswer { expires, others_expire, revision, ..codec::decode(&found)? };
                    (message, Extension::Found(Box::new(found)))
                }
                Conditional { .. } => return Err(DecodeError::new("a conditional message has no condition")),
            },
            Kind::REPLACING => {
                let Replacing { message, expected, expires, reserve_ms, sent } = codec::decode_named(body)?;
                (message, Extension::Replace { expected, expires, reserve_ms }.sent_at(sent))
            }
            Kind::ONCE => {
                let Once { message, ms, sent, marks } = codec::decode_named(body)?;
                (message, annotated(Extension::Once(ms).sent_at(sent), Annotations::of_marks(marks)))
            }
            Kind::MAP_EDIT => {
                let MapEditing { message, edit, sent, marks } = codec::decode_named(body)?;
                (message, annotated(Extension::Map(edit).sent_at(sent), Annotations::of_marks(marks)))
            }
            _ => return Ok(None),
        }))
    }
}
