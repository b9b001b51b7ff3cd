//! Causality as clients observe it.
//!
//! The merge laws show that replicas agree, but not that they agree on the right thing. To check that, this
//! explorer simulates three replicas, a network that drops, duplicates and reorders messages, and clients
//! that remember the contexts and values they were *shown*. It verifies three laws:
//!
//! 1. A replica never treats a value as dead unless a client that was shown the value has overwritten it.
//!    (Clients are promised this only for committed values, but replicas uphold it for all.)
//! 2. Once all replicas have exchanged their records, no overwritten value is alive, however often its write
//!    was retried.
//! 3. At that point all replicas are equal.
//!
//! The tests also substitute three plausible but wrong rules ([`Rule`]) and check that each causes a
//! violation.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::causality::{
    Applied, Change, Dot, MergeKind, OperationId, Put, PutKind, Record, RecordAge, Refusal, VersionVector,
};
use crate::config::Limits;
use crate::id::Actor;
use crate::rng::Rng;
use crate::time::{Timestamp, WallTime};

const REPLICAS: usize = 3;
const CLIENTS: usize = 3;
const STEPS: usize = 60;

/// The rules to simulate: the real ones, or the real ones with one mistake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Rule {
    /// The real rules.
    Sound,
    /// Every put returns the record's context, even if it covers siblings that the client has never seen.
    AlwaysReturnTheContext,
    /// Coordinators send only the new sibling, with a context that covers the actor's earlier writes.
    ShipBareDeltas,
    /// Records do not track which dots belong to the same operation. Coordinators still recognise an attempt
    /// that they already have.
    ForgetOperations,
}

/// The law that was violated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Violation {
    /// Law 1.
    Vanished,
    /// Law 2.
    Resurrected,
    /// Law 3.
    Diverged,
    /// Amnesia was reported although no data was lost.
    FalseAlarm,
}

struct Replica {
    actor: Actor,
    clock: u64,
    record: Record,
}

/// A client's context, and the operations whose values the client saw with it.
#[derive(Clone, Default)]
struct ClientContext {
    context: VersionVector,
    shown: BTreeSet<usize>,
}

#[derive(Default)]
struct Client {
    context_held: ClientContext,
    /// The replies to the read in progress.
    replies: Vec<Record>,
}

/// One logical write, across all its attempts.
struct Operation {
    id: OperationId,
    client: usize,
    value: Option<Bytes>,
    sent: ClientContext,
    dots: BTreeSet<Dot>,
}

/// A retry that has finished its majority read but has not yet been applied by its coordinator.
struct Retry {
    operation: usize,
    replica: usize,
    actor: Actor,
    base: Record,
}

struct Explorer {
    rule: Rule,
    rng: Rng,
    replicas: Vec<Replica>,
    clients: Vec<Client>,
    operations: Vec<Operation>,
    retries: Vec<Retry>,
    network: Vec<(usize, Record)>,
    actors: u64,
}

impl Explorer {
    fn new(rule: Rule, seed: u64) -> Explorer {
        let replica = |n| Replica { actor: Actor(n), clock: 0, record: Record::default() };
        Explorer {
            rule,
            rng: Rng::from_number(seed),
            replicas: (1..=REPLICAS as u64).map(replica).collect(),
            clients: (0..CLIENTS).map(|_| Client::default()).collect(),
            operations: Vec::new(),
            retries: Vec::new(),
            network: Vec::new(),
            actors: REPLICAS as u64,
        }
    }

    /// Runs random steps, then lets all replicas exchange their records.
    fn run(mut self) -> Result<(), Violation> {
        for _ in 0..STEPS {
            self.step()?;
        }
        for _ in 0..2 {
            for from in 0..REPLICAS {
                for to in 0..REPLICAS {
                    let record = self.replicas[from].record.clone();
                    self.receive(to, record)?;
                }
            }
        }
        let record = &self.replicas[0].record;
        if self.replicas.iter().any(|replica| replica.record != *record) {
            return Err(Violation::Diverged);
        }
        let lives = |operation: &Operation| record.siblings().iter().any(|s| operation.dots.contains(&s.dot));
        let resurrected = (0..self.operations.len())
            .any(|number| self.is_superseded(number) && lives(&self.operations[number]));
        if resurrected { Err(Violation::Resurrected) } else { Ok(()) }
    }

