//! `SCAN` cursors. A listing resumes at a key, but Redis clients expect an integer and may send it on any
//! connection. The gateway therefore numbers the most recent resume keys.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Mutex, PoisonError};

use bytes::Bytes;

use crate::limits::CURSORS_MAX;

pub(crate) struct Cursors(Mutex<Window>);

struct Window {
    /// The cursor of `keys[0]`.
    first: u64,
    keys: VecDeque<Bytes>,
}

impl Cursors {
    /// Numbering starts at random, so that another gateway's cursor is rejected instead of skipping keys. It
    /// stays below 2^53, because JavaScript clients may convert a cursor to a float.
    pub(crate) fn new() -> Cursors {
        let first = 1 + (RandomState::new().hash_one(0) >> 12);
        Cursors(Mutex::new(Window { first, keys: VecDeque::new() }))
    }

    pub(crate) fn issue(&self, key: &[u8]) -> u64 {
        let mut window = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let cursor = window.first + window.keys.len() as u64;
        window.keys.push_back(Bytes::copy_from_slice(key));
        if window.keys.len() > CURSORS_MAX {
            window.keys.pop_front();
            window.first += 1;
        }
        cursor
    }

    pub(crate) fn resolve(&self, cursor: u64) -> Option<Bytes> {
        let window = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        window.keys.get(usize::try_from(cursor.checked_sub(window.first)?).ok()?).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_and_foreign_cursors_are_rejected() {
        let cursors = Cursors::new();
        let issued: Vec<u64> = (0..=CURSORS_MAX).map(|n| cursors.issue(n.to_string().as_bytes())).collect();
        assert_eq!(cursors.resolve(issued[0]), None);
        assert_eq!(cursors.resolve(issued[1]), Some("1".into()));
        assert_eq!(cursors.resolve(Cursors::new().issue(b"key")), None);
    }
}
