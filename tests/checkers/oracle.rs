//! A brute-force oracle that decides, straight from the definition, whether all reads returned legal results.
//!
//! A history is legal if every read *can be assigned* a set of writes, its **past**, such that:
//!
//! 1. The past contains only writes that may have taken effect and had started when the read finished.
//! 2. It contains every committed write that had finished when the read started and whose quorum overlaps the
//!    read's. This is Lamport's regularity: concurrent writes, and writes with an unknown outcome, may or may
//!    not be included. If fewer than a majority acknowledged a write, its quorum shrinks by one for each
//!    machine that lost a copy of it before the read finished.
//! 3. If the read's quorum overlaps every majority, its past contains the whole past of every atomic read
//!    that had finished when it started.
//! 4. The read returned the visible values of its past: those that no other write in the past had in its
//!    context, directly or transitively.
//!
//! There is one exemption. Each attempt of a write may have its own dot, and until the replicas have merged
//! them, a context supersedes only the dot that it contains. A value that was returned under two dots, or
//! committed under an unknown one, may therefore be returned even though a write in the past has replaced it.
//! A majority read may not do that once the write is [pinned](is_pinned).
//!
//! The oracle tries all assignments. It shares no code with the checker and is deliberately simple.

use std::collections::{BTreeMap, BTreeSet};

use starling::check::history::{Action, Basis, Ending, History, Operation, WriteId};
use starling::protocol::causality::Dot;
use starling::protocol::wire::client::Level;

/// A set of writes, as a bitmask.
type Set = u32;

/// Which reads the oracle treats as atomic.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadMode {
    /// None: each read is checked separately.
    Regular,
    /// The reads that were issued as atomic.
    Atomic,
}

struct Read {
    /// Index in the history.
    index: usize,
    is_atomic: bool,
    meets_majorities: bool,
    must: Set,
    may: Set,
    shown: Option<Set>,
    /// The writes that the exemption does not cover in this read.
    pinned: Set,
}

/// Whether a single-key history is legal. Deletes without a context are not supported.
pub(crate) fn is_legal(history: &History, ask: ReadMode) -> bool {
    let operations = &history.operations;
    let majority = history.replicas / 2 + 1;
    let mut bit_of: BTreeMap<WriteId, usize> = BTreeMap::new();
    for operation in operations {
        if let Action::Write { id, .. } = operation.action {
            let next = bit_of.len();
            bit_of.insert(id, next);
        }
    }
    // The writes that each write supersedes, directly or transitively.
    let mut covers: Vec<Set> = vec![0; bit_of.len()];
    let mut values: Set = 0;
    for operation in operations {
        let Action::Write { id, deletes, basis: Basis::Shown(shown), .. } = &operation.action else {
            continue;
        };
        covers[bit_of[id]] = shown.iter().filter_map(|id| bit_of.get(id)).fold(0, |set, bit| set | 1 << bit);
        values |= if *deletes { 0 } else { 1 << bit_of[id] };
    }
    for _ in 0..covers.len() {
        for at in 0..covers.len() {
            let further = bits(covers[at]).fold(0, |set, bit| set | covers[bit]);
            covers[at] |= further;
        }
    }
    let meets = |r: Level, w: usize| r.of(history.replicas) + w > history.replicas;
    let mut reads = Vec::new();
    for (index, operation) in operations.iter().enumerate() {
        let (Action::Read { r, atomic }, Ending::Answered(seen)) = (&operation.action, &operation.ending)
        else {
            continue;
        };
        let (mut must, mut may, mut pinned) = (0, 0, 0);
        for write in operations {
            let Action::Write { id, w, .. } = &write.action else { continue };
            let bit = 1 << bit_of[id];
            if write.ending != Ending::NotApplied && write.invoked <= operation.ended {
                may |= bit;
            }
            let is_committed = matches!(write.ending, Ending::Committed(_));
            let copies = w.of(history.replicas);
            let dot = if let Ending::Committed(dot) = write.ending { dot } else { None };
            let lost = history.lost_disks.iter().filter(|disk| {
                disk.until >= write.invoked
                    && disk.from <= operation.ended
                    && disk.may_have_held(&write.key, dot)
            });
            let wiped: BTreeSet<usize> = lost.map(|disk| disk.machine).collect();
            let left = if copies >= majority { copies } else { copies.saturating_sub(wiped.len()) };
            if is_committed && write.ended < operation.invoked && meets(*r, left) {
                must |= bit;
            }
            if r.of(history.replicas) >= majority && is_pinned(history, *id, write, operation) {
                pinned |= bit;
            }
        }
        let shown = seen.ids().iter().map(|id| bit_of.get(id).map(|bit| 1 << bit)).sum::<Option<Set>>();
        let is_atomic = *atomic && ask == ReadMode::Atomic;
        reads.push(Read {
            index,
            is_atomic,
            meets_majorities: meets(*r, majority),
            must,
            may,
            shown,
            pinned,
        });
    }
    reads.sort_by_key(|read| operations[read.index].invoked);
    let late = values_with_several_dots(history)
        .iter()
        .filter_map(|id| bit_of.get(id))
        .fold(0, |set, bit| set | 1 << bit);
    let visible_values = |past: Set| values & past & !bits(past).fold(0, |set, bit| set | covers[bit]);
    let fits = |read: &Read, past: Set| {
        let Some(shown) = read.shown else { return false };
        let late = late & !read.pinned;
        // Values returned in addition to the visible ones must be in the past, and have several dots.
        visible_values(past) & !shown == 0 && shown & !past == 0 && shown & !visible_values(past) & !late == 0
    };
    let fits: Vec<Vec<Set>> = reads
        .iter()
        .map(|read| {
            let pasts = subsets(read.may & !read.must).map(|chosen| chosen | read.must);
            pasts.filter(|past| fits(read, *past)).collect()
        })
        .collect();
    assign(history, &reads, &fits, &mut Vec::new())
}

