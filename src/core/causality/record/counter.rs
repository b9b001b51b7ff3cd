//! Counters: numbers that any replica can increment, even on both sides of a partition (a PN-counter).
//!
//! ```text
//! A adds 5, then 2 ──▶ A's partial sum: 7 ─┐
//! B adds 1 ──────────▶ B's partial sum: 1 ─┼─▶ a read returns 18
//! a client had put "10" ───────────────────┘
//! ```
//!
//! Each actor keeps the *partial sum* of its own increments in one sibling. Only
//! that actor updates it, one increment at a time, so a later version always includes the earlier ones.
//!
//! A partial sum keeps the dot of its first increment. A context that covers that dot removes the whole
//! partial sum, including later increments. The context of a read is therefore read-only, and only a set or a delete of
//! the whole key gets one that can write.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Expiry, FieldTag, Parts, Put, Record, Refusal, Sibling};
use crate::causality::Dot;
use crate::id::Actor;
use crate::time::{Timestamp, WallTime};

/// The partial sum of one actor's increments. When two siblings have the same dot, [`Record::merge`] keeps
/// the one with the greater bytes. The encoding starts with `through`, so that is the later version of the
/// sum.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct PartialSum {
    /// The timestamp of the latest increment.
    pub(super) through: Timestamp,
    pub(super) total: i64,
}

/// The encoded size of a partial sum.
pub(super) const PARTIAL_SUM_BYTES: usize = 16;

impl PartialSum {
    fn from_value(value: Option<&Bytes>) -> PartialSum {
        let bytes: Option<[u8; PARTIAL_SUM_BYTES]> = value.and_then(|value| value[..].try_into().ok());
        let both = u128::from_be_bytes(bytes.unwrap_or_default());
        PartialSum { through: Timestamp((both >> 64) as u64), total: both as u64 as i64 }
    }

    fn to_value(self) -> Option<Bytes> {
        let both = u128::from(self.through.0) << 64 | u128::from(self.total as u64);
        Some(Bytes::copy_from_slice(&both.to_be_bytes()))
    }
}

/// Parses a value as a decimal integer.
#[must_use]
pub fn number_in(value: &Bytes) -> Option<i64> {
    std::str::from_utf8(value).ok()?.trim_ascii().parse().ok()
}

/// The number that a client has put, if this sibling is one. A map entry never is.
pub(super) fn number_put(sibling: &Sibling, fields: &[FieldTag]) -> Option<i64> {
    number_in(sibling.value.as_ref()?).filter(|_| FieldTag::find(fields, sibling.dot).is_none())
}

impl Record {
    /// Whether the key is a counter, meaning that it has been incremented.
    #[must_use]
    pub fn is_counter(&self) -> bool {
        !self.parts.partial_sums.is_empty()
    }

    /// The amount in the sibling with this dot, if that sibling is a counter's partial sum.
    #[must_use]
    pub fn subtotal(&self, dot: Dot) -> Option<i64> {
        self.parts.partial_sums.binary_search(&dot).ok()?;
        Some(self.parts.subtotal(dot).total)
    }

    /// The number of concurrent values and deletions. All partial sums of a counter count as one, and so do all
    /// entries of a map.
    #[must_use]
    pub fn alternatives(&self) -> usize {
        let Parts { siblings, partial_sums, fields, .. } = &*self.parts;
        siblings.live.len() - partial_sums.len().saturating_sub(1) - fields.len().saturating_sub(1)
    }

    /// Returns the reason why the key cannot be incremented, if any.
    pub(super) fn refuses_increment(&self, put: &Put) -> Option<Refusal> {
        let Parts { siblings, expiries, .. } = &*self.parts;
        let values = siblings.iter().filter(|sibling| self.subtotal(sibling.dot).is_none());
        for (dot, value) in values.filter_map(|sibling| Some((sibling.dot, sibling.value.as_ref()?))) {
            match expiries.iter().find(|expiry| expiry.dot == dot) {
                Some(expiry) if expiry.at <= put.operation.started => {}
                Some(_) => return Some(Refusal::ExpiringNumber),
                None if number_in(value).is_none() => return Some(Refusal::NotANumber),
                None => {}
            }
        }
        None
    }

    /// The dot of this actor's partial sum, if it has one.
    #[must_use]
    pub fn subtotal_of(&self, actor: Actor) -> Option<Dot> {
        self.parts.partial_sums.iter().find(|partial_sum| partial_sum.actor == actor).copied()
    }

