//! An encoded record that is either copied (small) or shared (large).
//!
//! The log, the history, the memtable and each flush batch all keep the record. They copy a small one, which
//! packs it next to its neighbours and needs no reference count. A large one is encoded once and shared.

use bytes::Bytes;
use starling_core::causality::{Record, RecordHash};
use starling_core::codec;
use starling_core::stored_value::{Corrupt, StoredValue};
use starling_core::wire::frame::LARGE_BYTES;

/// The bytes of a [`StoredValue`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Encoded<'a> {
    Small(&'a [u8]),
    Large(&'a Bytes),
}

impl<'a> Encoded<'a> {
    pub(super) fn of(value: &'a StoredValue) -> Encoded<'a> {
        let bytes = value.as_bytes();
        if bytes.len() > LARGE_BYTES { Encoded::Large(bytes) } else { Encoded::Small(bytes) }
    }

    pub(super) fn bytes(self) -> &'a [u8] {
        match self {
            Encoded::Small(bytes) => bytes,
            Encoded::Large(bytes) => bytes,
        }
    }

    pub(super) fn to_value(self) -> StoredValue {
        match self {
            Encoded::Small(bytes) => Bytes::copy_from_slice(bytes).into(),
            Encoded::Large(bytes) => bytes.clone().into(),
        }
    }

    /// See [`StoredValue::open_trusted`].
    pub(super) fn open_trusted(self) -> (RecordHash, Result<Record, Corrupt>) {
        match self {
            Encoded::Small(bytes) => StoredValue::open_trusted(bytes),
            Encoded::Large(bytes) => codec::sharing(bytes, StoredValue::open_trusted),
        }
    }
}
