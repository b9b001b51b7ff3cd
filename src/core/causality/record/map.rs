//! Observed-remove maps. See `docs/design/maps.md`.
//!
//! Each value of a field is a sibling, called an *entry*, so [`Record::merge`] needs no rule for maps. An entry's
//! bytes are `NAME=VALUE`, or only the name if the value is empty. A [`FieldTag`] tells it from a plain value
//! with the same bytes.
//!
//! ```text
//!                  ┌─ put eggs 12 ──▶ milk, eggs=12 ─┐
//! milk (dot A:1) ──┤                                 ├─ merge ─▶ eggs=12
//!                  └─ remove milk ──▶ (A:1 is dead) ─┘
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Expiry, Parts, Put, Record, Refusal, Sibling, Size};
use crate::causality::{Dot, OperationMark};
use crate::config::Limits;
use crate::id::Actor;
use crate::time::{Timestamp, WallTime};

/// The number of fields at which a map accepts no new ones. Every edit ships the whole record, and each field may
/// keep an actor in the context, which by default has room for 1,024.
pub const MAP_FIELDS_MAX: usize = 512;

/// The most map entries, or siblings, of a key that is [loaded whole](MapTarget::Whole). A saved key may be the merge
/// of seven replicas that were each filled to the limit.
pub const LOADED_ENTRIES_MAX: usize = 8 * MAP_FIELDS_MAX;

/// Marks the sibling with this dot as a map entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FieldTag {
    pub dot: Dot,
    /// The length of the field's name, with which the sibling's bytes start.
    pub name_len: u32,
}

/// One of a key's values, without its dot: a map entry, or a plain value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Item {
    /// `None` for a plain value.
    pub field: Option<Bytes>,
    pub value: Bytes,
    /// When the value expires, in node time.
    pub expires: Option<WallTime>,
}

/// The part of a map that an edit changes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum MapTarget {
    /// Puts or removes one field.
    Field(Bytes),
    /// Replaces everything that the context covers with these items, for restore and import.
    Whole(Vec<Item>),
}

/// A [`Put`] that edits a map.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MapWrite {
    pub target: MapTarget,
    /// The field's new value, or `None` to remove it.
    pub value: Option<Bytes>,
    /// When that value expires, in node time.
    pub expires: Option<WallTime>,
    /// Whether the edit is refused as [`Behind`](Refusal::Behind) even if it has a base.
    pub needs_whole_context: bool,
    /// Values that had expired by this node time are dropped.
    pub expired_by: WallTime,
}

impl FieldTag {
    /// Looks up a dot in a sorted list.
    #[must_use]
    pub fn find(tags: &[FieldTag], dot: Dot) -> Option<FieldTag> {
        tags.binary_search_by_key(&dot, |tag| tag.dot).ok().map(|at| tags[at])
    }

    fn name(self, entry: &[u8]) -> Option<&[u8]> {
        entry.get(..self.name_len as usize)
    }
}

impl Item {
    /// Decodes a sibling, given the tags of its key. Returns `None` for a deletion.
    #[must_use]
    pub fn of(sibling: &Sibling, tags: &[FieldTag], expires: Option<WallTime>) -> Option<Item> {
        let bytes = sibling.value.as_ref()?;
        let name = FieldTag::find(tags, sibling.dot).and_then(|tag| tag.name(bytes));
        let value = bytes.slice(name.map_or(0, |name| bytes.len().min(name.len() + 1))..);
        Some(Item { field: name.map(|name| bytes.slice_ref(name)), value, expires })
    }

    /// The length of the name and the value together.
    #[must_use]
    pub fn size(&self) -> usize {
        self.field.as_ref().map_or(0, Bytes::len) + self.value.len()
    }

    /// The bytes of the item's sibling.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        match &self.field {
            None => self.value.clone(),
            Some(name) if self.value.is_empty() => name.clone(),
            Some(name) => [name, &b"="[..], &self.value].concat().into(),
        }
    }
}

impl Record {
    /// Whether any of the siblings is a map entry.
    #[must_use]
    pub fn is_map(&self) -> bool {
        !self.parts.fields.is_empty()
    }