    /// Whether the context of this put or delete fails to cover all of the counter's partial sums. Such a
    /// write is unsafe, because a GC round may have [combined](Parts::merge_closed_partial_sums) sums that the
    /// client has seen and sums that it has not seen into one sibling.
    ///
    /// A refused retry could only end as *unknown*. So it leaves the sums that are not combined, as its first attempt
    /// would have before they arrived.
    pub(super) fn is_unseen_counter(&self, put: &Put) -> bool {
        let is_left = |dot: &Dot| self.is_pinned(put.operation) && self.parts.is_open(*dot);
        let is_seen = |partial_sum: &Dot| put.context.covers(*partial_sum) || is_left(partial_sum);
        !self.parts.partial_sums.iter().all(is_seen)
    }
}

impl Parts {
    /// Adds to the partial sum of the actor that issued `dot`. Starting a new partial sum replaces any
    /// deletions.
    pub(super) fn add(&mut self, dot: Dot, by: i64) -> Result<(), Refusal> {
        let own = self.partial_sums.iter().find(|partial_sum| partial_sum.actor == dot.actor).copied();
        planted!(OnePartialSumForAll => let own = self.partial_sums.first().copied());
        let own = own.and_then(|own| self.siblings.find(own).ok());
        let before =
            own.map(|at| PartialSum::from_value(self.siblings.live[at].value.as_ref())).unwrap_or_default();
        let total = before.total.checked_add(by).ok_or(Refusal::CounterOverflow)?;
        // Increments on the two sides of a partition may add up to a total that is already out of range. In
        // that case, allow only increments that do not move the total further out of range.
        let (largest, sum) = (self.largest_sum(), self.largest_sum() + i128::from(by));
        if i64::try_from(sum).is_err() && sum.unsigned_abs() > largest.unsigned_abs() {
            return Err(Refusal::CounterOverflow);
        }
        let through = dot.at;
        planted!(LargerPartialSumWins => let through = Timestamp(total as u64 ^ 1 << 63));
        let value = PartialSum { through, total }.to_value();
        match own {
            Some(at) => self.siblings.live[at].value = value,
            None => {
                self.siblings.live.retain(|sibling| sibling.value.is_some());
                self.siblings.insert(Sibling { dot, value });
                self.settle_partial_sums(&[dot]);
                self.settle_marks();
            }
        }
        self.siblings.context.note(dot);
        Ok(())
    }

    pub(super) fn subtotal(&self, dot: Dot) -> PartialSum {
        PartialSum::from_value(self.siblings.get(dot).and_then(|sibling| sibling.value.as_ref()))
    }

    /// Whether no GC round has [combined](Parts::merge_closed_partial_sums) others into this partial sum. The timestamp
    /// of a combined sum is that of no increment.
    pub(super) fn is_open(&self, dot: Dot) -> bool {
        self.siblings.context.covers(Dot { at: self.subtotal(dot).through, ..dot })
    }

    /// The total of all partial sums.
    fn sum(&self) -> i128 {
        self.partial_sums.iter().map(|partial_sum| i128::from(self.subtotal(*partial_sum).total)).sum()
    }

    /// Of the totals that clients could see, the one furthest from zero.
    fn largest_sum(&self) -> i128 {
        let is_plain = |sibling: &&Sibling| self.partial_sums.binary_search(&sibling.dot).is_err();
        let put =
            self.siblings.iter().filter(is_plain).filter_map(|sibling| number_put(sibling, &self.fields));
        let sums = put.chain([0]).map(|number| i128::from(number) + self.sum());
        sums.max_by_key(|sum| sum.unsigned_abs()).unwrap_or_default()
    }

    /// The partial sums of actors that no longer write, and their total. Stops early if the total would
    /// overflow.
    fn closed_partial_sums(&self, writing: &[Actor]) -> (Vec<Dot>, i64) {
        let mut closed = (Vec::new(), 0_i64);
        for dot in self.partial_sums.iter().filter(|partial_sum| !writing.contains(&partial_sum.actor)) {
            let Some(sum) = closed.1.checked_add(self.subtotal(*dot).total) else { break };
            closed.0.push(*dot);
            closed.1 = sum;
        }
        closed
    }

    /// The number of partial sums that [`merge_closed_partial_sums`](Parts::merge_closed_partial_sums) would
    /// remove.
    pub(super) fn spare_partial_sums(&self, writing: &[Actor]) -> usize {
        self.closed_partial_sums(writing).0.len().saturating_sub(1)
    }

