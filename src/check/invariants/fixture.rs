//! Builders of histories and records for testing the checkers.

use std::ops::Range;

use bytes::Bytes;
use starling_core::causality::{
    Applied, Change, ConditionalWrite, Dot, Guard, OperationId, Put, PutKind, Record,
};
use starling_core::consensus::Ballot;
use starling_core::id::{Actor, GcEpoch, NodeId};
use starling_core::time::{Moment, Timestamp, WallTime};
use starling_core::wire::client::Level;

use super::super::history::{Action, Basis, Ending, FinalReads, History, Operation, Seen, WriteId};

/// Builds a history, one key at a time. Each operation gets its own client.
pub struct HistoryBuilder {
    pub history: History,
    key: Bytes,
}

impl HistoryBuilder {
    /// Lowers the write at `index` to one replica, so that it has no pin.
    pub fn unpin(&mut self, index: usize) {
        if let Action::Write { w, .. } = &mut self.history.operations[index].action {
            *w = Level::One;
        }
    }

    pub fn new(replicas: usize) -> HistoryBuilder {
        let collected = Some(Default::default());
        let history = History { replicas, retries_are_exact: true, collected, ..History::default() };
        HistoryBuilder { history, key: Bytes::from_static(b"k") }
    }

    /// Switches to another key for the operations added from now on.
    pub fn on(&mut self, key: &'static str) -> &mut HistoryBuilder {
        self.key = Bytes::from_static(key.as_bytes());
        self
    }

    pub fn put(&mut self, id: u64, shown: &[u64], when: Range<u64>) -> &mut HistoryBuilder {
        self.put_of(Level::Majority, id, shown, when)
    }

    pub fn put_of(&mut self, w: Level, id: u64, shown: &[u64], when: Range<u64>) -> &mut HistoryBuilder {
        self.write(id, false, basis(shown), w, when, Ending::Committed(Some(dot(id))))
    }

    /// Marks the last write as sloppy, so that hints count towards its quorum.
    pub fn sloppy(&mut self) -> &mut HistoryBuilder {
        if let Some(Operation { action: Action::Write { sloppy, .. }, .. }) =
            self.history.operations.last_mut()
        {
            *sloppy = true;
        }
        self
    }

    pub fn unknown_put(&mut self, id: u64, shown: &[u64], when: Range<u64>) -> &mut HistoryBuilder {
        self.write(id, false, basis(shown), Level::Majority, when, Ending::Unknown)
    }

    pub fn failed_put(&mut self, id: u64, shown: &[u64], when: Range<u64>) -> &mut HistoryBuilder {
        self.write(id, false, basis(shown), Level::Majority, when, Ending::NotApplied)
    }

    /// A put with a context that is not valid for its key.
    pub fn wrong_put(&mut self, id: u64, when: Range<u64>, ending: Ending) -> &mut HistoryBuilder {
        self.write(id, false, Basis::Nothing, Level::Majority, when, ending)
    }

    pub fn delete(&mut self, id: u64, shown: &[u64], when: Range<u64>) -> &mut HistoryBuilder {
        self.write(id, true, basis(shown), Level::Majority, when, Ending::Committed(None))
    }

    /// A delete without a context.
    pub fn blind_delete(&mut self, id: u64, when: Range<u64>) -> &mut HistoryBuilder {
        self.write(id, true, Basis::CurrentValues, Level::Majority, when, Ending::Committed(None))
    }

    pub fn read(&mut self, shown: &[u64], when: Range<u64>) -> &mut HistoryBuilder {
        self.read_of(Level::Majority, shown, when)
    }

    pub fn read_of(&mut self, r: Level, shown: &[u64], when: Range<u64>) -> &mut HistoryBuilder {
        let values = shown.iter().map(|id| (WriteId(*id), dot(*id))).collect();
        self.add(
            Action::Read { r, atomic: false },
            when,
            Ending::Answered(Seen { values, ..Seen::default() }),
        )
    }

    pub fn atomic_read(&mut self, shown: &[u64], when: Range<u64>) -> &mut HistoryBuilder {
        self.atomic_read_of(Level::Majority, shown, when)
    }

    pub fn atomic_read_of(&mut self, r: Level, shown: &[u64], when: Range<u64>) -> &mut HistoryBuilder {
        self.read_of(r, shown, when);
        if let Some(last) = self.history.operations.last_mut() {
            last.action = Action::Read { r, atomic: true };
        }
        self
    }