    /// The name of the field that this sibling is a value of, or `None` if it is not a map entry.
    #[must_use]
    pub fn field_of<'a>(&self, sibling: &'a Sibling) -> Option<&'a [u8]> {
        FieldTag::find(&self.parts.fields, sibling.dot)?.name(sibling.value.as_ref()?)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn field_tags(&self) -> &[FieldTag] {
        &self.parts.fields
    }

    pub(super) fn unexpired_at(&self, now: WallTime) -> impl Iterator<Item = &Sibling> {
        self.siblings()
            .iter()
            .filter(move |sibling| sibling.value.is_some() && !self.has_expired(sibling.dot, now))
    }

    fn has_expired(&self, dot: Dot, now: WallTime) -> bool {
        self.parts.expiry_of(dot).is_some_and(|at| at <= now)
    }

    /// Whether the key has a field that has not expired.
    pub(super) fn is_map_at(&self, now: WallTime) -> bool {
        self.is_map() && self.unexpired_at(now).any(|sibling| self.field_of(sibling).is_some())
    }

    /// Applies an edit. After an error, the record must be discarded.
    pub(super) fn edit_map(&mut self, put: &Put, edit: &MapWrite) -> Result<(), Refusal> {
        let name = match &edit.target {
            MapTarget::Field(name) => name,
            MapTarget::Whole(items) => return self.load(put, items),
        };
        let started = put.operation.started;
        if !self.is_map_at(started) && self.unexpired_at(started).next().is_some() {
            return Err(Refusal::NotAMap);
        }
        let before = self.clone();
        let is_dropped = |sibling: &Sibling| {
            let is_seen = put.context.covers(sibling.dot);
            planted!(MapRemovesUnseen => let is_seen = true);
            let is_in_field = before.field_of(sibling) == Some(name);
            planted!(MapRemovalDeletesKey if edit.value.is_none() => let is_in_field = true);
            (is_seen && is_in_field)
                || sibling.value.is_none()
                || before.has_expired(sibling.dot, edit.expired_by)
        };
        let parts = Arc::make_mut(&mut self.parts);
        parts.siblings.live.retain(|sibling| !is_dropped(sibling));
        // Unlike a put, an edit must not join the client's context into the record. That would remove the entries
        // of other fields that the client has seen, and that this replica has yet to receive.
        planted!(MapJoinsContext => parts.siblings.context.join(&put.context));
        let item =
            edit.value.clone().map(|value| Item { field: Some(name.clone()), value, expires: edit.expires });
        parts.add_items([(put.dot, item.as_ref())]);
        parts.operations.insert(OperationMark { operation: put.operation, dot: put.dot });
        parts.settle_marks();
        parts.settle_expiries(&[]);
        parts.settle_fields(&[]);
        if edit.value.is_some() { self.check_growth(&before, name, put) } else { Ok(()) }
    }

    /// Refuses a put that takes the map past a limit, or further past it. Merges are exempt from the limits, and
    /// the fields of an oversized map can still be replaced and removed.
    fn check_growth(&self, before: &Record, name: &[u8], put: &Put) -> Result<(), Refusal> {
        // Expired entries do not count, because the minority side of a partition may not drop them.
        let (limits, now) = (&put.limits, put.operation.started);
        let values = |map: &Record| map.unexpired_at(now).filter(|s| map.field_of(s) == Some(name)).count();
        let bytes =
            |map: &Record| map.unexpired_at(now).flat_map(|s| &s.value).map(Bytes::len).sum::<usize>();
        let names = || BTreeSet::from_iter(self.unexpired_at(now).filter_map(|s| self.field_of(s)));
        let has_grown = bytes(self) > bytes(before) || self.parts.fields.len() > before.parts.fields.len();
        if self.parts.fields.len() > MAP_FIELDS_MAX && values(before) == 0 && names().len() > MAP_FIELDS_MAX {
            Err(Refusal::TooManyFields(MAP_FIELDS_MAX as u32))
        } else if values(self) > limits.siblings_max.max(values(before)) {
            Err(Refusal::TooManyFieldValues(values(before) as u32))
        } else if has_grown && bytes(self) > limits.value_bytes_max {
            Err(Refusal::MapTooLarge(limits.value_bytes_max as u64))
        } else if has_grown && self.encoded_len() > limits.record_bytes_max {
            Err(Refusal::MapTooLarge(limits.record_bytes_max))
        } else if self.context().len() > limits.context_entries_max.max(before.context().len()) {
            Err(Refusal::ContextTooLong(self.context().len() as u32))
        } else {
            Ok(())
        }
    }

    /// Deletes what the context covers, and adds `items`.
    ///
    /// The items cannot share the operation's mark, because they would count as its attempts and be removed
    /// together. Instead, their dots are derived from the operation id, so all attempts write the same siblings.
    fn load(&mut self, put: &Put, items: &[Item]) -> Result<(), Refusal> {
        if self.is_unseen_counter(put) {
            return Err(Refusal::Counter);
        }
        let actors_before = self.context().len();
        self.put(put);
        let parts = Arc::make_mut(&mut self.parts);
        parts.add_items(put.loaded_dots().zip(items.iter().map(Some)));
        planted!(MapFieldsShareAMark => super::planted::mark_loaded_dots(parts, put));
        if parts.fields.is_empty() && !items.is_empty() {
            // Next to plain values, readers would take the load's own deletion for a concurrent delete.
            parts.siblings.live.retain(|sibling| sibling.dot != put.dot);
            parts.settle_marks();
        }
        if self.parts.fields.len() > LOADED_ENTRIES_MAX {
            return Err(Refusal::TooManyFields(LOADED_ENTRIES_MAX as u32));
        }
        let limits = Limits { siblings_max: put.limits.siblings_max.max(LOADED_ENTRIES_MAX), ..put.limits };
        Size::of(self).refusal(actors_before, &limits).map_or(Ok(()), Err)
    }
}