    /// Combines the partial sums of actors that no longer write into one. Only valid in a GC round, where all
    /// replicas start from equal records. The context still covers the removed sums, so they cannot come back
    /// from a replica that has not yet applied the round.
    ///
    /// Every start of a node begins a new partial sum, so without this a counter would keep growing.
    pub(super) fn merge_closed_partial_sums(&mut self, writing: &[Actor]) {
        let (closed, total) = self.closed_partial_sums(writing);
        let [first, rest @ ..] = &closed[..] else { return };
        if rest.is_empty() {
            return;
        }
        // The total is stored under the dot of the first partial sum. Older versions of that sum may still be
        // in flight, so the total needs a higher timestamp to win a merge against them.
        let newest = closed.iter().map(|dot| self.subtotal(*dot).through.0).max().unwrap_or_default();
        let value = PartialSum { through: Timestamp(newest + 1), total }.to_value();
        self.siblings.live.retain(|sibling| !rest.contains(&sibling.dot));
        if let Ok(place) = self.siblings.find(*first) {
            self.siblings.live[place].value = value;
        }
        self.settle_partial_sums(&[]);
    }

    /// Updates the list of partial sums: adds the dots in `more`, and drops those whose siblings are gone.
    pub(super) fn settle_partial_sums(&mut self, more: &[Dot]) {
        let Parts { siblings, partial_sums, .. } = self;
        for partial_sum in more {
            if let Err(place) = partial_sums.binary_search(partial_sum) {
                partial_sums.insert(place, *partial_sum);
            }
        }
        partial_sums.retain(|partial_sum| siblings.is_alive(*partial_sum));
    }

    /// Turns a counter into ordinary values, from which a register's first state is built. This is needed
    /// when an increment has raced with the conditional write that made the key a register.
    ///
    /// The totals are new values, so they get new dots derived from the ballot: a version or context from
    /// before the increments must not match them. Each total is a number that a client has put, plus the sum
    /// of the increments, and it expires with that number. Increments never expire, so if all those numbers
    /// have a TTL, the sum is also kept as a separate value.
    pub(super) fn freeze_counter(&mut self, ballot: Dot) {
        planted!(SumsKeepTheirVersions => return self.show_sum());
        if self.partial_sums.is_empty() {
            return;
        }
        let sum = self.sum();
        let partial_sums = std::mem::take(&mut self.partial_sums);
        self.siblings.live.retain(|sibling| !partial_sums.contains(&sibling.dot));
        let mut numbers = self.take_numbers();
        if numbers.iter().all(|(_, expires)| expires.is_some()) {
            numbers.push((0, None));
        }
        self.put_numbers(&numbers, sum, ballot);
    }

    /// Removes the values that are numbers, and returns them with their expiry times.
    pub(super) fn take_numbers(&mut self) -> Vec<(i64, Option<WallTime>)> {
        let mut numbers = Vec::new();
        let Parts { siblings, expiries, fields, .. } = self;
        siblings.live.retain(|sibling| {
            let number = number_put(sibling, fields);
            let expiry = expiries.iter().find(|expiry| expiry.dot == sibling.dot);
            numbers.extend(number.map(|number| (number, expiry.map(|expiry| expiry.at))));
            number.is_none()
        });
        numbers
    }

    /// Adds `sum` to each number, and stores the results under dots derived from the ballot.
    pub(super) fn put_numbers(&mut self, numbers: &[(i64, Option<WallTime>)], sum: i128, ballot: Dot) {
        for (offset, &(number, expires)) in (0..).zip(numbers) {
            let dot = Dot { actor: Actor(ballot.actor.0.wrapping_add(offset)), ..ballot };
            let value = Some(sum.saturating_add(number.into()).to_string().into());
            self.siblings.live.push(Sibling { dot, value });
            self.siblings.live.sort_by_key(|sibling| sibling.dot);
            self.settle_expiries(expires.map(|at| Expiry::new(dot, at)).as_slice());
        }
    }

    /// Replaces the partial sums with their total. The total is added to each number that a client has put.
    /// If the key has no such number, the total becomes a value of its own.
    pub(super) fn show_sum(&mut self) {
        let sum = self.sum();
        let partial_sums = std::mem::take(&mut self.partial_sums);
        let Some(newest) = partial_sums.iter().max_by_key(|partial_sum| (partial_sum.at, partial_sum.actor))
        else {
            return;
        };
        self.siblings.live.retain(|sibling| partial_sums.binary_search(&sibling.dot).is_err());
        let mut is_shown = false;
        for sibling in self.siblings.live.iter_mut() {
            if let Some(number) = number_put(sibling, &self.fields) {
                sibling.value = Some((i128::from(number) + sum).to_string().into());
                is_shown = true;
            }
        }
        if !is_shown {
            self.siblings.insert(Sibling { dot: *newest, value: Some(sum.to_string().into()) });
        }
    }
}
