//! The canonical encoding of records.
//!
//! A sibling is encoded as its dot, a tag byte and its value. A register's ballots are encoded as a
//! pseudo-sibling at the start of the list. A record that uses no expiry, counter, register or map has exactly
//! the encoding of format 1.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::de::{Error, SeqAccess, Visitor};
use serde::ser::{SerializeSeq, SerializeStruct};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::counter::PARTIAL_SUM_BYTES;
use super::expiry::Expiry;
use super::register::{Register, ballot_of, dot_of};
use super::{FieldTag, Parts, Record, Sibling};
use crate::causality::short_list::ShortList;
use crate::causality::{Dot, Operations, VersionVector};
use crate::codec::SharedBytes;
use crate::id::GcEpoch;
use crate::time::{Timestamp, WallTime};

impl Record {
    /// The oldest data directory format that can store this record.
    #[must_use]
    pub fn format(&self) -> u32 {
        match () {
            () if self.is_map() => 11,
            () if self.has_ballots() => 5,
            () if self.is_counter() => 4,
            () if self.has_expiry() => 3,
            () => 1,
        }
    }
}

/// The tag of an expiring value. Deletions and plain values use the `Option` tags 0 and 1.
const EXPIRING: u8 = 2;

/// The tag of a partial sum.
const PARTIAL_SUM: u8 = 3;

/// The tag of a register. It follows the promised ballot, and precedes the accepted and closed ballots.
const REGISTER: u8 = 4;

/// The tag of a map entry. The length of the field's name precedes the bytes.
const ENTRY: u8 = 5;

/// The tag of an expiring map entry. The expiry time precedes the length of the name.
const EXPIRING_ENTRY: u8 = 6;

/// Serialises the siblings of a record that has expiring values, partial sums, ballots or map entries.
struct EncodedSiblings<'a>(&'a Parts);

impl Serialize for EncodedSiblings<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Parts { siblings, fields, register, .. } = self.0;
        let elements = siblings.len() + usize::from(register.is_some());
        let mut list = serializer.serialize_seq(Some(elements))?;
        if let Some(Register { promised, accepted, closed }) = register {
            list.serialize_element(&(dot_of(*promised), REGISTER, accepted.map(dot_of), closed.map(dot_of)))?;
        }
        let empty = Bytes::new();
        for sibling in siblings.iter() {
            let (dot, bytes) = (sibling.dot, sibling.value.as_ref().unwrap_or(&empty));
            match (self.0.expiry_of(dot), FieldTag::find(fields, dot)) {
                (Some(at), Some(tag)) => {
                    list.serialize_element(&(dot, EXPIRING_ENTRY, at, tag.name_len, bytes))
                }
                (None, Some(tag)) => list.serialize_element(&(dot, ENTRY, tag.name_len, bytes)),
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

impl Serialize for Parts {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut record = serializer.serialize_struct("Record", 4)?;
        record.serialize_field("epoch", &self.epoch)?;
        record.serialize_field("context", &self.context)?;
        if self.expiries.is_empty()
            && self.partial_sums.is_empty()
            && self.fields.is_empty()
            && self.register.is_none()
        {
            record.serialize_field("siblings", &self.siblings)?;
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
}

struct DecodedSibling {
    sibling: Sibling,
    expires: Option<WallTime>,
    is_partial_sum: bool,
    name_len: Option<u32>,
}

impl From<DecodedParts> for Parts {
    fn from(decoded: DecodedParts) -> Parts {
        let DecodedParts { epoch, context, siblings: mut elements, operations } = decoded;
        let mut parts = Parts { epoch, context, operations, ..Parts::default() };
        for element in elements.drain(..) {
            match element {
                Element::Register(register) => parts.register = Some(register),
                Element::Sibling(DecodedSibling { sibling, expires, is_partial_sum, name_len }) => {
                    parts.fields.extend(name_len.map(|name_len| FieldTag { dot: sibling.dot, name_len }));
                    parts.expiries.extend(expires.map(|at| Expiry { dot: sibling.dot, at }));
                    parts.partial_sums.extend(is_partial_sum.then_some(sibling.dot));
                    parts.siblings.push(sibling);
                }
            }
        }
        parts
    }
}

impl TryFrom<DecodedParts> for Record {
    type Error = &'static str;

    fn try_from(decoded: DecodedParts) -> Result<Record, Self::Error> {
        let is_register = |element: &Element| matches!(element, Element::Register(_));
        let is_first = !decoded.siblings.iter().skip(1).any(is_register);
        let parts = Parts::from(decoded);
        let sorted = parts.siblings.windows(2).all(|pair| pair[0].dot < pair[1].dot);
        // Timestamp zero is invalid: every context would cover it, even an empty one.
        let issued = parts.siblings.iter().all(|sibling| sibling.dot.at > Timestamp::default());
        let covered = parts.siblings.iter().all(|sibling| parts.context.covers(sibling.dot))
            && parts.operations.iter().all(|mark| parts.context.covers(mark.dot));
        if sorted && issued && covered && is_first {
            Ok(Record { parts: Arc::new(parts) })
        } else {
            Err("a record is not in canonical form")
        }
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
        let expires = if matches!(kind, EXPIRING | EXPIRING_ENTRY) { fields.next_element()? } else { None };
        let name_len = if matches!(kind, ENTRY | EXPIRING_ENTRY) { fields.next_element()? } else { None };
        let value: Option<Bytes> = match kind {
            0 => None,
            1 | EXPIRING | PARTIAL_SUM | ENTRY | EXPIRING_ENTRY => {
                Some(fields.next_element::<SharedBytes>()?.ok_or_else(cut_off)?.0)
            }
            _ => return Err(A::Error::custom("a sibling has an unknown kind")),
        };
        let is_partial_sum = kind == PARTIAL_SUM;
        if is_partial_sum && value.as_ref().map(Bytes::len) != Some(PARTIAL_SUM_BYTES) {
            return Err(A::Error::custom("a partial sum has the wrong length"));
        }
        if name_len.map(|len: u32| len as usize) > value.as_ref().map(Bytes::len) {
            return Err(A::Error::custom("a field's name is longer than its entry"));
        }
        let sibling = Sibling { dot, value };
        Ok(Element::Sibling(DecodedSibling { sibling, expires, is_partial_sum, name_len }))
    }
}
