//! The canonical encoding of records.
//!
//! A sibling is encoded as its dot, a tag byte and its value. A register's ballots, its lock, its void sums, its late
//! increments and the retained marks are encoded as pseudo-siblings at the start of the list, in that order. A record that has
//! none of these, and no expiry, counter or map, has exactly the encoding of format 1.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::{Error, SeqAccess, Visitor};
use serde::ser::{SerializeSeq, SerializeStruct};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::counter::PARTIAL_SUM_BYTES;
use super::expiry::Expiry;
use super::late_increments::{Counting, LateIncrements};
use super::register::{Register, ballot_of, dot_of};
use super::retained::RetainedMarks;
use super::{FieldTag, Lock, Parts, Record, Sibling, SiblingSet};
use crate::causality::short_list::ShortList;
use crate::causality::{Dot, OperationId, OperationMark, Operations, VersionVector};
use crate::codec::{self, SharedBytes};
use crate::id::{Actor, GcEpoch};
use crate::time::{Timestamp, WallTime};

impl Record {
    /// The size of the canonical encoding, in bytes.
    #[must_use]
    pub fn encoded_len(&self) -> u64 {
        let (context, siblings, operations) = (self.context(), self.siblings(), self.operations());
        let values = siblings.iter().filter_map(|sibling| sibling.value.as_ref());
        let (values, bytes) =
            values.fold((0, 0), |(count, sum), value| (count + 1, sum + value.len() as u64));
        let deletions = siblings.len() as u64 - values;
        let expiries = 8 * self.parts.expiries.len() as u64;
        let register = self.parts.register.as_ref().map_or(0, Register::encoded_len);
        Record::size_of(context.len() as u64, values, operations.len() as u64)
            + bytes
            + 17 * deletions
            + expiries
            + 4 * self.parts.fields.len() as u64
            + register
            + self.parts.lists_len()
    }

    /// The encoded size of a record with the given numbers of context entries, empty values and operation
    /// marks.
    pub fn size_of(actors: u64, values: u64, marks: u64) -> u64 {
        // Must match the encoding of `Parts`: fixed-width integers, 64-bit lengths, and one byte per option
        // tag.
        8 + (8 + 16 * actors) + (8 + (16 + 1 + 8) * values) + (8 + 32 * marks)
    }
}

impl Parts {
    /// The encoded size of the lock, the void sums, the late increments and the retained marks.
    fn lists_len(&self) -> u64 {
        let RetainedMarks { live, pins, .. } = &self.retained;
        let retained = 17 + (8 + self.siblings.live.len() + 16 * live.len()) + (8 + 32 * pins.len()) + 8;
        let counting = |counting: &Counting| 8 + 16 * counting.base.len() + 16;
        let late = |late: &LateIncrements| {
            17 + 8 + 32 * late.sums.len() + 1 + late.counting.as_ref().map_or(0, counting)
        };
        let retained = if self.retained.is_empty() { 0 } else { retained };
        let void_sums = self.void_sums.as_ref().map_or(0, |void| 17 + 8 + 16 * void.len());
        let lock = self.lock.as_ref().map_or(0, |lock| 17 + codec::encoded_len(lock));
        (lock + void_sums + self.late.as_deref().map_or(0, late) + retained) as u64
    }
}

/// The tag of an expiring value. Deletions and plain values use the `Option` tags 0 and 1. A value with this tag is a
/// lease if it [may be one](Parts::may_be_lease), so the leases of earlier formats need no migration.
const EXPIRING: u8 = 2;

/// The tag of a partial sum.
const PARTIAL_SUM: u8 = 3;

/// The tag of a register. It follows the promised ballot, and precedes the accepted and closed ballots.
const REGISTER: u8 = 4;

/// The tag of a map entry. The length of the field's name precedes the bytes.
const ENTRY: u8 = 5;

/// The tag of an expiring map entry. The expiry time precedes the length of the name.
const EXPIRING_ENTRY: u8 = 6;

/// The tag of a register's late increments: each sum with its dot, and optionally the base and the included total.
const LATE_INCREMENTS: u8 = 7;

/// The tag of the retained marks: for each sibling its operation, if that has left the window; the pins; and the
/// time before which pins are released.
const RETAINED_MARKS: u8 = 8;

