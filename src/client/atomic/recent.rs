//! The states that this client has recently written. The next update of such a key *guesses* that its state is still
//! the same, which saves a fetch. A wrong guess is refused with the current state, so it costs about as much as one.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use starling_core::time::Moment;

use super::updater::Snapshot;

/// A key stays a register for over a minute after a write, so a guess this young cannot turn a plain key into one.
const AGE_MAX: Duration = Duration::from_secs(30);

const GENERATION_BYTES_MAX: usize = 4 << 20;

/// A wrong guess sends the new value in vain.
const VALUE_BYTES_MAX: usize = 4 << 10;

/// The approximate size of an entry without its key and value.
const ENTRY_BYTES: usize = 256;

/// Two generations of entries. When the newer one is full, the older one is dropped.
#[derive(Default)]
pub(super) struct RecentWrites {
    generations: [BTreeMap<Bytes, (Option<Snapshot>, Moment)>; 2],
    newer_bytes: usize,
}

impl RecentWrites {
    /// Removes a key's entry. Returns its state, unless that was too large, and the age of its write.
    pub(super) fn take(&mut self, key: &[u8], now: Moment) -> Option<(Option<Snapshot>, Duration)> {
        let [newer, older] = &mut self.generations;
        let removed =
            newer.remove(key).inspect(|(snapshot, _)| self.newer_bytes -= size(key, snapshot.as_ref()));
        let (snapshot, written) = removed.or_else(|| older.remove(key))?;
        Some((snapshot, now.since(written))).filter(|(_, age)| *age < AGE_MAX)
    }

    pub(super) fn insert(&mut self, key: &[u8], snapshot: &Snapshot, written: Moment) {
        if self.newer_bytes >= GENERATION_BYTES_MAX {
            (self.generations[1], self.newer_bytes) = (std::mem::take(&mut self.generations[0]), 0);
        }
        // Copies, because the originals may keep larger buffers alive.
        let copy = || Snapshot { value: snapshot.value.as_deref().map(Bytes::copy_from_slice), ..*snapshot };
        let snapshot = (snapshot.value.as_ref().map_or(0, Bytes::len) <= VALUE_BYTES_MAX).then(copy);
        self.newer_bytes += size(key, snapshot.as_ref());
        self.generations[0].insert(Bytes::copy_from_slice(key), (snapshot, written));
    }
}

fn size(key: &[u8], snapshot: Option<&Snapshot>) -> usize {
    ENTRY_BYTES + key.len() + snapshot.and_then(|snapshot| snapshot.value.as_ref()).map_or(0, Bytes::len)
}

#[cfg(test)]
mod tests {
    use starling_core::causality::Revision;

    use super::*;

    #[test]
    fn only_the_newest_writes_are_kept_and_not_for_long() {
        let (mut recent, now, value) =
            (RecentWrites::default(), Moment(0), Some(vec![0; VALUE_BYTES_MAX].into()));
        let snapshot = Snapshot {
            value,
            expires: None,
            revision: Revision::UNWRITTEN,
            has_siblings: false,
            is_lease: false,
            has_expired: false,
        };
        (0..3_000_u32).for_each(|key| recent.insert(&key.to_le_bytes(), &snapshot, now));
        let mut take = |key: u32, now| recent.take(&key.to_le_bytes(), now);
        assert_eq!([take(900, now), take(2_999, now + AGE_MAX)], [None, None]);
        assert_eq!([take(2_100, now), take(2_100, now)], [Some((Some(snapshot), Duration::ZERO)), None]);
    }
}
