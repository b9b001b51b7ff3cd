//! Works out which writes may have superseded which, from the values that each writer had read.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use starling_core::causality::{Dot, OPERATION_LIFETIME, OPERATIONS_MAX};
use starling_core::time::Moment;

use super::super::exemptions::Exemption;
use super::super::history::{Basis, Ending, History, IndexedWrite, Operation, WriteId};

/// The maximum clock skew that affects the order of operations, in histories where retries are deduplicated.
const CLOCKS_DIFFER_MAX: Duration = Duration::from_secs(5);

/// The writes to one key.
pub(super) struct Writes<'a> {
    by_id: BTreeMap<WriteId, IndexedWrite<'a>>,
    successors: BTreeMap<WriteId, Vec<IndexedWrite<'a>>>,
    /// Sets, and deletes without a context, which read the key themselves.
    overwrites: Vec<IndexedWrite<'a>>,
    /// The sorted start times of the writes that may have taken effect.
    starts: Vec<Moment>,
    history: &'a History,
    /// The writes that are [pinned](Writes::is_pinned), and since when, if not from the start.
    pinned: BTreeMap<WriteId, Option<Moment>>,
    /// The dot under which every reader saw each value. `None` if readers saw the value under several dots,
    /// or if the write's response did not include its dot.
    dots: BTreeMap<WriteId, Option<Dot>>,
}

impl<'a> Writes<'a> {
    pub(super) fn of(history: &'a History, operations: &[usize]) -> Writes<'a> {
        let mut writes = Writes {
            by_id: BTreeMap::new(),
            successors: BTreeMap::new(),
            overwrites: Vec::new(),
            starts: Vec::new(),
            history,
            pinned: pinned(history, operations),
            dots: BTreeMap::new(),
        };
        let mut seen_under = |id: WriteId, dot: Option<Dot>| {
            let known = writes.dots.entry(id).or_insert(dot);
            *known = known.filter(|known| Some(*known) == dot);
        };
        for &index in operations {
            let operation = &history.operations[index];
            match (operation.as_write(index), &operation.ending) {
                (Some(write), Ending::Committed(dot)) => seen_under(write.id, *dot),
                (Some(write), Ending::Unknown) => {
                    if let Some(dot) = history.downgraded_dots.get(&index) {
                        seen_under(write.id, Some(*dot));
                    }
                }
                (_, Ending::Answered(seen)) => {
                    seen.values.iter().for_each(|(id, dot)| seen_under(*id, Some(*dot)));
                }
                _ => {}
            }
        }
        for &index in operations {
            let Some(write) = history.operations[index].as_write(index) else { continue };
            match write.basis {
                Basis::Shown(shown) => {
                    for id in shown {
                        writes.successors.entry(*id).or_default().push(write);
                    }
                }
                Basis::CurrentValues => writes.overwrites.push(write),
                Basis::Nothing => {}
            }
            if write.is_possible() {
                writes.starts.push(write.operation.invoked);
            }
            writes.by_id.insert(write.id, write);
        }
        writes.starts.sort_unstable();
        writes
    }

    pub(super) fn get(&self, id: WriteId) -> Option<&IndexedWrite<'a>> {
        self.by_id.get(&id)
    }

    /// Whether every reader saw this value under the same dot.
    ///
    /// Each attempt of a write may get its own dot. Until the replicas have merged their records, one client
    /// may then read and supersede one dot while another client reads the other. If the value has only one
    /// dot, a context that covers the value on one replica covers it on every replica.
    pub(super) fn has_one_dot(&self, id: WriteId) -> bool {
        self.dots.get(&id).is_some_and(Option::is_some) || !self.history.allows(Exemption::SeveralDots)
    }

    /// Whether replacing one attempt of this write replaces them all, for a majority read that starts at `time`.
    pub(super) fn is_pinned(&self, id: WriteId, time: Moment) -> bool {
        self.pinned.get(&id).is_some_and(|since| since.is_none_or(|since| since < time))
    }

    /// Whether the value may return by `until`, although it has been superseded.
    pub(super) fn may_return(&self, id: WriteId, until: Moment) -> bool {
        self.history.allows(Exemption::ForgottenWrite)
            && !self.pinned.contains_key(&id)
            && !self.is_remembered(id, until)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &IndexedWrite<'a>> {
        self.by_id.values()
    }

    /// Whether a read that ended at `until` may return `visible` and omit `missing`. It may if an unbroken
    /// chain of writes leads from `missing` to a visible value or to a delete, where each write may have
    /// taken effect and its client had read the previous value.
    ///
    /// A delete ends the chain, because reads do not return tombstones.
    pub(super) fn is_explained(&self, missing: WriteId, visible: &BTreeSet<WriteId>, until: Moment) -> bool {
        self.is_explained_by(missing, visible, until, |_| true)
    }