/// The tag of a transaction's lock or decision.
const LOCK: u8 = 9;

/// The tag of a closed register's void sums, a version vector.
const VOID_SUMS: u8 = 10;

/// The tag of an expiring value that may be a lease by its form, but is data.
const NOT_A_LEASE: u8 = 11;

/// Precedes the tags 7 to 10.
const NO_DOT: Dot = Dot { actor: Actor(0), at: Timestamp(0) };

/// Serialises the siblings of a record that does not have format 1.
struct EncodedSiblings<'a>(&'a Parts);

impl Serialize for EncodedSiblings<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Parts { siblings, fields, register, lock, void_sums, late, retained, .. } = self.0;
        let has_parts =
            [register.is_some(), lock.is_some(), void_sums.is_some(), late.is_some(), !retained.is_empty()];
        let elements = siblings.live.len() + has_parts.map(usize::from).iter().sum::<usize>();
        let mut list = serializer.serialize_seq(Some(elements))?;
        if let Some(Register { promised, accepted, closed }) = register {
            list.serialize_element(&(dot_of(*promised), REGISTER, accepted.map(dot_of), closed.map(dot_of)))?;
        }
        if let Some(lock) = lock {
            list.serialize_element(&(NO_DOT, LOCK, lock))?;
        }
        if let Some(void_sums) = void_sums {
            list.serialize_element(&(NO_DOT, VOID_SUMS, void_sums))?;
        }
        if let Some(LateIncrements { sums, counting }) = late.as_deref() {
            let counting = counting.as_ref().map(|counting| (&counting.base, counting.included));
            list.serialize_element(&(NO_DOT, LATE_INCREMENTS, sums, counting))?;
        }
        if !retained.is_empty() {
            let mut operations: Vec<Option<OperationId>> = vec![None; siblings.live.len()];
            for mark in &retained.live {
                if let Ok(at) = siblings.find(mark.dot) {
                    operations[at] = Some(mark.operation);
                }
            }
            list.serialize_element(&(
                NO_DOT,
                RETAINED_MARKS,
                operations,
                &retained.pins,
                retained.released_before,
            ))?;
        }
        let empty = Bytes::new();
        for sibling in siblings.iter() {
            let (dot, bytes) = (sibling.dot, sibling.value.as_ref().unwrap_or(&empty));
            match (self.0.expiry_of(dot), FieldTag::find(fields, dot)) {
                (Some(at), Some(tag)) => {
                    list.serialize_element(&(dot, EXPIRING_ENTRY, at, tag.name_len, bytes))
                }
                (None, Some(tag)) => list.serialize_element(&(dot, ENTRY, tag.name_len, bytes)),
                (Some(at), None) if self.0.may_be_lease(bytes) && !self.0.is_lease(dot) => {
                    list.serialize_element(&(dot, NOT_A_LEASE, at, bytes))
                }
                (Some(at), None) => list.serialize_element(&(dot, EXPIRING, at, bytes)),
                (None, None) if self.0.partial_sums.binary_search(&dot).is_ok() => {
                    list.serialize_element(&(dot, PARTIAL_SUM, bytes))
                }
                (None, None) => list.serialize_element(sibling),
            }?;
        }
        list.end()
    }
}

impl Serialize for Record {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.parts.serialize(serializer)
    }
}

impl Serialize for Parts {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut record = serializer.serialize_struct("Record", 4)?;
        record.serialize_field("epoch", &self.epoch)?;
        record.serialize_field("context", &self.siblings.context)?;
        if self.expiries.is_empty()
            && self.partial_sums.is_empty()
            && self.fields.is_empty()
            && self.register.is_none()
            && self.retained.is_empty()
        {
            record.serialize_field("siblings", &self.siblings.live)?;
        } else {
            record.serialize_field("siblings", &EncodedSiblings(self))?;
        }
        record.serialize_field("operations", &self.operations)?;
        record.end()
    }
}

/// A decoded record, before validation.
#[derive(Deserialize)]
pub(super) struct DecodedParts {
    epoch: GcEpoch,
    context: VersionVector,
    siblings: ShortList<Element, 1>,
    operations: Operations,
}

