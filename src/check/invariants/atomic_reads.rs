//! Invariant 8, second half: no read that follows an *atomic* read returns older data.
//!
//! An atomic read returns only values that a majority holds (the write-back phase of Attiya, Bar-Noy and
//! Dolev, *Sharing Memory Robustly in Message-Passing Systems*, 1995). So any read that starts after the
//! atomic read has ended must obey two rules, provided that its quorum overlaps every majority:
//!
//! 1. It returns every value that the atomic read returned, or a successor of that value.
//! 2. It returns no value that the atomic read saw superseded. There are two cases: (a) the value was on a
//!    majority before the atomic read started, yet the atomic read did not return it; (b) the atomic read
//!    returned a successor of the value, and therefore wrote that successor back to a majority.
//!
//! The atomic read's own consistency level matters only for rule 2a, where its quorum must overlap every
//! majority too. Rule 2 applies only to values that every client saw under the same dot, as in
//! [`regular_reads`](super::regular_reads).
//!
//! The check is linear in the number of reads and the number of values that are live at the same time. A read
//! *accounts for* a value by returning it or a successor. Once a value is *settled*, reads no longer have to
//! account for it. A value is settled when a later atomic read returns its successor, or when a committed
//! write supersedes it. In the second case, [`regular_reads`](super::regular_reads) requires reads to account
//! for that write instead.
//!
//! Linear time has a price. The check misses a violation that depends on a write that no read returns, but that an
//! atomic read must have seen because it omits the value that the write replaced. Finding that takes a search.
//! `tests/checkers` bounds how often this happens, and shows why atomic reads of siblings are not linearizable.

use std::collections::{BTreeMap, BTreeSet};

use starling_core::time::Moment;
use starling_core::wire::client::Level;

use super::super::history::{Basis, History, Operation, Seen, WriteId};
use super::supersession::{Superseded, Writes};
use super::{Invariant, Violation, seconds};

/// Checks each read against the atomic reads that ended before it started. Skips reads whose quorum does not
/// overlap every majority.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    let mut violations = Vec::new();
    for (key, operations) in history.by_key() {
        if !operations.iter().any(|&index| history.operations[index].as_atomic().is_some()) {
            continue;
        }
        let Some(stale) = Sweep::of(history, &operations).find() else { continue };
        let (early, late) = (stale.early, stale.late);
        let (Some(before), Some((_, after))) = (early.as_atomic(), late.as_answered()) else { continue };
        let fault = match stale.kind {
            Kind::Missing => "is missing from the second read, and no value returned supersedes it",
            Kind::Reappeared => {
                "came back, although it was on a majority and the atomic read no longer returned it"
            }
            Kind::Superseded => "came back, although the atomic read returned a value that supersedes it",
        };
        let evidence = format!(
            "an atomic read by c{} returned {:?} between {} and {}; then a read by c{} between {} and {} \
             returned {:?}; {} {fault}",
            early.client,
            before.ids(),
            seconds(early.invoked),
            seconds(early.ended),
            late.client,
            seconds(late.invoked),
            seconds(late.ended),
            after.ids(),
            stale.id,
        );
        let span = (early.invoked, late.ended);
        violations.push(Violation::of_key(Invariant::AtomicReads, key, span, evidence));
    }
    violations
}

/// A read that returned older data than an earlier atomic read.
struct StaleRead<'a> {
    kind: Kind,
    id: WriteId,
    early: &'a Operation,
    late: &'a Operation,
}

enum Kind {
    /// A value that the atomic read returned is missing (rule 1).
    Missing,
    /// A value that the atomic read omitted, although it had been on a majority, has reappeared (rule 2a).
    Reappeared,
    /// A superseded value is still returned (rule 2b).
    Superseded,
}

/// The state of one key at the moment a read starts. Reads are processed in order of their start times.
struct Sweep<'a> {
    writes: Writes<'a>,
    history: &'a History,
    /// The reads still to check, latest first.
    reads: Vec<&'a Operation>,
    /// The successful atomic reads, ordered by end time.
    atomic: Vec<(&'a Operation, &'a Seen)>,
    /// How many of [`Sweep::atomic`] have ended so far.
    ended: usize,
    /// The committed writes whose quorum overlaps every majority, latest end time first.
    pending_writes: Vec<(Moment, WriteId)>,
    /// The values that a read must account for, by returning them or a successor, each with the first atomic
    /// read that returned it.
    required: BTreeMap<WriteId, &'a Operation>,
    /// The values that reads no longer have to account for.
    settled: BTreeSet<WriteId>,
    /// For each value, the earliest time at which the history proves that it was on a majority.
    held_since: BTreeMap<WriteId, Moment>,
    /// The values superseded by a value that an atomic read returned.
    superseded: Superseded,
    /// For each superseded value, the first atomic read that returned a successor.
    superseded_by: BTreeMap<WriteId, &'a Operation>,
    /// For each value, how many atomic reads have already been checked against rule 2a.
    checked: BTreeMap<WriteId, usize>,
}