    /// Like `is_explained`, but the chain may use only the writes that `may_know` accepts.
    pub(super) fn is_explained_by(
        &self,
        missing: WriteId,
        visible: &BTreeSet<WriteId>,
        until: Moment,
        may_know: impl Fn(WriteId) -> bool,
    ) -> bool {
        // Most values are visible and need no search.
        if visible.contains(&missing) {
            return true;
        }
        let mut waiting = vec![missing];
        let mut met = BTreeSet::new();
        while let Some(id) = waiting.pop() {
            if !met.insert(id) {
                continue;
            }
            if visible.contains(&id) || self.may_be_overwritten(id, until) {
                return true;
            }
            for write in self.successors.get(&id).into_iter().flatten() {
                // A write that started at the very moment of the response may have been seen, because equal
                // times cannot be ordered.
                if !write.is_possible() || write.operation.invoked > until || !may_know(write.id) {
                    continue;
                }
                if write.deletes {
                    return true;
                }
                waiting.push(write.id);
            }
        }
        false
    }

    /// Whether the key's records are guaranteed to recognise a retry of this write at any time up to `until`, even
    /// without a pin.
    ///
    /// A record remembers the latest [`OPERATIONS_MAX`] operations on its key, and forgets any that started
    /// more than an operation lifetime (the deduplication window) before the latest one. If a second
    /// coordinator executed an attempt, and its record is merged only after that, the value reappears.
    fn is_remembered(&self, id: WriteId, until: Moment) -> bool {
        let Some(write) = self.get(id) else { return true };
        let invoked = write.operation.invoked;
        let before = |moment| self.starts.partition_point(|start| *start < moment);
        let outlived = invoked + OPERATION_LIFETIME - CLOCKS_DIFFER_MAX;
        before(until) - before(invoked - CLOCKS_DIFFER_MAX) <= OPERATIONS_MAX
            && before(until) <= before(outlived)
    }

    /// Whether the read of a set, or of a delete without a context, may have found this write.
    fn may_be_overwritten(&self, id: WriteId, until: Moment) -> bool {
        let Some(write) = self.get(id) else { return false };
        // Try the latest one first: it is the most likely to have ended after the write started.
        self.overwrites.iter().rev().any(|by| {
            by.id != id
                && by.is_possible()
                && by.operation.invoked < until
                && write.operation.invoked < by.operation.ended
        })
    }
}

/// A write is pinned from the start if it asked for a strict majority, and only atomic reads have returned it. If another
/// read has, it is pinned from its commit, unless that read may have returned another attempt without its pin.
fn pinned(history: &History, operations: &[usize]) -> BTreeMap<WriteId, Option<Moment>> {
    let writes = operations.iter().filter_map(|&index| history.operations[index].as_write(index));
    let strict =
        writes.filter(|write| history.retries_are_exact && !write.sloppy && history.is_majority(write.w));
    let mut pinned: BTreeMap<WriteId, (&Operation, Option<Moment>)> =
        strict.map(|write| (write.id, (write.operation, None))).collect();
    for read in
        operations.iter().map(|&index| &history.operations[index]).filter(|read| read.as_atomic().is_none())
    {
        let Some((r, seen)) = read.as_answered() else { continue };
        for (id, dot) in &seen.values {
            let Some((write, since)) = pinned.get_mut(id) else { continue };
            let is_later = write.ended < read.invoked && history.is_majority(r);
            match write.ending {
                Ending::Committed(committed) if committed == Some(*dot) || is_later => {
                    *since = Some(write.ended)
                }
                _ => _ = pinned.remove(id),
            }
        }
    }
    pinned.into_iter().map(|(id, (_, since))| (id, since)).collect()
}

/// Values that reads may no longer return, provided that each [has one dot](Writes::has_one_dot).
#[derive(Default)]
pub(super) struct Superseded(BTreeSet<WriteId>);

impl Superseded {
    pub(super) fn contains(&self, id: WriteId) -> bool {
        self.0.contains(&id)
    }

    /// Marks every value that the write `id` supersedes, directly or transitively. The write must have taken
    /// effect. Each value is visited once.
    ///
    /// Returns the newly marked values.
    pub(super) fn add(&mut self, writes: &Writes<'_>, id: WriteId) -> BTreeSet<WriteId> {
        let new = self.superseded_for_reader(writes, [id]);
        self.0.extend(&new);
        new
    }

    /// Whether `id` supersedes any of `these`, ignoring values that are already marked as superseded.
    pub(super) fn is_any_superseded_for_reader(
        &self,
        writes: &Writes<'_>,
        id: WriteId,
        these: &BTreeSet<WriteId>,
    ) -> bool {
        let (mut next, mut waiting, mut met) = (Some(id), Vec::new(), BTreeSet::new());
        while let Some(id) = next {
            if let Some(Basis::Shown(basis)) = writes.get(id).map(|write| write.basis) {
                for id in basis.iter().filter(|id| !self.contains(**id)) {
                    if these.contains(id) {
                        return true;
                    }
                    if met.insert(*id) {
                        waiting.push(*id);
                    }
                }
            }
            next = waiting.pop();
        }
        false
    }

    /// The values that any of `shown` supersedes, ignoring values that are already marked as superseded.
    pub(super) fn superseded_for_reader(
        &self,
        writes: &Writes<'_>,
        shown: impl IntoIterator<Item = WriteId>,
    ) -> BTreeSet<WriteId> {
        let mut waiting: Vec<WriteId> = shown.into_iter().collect();
        let mut found = BTreeSet::new();
        while let Some(id) = waiting.pop() {
            let Some(Basis::Shown(basis)) = writes.get(id).map(|write| write.basis) else { continue };
            waiting.extend(basis.iter().filter(|id| !self.contains(**id) && found.insert(**id)));
        }
        found
    }
}
