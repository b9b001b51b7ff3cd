//! Generates reachable records by simulating a small cluster: a few replicas, clients that only use contexts
//! they were given, retries through other coordinators, and merges in any order.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::naive::NaiveRecord;
use crate::causality::{
    Applied, Change, Dot, MergeKind, OperationId, Put, PutKind, Record, RecordAge, Refusal, VersionVector,
};
use crate::codec;
use crate::config::Limits;
use crate::id::Actor;
use crate::time::{Timestamp, WallTime};

pub(super) const REPLICAS: usize = 3;
pub(super) const CLIENTS: usize = 2;

/// One event of a run.
#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// A client reads from two replicas (or twice from one).
    Read { client: usize, replicas: [usize; 2] },
    /// A client writes with the context that it was last given.
    Write { client: usize, replica: usize },
    /// A write without a context.
    Blind { replica: usize },
    /// A client increments the key. Increments are not retried on other replicas.
    Add { replica: usize },
    /// A retry of an earlier operation (counting back from the latest), optionally on top of another
    /// replica's record.
    Retry { back: usize, replica: usize, base: Option<usize> },
    /// One replica's record reaches another.
    Merge { from: usize, to: usize },
    /// A replica restarts with a new actor.
    Restart { replica: usize },
}

#[derive(Clone)]
struct Replica {
    actor: Actor,
    record: Record,
    naive: NaiveRecord,
}

/// The result of a client's last read: the real context, and the set of events that it represents.
#[derive(Clone, Default)]
struct ClientContext {
    context: VersionVector,
    history: BTreeSet<Dot>,
}

#[derive(Clone)]
struct Operation {
    id: OperationId,
    value: Option<Bytes>,
    shown: ClientContext,
}

/// The state of a run. Every step is executed by the real record and by the naive one.
#[derive(Clone)]
pub(super) struct Run {
    /// Milliseconds between the starts of two operations.
    operation_interval_ms: u64,
    /// Whether the naive record is compared after every step.
    has_oracle: bool,
    replicas: Vec<Replica>,
    clients: Vec<ClientContext>,
    operations: Vec<Operation>,
    issued: BTreeSet<Dot>,
    actors: u64,
    increments: u32,
    /// Whether puts write numbers, which can then be incremented.
    puts_numbers: bool,
    /// Every distinct record that a replica has held or a reader has seen.
    snapshots: Vec<Record>,
}

impl Run {
    /// Operations start one millisecond apart, so up to 64 of them stay within the window.
    pub(super) fn new() -> Run {
        Run { has_oracle: true, ..Run::with_interval(1) }
    }

    /// A run for counters.
    pub(super) fn with_numbers() -> Run {
        Run { puts_numbers: true, ..Run::new() }
    }

    /// A run in which operations may fall out of the window. The naive record forgets nothing, so it is not
    /// compared.
    pub(super) fn with_interval(operation_interval_ms: u64) -> Run {
        let replica =
            |n| Replica { actor: Actor(n), record: Record::default(), naive: NaiveRecord::default() };
        Run {
            operation_interval_ms,
            has_oracle: false,
            replicas: (1..=REPLICAS as u64).map(replica).collect(),
            clients: vec![ClientContext::default(); CLIENTS],
            operations: Vec::new(),
            issued: BTreeSet::new(),
            actors: REPLICAS as u64,
            increments: 0,
            puts_numbers: false,
            snapshots: vec![Record::default()],
        }
    }

    pub(super) fn snapshots(&self) -> &[Record] {
        &self.snapshots
    }

    pub(super) fn issued(&self) -> &BTreeSet<Dot> {
        &self.issued
    }

    pub(super) fn record(&self, replica: usize) -> &Record {
        &self.replicas[replica].record
    }

    /// Encodes the records produced so far, and all state that affects how the run can continue.
    pub(super) fn fingerprint(&self) -> Vec<u8> {
        let mut snapshots: Vec<Vec<u8>> = self.snapshots.iter().map(codec::encode).collect();
        snapshots.sort_unstable();
        let replicas: Vec<(Actor, &Record)> = self.replicas.iter().map(|r| (r.actor, &r.record)).collect();
        let clients: Vec<&VersionVector> = self.clients.iter().map(|shown| &shown.context).collect();
        let operations: Vec<(OperationId, &VersionVector)> =
            self.operations.iter().map(|operation| (operation.id, &operation.shown.context)).collect();
        codec::encode(&(snapshots, replicas, clients, operations))
    }