impl<'a> Sweep<'a> {
    fn of(history: &'a History, operations: &[usize]) -> Sweep<'a> {
        let writes = Writes::of(history, operations);
        let of_key = || operations.iter().map(|&index| &history.operations[index]);
        let mut reads: Vec<_> = of_key().filter(|read| meets_majorities(history, read)).collect();
        reads.sort_by_key(|read| std::cmp::Reverse(read.invoked));
        let mut atomic: Vec<_> = of_key().filter_map(|read| Some((read, read.as_atomic()?))).collect();
        atomic.sort_by_key(|(read, _)| read.ended);
        let mut pending_writes: Vec<_> = writes
            .iter()
            .filter(|write| history.must_be_seen(Level::Majority, write))
            .map(|write| (write.operation.ended, write.id))
            .collect();
        pending_writes.sort_by_key(|&write| std::cmp::Reverse(write));
        Sweep {
            writes,
            history,
            reads,
            atomic,
            ended: 0,
            pending_writes,
            required: BTreeMap::new(),
            settled: BTreeSet::new(),
            held_since: BTreeMap::new(),
            superseded: Superseded::default(),
            superseded_by: BTreeMap::new(),
            checked: BTreeMap::new(),
        }
    }

    fn find(mut self) -> Option<StaleRead<'a>> {
        while let Some(read) = self.reads.pop() {
            let Some((_, seen)) = read.as_answered() else { continue };
            self.advance_to(read.invoked);
            let visible = seen.ids();
            let stale = self.missing(read, &visible).or_else(|| self.back(read, &visible));
            if stale.is_some() {
                return stale;
            }
        }
        None
    }

    /// Processes everything that ended before `now`.
    fn advance_to(&mut self, now: Moment) {
        while let Some((ended, id)) = self.pending_writes.pop_if(|(ended, _)| *ended < now) {
            let Some((w, basis)) = self.writes.get(id).map(|write| (write.w, write.basis)) else { continue };
            let replicas = self.history.replicas;
            // With an even number of replicas, a write to half of them overlaps every majority, but is not
            // itself on a majority.
            if w.of(replicas) >= Level::Majority.of(replicas) {
                self.hold(id, ended);
            }
            if let Basis::Shown(shown) = basis {
                for id in shown {
                    self.settle(*id);
                }
            }
        }
        while let Some(&(read, seen)) = self.atomic.get(self.ended).filter(|(read, _)| read.ended < now) {
            self.ended += 1;
            for id in seen.ids() {
                self.hold(id, read.ended);
                if !self.settled.contains(&id) {
                    self.required.entry(id).or_insert(read);
                }
                for before in self.superseded.add(&self.writes, id) {
                    self.superseded_by.insert(before, read);
                }
                self.settle_before(id, read.ended);
            }
        }
    }

    fn hold(&mut self, id: WriteId, since: Moment) {
        let held = self.held_since.entry(id).or_insert(since);
        *held = since.min(*held);
    }

    fn settle(&mut self, id: WriteId) -> bool {
        self.required.remove(&id);
        self.settled.insert(id)
    }

    /// Settles the values that `id` superseded: a read that accounts for `id` accounts for them too.
    fn settle_before(&mut self, id: WriteId, until: Moment) {
        let mut waiting = vec![id];
        while let Some(id) = waiting.pop() {
            let Some(write) = self.writes.get(id) else { continue };
            let Basis::Shown(shown) = write.basis else { continue };
            if !write.is_possible() || write.operation.invoked >= until {
                continue;
            }
            waiting.extend(shown.iter().filter(|id| self.settle(**id)));
        }
    }

