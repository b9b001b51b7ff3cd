//! The decision history: the keys of the transactions whose decisions a node has logged most recently, kept for backups.
//!
//! It is separate from the [change history](crate::history), which covers only seconds under load.

use std::collections::{BTreeSet, VecDeque};

use bytes::Bytes;
use starling_core::causality::{Lock, Record};
use starling_core::codec;
use starling_core::id::Lsn;
use starling_core::wire::decisions::DecisionPage;

/// The memory budget.
const BYTES_MAX: usize = 4 << 20;

/// The approximate memory of an entry, apart from its keys.
const ENTRY_BYTES: usize = 64;

/// A page takes no more decisions once it has this many bytes of keys.
const PAGE_BYTES_MAX: usize = 256 << 10;

#[derive(Debug, Default)]
pub(super) struct DecisionHistory {
    /// The LSN of each decision, and the encoded list of its keys.
    entries: VecDeque<(Lsn, Box<[u8]>)>,
    /// `entries` has every decision after this LSN.
    floor: Lsn,
    bytes: usize,
}

/// The record's decision, unless the record that it replaces had it too. A decision without secondaries has only one write,
/// which a backup cannot split.
pub(super) fn new_decision<'a>(old: Option<&Record>, new: &'a Record) -> Option<&'a Lock> {
    let lock =
        new.lock().filter(|lock| lock.decision().is_some_and(|secondaries| !secondaries.is_empty()))?;
    (old.and_then(Record::lock) != Some(lock)).then_some(lock)
}

impl DecisionHistory {
    /// Notes that the decisions up to `floor` may be missing.
    pub(super) fn raise_floor(&mut self, floor: Lsn) {
        self.floor = self.floor.max(floor);
    }

    pub(super) fn push(&mut self, lsn: Lsn, primary: &Bytes, decision: &Lock) {
        let secondaries = decision.decision().into_iter().flatten().map(|lock| &lock.key);
        let keys = codec::encode(&Vec::from_iter(secondaries.chain([primary])));
        self.bytes += keys.len() + ENTRY_BYTES;
        self.entries.push_back((lsn, keys.into()));
        while self.bytes > BYTES_MAX
            && let Some((lsn, keys)) = self.entries.pop_front()
        {
            self.bytes -= keys.len() + ENTRY_BYTES;
            self.floor = lsn;
        }
    }

    /// Returns the decisions after `after`, or only the end of the log if that is `None`.
    ///
    /// The page ends no later than `synced`, because a crash could reuse later LSNs. Its keys do go further: after a ring
    /// change, this may be the last page that a backup reads here, and a vote counts as soon as it is synced.
    pub(super) fn page(
        &self,
        after: Option<Lsn>,
        synced: Lsn,
        prefix: &[u8],
        has_transactions: bool,
    ) -> DecisionPage {
        let mut page =
            DecisionPage { keys: BTreeSet::new(), through: Some(synced), has_more: false, has_transactions };
        let Some(after) = after else { return page };
        if !(self.floor..=synced).contains(&after) {
            return DecisionPage { through: None, ..page };
        }
        let mut bytes = 0;
        for (lsn, keys) in self.entries.range(self.entries.partition_point(|(lsn, _)| *lsn <= after)..) {
            if bytes >= PAGE_BYTES_MAX {
                return DecisionPage { through: Some(synced.min(Lsn(lsn.0 - 1))), has_more: true, ..page };
            }
            let Ok(keys) = codec::decode::<Vec<Bytes>>(keys) else {
                return DecisionPage { through: None, ..page };
            };
            planted!(PollsReportOnlyPrimaries => let keys = keys[keys.len() - 1..].to_vec());
            planted!(PollsSkipOtherPrefixes if !keys[keys.len() - 1].starts_with(prefix) => continue);
            for key in keys.into_iter().filter(|key| key.starts_with(prefix)) {
                let length = key.len();
                bytes += if page.keys.insert(key) { length } else { 0 };
            }
        }
        page
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use starling_core::causality::{Dot, LockId, LockRole, OperationId};
    use starling_core::id::Actor;
    use starling_core::time::{Timestamp, WallTime};

    use super::*;

    fn history(decisions: impl IntoIterator<Item = [String; 2]>) -> DecisionHistory {
        let (mut history, dot) = (DecisionHistory::default(), Dot { actor: Actor(1), at: Timestamp(1) });
        for (lsn, [primary, secondary]) in (1..).zip(decisions) {
            let role = LockRole::Decision { secondaries: vec![LockId { key: secondary.into(), dot }] };
            let owner = OperationId { started: WallTime(1), nonce: 1 };
            history.push(Lsn(lsn), &primary.into(), &Lock { dot, owner, patience: Duration::ZERO, role });
        }
        history
    }

    #[test]
    fn page_has_the_keys_under_its_prefix_and_ends_at_the_last_sync() {
        let history = history([["a1", "a2"], ["b", "a3"], ["a4", "c"]].map(|keys| keys.map(String::from)));
        let page = history.page(Some(Lsn(1)), Lsn(2), b"a", true);
        assert_eq!(Vec::from_iter(page.keys), ["a3", "a4"]);
        assert_eq!((page.through, page.has_more), (Some(Lsn(2)), false));
        assert_eq!(history.page(Some(Lsn(3)), Lsn(2), b"a", true).through, None);
    }

    #[test]
    fn pages_continue_each_other_back_to_the_oldest_decision_that_fits() {
        let history = history((1..=3_000).map(|lsn| ["a", "b"].map(|name| format!("{name}{lsn:01000}"))));
        let page = |after| history.page(Some(after), Lsn(3_000), b"", true);
        assert_eq!(page(Lsn(history.floor.0 - 1)).through, None);
        let (mut last, mut keys) = (page(history.floor), 0);
        assert!(last.has_more);
        while last.has_more {
            keys += last.keys.len();
            last = page(last.through.unwrap());
        }
        assert_eq!((keys + last.keys.len()) as u64, 2 * (3_000 - history.floor.0));
    }
}