impl Put {
    /// The dots of the items of a [whole map](MapTarget::Whole).
    pub fn loaded_dots(&self) -> impl Iterator<Item = Dot> + use<> {
        let items = match self.map_write().map(|edit| &edit.target) {
            Some(MapTarget::Whole(items)) => items.len() as u64,
            _ => 0,
        };
        let (actor, start) = (Actor(self.operation.nonce), Timestamp::at(self.operation.started));
        (1..=items).map(move |number| Dot { actor, at: Timestamp(start.0.saturating_add(number)) })
    }
}

impl Parts {
    /// Adds a sibling for each new dot: the item, or else a deletion.
    fn add_items<'a>(&mut self, items: impl IntoIterator<Item = (Dot, Option<&'a Item>)>) {
        let (mut expiries, mut tags) = (Vec::new(), Vec::new());
        for (dot, item) in items {
            if self.siblings.context.covers(dot) {
                continue;
            }
            self.siblings.context.note(dot);
            self.siblings.insert(Sibling { dot, value: item.map(Item::to_bytes) });
            if let Some(Item { field, expires, .. }) = item {
                expiries.extend(expires.map(|at| Expiry::new(dot, at)));
                tags.extend(field.as_ref().map(|name| FieldTag { dot, name_len: name.len() as u32 }));
            }
        }
        self.settle_expiries(&expiries);
        self.settle_fields(&tags);
    }

    /// Updates the list of tags: adds those in `more`, and drops those whose values are gone.
    pub(super) fn settle_fields(&mut self, more: &[FieldTag]) {
        let Parts { siblings, fields, .. } = self;
        if !more.is_empty() {
            fields.extend(more);
            fields.sort();
            fields.dedup_by_key(|tag| tag.dot);
        }
        let mut values = siblings.iter().filter(|sibling| sibling.value.is_some()).peekable();
        fields.retain(|tag| {
            while values.next_if(|sibling| sibling.dot < tag.dot).is_some() {}
            values.peek().is_some_and(|sibling| sibling.dot == tag.dot)
        });
    }
}