/// An element of the encoded sibling list.
enum Element {
    Sibling(DecodedSibling),
    Register(Register),
    Lock(Box<Lock>),
    VoidSums(Box<VersionVector>),
    LateIncrements(Box<LateIncrements>),
    /// `live` is still empty, and the list has an element for each sibling.
    RetainedMarks(Box<(Vec<Option<OperationId>>, RetainedMarks)>),
}

impl Element {
    /// The element's place in the list. Only siblings may share one.
    fn rank(&self) -> u8 {
        match self {
            Element::Register(_) => 0,
            Element::Lock(_) => 1,
            Element::VoidSums(_) => 2,
            Element::LateIncrements(_) => 3,
            Element::RetainedMarks(_) => 4,
            Element::Sibling(_) => 5,
        }
    }
}

struct DecodedSibling {
    sibling: Sibling,
    expires: Option<WallTime>,
    tag: u8,
    name_len: Option<u32>,
}

impl TryFrom<DecodedParts> for Record {
    type Error = &'static str;

    fn try_from(decoded: DecodedParts) -> Result<Record, Self::Error> {
        let DecodedParts { epoch, context, siblings: mut elements, operations } = decoded;
        let mut is_canonical = elements
            .windows(2)
            .all(|pair| pair[0].rank() < pair[1].rank() || matches!(pair[0], Element::Sibling(_)));
        is_canonical &= elements.is_sorted_by_key(Element::rank);
        let siblings = SiblingSet { context, live: ShortList::default() };
        let mut parts = Parts { epoch, siblings, operations, ..Parts::default() };
        let mut operations_of_siblings = None;
        for element in elements.drain(..) {
            match element {
                Element::Register(register) => parts.register = Some(register),
                Element::Lock(lock) => parts.lock = Some(lock),
                Element::VoidSums(void_sums) => parts.void_sums = Some(void_sums),
                Element::LateIncrements(late) => parts.late = Some(late),
                Element::RetainedMarks(both) => {
                    (operations_of_siblings, parts.retained) = (Some(both.0), both.1)
                }
                Element::Sibling(DecodedSibling { sibling, expires, tag, name_len }) => {
                    let may_be_lease = matches!(tag, EXPIRING | NOT_A_LEASE)
                        && sibling.value.as_ref().is_some_and(|value| parts.may_be_lease(value));
                    is_canonical &= tag != NOT_A_LEASE || may_be_lease;
                    let is_lease = tag == EXPIRING && may_be_lease;
                    parts.fields.extend(name_len.map(|name_len| FieldTag { dot: sibling.dot, name_len }));
                    parts.expiries.extend(expires.map(|at| Expiry { dot: sibling.dot, at, is_lease }));
                    parts.partial_sums.extend((tag == PARTIAL_SUM).then_some(sibling.dot));
                    parts.siblings.live.push(sibling);
                }
            }
        }
        if let Some(operations) = operations_of_siblings {
            is_canonical &= parts.restore_live_marks(&operations);
        }
        let is_closed = parts.register.is_some_and(|register| register.closed.is_some());
        is_canonical &= parts.void_sums.as_ref().is_none_or(|void| is_closed && !void.is_empty());
        let is_state = parts.register.is_some_and(|register| register.accepted.is_some());
        is_canonical &= is_state || parts.lock.is_none();
        is_canonical &= parts.late.as_ref().is_none_or(|late| {
            is_state && late.sums.is_sorted_by(|a, b| a.0 < b.0) && **late != LateIncrements::default()
        });
        let SiblingSet { context, live } = &parts.siblings;
        let sorted = live.windows(2).all(|pair| pair[0].dot < pair[1].dot);
        // Timestamp zero is invalid: every context would cover it, even an empty one.
        let issued = live.iter().all(|sibling| sibling.dot.at > Timestamp::default());
        let covered = live.iter().all(|sibling| context.covers(sibling.dot))
            && parts.operations.iter().chain(&parts.retained.pins).all(|mark| context.covers(mark.dot));
        if sorted && issued && covered && is_canonical {
            Ok(Record { parts: Arc::new(parts) })
        } else {
            Err("a record is not in canonical form")
        }
    }
}

