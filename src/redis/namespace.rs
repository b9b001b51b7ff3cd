//! The stored format of Redis keys. A *name* is what a Redis client sends; a *key* is what the cluster
//! stores.
//!
//! ```text
//! PREFIX NAME                     database 0
//! PREFIX NAME \0redis-db:NN       database NN
//! ```
//!
//! The database is a suffix so that one key prefix covers all databases of an application. A name in database
//! 0 gets the suffix too if it already ends in one, or if it is empty, because keys cannot be empty.

use bytes::Bytes;

pub(crate) const DATABASES: u8 = 16;
const MARKER: &[u8] = b"\0redis-db:";

/// Maps the names in all databases one-to-one to keys with a common prefix.
#[derive(Clone, Default)]
pub(crate) struct Namespace {
    prefix: Bytes,
}

/// One database of a namespace.
#[derive(Clone, Default)]
pub(crate) struct Database {
    pub(crate) namespace: Namespace,
    pub(crate) number: u8,
}

impl Database {
    pub(crate) fn key(&self, name: &Bytes) -> Bytes {
        self.namespace.key(self.number, name)
    }
}

impl Namespace {
    pub(crate) fn new(prefix: Bytes) -> Namespace {
        Namespace { prefix }
    }

    pub(crate) fn key(&self, database: u8, name: &Bytes) -> Bytes {
        if needs_suffix(database, name) {
            [&self.prefix[..], name, MARKER, &[b'0' + database / 10, b'0' + database % 10]].concat().into()
        } else {
            self.prefixed(name)
        }
    }

    /// The common start of the keys, in any database, whose names begin with `start`.
    pub(crate) fn prefixed(&self, start: &Bytes) -> Bytes {
        if self.prefix.is_empty() { start.clone() } else { [&self.prefix[..], start].concat().into() }
    }

    /// The inverse of [`key`](Namespace::key). Returns `None` for a key that no name maps to.
    pub(crate) fn name(&self, key: &Bytes) -> Option<(u8, Bytes)> {
        let rest = key.strip_prefix(&self.prefix[..])?;
        let split = split_suffix(rest);
        let (database, name) = split.unwrap_or((0, rest));
        (needs_suffix(database, name) == split.is_some()).then(|| (database, key.slice_ref(name)))
    }
}

fn needs_suffix(database: u8, name: &[u8]) -> bool {
    database != 0 || name.is_empty() || split_suffix(name).is_some()
}

fn split_suffix(text: &[u8]) -> Option<(u8, &[u8])> {
    let [rest @ .., tens @ b'0'..=b'9', ones @ b'0'..=b'9'] = text else { return None };
    Some(((tens - b'0') * 10 + (ones - b'0'), rest.strip_suffix(MARKER)?))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn key_format_is_pinned() {
        let namespace = Namespace::new("app/".into());
        for (database, name, key) in [
            (0, "k", "app/k"),
            (1, "k", "app/k\0redis-db:01"),
            (15, "k", "app/k\0redis-db:15"),
            (0, "", "app/\0redis-db:00"),
            (0, "k\0redis-db:01", "app/k\0redis-db:01\0redis-db:00"),
        ] {
            assert_eq!(namespace.key(database, &name.into()), key);
        }
        for key in ["other/k", "app/", "app/k\0redis-db:00"] {
            assert_eq!(namespace.name(&key.into()), None);
        }
    }

    proptest! {
        #![proptest_config(starling_core::rng::seeded_cases(1_000))]

        #[test]
        fn no_name_reaches_another_database(
            prefix in "a?",
            database in 0..3_u8,
            name in "(a|0|\0redis-db:(00|01|99)?){0,3}",
        ) {
            let (namespace, name) = (Namespace::new(prefix.into()), Bytes::from(name));
            prop_assert_eq!(namespace.name(&namespace.key(database, &name)), Some((database, name)));
        }
    }
}
