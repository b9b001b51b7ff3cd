//! A client's write, and the checks with which its coordinator applies it to a record.

use std::sync::Arc;

use bytes::Bytes;

use super::{Applied, MapWrite, Record, Refusal, Size};
use crate::causality::{Dot, OperationId, RecordAge, VersionVector};
use crate::config::Limits;
use crate::time::WallTime;

/// One attempt of a client's write, with the dot that the coordinator issued for it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Put {
    /// A value, a delete, an increment or a map edit.
    pub kind: PutKind,
    /// The context that the client sent, which covers the values that it has read.
    pub context: VersionVector,
    /// The dot of this attempt. Puts to one key must reach the disk in the order in which their dots were
    /// issued, because once a record has a later dot of the same actor, its context covers this dot too.
    pub dot: Dot,
    /// The operation that this attempt belongs to.
    pub operation: OperationId,
    /// The result of a majority read. It is merged into the stored record before the check for an earlier
    /// attempt. If there is no base, and `context` covers writes that this replica has not merged, the put is
    /// refused as [`Behind`](Refusal::Behind).
    pub base: Option<Record>,
    /// The GC epochs that determine whether `base` is too old to merge.
    pub age: RecordAge,
    /// The limits that the resulting record must respect.
    pub limits: Limits,
    /// Whether there may be an earlier attempt. The put is then refused if the record may have dropped its mark. The
    /// coordinator cannot decide that from `base`, because merging it into the stored record can evict marks.
    pub is_repetition: bool,
    /// Node time, if the operation's start comes from a client's own clock and has to be checked against it.
    pub now: Option<WallTime>,
    /// Whether `operation` comes from an idempotency key.
    pub is_keyed: bool,
}

/// The effect of a [`Put`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PutKind {
    /// Replaces the values that the context covers.
    Value {
        /// The new value.
        value: Bytes,
        /// When it expires, in node time.
        expires: Option<WallTime>,
    },
    /// Deletes the values that the context covers.
    Delete,
    /// Adds to a counter. Increments leave no operation mark; the coordinator deduplicates them.
    Increment(i64),
    /// Edits a map.
    Map(Box<MapWrite>),
}

impl PutKind {
    /// A value that never expires, or a delete if `value` is `None`.
    #[must_use]
    pub fn plain(value: Option<Bytes>) -> PutKind {
        value.map_or(PutKind::Delete, |value| PutKind::Value { value, expires: None })
    }
}

impl Put {
    /// A first attempt with an empty context and the default limits.
    #[must_use]
    pub fn new(kind: PutKind, dot: Dot, operation: OperationId) -> Put {
        Put {
            kind,
            context: VersionVector::new(),
            dot,
            operation,
            base: None,
            age: RecordAge::default(),
            limits: Limits::default(),
            is_repetition: false,
            now: None,
            is_keyed: false,
        }
    }

    /// The new value of the key, or of the map's field.
    #[must_use]
    pub fn value(&self) -> Option<&Bytes> {
        match &self.kind {
            PutKind::Value { value, .. } => Some(value),
            PutKind::Map(edit) => edit.value.as_ref(),
            PutKind::Delete | PutKind::Increment(_) => None,
        }
    }

    /// When the new value expires, in node time.
    #[must_use]
    pub fn expires(&self) -> Option<WallTime> {
        match &self.kind {
            PutKind::Value { expires, .. } => *expires,
            PutKind::Map(edit) => edit.expires,
            PutKind::Delete | PutKind::Increment(_) => None,
        }
    }

    /// The edit, if the write is to a map.
    #[must_use]
    pub fn map_write(&self) -> Option<&MapWrite> {
        if let PutKind::Map(edit) = &self.kind { Some(edit) } else { None }
    }
}

impl Record {
    pub(super) fn apply_put(put: &Put, stored: Option<&Record>) -> Applied {
        let predates_gc =
            put.base.as_ref().is_some_and(|base| !base.is_empty()) && put.age.predates_gc(stored);
        if predates_gc {
            return Applied::Refused(Refusal::Collected);
        }
        let mut record = stored.cloned().unwrap_or_else(|| Record::empty_since(put.age.committed));
        let amnesia = put.base.as_ref().is_some_and(|base| record.has_lost_writes_of(put.dot.actor, base));
        let changed = put.base.as_ref().is_some_and(|base| record.merge(base));
        let is_register = record.is_register();
        planted!(PlainWritesOfRegisters => let is_register = false);
        if is_register {
            return Applied::Refused(Refusal::Register);
        }
        // An earlier attempt may have been applied through another coordinator and then overwritten. Applying
        // the put again under a second dot could resurrect its value. Look for that attempt before the
        // refusals below: an operation that was already applied must not be reported as refused.
        if let Some(dot) = record.attempt_of(put.operation) {
            return Applied::Adopted { record, dot, changed, amnesia };
        }
        if put.is_keyed && record.has_other_request_of(put.operation) {
            return Applied::Refused(Refusal::ReusedKey);
        }
        let is_forgotten = put.is_repetition && record.operations().may_have_forgotten(put.operation);
        planted!(ForgottenRetriesApplied => let is_forgotten = false);
        if is_forgotten {
            return Applied::Refused(Refusal::Forgotten);
        }
        if put.now.is_some_and(|now| record.operations().is_too_early(put.operation, now)) {
            return Applied::Refused(Refusal::TooEarly);
        }
        // The client's context may cover writes that the record is missing. That is no proof of data loss
        // ("amnesia"), because tombstone GC may have removed those writes from this replica. But the context
        // can never legitimately cover the dot that was just issued.
        let is_used = record.context().covers(put.dot) || put.context.covers(put.dot);
        planted!(EqualDotsDropped => let (amnesia, is_used) = (false, false));
        if amnesia || is_used {
            return Applied::Refused(Refusal::Amnesia);
        }
        let must_catch_up =
            put.base.is_none() || put.map_write().is_some_and(|edit| edit.needs_whole_context);
        planted!(MapEditsWhileBehind | MapJoinsContext if put.map_write().is_some() => let must_catch_up = false);
        if must_catch_up && !record.context().dominates(&put.context) {
            return Applied::Refused(Refusal::Behind);
        }
        if let Err(refusal) = record.write(put) {
            return Applied::Refused(refusal);
        }
        Applied::Changed { record, amnesia: false }
    }

    /// Applies a map edit, increment, put or delete. After an error, the record must be discarded.
    fn write(&mut self, put: &Put) -> Result<(), Refusal> {
        let is_map = self.is_map_at(put.operation.started);
        planted!(MapsFlattened => let is_map = false);
        let actors_before = self.context().len();
        match &put.kind {
            PutKind::Map(edit) => return self.edit_map(put, edit),
            PutKind::Value { .. } | PutKind::Increment(_) if is_map => return Err(Refusal::IsAMap),
            PutKind::Increment(by) => match self.refuses_increment(put) {
                Some(refusal) => return Err(refusal),
                None => Arc::make_mut(&mut self.parts).add(put.dot, *by)?,
            },
            _ if self.is_unseen_counter(put) => return Err(Refusal::Counter),
            PutKind::Value { .. } | PutKind::Delete => self.put(put),
        }
        Size::of(self).refusal(actors_before, &put.limits).map_or(Ok(()), Err)
    }
}