    /// Executes one step. Panics if the real and the naive record differ.
    pub(super) fn step(&mut self, step: Step) {
        match step {
            Step::Read { client, replicas: [a, b] } => {
                let record = self.replicas[a].record.merged(&self.replicas[b].record);
                let mut naive = self.replicas[a].naive.clone();
                naive.merge(&self.replicas[b].naive);
                self.check_against_oracle(&record, &naive);
                self.clients[client] =
                    ClientContext { context: record.context().clone(), history: naive.seen };
                self.add_snapshot(record);
            }
            Step::Write { client, replica } => {
                let operation = self.start(self.clients[client].clone());
                if let Some(shown) = self.put(&operation, replica, None) {
                    self.clients[client] = shown;
                }
            }
            Step::Blind { replica } => {
                let operation = self.start(ClientContext::default());
                self.put(&operation, replica, None);
            }
            Step::Add { replica } => self.add(replica),
            Step::Retry { back, replica, base } => {
                let count = self.operations.len();
                if let Some(operation) = self.operations.get(count.wrapping_sub(1 + back)).cloned() {
                    self.put(&operation, replica, base);
                }
            }
            Step::Merge { from, to } => {
                let (record, naive) = (self.replicas[from].record.clone(), self.replicas[from].naive.clone());
                let to = &mut self.replicas[to];
                let change = Change::Merge {
                    kind: MergeKind::Plain,
                    record,
                    own: to.actor,
                    age: RecordAge::default(),
                };
                let merged = match Record::apply(&change, Some(&to.record)) {
                    Applied::Changed { record, amnesia: false } => record,
                    Applied::Unchanged { record } => {
                        assert_eq!(record, to.record);
                        record
                    }
                    other => panic!("unexpected merge result: {other:?}"),
                };
                to.record = merged.clone();
                to.naive.merge(&naive);
                let naive = to.naive.clone();
                self.check_against_oracle(&merged, &naive);
                self.add_snapshot(merged);
            }
            Step::Restart { replica } => {
                self.actors += 1;
                self.replicas[replica].actor = Actor(self.actors);
            }
        }
    }

    fn start(&mut self, shown: ClientContext) -> Operation {
        let number = self.operations.len() as u64;
        let id = OperationId { started: WallTime(number * self.operation_interval_ms), nonce: number };
        // Every third operation is a deletion.
        let text = if self.puts_numbers { number.to_string() } else { format!("value {number}") };
        let value = (number % 3 != 2).then(|| Bytes::from(text));
        let operation = Operation { id, value, shown };
        self.operations.push(operation.clone());
        operation
    }

    fn add(&mut self, replica: usize) {
        self.increments += 1;
        // Each increment sets its own bit of the sum.
        let number = 1 << (self.increments % 60);
        let at = &mut self.replicas[replica];
        let dot = Dot { actor: at.actor, at: Timestamp(at.record.context().get(at.actor).0 + 1) };
        let put = Put::new(
            PutKind::Increment(number),
            dot,
            OperationId { started: WallTime::default(), nonce: u64::MAX },
        );
        match Record::apply(&Change::Put(put), Some(&at.record)) {
            Applied::Changed { record, amnesia: false } => {
                assert!(self.issued.insert(dot), "a dot was used twice");
                at.naive.add(dot, number);
                at.record = record;
            }
            Applied::Refused(Refusal::NotANumber) => return,
            other => panic!("unexpected increment result: {other:?}"),
        }
        let (record, naive) = (at.record.clone(), at.naive.clone());
        self.check_against_oracle(&record, &naive);
        self.add_snapshot(record);
    }

    /// Runs one attempt of an operation. If the written value is the record's only sibling, returns the
    /// record's context for the client.
    fn put(&mut self, operation: &Operation, replica: usize, base: Option<usize>) -> Option<ClientContext> {
        let base = base.map(|base| (self.replicas[base].record.clone(), self.replicas[base].naive.clone()));
        let at = &mut self.replicas[replica];
        let dot = Dot { actor: at.actor, at: Timestamp(at.record.context().get(at.actor).0 + 1) };
        let put = Put {
            context: operation.shown.context.clone(),
            base: Some(base.as_ref().map(|(record, _)| record.clone()).unwrap_or_default()),
            limits: Limits { siblings_max: usize::MAX, ..Limits::default() },
            ..Put::new(PutKind::plain(operation.value.clone()), dot, operation.id)
        };
        let naive_before = at.naive.clone();
        if let Some((_, naive)) = &base {
            at.naive.merge(naive);
        }
        let (record, dot) = match Record::apply(&Change::Put(put), Some(&at.record)) {
            Applied::Changed { record, amnesia: false } => {
                assert!(self.issued.insert(dot), "a dot was used twice");
                at.naive.put(&operation.shown.history, dot, operation.value.clone(), operation.id);
                (record, dot)
            }
            Applied::Adopted { record, dot, changed, amnesia: false } => {
                assert_eq!(changed, record != at.record);
                if self.has_oracle {
                    assert_eq!(at.naive.find(operation.id), Some(dot));
                }
                (record, dot)
            }
            Applied::Refused(Refusal::Counter) => {
                at.naive = naive_before;
                return None;
            }
            other => panic!("unexpected put result: {other:?}"),
        };
        at.record = record.clone();
        let naive = at.naive.clone();
        self.check_against_oracle(&record, &naive);
        let only = matches!(record.siblings(), [sibling] if sibling.dot == dot);
        let shown = ClientContext { context: record.context().clone(), history: naive.seen };
        self.add_snapshot(record);
        only.then_some(shown)
    }

    fn check_against_oracle(&self, record: &Record, naive: &NaiveRecord) {
        if self.has_oracle {
            naive.assert_matches(record, &self.issued);
        }
    }

    fn add_snapshot(&mut self, record: Record) {
        if !self.snapshots.contains(&record) {
            self.snapshots.push(record);
        }
    }
}
