//! Invariant 7, checked where the rule is applied: if a write that a majority committed was stored under several dots,
//! the response that its client accepted came with a pin. And a record recognises the retry of every live value.
//!
//! Clients would notice a missing pin only if the other attempt stayed stranded until the key had forgotten it.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_check::history::{Ending, History};
use starling_check::invariants::{Invariant, Violation};
use starling_core::causality::{Applied, Change, Dot, OperationId, Put, PutKind, Record, Sibling};
use starling_core::time::Timestamp;

/// The attempts of all writes.
#[derive(Debug, Default)]
pub struct PinnedRetries {
    /// The operation of each dot that was issued for a put.
    operations: BTreeMap<Dot, OperationId>,
    /// The dots that were issued for plain values.
    values: BTreeSet<Dot>,
    /// The dots under which each operation has been stored. A bulk insert uses one operation for several keys.
    stored: BTreeMap<(OperationId, Bytes), BTreeSet<Dot>>,
    /// The operations for which some replica was asked for a pin. The others need none.
    candidates: BTreeSet<OperationId>,
    /// The dots in the responses that came with a pin.
    pinned: BTreeSet<Dot>,
}

impl PinnedRetries {
    /// A coordinator asks its disk to execute a put.
    pub fn requested(&mut self, put: &Put) {
        self.operations.insert(put.dot, put.operation);
        self.values.extend(matches!(put.kind, PutKind::Value { .. }).then_some(put.dot));
    }

    /// A replica is asked to pin an operation.
    pub fn announced(&mut self, operation: OperationId) {
        self.candidates.insert(operation);
    }

    /// A node sends a record to a replica.
    pub fn replicated(&mut self, key: &Bytes, record: &Record) -> Option<Violation> {
        for Sibling { dot, .. } in record.siblings() {
            let Some(&operation) = self.operations.get(dot) else { continue };
            self.stored.entry((operation, key.clone())).or_default().insert(*dot);
            if record.operations().of(*dot).is_none() && self.values.contains(dot) && !record.is_register() {
                let retry = Put::new(PutKind::Delete, Dot { at: Timestamp(u64::MAX), ..*dot }, operation);
                if !matches!(Record::apply(&Change::Put(retry), Some(record)), Applied::Adopted { .. }) {
                    let evidence =
                        format!("a record of {key:?} has forgotten the operation of its live value {dot:?}");
                    return Some(Violation::general(Invariant::NoResurrection, evidence));
                }
            }
        }
        None
    }

    /// A node responds with this dot. `records` are those of the replicas that it names; `None` if one is unreadable.
    pub fn responded(&mut self, dot: Dot, mut records: impl Iterator<Item = Option<Record>>) {
        let Some(&operation) =
            self.operations.get(&dot).filter(|operation| self.candidates.contains(operation))
        else {
            return;
        };
        // If `gc.rest` is short, a GC round can find the pin on every replica, and release it, before a slow response.
        let has_had_pin = |record: Record| record.is_pinned(operation) || record.has_released(operation);
        if records.all(|record| record.is_none_or(has_had_pin)) {
            self.pinned.insert(dot);
        }
    }

    /// Checks the writes that the clients took for committed.
    #[must_use]
    pub fn check(&self, history: &History) -> Option<Violation> {
        let mut writes =
            history.operations.iter().enumerate().filter_map(|(index, write)| write.as_write(index));
        writes.find_map(|write| {
            let Ending::Committed(Some(dot)) = write.operation.ending else { return None };
            let dots = self.stored.get(&(*self.operations.get(&dot)?, write.operation.key.clone()))?.len();
            let needs_pin = dots > 1 && history.is_at_majority(&write) && history.retries_are_exact;
            (needs_pin && !self.pinned.contains(&dot)).then(|| {
                let evidence =
                    format!("{} was stored under {dots} dots, but committed without a pin", write.id);
                let span = (write.operation.invoked, write.operation.ended);
                Violation::of_key(Invariant::NoResurrection, &write.operation.key, span, evidence)
            })
        })
    }
}