    fn step(&mut self) -> Result<(), Violation> {
        match self.rng.below(100) {
            0..20 => self.read(),
            20..45 => return self.write(),
            45..55 => self.start_retry(),
            55..65 => return self.finish_retry(),
            65..97 => return self.deliver(),
            _ => {
                let replica = self.rng.index(REPLICAS);
                self.actors += 1;
                self.replicas[replica].actor = Actor(self.actors);
            }
        }
        Ok(())
    }

    /// A client receives a reply to its read. After the second reply it is shown the merged record.
    fn read(&mut self) {
        let reply = self.replicas[self.rng.index(REPLICAS)].record.clone();
        let client = &mut self.clients[self.rng.index(CLIENTS)];
        client.replies.push(reply);
        if let [a, b] = &client.replies[..] {
            let record = a.merged(b);
            let is_shown =
                |operation: &Operation| record.siblings().iter().any(|s| operation.dots.contains(&s.dot));
            let shown = (0..self.operations.len()).filter(|&n| is_shown(&self.operations[n])).collect();
            client.context_held = ClientContext { context: record.context().clone(), shown };
            client.replies.clear();
        }
    }

    /// A client starts a put or a delete, sometimes without a context.
    fn write(&mut self) -> Result<(), Violation> {
        let client = self.rng.index(CLIENTS);
        let sent = if self.rng.chance(300) {
            ClientContext::default()
        } else {
            self.clients[client].context_held.clone()
        };
        let number = self.operations.len();
        let value = (!self.rng.chance(250)).then(|| Bytes::from(format!("value {number}")));
        let id = OperationId { started: WallTime(number as u64), nonce: self.rng.bits() };
        self.operations.push(Operation { id, client, value, sent, dots: BTreeSet::new() });
        let replica = self.rng.index(REPLICAS);
        self.attempt(number, replica, None)
    }

    /// Retries a recent operation as if its response had been lost. The retry starts with a majority read of
    /// the coordinator's record and one other.
    fn start_retry(&mut self) {
        let recent = self.operations.len().saturating_sub(3);
        if recent < self.operations.len() {
            let operation = self.rng.between(recent as u64, self.operations.len() as u64 - 1) as usize;
            let (replica, other) = (self.rng.index(REPLICAS), self.rng.index(REPLICAS));
            let base = self.replicas[replica].record.merged(&self.replicas[other].record);
            self.retries.push(Retry { operation, replica, actor: self.replicas[replica].actor, base });
        }
    }

    fn finish_retry(&mut self) -> Result<(), Violation> {
        if self.retries.is_empty() {
            return Ok(());
        }
        let retry = self.retries.swap_remove(self.rng.index(self.retries.len()));
        // A coordinator that was restarted meanwhile has lost the request.
        if retry.actor != self.replicas[retry.replica].actor {
            return Ok(());
        }
        self.attempt(retry.operation, retry.replica, Some(retry.base))
    }

    /// Delivers or drops a message. Sometimes a duplicate stays in the network.
    fn deliver(&mut self) -> Result<(), Violation> {
        if self.network.is_empty() {
            return Ok(());
        }
        let at = self.rng.index(self.network.len());
        let (to, record) =
            if self.rng.chance(200) { self.network[at].clone() } else { self.network.swap_remove(at) };
        if self.rng.chance(150) { Ok(()) } else { self.receive(to, record) }
    }

    fn receive(&mut self, to: usize, record: Record) -> Result<(), Violation> {
        let replica = &mut self.replicas[to];
        match Record::apply(
            &Change::Merge { kind: MergeKind::Plain, record, own: replica.actor, age: RecordAge::default() },
            Some(&replica.record),
        ) {
            Applied::Changed { amnesia: true, .. } => return Err(Violation::FalseAlarm),
            Applied::Changed { record, .. } => replica.record = record,
            Applied::Unchanged { .. } => {}
            other => panic!("unexpected merge result: {other:?}"),
        }
        self.check_nothing_vanished(to)
    }

