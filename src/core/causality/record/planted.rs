//! Deliberately wrong record operations, for [planted bugs](crate::planted).

use std::sync::Arc;

use super::{Dot, Expiry, OperationMark, Parts, Put, Record};
use crate::planted::{self, Planted};

/// The wrong merge of whichever bug is active.
pub(super) fn merge(record: &mut Record, other: &Record) -> bool {
    let mut other = other.clone();
    let held = record.siblings().len();
    if planted::is(Planted::EqualDotsDropped) {
        let siblings = &mut Arc::make_mut(&mut record.parts).siblings.live;
        siblings.retain(|s| other.parts.siblings.get(s.dot).is_none_or(|theirs| theirs.value == s.value));
    }
    if planted::is(Planted::ExpiriesNotMerged) {
        Arc::make_mut(&mut other.parts).expiries.clear();
    }
    let has_dropped = record.siblings().len() < held;
    let changed = record.join(&other);
    if planted::is(Planted::LaterClockWins) {
        let siblings = &mut Arc::make_mut(&mut record.parts).siblings.live;
        let newest = siblings.iter().map(|s| s.dot.at).max();
        siblings.retain(|s| Some(s.dot.at) == newest);
    }
    changed || has_dropped
}

/// Gives a new value the expiry of one of its siblings.
pub(super) fn inherit_expiry(parts: &Parts, dot: Dot) -> Option<Expiry> {
    parts.expiries.first().map(|other| Expiry::new(dot, other.at))
}

pub(super) fn has_negative_sum(record: &Record) -> bool {
    record.parts.partial_sums.iter().any(|dot| record.subtotal(*dot) < Some(0))
}

/// Records the entries of a loaded map as attempts of one operation.
pub(super) fn mark_loaded_dots(parts: &mut Parts, put: &Put) {
    put.loaded_dots()
        .for_each(|dot| parts.operations.insert(OperationMark { operation: put.operation, dot }));
    parts.operations.prune();
}
