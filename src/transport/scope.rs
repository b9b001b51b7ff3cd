//! Scopes: the keys that a client certificate or a token gives access to.

use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use starling_core::wire::client::{Code, Problem};
use starling_core::wire::keys::KeyRange;
use thiserror::Error;

/// Limits that keep a certificate small enough for a TLS handshake.
const PREFIXES_MAX: usize = 16;
const PREFIX_BYTES_MAX: usize = 128;

const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b':');

/// A set of keys: those with one of several prefixes or, by default, all keys.
///
/// In certificates and token files, a scope is written as its percent-encoded prefixes, separated by slashes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Scope(Arc<[Bytes]>);

/// The prefixes do not form a valid [`Scope`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("expected 1 to {PREFIXES_MAX} key prefixes of 1 to {PREFIX_BYTES_MAX} bytes each")]
#[non_exhaustive]
pub struct BadScope;

impl Default for Scope {
    fn default() -> Scope {
        Scope(Arc::new([Bytes::new()]))
    }
}

impl Scope {
    /// Creates the scope of the keys that start with any of `prefixes`. An empty prefix is refused, so that an
    /// unset variable cannot grant access to everything.
    pub fn of_prefixes<P: Into<Bytes>>(prefixes: impl IntoIterator<Item = P>) -> Result<Scope, BadScope> {
        let mut prefixes: Vec<Bytes> = prefixes.into_iter().map(Into::into).collect();
        let fits = |prefix: &Bytes| (1..=PREFIX_BYTES_MAX).contains(&prefix.len());
        if !(1..=PREFIXES_MAX).contains(&prefixes.len()) || !prefixes.iter().all(fits) {
            return Err(BadScope);
        }
        prefixes.sort();
        prefixes.dedup_by(|longer, shorter| longer.starts_with(shorter));
        Ok(Scope(prefixes.into()))
    }

    /// Returns the prefixes in byte order. None starts with another. The scope of all keys has the empty
    /// prefix.
    #[must_use]
    pub fn prefixes(&self) -> &[Bytes] {
        &self.0
    }

    /// Returns whether the scope excludes any keys.
    #[must_use]
    pub fn is_limited(&self) -> bool {
        !self.contains(b"")
    }

    /// Returns whether the scope contains `key`. If so, it also contains every key that starts with `key`.
    #[must_use]
    pub fn contains(&self, key: &[u8]) -> bool {
        // glibc's `memcmp` is slow for an empty slice, whose address is not mapped.
        self.0.iter().any(|prefix| prefix.is_empty() || key.starts_with(prefix))
    }

    /// Returns whether the range lies within one prefix.
    #[doc(hidden)]
    #[must_use]
    pub fn contains_range(&self, range: &KeyRange) -> bool {
        self.0.iter().map(|prefix| KeyRange::of_prefix(prefix)).any(|allowed| {
            allowed.from <= range.from
                && allowed.to.is_none_or(|end| range.to.as_ref().is_some_and(|to| *to <= end))
        })
    }

    /// The error for a request outside the scope.
    #[doc(hidden)]
    #[must_use]
    pub fn refusal(&self) -> Problem {
        let prefixes =
            Vec::from_iter(self.0.iter().map(|prefix| format!("{:?}", String::from_utf8_lossy(prefix))));
        let message =
            format!("access is limited to keys and prefixes that start with {}", prefixes.join(" or "));
        Problem::new(Code::Forbidden, message)
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let encoded = self.0.iter().map(|prefix| percent_encode(prefix, ESCAPED).to_string());
        f.write_str(&Vec::from_iter(encoded).join("/"))
    }
}

impl FromStr for Scope {
    type Err = BadScope;

    fn from_str(text: &str) -> Result<Scope, BadScope> {
        Scope::of_prefixes(text.split('/').map(|prefix| Bytes::from_iter(percent_decode_str(prefix))))
    }
}

#[cfg(test)]
mod tests {
    use starling_core::rng::Rng;

    use super::*;

    #[test]
    fn allowed_ranges_hold_only_allowed_keys_and_scopes_round_trip() {
        let mut rng = Rng::from_number(1);
        let mut key = || Bytes::from_iter((0..=rng.index(2)).map(|_| b"\0/0% \xff"[rng.index(6)]));
        for round in 0..20_000 {
            let (prefix, other) = (key(), key());
            let scope = Scope::of_prefixes([prefix.clone(), key()]).unwrap();
            assert_eq!(scope.to_string().parse().as_ref(), Ok(&scope));
            assert!(scope.contains_range(&KeyRange::of_prefix(&prefix)));
            let range = KeyRange { from: key(), to: (round % 4 > 0).then(&mut key), reverse: false };
            let is_listed = range.from <= other && range.to.as_ref().is_none_or(|to| other < *to);
            assert!(
                !is_listed || !scope.contains_range(&range) || scope.contains(&other),
                "{scope} {range:?}"
            );
        }
    }

    #[test]
    fn empty_prefix_is_refused() {
        for text in ["", "shop/", "/shop"] {
            assert_eq!(text.parse::<Scope>(), Err(BadScope));
        }
    }
}