    /// Runs one attempt of an operation on its coordinator: apply, replicate, respond.
    fn attempt(&mut self, number: usize, replica: usize, base: Option<Record>) -> Result<(), Violation> {
        let operation = &self.operations[number];
        let at = &mut self.replicas[replica];
        at.clock += 1;
        let dot = Dot { actor: at.actor, at: Timestamp(at.clock) };
        let id = match self.rule {
            Rule::ForgetOperations => OperationId { nonce: self.rng.bits(), ..operation.id },
            _ => operation.id,
        };
        let put = Put {
            context: operation.sent.context.clone(),
            base: Some(base.unwrap_or_default()),
            limits: Limits { siblings_max: 6, ..Limits::default() },
            ..Put::new(PutKind::plain(operation.value.clone()), dot, id)
        };
        if self.rule == Rule::ForgetOperations {
            let known = at.record.merged(put.base.as_ref().unwrap_or(&at.record));
            if let Some(&dot) = operation.dots.iter().find(|dot| known.context().covers(**dot)) {
                return self.answer(number, replica, known, dot);
            }
        }
        match Record::apply(&Change::Put(put.clone()), Some(&at.record)) {
            Applied::Changed { record, .. } => {
                self.operations[number].dots.insert(dot);
                self.replicas[replica].record = record;
                let shipped = match self.rule {
                    Rule::ShipBareDeltas => {
                        match Record::apply(&Change::Put(Put { base: Some(Record::default()), ..put }), None)
                        {
                            Applied::Changed { record, .. } => record,
                            other => panic!("unexpected result of a put on an absent key: {other:?}"),
                        }
                    }
                    _ => self.replicas[replica].record.clone(),
                };
                let others = (0..REPLICAS).filter(|other| *other != replica);
                self.network.extend(others.map(|other| (other, shipped.clone())));
                let record = self.replicas[replica].record.clone();
                self.answer(number, replica, record, dot)
            }
            Applied::Adopted { amnesia: true, .. } => Err(Violation::FalseAlarm),
            Applied::Adopted { record, dot, .. } => {
                let others = (0..REPLICAS).filter(|other| *other != replica);
                self.network.extend(others.map(|other| (other, record.clone())));
                self.answer(number, replica, record, dot)
            }
            Applied::Refused(Refusal::Amnesia) => Err(Violation::FalseAlarm),
            // The put hit a limit, such as the one on siblings. The client gets no context.
            Applied::Refused(_) => Ok(()),
            Applied::Unchanged { .. } => panic!("the put had no effect"),
        }
    }

    /// Delivers the put's response to the client, unless it is lost.
    fn answer(&mut self, number: usize, replica: usize, record: Record, dot: Dot) -> Result<(), Violation> {
        let only = matches!(record.siblings(), [sibling] if sibling.dot == dot);
        let operation = &self.operations[number];
        if !self.rng.chance(300) && (only || self.rule == Rule::AlwaysReturnTheContext) {
            let mut shown = operation.sent.shown.clone();
            shown.insert(number);
            self.clients[operation.client].context_held =
                ClientContext { context: record.context().clone(), shown };
        }
        self.replicas[replica].record = record;
        self.check_nothing_vanished(replica)
    }

    /// Checks law 1 after a replica has changed.
    fn check_nothing_vanished(&self, replica: usize) -> Result<(), Violation> {
        let record = &self.replicas[replica].record;
        let explained = |number| self.applied().any(|write| write.sent.shown.contains(&number));
        let vanished = (0..self.operations.len()).any(|number| {
            self.operations[number].dots.iter().any(|dot| record.is_dead(*dot)) && !explained(number)
        });
        if vanished { Err(Violation::Vanished) } else { Ok(()) }
    }

    /// Whether the context of any applied write covers an attempt of the operation.
    fn is_superseded(&self, number: usize) -> bool {
        let dots = &self.operations[number].dots;
        self.applied().any(|write| dots.iter().any(|dot| write.sent.context.covers(*dot)))
    }

    fn applied(&self) -> impl Iterator<Item = &Operation> {
        self.operations.iter().filter(|operation| !operation.dots.is_empty())
    }
}

/// The first of `seeds` runs that ends in a violation.
fn first_violation(rule: Rule, seeds: u64) -> Option<(u64, Violation)> {
    (0..seeds).find_map(|seed| Explorer::new(rule, seed).run().err().map(|violation| (seed, violation)))
}

#[test]
fn value_is_superseded_only_by_a_client_that_has_read_it() {
    assert_eq!(first_violation(Rule::Sound, 2_000), None);
}

#[test]
fn returning_the_context_with_every_put_erases_unread_values() {
    let found = first_violation(Rule::AlwaysReturnTheContext, 50);
    assert!(matches!(found, Some((_, Violation::Vanished))), "{found:?}");
}

#[test]
fn shipping_bare_deltas_erases_unread_values() {
    let found = first_violation(Rule::ShipBareDeltas, 50);
    assert!(matches!(found, Some((_, Violation::Vanished))), "{found:?}");
}

#[test]
fn retry_resurrects_an_overwritten_value_without_deduplication() {
    let found = first_violation(Rule::ForgetOperations, 500);
    assert!(matches!(found, Some((_, Violation::Resurrected))), "{found:?}");
}
