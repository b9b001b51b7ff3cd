//! The encoding of writes. Version 1 knows only puts and deletes, so every other [`Mutation`] is sent as a
//! put or a delete plus an [`Extension`].

use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::extension::{Annotations, Extension, MapFields};
use crate::causality::{ContextToken, OperationId};
use crate::codec::SharedBytes;
use crate::wire::client::{Code, Level, MapEdit, Mutation, Problem, Replace, Request, Write};

/// The fields of a version 1 write.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct WriteV1 {
    key: Bytes,
    /// `None` is a delete.
    #[serde(deserialize_with = "SharedBytes::optional")]
    value: Option<Bytes>,
    context: Option<ContextToken>,
    operation: OperationId,
    attempt: u32,
    w: Level,
    sloppy: bool,
}

/// A received write whose fields contradict its extension, such as an increment with a value. Only the decoder
/// can create one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InvalidWrite {
    pub(super) fields: WriteV1,
    pub(super) extension: Extension,
}

impl InvalidWrite {
    /// Whether the write claims to be an increment. If not, it claims to be conditional.
    #[must_use]
    pub fn is_increment(&self) -> bool {
        matches!(self.extension, Extension::Increment(_))
    }

    /// The error for the client.
    #[must_use]
    pub fn problem(&self) -> Problem {
        let message = match self.is_increment() {
            true => "an increment cannot have a value, a context or a TTL",
            false => "a conditional write cannot have a context or be an increment",
        };
        Problem::new(Code::BadRequest, message)
    }
}

impl WriteV1 {
    /// Splits a write into its version 1 fields and their extension.
    pub(super) fn of(write: &Write) -> (WriteV1, Option<Extension>) {
        let &Write { ref key, ref mutation, operation, attempt, w, sloppy, .. } = write;
        let (context, marks) = mutation.context().map(ContextToken::split).unzip();
        let extension = extension_of(mutation).map(|extension| extension.sent_at(write.sent));
        let fields = WriteV1 {
            key: key.clone(),
            value: mutation.value().cloned(),
            context,
            operation,
            attempt,
            w,
            sloppy,
        };
        (fields, Extension::annotated(extension, Annotations::of_marks(marks.unwrap_or_default())))
    }

    /// Combines the fields with their extension. A TTL on a delete is ignored, and so is an extension that is
    /// meant for responses.
    pub(super) fn into_request(mut self, extension: Option<Extension>) -> Request {
        let (extension, Annotations { marks, .. }) = Extension::without_annotations(extension);
        self.context = self.context.map(|context| context.join(&marks));
        let (sent, extension) = match extension {
            Some(Extension::Sent(sent, extension)) => (Some(sent), Some(*extension)),
            extension => (None, extension),
        };
        let is_valid = match extension {
            Some(Extension::Increment(_)) => self.value.is_none() && self.context.is_none(),
            Some(Extension::Condition(..) | Extension::Replace { .. }) => self.context.is_none(),
            Some(
                Extension::Expiry(_)
                | Extension::Once(_)
                | Extension::Map(_)
                | Extension::Expiries(..)
                | Extension::Found(_)
                | Extension::Sent(..)
                | Extension::ContextOnly
                | Extension::Annotated(..),
            )
            | None => true,
        };
        if !is_valid && let Some(extension) = extension {
            return Request::InvalidWrite(Box::new(InvalidWrite { fields: self, extension }));
        }
        let WriteV1 { key, value, context, operation, attempt, w, sloppy } = self;
        let mutation = match extension {
            Some(Extension::Expiry(ms)) => {
                Mutation::plain(value, context).with_ttl(Some(Duration::from_millis(ms)))
            }
            Some(Extension::Replace { expected, expires, reserve_ms }) => {
                let reserve = Duration::from_millis(reserve_ms);
                Mutation::Replace(Replace { expected, value, expires, reserve })
            }
            Some(Extension::Once(ms)) => {
                Mutation::plain(value, context).with_ttl(ms.map(Duration::from_millis)).at_most_once()
            }
            Some(Extension::Map(MapFields { target, is_exact, ttl_ms, at_most_once })) => {
                let edit = MapEdit { target, value, context, is_exact, ttl: None, at_most_once };
                Mutation::from(edit).with_ttl(ttl_ms.map(Duration::from_millis))
            }
            Some(Extension::Increment(by)) => Mutation::Increment { by },
            Some(Extension::Condition(condition, ms)) => {
                Mutation::conditional(value, condition).with_ttl(ms.map(Duration::from_millis))
            }
            Some(
                Extension::Expiries(..)
                | Extension::Found(_)
                | Extension::Sent(..)
                | Extension::ContextOnly
                | Extension::Annotated(..),
            )
            | None => Mutation::plain(value, context),
        };
        Request::Write(Write { key, mutation, operation, attempt, w, sloppy, sent })
    }
}

/// The part of a mutation that version 1 has no room for.
pub(super) fn extension_of(mutation: &Mutation) -> Option<Extension> {
    let millis = |ttl: Duration| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
    match mutation {
        Mutation::Put { ttl, .. } => ttl.map(millis).map(Extension::Expiry),
        Mutation::Delete { .. } => None,
        Mutation::Once { ttl, .. } => Some(Extension::Once(ttl.map(millis))),
        Mutation::Map(edit) => {
            let MapEdit { ref target, is_exact, ttl, at_most_once, .. } = **edit;
            let (target, ttl_ms) = (target.clone(), ttl.map(millis));
            Some(Extension::Map(MapFields { target, is_exact, ttl_ms, at_most_once }))
        }
        Mutation::Increment { by } => Some(Extension::Increment(*by)),
        Mutation::PutIf { condition, ttl, .. } => {
            Some(Extension::Condition(condition.clone(), ttl.map(millis)))
        }
        Mutation::DeleteIf { condition } => Some(Extension::Condition(condition.clone(), None)),
        &Mutation::Replace(Replace { expected, expires, reserve, .. }) => {
            Some(Extension::Replace { expected, expires, reserve_ms: millis(reserve) })
        }
    }
}
