//! Distinguishes leases from data, so that backup and export skip leases, and restore and import never write
//! or overwrite one.

use starling_client::held_lease::{before_nonce, holder};

/// Whether the value has the lease marker.
pub fn is_marked(value: &[u8]) -> bool {
    holder(value).is_some()
}

/// Whether a value from a backup of format 1 is a lease, and so must not be written. That is the case if it has the
/// lease marker, or if it expires and has the form `HOST PID NONCE`, which leases had before the marker. A
/// broader rule would also drop ordinary data, such as session tokens.
pub fn is_saved_lease(value: &[u8], expires: bool) -> bool {
    let is_host_and_pid = |holder: &[u8]| {
        let words = str::from_utf8(holder).ok().and_then(|holder| holder.split_once(' '));
        words.is_some_and(|(_, pid)| pid.parse::<u32>().is_ok())
    };
    is_marked(value) || expires && before_nonce(value).is_some_and(is_host_and_pid)
}

/// The error for a key that is not overwritten because it may be a held lease.
pub const HELD: &str =
    "the key holds a lease; retry once it has been released, or delete the key if the value is data";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leases_are_distinguished_from_data() {
        for (value, expected_holder, marked, saved) in [
            ("n1 (starling-lease) 0123456789abcdef", Some("n1"), true, true),
            ("web-1 4711 0123456789abcdef", None, false, true),
            ("alice 0123456789abcdef", None, false, false),
            ("0123456789abcdef", None, false, false),
            ("about (starling-lease) and other words", None, false, false),
        ] {
            let value = value.as_bytes();
            assert_eq!(holder(value), expected_holder.map(str::as_bytes));
            assert_eq!((is_marked(value), is_saved_lease(value, false)), (marked, marked));
            assert_eq!(is_saved_lease(value, true), saved);
        }
    }
}