    /// Finds a value that an atomic read returned and that `late` does not account for.
    fn missing(&self, late: &'a Operation, visible: &BTreeSet<WriteId>) -> Option<StaleRead<'a>> {
        // If the read returned a value, it cannot have seen a write that supersedes that value. Such a write
        // therefore cannot explain why another value is missing.
        let standing: BTreeSet<WriteId> =
            visible.iter().filter(|id| self.writes.has_one_dot(**id)).copied().collect();
        let may_know = |id| {
            standing.is_empty() || !self.superseded.is_any_superseded_for_reader(&self.writes, id, &standing)
        };
        let mut required = self.required.iter();
        let (id, early) =
            required.find(|(id, _)| !self.writes.is_explained_by(**id, visible, late.ended, may_know))?;
        Some(StaleRead { kind: Kind::Missing, id: *id, early, late })
    }

    /// Finds a value that `late` returns although an atomic read omitted it or returned its successor.
    fn back(&mut self, late: &'a Operation, visible: &BTreeSet<WriteId>) -> Option<StaleRead<'a>> {
        for id in visible.iter().filter(|id| self.writes.has_one_dot(**id)) {
            if let Some(early) = self.superseded_by.get(id) {
                return Some(StaleRead { kind: Kind::Superseded, id: *id, early, late });
            }
            let Some(&held) = self.held_since.get(id) else { continue };
            let checked = self.checked.entry(*id).or_default();
            for &(early, seen) in &self.atomic[*checked..self.ended] {
                let must_know = held < early.invoked && meets_majorities(self.history, early);
                if must_know && !seen.ids().contains(id) {
                    return Some(StaleRead { kind: Kind::Reappeared, id: *id, early, late });
                }
            }
            *checked = self.ended;
        }
        None
    }
}

/// Whether this is a successful read whose quorum overlaps every majority.
fn meets_majorities(history: &History, read: &Operation) -> bool {
    read.as_answered().is_some_and(|(r, _)| history.quorums_overlap(r, Level::Majority))
}

#[cfg(test)]
mod tests {
    use super::super::super::history::Ending;
    use super::super::fixture::{HistoryBuilder, dot};
    use super::super::{no_resurrection, regular_reads};
    use super::*;

    #[test]
    fn reports_value_missing_after_an_atomic_read() {
        let mut builder = HistoryBuilder::new(3);
        builder.unknown_put(1, &[], 0..100).atomic_read(&[1], 10..20).read(&[], 30..40);
        let violations = check(&builder.history);
        assert_eq!(violations.len(), 1);
        assert!(violations[0].evidence.contains("; v1 is missing"), "{}", violations[0]);
        assert_eq!(
            regular_reads::check(&builder.history),
            [],
            "a regular read does not constrain later reads"
        );
        let mut builder = HistoryBuilder::new(3);
        builder.unknown_put(1, &[], 0..100).atomic_read(&[1], 10..20).read(&[1], 30..40);
        assert_eq!(check(&builder.history), []);
    }

    #[test]
    fn ignores_plain_reads_concurrent_reads_and_small_quorums() {
        let mut builder = HistoryBuilder::new(3);
        builder.unknown_put(1, &[], 0..100).read(&[1], 10..20).read(&[], 30..40);
        builder.atomic_read(&[1], 50..60).read(&[], 59..70).read_of(Level::One, &[], 80..90);
        assert_eq!(check(&builder.history), []);
    }

    #[test]
    fn atomic_read_of_one_replica_constrains_later_reads() {
        let mut builder = HistoryBuilder::new(3);
        builder.unknown_put(1, &[], 0..100).atomic_read_of(Level::One, &[1], 10..20).read(&[], 30..40);
        assert_eq!(check(&builder.history).len(), 1);
        let mut builder = HistoryBuilder::new(3);
        builder.unknown_put(1, &[], 0..100).atomic_read(&[1], 10..20).atomic_read_of(Level::One, &[], 30..40);
        assert_eq!(
            check(&builder.history),
            [],
            "the atomic read itself may miss a value that a majority holds"
        );
    }

    #[test]
    fn reading_one_of_two_replicas_may_miss_a_value() {
        let mut builder = HistoryBuilder::new(2);
        builder.put_of(Level::One, 1, &[], 0..10).atomic_read_of(Level::One, &[], 20..30).read(&[1], 40..50);
        assert_eq!(check(&builder.history), []);
        let mut builder = HistoryBuilder::new(2);
        builder.put(1, &[], 0..10).delete(2, &[1], 12..100).atomic_read_of(Level::One, &[], 20..30);
        assert_eq!(check(&builder.read(&[1], 40..50).history).len(), 1, "both replicas have the value");
    }

    #[test]
    fn successor_explains_a_missing_value_but_a_concurrent_write_does_not() {
        let mut builder = HistoryBuilder::new(3);
        builder.unknown_put(1, &[], 0..100).atomic_read(&[1], 10..20).unknown_put(2, &[1], 22..100);
        builder.unknown_put(3, &[2], 30..100).read(&[3], 40..50).read(&[1], 60..70);
        assert_eq!(check(&builder.history), []);
        let mut builder = HistoryBuilder::new(3);
        builder
            .unknown_put(1, &[], 0..100)
            .atomic_read(&[1], 10..20)
            .unknown_put(2, &[], 22..100)
            .read(&[2], 40..50);
        assert_eq!(check(&builder.history).len(), 1);
        let mut builder = HistoryBuilder::new(3);
        builder
            .unknown_put(1, &[], 0..100)
            .atomic_read(&[1], 10..20)
            .unknown_put(2, &[1], 60..100)
            .read(&[2], 40..50);
        assert_eq!(check(&builder.history).len(), 1, "v2 had not started when the read ended");
    }

    #[test]
    fn reports_old_value_read_after_a_new_one() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).unknown_put(2, &[1], 20..100).atomic_read(&[2], 30..40).read(&[1], 50..60);
        assert_eq!(check(&builder.history).len(), 1);
        assert_eq!(regular_reads::check(&builder.history), []);
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).unknown_put(2, &[1], 20..100).atomic_read(&[1], 30..40).read(&[2], 50..60);
        assert_eq!(check(&builder.history), []);
    }

    #[test]
    fn later_reads_must_return_the_newest_write_of_a_chain() {
        let chain = |shown: &[u64]| {
            let mut builder = HistoryBuilder::new(3);
            builder.unknown_put(1, &[], 0..100).atomic_read(&[1], 1..2).unknown_put(2, &[1], 3..100);
            builder.unknown_put(3, &[2], 5..100).atomic_read(&[3], 6..7).read(shown, 8..9);
            check(&builder.history).len()
        };
        assert_eq!([chain(&[3]), chain(&[2]), chain(&[1]), chain(&[])], [0, 1, 1, 1]);
    }

    #[test]
    fn leaves_committed_successors_to_the_regular_checker() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).atomic_read(&[1], 12..15).put(2, &[1], 20..30).read(&[], 40..50);
        assert_eq!(check(&builder.history), []);
        assert_eq!(regular_reads::check(&builder.history).len(), 1);
        let mut builder = HistoryBuilder::new(3);
        builder
            .put(1, &[], 0..10)
            .atomic_read(&[1], 12..15)
            .put_of(Level::One, 2, &[1], 20..30)
            .read(&[], 40..50);
        assert_eq!(
            check(&builder.history).len(),
            1,
            "only one replica has it, so other reads need not return it"
        );
    }

    #[test]
    fn delete_explains_a_missing_value_which_must_stay_hidden() {
        let builder = |shown: &[u64], last: &[u64]| {
            let mut builder = HistoryBuilder::new(3);
            builder.put(1, &[], 0..10).delete(2, &[1], 20..100).atomic_read(shown, 30..40).read(last, 50..60);
            (check(&builder.history).len(), no_resurrection::check(&builder.history).len())
        };
        assert_eq!([builder(&[1], &[]), builder(&[1], &[1]), builder(&[], &[])], [(0, 0); 3]);
        assert_eq!(builder(&[], &[1]), (1, 0));
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).atomic_read_of(Level::One, &[], 30..40).read(&[1], 50..60);
        assert_eq!(check(&builder.history), [], "a single replica may not have it");
        // No violation if the first read started before the value was on a majority, or if the value comes
        // from another attempt of the write.
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).delete(2, &[1], 20..100).atomic_read(&[], 5..40).read(&[1], 50..60);
        assert_eq!(check(&builder.history), []);
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).delete(2, &[1], 20..100).atomic_read(&[], 30..40).read(&[1], 50..60);
        if let Some(Ending::Answered(seen)) =
            builder.history.operations.last_mut().map(|read| &mut read.ending)
        {
            seen.values[0].1 = dot(9);
        }
        assert_eq!(check(&builder.history), []);
    }

    #[test]
    fn reports_value_superseded_by_an_atomic_read() {
        let builder = |last: &[u64]| {
            let mut builder = HistoryBuilder::new(3);
            builder.unknown_put(1, &[], 0..100).read(&[1], 10..20).unknown_put(2, &[1], 22..100);
            builder.unknown_put(3, &[2], 24..100).unknown_put(4, &[3], 26..100).atomic_read(&[3], 30..40);
            builder.read(last, 50..60);
            check(&builder.history).len()
        };
        assert_eq!([builder(&[3]), builder(&[4]), builder(&[1, 3]), builder(&[1, 4])], [0, 0, 1, 1]);
    }

    #[test]
    fn checks_each_sibling() {
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).unknown_put(2, &[], 0..100).atomic_read(&[1, 2], 20..30);
        builder.unknown_put(3, &[1], 32..100).read(&[3], 40..50);
        assert_eq!(check(&builder.history).len(), 1, "v2 is gone");
        let mut builder = HistoryBuilder::new(3);
        builder.put(1, &[], 0..10).unknown_put(2, &[], 0..100).atomic_read(&[1, 2], 20..30);
        builder.unknown_put(3, &[1], 32..100).read(&[2, 3], 40..50);
        assert_eq!(check(&builder.history), []);
    }
}