impl Parts {
    /// Pairs the siblings with their operations. Returns whether the retained marks are in canonical form.
    fn restore_live_marks(&mut self, operations: &[Option<OperationId>]) -> bool {
        let Parts { siblings, retained, operations: window, .. } = self;
        let pairs = siblings.iter().zip(operations);
        retained.live = pairs
            .filter_map(|(sibling, operation)| {
                Some(OperationMark { operation: (*operation)?, dot: sibling.dot })
            })
            .collect();
        retained.live.sort_unstable();
        operations.len() == siblings.live.len()
            && !retained.is_empty()
            && !retained.live.iter().any(|mark| window.contains(mark))
            && retained.pins.is_sorted_by(|a, b| a < b)
            && retained.pins.first().is_none_or(|pin| pin.operation.started >= retained.released_before)
    }
}

impl<'de> Deserialize<'de> for Element {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Element, D::Error> {
        deserializer.deserialize_tuple(5, ElementVisitor)
    }
}

struct ElementVisitor;

impl<'de> Visitor<'de> for ElementVisitor {
    type Value = Element;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a sibling")
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut fields: A) -> Result<Element, A::Error> {
        let cut_off = || A::Error::custom("a sibling is truncated");
        let dot: Dot = fields.next_element()?.ok_or_else(cut_off)?;
        let kind: u8 = fields.next_element()?.ok_or_else(cut_off)?;
        if kind == REGISTER {
            let accepted: Option<Dot> = fields.next_element()?.ok_or_else(cut_off)?;
            let closed: Option<Dot> = fields.next_element()?.ok_or_else(cut_off)?;
            let (promised, accepted) = (ballot_of(dot), accepted.map(ballot_of));
            let closed = closed.map(ballot_of);
            return Ok(Element::Register(Register { promised, accepted, closed }));
        }
        if kind == LOCK && dot == NO_DOT {
            return Ok(Element::Lock(fields.next_element()?.ok_or_else(cut_off)?));
        }
        if kind == VOID_SUMS && dot == NO_DOT {
            return Ok(Element::VoidSums(fields.next_element()?.ok_or_else(cut_off)?));
        }
        if kind == LATE_INCREMENTS && dot == NO_DOT {
            let sums = fields.next_element()?.ok_or_else(cut_off)?;
            let counting: Option<(VersionVector, i128)> = fields.next_element()?.ok_or_else(cut_off)?;
            let counting = counting.map(|(base, included)| Counting { base, included });
            return Ok(Element::LateIncrements(Box::new(LateIncrements { sums, counting })));
        }
        if kind == RETAINED_MARKS && dot == NO_DOT {
            let operations = fields.next_element()?.ok_or_else(cut_off)?;
            let pins = fields.next_element()?.ok_or_else(cut_off)?;
            let released_before = fields.next_element()?.ok_or_else(cut_off)?;
            let retained = RetainedMarks { live: Vec::new(), pins, released_before };
            return Ok(Element::RetainedMarks(Box::new((operations, retained))));
        }
        let expires = if matches!(kind, EXPIRING | EXPIRING_ENTRY | NOT_A_LEASE) {
            fields.next_element()?
        } else {
            None
        };
        let name_len = if matches!(kind, ENTRY | EXPIRING_ENTRY) { fields.next_element()? } else { None };
        let value: Option<Bytes> = match kind {
            0 => None,
            1 | EXPIRING | PARTIAL_SUM | ENTRY | EXPIRING_ENTRY | NOT_A_LEASE => {
                Some(fields.next_element::<SharedBytes>()?.ok_or_else(cut_off)?.0)
            }
            _ => return Err(A::Error::custom("a sibling has an unknown kind")),
        };
        if kind == PARTIAL_SUM && value.as_ref().map(Bytes::len) != Some(PARTIAL_SUM_BYTES) {
            return Err(A::Error::custom("a partial sum has the wrong length"));
        }
        if name_len.map(|len: u32| len as usize) > value.as_ref().map(Bytes::len) {
            return Err(A::Error::custom("a field's name is longer than its entry"));
        }
        let sibling = Sibling { dot, value };
        Ok(Element::Sibling(DecodedSibling { sibling, expires, tag: kind, name_len }))
    }
}
