//! Leases. A lease is an expiring value that a client has written to a register as a lease. Backups and exports skip
//! leases, and bulk operations never remove a held one. Any other value is data, even a copy of a lease's value.
//!
//! A lease's value has the form `HOLDER (starling-lease) NONCE`. Before format 15, only that form identified a lease.

use bytes::Bytes;

use super::{ConditionalWrite, Parts, Record};
use crate::causality::Dot;

const MARKER: &str = " (starling-lease)";

/// The value of a lease. The nonce distinguishes it from earlier leases with the same holder.
#[must_use]
pub fn lease_value(holder: &[u8], nonce: u64) -> Bytes {
    [holder, format!("{MARKER} {nonce:016x}").as_bytes()].concat().into()
}

/// The holder, if the value has the form of a lease's.
#[must_use]
pub fn lease_holder(value: &[u8]) -> Option<&[u8]> {
    let (rest, [b' ', nonce @ ..]) = value.split_last_chunk::<17>()? else { return None };
    rest.strip_suffix(MARKER.as_bytes()).filter(|_| nonce.iter().all(u8::is_ascii_hexdigit))
}

impl Record {
    /// Whether the value with this dot is a lease. It may have expired.
    #[must_use]
    pub fn is_lease(&self, dot: Dot) -> bool {
        self.parts.is_lease(dot)
    }
}

impl Parts {
    pub(super) fn is_lease(&self, dot: Dot) -> bool {
        self.expiries.iter().any(|expiry| expiry.is_lease && expiry.dot == dot)
    }

    /// Whether an expiring value of this record has the place and the form of a lease.
    pub(super) fn may_be_lease(&self, value: &[u8]) -> bool {
        self.register.is_some_and(|register| register.accepted.is_some()) && lease_holder(value).is_some()
    }

    /// Whether the write's value is a lease. A lease stays one if a conditional write changes only its TTL.
    pub(super) fn stores_lease(&self, write: &ConditionalWrite, shown: &Record) -> bool {
        let keeps_lease = write.guard.depends_on_values()
            && matches!(shown.siblings(), [held] if self.is_lease(held.dot) && held.value == write.value);
        (write.is_lease || keeps_lease) && write.value.as_deref().and_then(lease_holder).is_some()
    }
}
