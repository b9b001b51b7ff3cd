//! Recognises leases among other keys, so that bulk operations never release one.

use super::reading::Reading;

impl Reading {
    /// Whether the key may be a held lease: it has a single, expiring value that ends in a space and a nonce
    /// of 16 hex digits.
    ///
    /// Leases written by 0.2.0 clients have no other marker. Ordinary data of the same shape matches too.
    /// That is safer than missing a lease, because releasing a lease by accident would let two clients hold
    /// it at once.
    #[doc(hidden)]
    pub fn may_be_held_lease(&self) -> bool {
        !self.is_map()
            && self.expires().is_some()
            && matches!(self.values(), [value] if before_nonce(value).is_some())
    }
}

/// The part of a lease's value before its nonce of 16 hex digits.
pub fn before_nonce(value: &[u8]) -> Option<&[u8]> {
    let (rest, [b' ', nonce @ ..]) = value.split_last_chunk::<17>()? else { return None };
    nonce.iter().all(u8::is_ascii_hexdigit).then_some(rest)
}
