//! Recognises leases among other keys, so that bulk operations never release one.

use super::reading::Reading;

impl Reading {
    /// Whether the key may be a held lease: its only value expires, and ends in a space and a nonce of 16 hex digits.
    ///
    /// That is all that marks the leases of 0.2.0 clients. Data of the same shape counts too, because releasing a lease would
    /// let two holders run.
    pub(crate) fn may_be_held_lease(&self) -> bool {
        self.expires().is_some() && matches!(self.values(), [value] if before_nonce(value).is_some())
    }
}

/// The part of a lease's value before its nonce of 16 hex digits.
pub(crate) fn before_nonce(value: &[u8]) -> Option<&[u8]> {
    let (rest, [b' ', nonce @ ..]) = value.split_last_chunk::<17>()? else { return None };
    nonce.iter().all(u8::is_ascii_hexdigit).then_some(rest)
}
