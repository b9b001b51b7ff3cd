//! Backup and export skip leases, and restore and import never write or overwrite one.

use starling_core::causality::{Item, lease_holder};

/// The error for a key that is not overwritten because it is a held lease.
pub const HELD: &str = "the key holds a lease; retry once it has been released";

/// Whether a value from a backup of format 1 is a lease, and so must not be written. Only that format has leases, and it
/// does not mark them. They expire, and have the form of today's or else the earlier form `HOST PID NONCE`. A broader
/// rule would also drop ordinary data, such as session tokens.
pub fn is_saved_lease(Item { field, value, expires }: &Item) -> bool {
    let has_earlier_form = || {
        let words = Vec::from_iter(str::from_utf8(value).unwrap_or_default().split(' '));
        let is_nonce = |word: &str| word.len() == 16 && word.bytes().all(|byte| byte.is_ascii_hexdigit());
        matches!(words[..], [_, pid, nonce] if pid.parse::<u32>().is_ok() && is_nonce(nonce))
    };
    field.is_none() && expires.is_some() && (lease_holder(value).is_some() || has_earlier_form())
}

#[cfg(test)]
mod tests {
    use starling_core::time::WallTime;

    use super::*;

    #[test]
    fn saved_leases_are_distinguished_from_data() {
        for (value, is_lease) in [
            ("n1 (starling-lease) 0123456789abcdef", true),
            ("web-1 4711 0123456789abcdef", true),
            ("alice 0123456789abcdef", false),
            ("0123456789abcdef", false),
            ("about (starling-lease) and other words", false),
        ] {
            let item = |expires| Item { field: None, value: value.into(), expires };
            assert_eq!(is_saved_lease(&item(Some(WallTime(1)))), is_lease);
            assert!(!is_saved_lease(&item(None)));
        }
    }
}
