//! Plain increments that reach a key after it has become a register.
//!
//! A majority turns a counter into a register, but the other side of a partition may go on counting. The register
//! therefore keeps the counter's partial sums next to its Paxos state, and they merge as before. The state records
//! the total that its value includes, and each ballot first adds the difference. Paxos chooses the value and that
//! total together, so each increment counts once.
//!
//! ```text
//! A (cut off)   sum 2 ──▶ sum 22 ─────────────────────────┐
//! B, C          sum 2 ──▶ value 3, includes 2 of 2 ──▶ merge: includes 2 of 22 ──▶ ballot: value 23, 22 of 22
//! ```
//!
//! Like an atomic increment, a late one keeps the value's TTL (`late_increment_with_a_ttl`). To outlive the value, it would
//! have to be a sibling, which would block conditional writes. If it arrives after the value has expired, it counts from
//! zero (`increment_after_expiry`).
//!
//! When tombstone GC closes a deleted register, its sums become *void*. A replica that has missed the closing still has
//! them, and the key's next first state would count them again. So the closed record names them, and every merge drops
//! them (`sums_of_a_closed_register`).

use super::counter::{PartialSum, number_put};
use super::{Parts, Record};
use crate::causality::{Dot, VersionVector};
use crate::time::WallTime;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct LateIncrements {
    /// The latest known version of each partial sum, sorted by dot. No sum is removed until GC closes the register: a late
    /// plain delete cannot join the register's history, and a state that no longer counts might not be chosen.
    pub(super) sums: Vec<(Dot, PartialSum)>,
    /// Part of the Paxos state. `None` once the value has been overwritten or deleted, or is not a number.
    pub(super) counting: Option<Counting>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Counting {
    /// The context of the plain values from which the first state was built. A sum that it covers, and that was not
    /// among them, had been deleted.
    pub(super) base: VersionVector,
    /// The part of the sums' total that the value includes.
    pub(super) included: i128,
}

impl LateIncrements {
    fn total(&self) -> i128 {
        self.sums.iter().map(|(_, sum)| i128::from(sum.total)).sum()
    }

    /// The amount that the next ballot has to add.
    fn missing(&self) -> i128 {
        self.counting.as_ref().map_or(0, |counting| self.total().saturating_sub(counting.included))
    }

    fn merge(&mut self, dot: Dot, sum: PartialSum) {
        match self.sums.binary_search_by_key(&dot, |(dot, _)| *dot) {
            Ok(at) => self.sums[at].1 = self.sums[at].1.max(sum),
            Err(_) if self.counting.as_ref().is_some_and(|counting| counting.base.covers(dot)) => {}
            Err(at) => self.sums.insert(at, (dot, sum)),
        }
    }
}

impl Record {
    /// Whether the key is a register whose value lacks some plain increments. The next ballot adds them. Under a lock
    /// they wait, because the transaction's write would replace the value that they were added to.
    #[must_use]
    pub fn has_late_increments(&self) -> bool {
        self.parts.late.as_ref().is_some_and(|late| late.missing() != 0) && !self.is_locked()
    }
}

impl Parts {
    /// The partial sums to which increments may still be added, whether this is a counter or a register.
    ///
    /// A sum that a GC round has [combined](Parts::merge_closed_partial_sums) is left out. Every replica had its parts,
    /// so the first state includes them in one form or the other.
    pub(super) fn open_sums(&self) -> Vec<(Dot, PartialSum)> {
        if let Some(late) = &self.late {
            return late.sums.clone();
        }
        self.partial_sums
            .iter()
            .filter(|dot| self.is_open(**dot))
            .map(|dot| (*dot, self.subtotal(*dot)))
            .collect()
    }

    /// Merges the sums of a record whose plain values or older state this state replaces. Then drops the void sums.
    pub(super) fn merge_late_sums(&mut self, sums: &[(Dot, PartialSum)], void: Option<&VersionVector>) {
        let is_void = |dot: Dot| void.is_some_and(|void| void.covers(dot));
        if let Some(LateIncrements { sums, counting }) = self.late.as_deref_mut() {
            for (_, sum) in sums.extract_if(.., |(dot, _)| is_void(*dot)) {
                // This state follows the closed one, which included all of its sums.
                if let Some(counting) = counting {
                    counting.included -= i128::from(sum.total);
                }
            }
        }
        self.late.take_if(|late| **late == LateIncrements::default());
        planted!(LateIncrementsDropped => return);
        for (dot, sum) in sums.iter().filter(|(dot, _)| !is_void(*dot)) {
            self.late.get_or_insert_default().merge(*dot, *sum);
        }
    }

    /// The record's void sums, and these.
    pub(super) fn void_sums_with(&self, more: impl Iterator<Item = Dot>) -> Option<Box<VersionVector>> {
        let mut void = self.void_sums.clone();
        more.for_each(|dot| void.get_or_insert_default().note(dot));
        void
    }

    /// Called on the plain values from which a register's first state is built.
    pub(super) fn start_counting(&mut self) {
        let mut late = LateIncrements { sums: self.open_sums(), counting: None };
        late.counting = Some(Counting { base: self.siblings.context.clone(), included: late.total() });
        self.late = Some(Box::new(late));
    }

    /// Adds the increments that the value lacks. The new value gets a dot derived from the ballot.
    pub(super) fn add_late_increments(&mut self, ballot: Dot, now: WallTime) {
        let Some(late) = &mut self.late else { return };
        let missing = late.missing();
        let Some(counting) = late.counting.as_mut().filter(|_| missing != 0) else { return };
        counting.included = counting.included.saturating_add(missing);
        planted!(LateIncrementsRepeated => counting.included -= missing);
        let mut numbers = self.take_numbers();
        // As in a plain counter, an expired number counts as zero.
        if numbers.iter().all(|(_, expires)| expires.is_some_and(|at| at <= now)) {
            numbers = vec![(0, None)];
        }
        self.siblings.live.retain(|sibling| sibling.value.is_some());
        self.put_numbers(&numbers, missing, ballot);
    }

    /// Ends the counting if there is a value that is not a number.
    pub(super) fn stop_counting_unless_numeric(&mut self, now: WallTime) {
        let mut values = self.siblings.iter().filter(|sibling| sibling.value.is_some());
        let has_other_value = values.any(|sibling| {
            self.expiry_of(sibling.dot).is_none_or(|at| at > now)
                && number_put(sibling, &self.fields).is_none()
        });
        if has_other_value {
            self.stop_counting();
        }
    }

    pub(super) fn stop_counting(&mut self) {
        if let Some(late) = &mut self.late {
            late.counting = None;
            self.late.take_if(|late| late.sums.is_empty());
        }
    }
}