    /// Adds the final read from all replicas.
    pub fn final_reads(&mut self, shown: &[u64]) -> &mut HistoryBuilder {
        self.read_of(Level::All, shown, 1_000..1_010);
        let read = self.history.operations.len() - 1;
        self.history.final_reads.insert(self.key.clone(), FinalReads { read, replicas: Vec::new() });
        self
    }

    /// Sets the final record on each replica.
    pub fn held(&mut self, replicas: &[&[u64]]) -> &mut HistoryBuilder {
        if let Some(final_reads) = self.history.final_reads.get_mut(&self.key) {
            final_reads.replicas = (1_u64..)
                .zip(replicas)
                .map(|(node, ids)| {
                    let pairs: Vec<_> = ids.iter().map(|id| (*id, *id)).collect();
                    (NodeId(node), Some((!pairs.is_empty()).then(|| record(&pairs))))
                })
                .collect();
        }
        self
    }

    fn write(
        &mut self,
        id: u64,
        deletes: bool,
        basis: Basis,
        w: Level,
        when: Range<u64>,
        ending: Ending,
    ) -> &mut HistoryBuilder {
        self.add(Action::Write { id: WriteId(id), deletes, basis, w, sloppy: false }, when, ending)
    }

    fn add(&mut self, action: Action, when: Range<u64>, ending: Ending) -> &mut HistoryBuilder {
        self.history.operations.push(Operation {
            client: self.history.operations.len() as u32,
            key: self.key.clone(),
            action,
            invoked: Moment(when.start),
            ended: Moment(when.end),
            ending,
            attempts: 1,
            must_succeed_by: None,
        });
        self
    }
}

fn basis(shown: &[u64]) -> Basis {
    Basis::Shown(shown.iter().map(|id| WriteId(*id)).collect())
}

/// The dot with this number. Each block of a hundred numbers belongs to a different actor.
pub fn dot(number: u64) -> Dot {
    Dot { actor: Actor(1 + number / 100), at: Timestamp(number) }
}

/// Builds a record from (dot, value) pairs. Each sibling gets its own operation id.
pub fn record(siblings: &[(u64, u64)]) -> Record {
    let siblings: Vec<_> = siblings.iter().map(|&(number, value)| (number, value, number)).collect();
    record_of(&siblings)
}

/// Builds a record with one sibling for each (dot, value, operation) triple.
pub fn record_of(siblings: &[(u64, u64, u64)]) -> Record {
    siblings.iter().fold(Record::default(), |record, &(number, value, operation)| {
        written(&record, &put(number, Some(value), operation, &[]))
    })
}

/// A put with these dot, value and operation numbers, whose context covers the dots in `covered`.
pub fn put(number: u64, value: Option<u64>, operation: u64, covered: &[u64]) -> Put {
    Put {
        context: covered.iter().map(|number| dot(*number)).collect(),
        base: Some(Record::default()),
        ..Put::new(
            PutKind::plain(value.map(|value| WriteId(value).to_value())),
            dot(number),
            OperationId { started: WallTime(1), nonce: operation },
        )
    }
}

/// The record after applying the put.
pub fn written(record: &Record, put: &Put) -> Record {
    match Record::apply(&Change::Put(put.clone()), Some(record)) {
        Applied::Changed { record, .. } => record,
        other => panic!("{other:?}"),
    }
}

fn ballot(number: u64) -> Ballot {
    Ballot { round: number, actor: dot(number).actor }
}

/// The record after promising the ballot with this number.
pub fn promised(record: &Record, number: u64) -> Record {
    record.merged(&Record::promise(ballot(number), GcEpoch::default()))
}

/// The register's next state when `value` is written under ballot `number`.
pub fn voted(record: &Record, number: u64, value: u64) -> Record {
    let write = ConditionalWrite {
        is_lease: false,
        guard: Guard::Unchanged(record.context().clone()),
        value: Some(WriteId(value).to_value()),
        expires: None,
        operation: OperationId { started: WallTime(1), nonce: value },
        is_repetition: false,
        is_keyed: false,
    };
    record.next_state(ballot(number), Some(&write.into()), WallTime(1)).0
}