/// Whether this is a strict majority write whose attempts `reader` finds linked: only atomic reads have seen it, or it
/// was committed earlier, and only those and later majority reads have seen its other attempts.
fn is_pinned(history: &History, id: WriteId, write: &Operation, reader: &Operation) -> bool {
    let is_harmless = |read: &Operation| {
        let (Action::Read { r, atomic: false }, Ending::Answered(seen)) = (&read.action, &read.ending) else {
            return true;
        };
        let is_later = write.ended < read.invoked && r.of(history.replicas) > history.replicas / 2;
        seen.values.iter().filter(|(value, _)| *value == id).all(|(_, dot)| {
            matches!(write.ending, Ending::Committed(own) if own == Some(*dot) || is_later)
                && write.ended < reader.invoked
        })
    };
    let is_strict = matches!(write.action, Action::Write { w, sloppy: false, .. } if w.of(history.replicas) > history.replicas / 2);
    history.retries_are_exact && is_strict && history.operations.iter().all(is_harmless)
}

/// The values that were returned under several dots, or committed under an unknown one.
pub(crate) fn values_with_several_dots(history: &History) -> BTreeSet<WriteId> {
    let mut dots: BTreeMap<WriteId, BTreeSet<Option<Dot>>> = BTreeMap::new();
    for operation in &history.operations {
        match (&operation.action, &operation.ending) {
            (Action::Write { id, .. }, Ending::Committed(dot)) => {
                dots.entry(*id).or_default().insert(*dot);
            }
            (_, Ending::Answered(seen)) => {
                for (id, dot) in &seen.values {
                    dots.entry(*id).or_default().insert(Some(*dot));
                }
            }
            _ => {}
        }
    }
    dots.into_iter().filter(|(_, dots)| dots.len() > 1 || dots.contains(&None)).map(|(id, _)| id).collect()
}

/// Assigns pasts to the reads recursively, in the order in which they began.
fn assign(history: &History, reads: &[Read], fits: &[Vec<Set>], pasts: &mut Vec<Set>) -> bool {
    let at = pasts.len();
    let Some(read) = reads.get(at) else { return true };
    let began = history.operations[read.index].invoked;
    let must = (reads.iter().zip(pasts.iter()))
        .filter(|(before, _)| {
            before.is_atomic && read.meets_majorities && history.operations[before.index].ended < began
        })
        .fold(0, |set, (_, past)| set | past);
    fits[at].iter().any(|past| {
        if past & must != must {
            return false;
        }
        pasts.push(*past);
        let is_legal = assign(history, reads, fits, pasts);
        pasts.pop();
        is_legal
    })
}

fn bits(set: Set) -> impl Iterator<Item = usize> {
    (0..Set::BITS as usize).filter(move |bit| set & 1 << bit != 0)
}

/// All subsets, the empty one first.
fn subsets(of: Set) -> impl Iterator<Item = Set> {
    let mut next = Some(0);
    std::iter::from_fn(move || {
        let set: Set = next?;
        next = (set != of).then(|| set.wrapping_sub(of) & of);
        Some(set)
    })
}
