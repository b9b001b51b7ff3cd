//! Recognises leases among other keys, so that bulk operations never release one.
//!
//! A lease's value expires, and has the form `HOLDER (starling-lease) NONCE`.

use crate::requests::lease::Lease;
use crate::results::reading::Reading;

impl Reading {
    /// Whether the key may be a held lease: it has a single, expiring value with the lease marker.
    #[doc(hidden)]
    pub fn may_be_held_lease(&self) -> bool {
        !self.is_map()
            && self.expires().is_some()
            && matches!(self.values(), [value] if holder(value).is_some())
    }
}

/// The lease's holder, if the value is a lease.
pub fn holder(value: &[u8]) -> Option<&[u8]> {
    before_nonce(value)?.strip_suffix(Lease::MARKER.as_bytes())
}

/// The part of a lease's value before its nonce of 16 hex digits.
pub fn before_nonce(value: &[u8]) -> Option<&[u8]> {
    let (rest, [b' ', nonce @ ..]) = value.split_last_chunk::<17>()? else { return None };
    nonce.iter().all(u8::is_ascii_hexdigit).then_some(rest)
}
