//! The simulated clients: their choice of operations, their retries, and the contexts that they hold.

mod additions;
mod atomic_updates;
mod crowded_slots;
mod direct_reads;
mod expirations;
mod inserts;
mod listings;
mod probe;
mod profile;
mod shared_keys;
mod swaps;
mod tasks;
mod watches;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use starling_check::history::{Action, Basis, Ending, FinalReads, History, Operation, Seen, WriteId};
use starling_core::causality::{ContextToken, OperationId};
use starling_core::rng::Rng;
use starling_core::time::{Moment, WallTime};
use starling_core::wire::client::{
    Answer, Code, Explanation, Level, Mutation, Outcome, Read, ReadAnswer, Request, Write, Written,
};

use super::host::Host;
use probe::Probe;
pub(super) use profile::Profile;
use tasks::Route;
pub(super) use tasks::{CoreWorkload, Task};

/// The longest pause between operations that share a deadline. The cap is needed because, with many clients
/// and a low rate, the normal pauses alone would exceed the deadline.
const THINK_MAX_BEFORE_DEADLINE: Duration = Duration::from_secs(2);

/// An action that the simulation executes for a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ClientAction {
    /// Send a request to the node on a host.
    Ask { client: usize, host: usize, id: u64, deadline_ms: u32, request: Request },
    /// Call [`Workload::wake`].
    Wake { client: usize, at: Moment },
}

/// The part of the cluster's state that clients may use.
pub(super) struct ClusterView<'a> {
    pub(super) now: Moment,
    pub(super) hosts: &'a [Host],
}

impl ClusterView<'_> {
    /// A host's node time. Real clients receive it when they connect.
    fn time(&self, host: usize) -> WallTime {
        self.hosts[host].client_time(self.now)
    }
}

/// All clients, and the history of what they did and saw.
pub(super) struct Workload {
    profile: Profile,
    clients: Vec<Client>,
    /// The clients that exercise a specific feature, by client number.
    probes: BTreeMap<usize, Box<dyn Probe>>,
    pub(super) history: History,
    writes: u64,
    is_over: bool,
    /// Clients start no unscripted operations until this time.
    idle_until: Moment,
}

struct Client {
    rng: Rng,
    requests: u64,
    active: Option<ActiveOperation>,
    held: BTreeMap<Bytes, HeldContext>,
    /// The next operation, if already chosen.
    next: Option<(Bytes, Step)>,
    script: VecDeque<(Bytes, Step)>,
    /// The deadline for all its scripted operations.
    must_succeed_by: Option<Moment>,
    /// If set, each scripted operation gets its own deadline, this long after it starts.
    succeeds_within: Option<Duration>,
    /// Whether the client only executes assigned tasks.
    is_directed: bool,
    /// The consistency level, if fixed.
    level: Option<Level>,
    route: Route,
    wakes_at: Moment,
}

/// A context, and the writes whose values the client saw with it.
#[derive(Clone)]
struct HeldContext {
    token: ContextToken,
    shown: BTreeSet<WriteId>,
}

/// An operation to execute.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Read(Level),
    /// A put with the context that the client holds.
    Put,
    PutBlind,
    Delete,
    Sweep,
    /// A put with an invalid context, which must be refused.
    PutWrong,
    Compare,
}

struct ActiveOperation {
    /// Its index in the history.
    index: usize,
    request: Request,
    step: Step,
    attempts: u32,
    /// The request ids of the attempts in flight.
    awaited: BTreeSet<u64>,
    /// Whether an attempt may have taken effect.
    in_doubt: bool,
    attempt_until: Moment,
    until: Moment,
    /// The context that was sent.
    sent: Option<HeldContext>,
}

impl Workload {
    pub(super) fn new(profile: Profile, clients: u32, history: History, rng: &mut Rng) -> Workload {
        let mut clients: Vec<Client> = (0..clients).map(|_| Client::new(rng.fork())).collect();
        let probes: BTreeMap<_, _> = (clients.len()..).zip(probe::all(&profile)).collect();
        clients.extend(probes.keys().map(|_| Client::new(Rng::from_number(0))));
        Workload {
            profile,
            clients,
            probes,
            history,
            writes: 0,
            is_over: false,
            idle_until: Moment::default(),
        }
    }

    /// Starts all clients.
    pub(super) fn begin(&mut self, now: Moment, actions: &mut Vec<ClientAction>) {
        for client in 0..self.clients.len() {
            let think = self.think(client);
            self.wake_at(client, now + think, actions);
        }
    }

    /// Stops clients from starting new operations.
    pub(super) fn stop(&mut self) {
        self.is_over = true;
        self.probes.values_mut().for_each(|probe| probe.stop());
    }

    /// Whether all operations have ended.
    pub(super) fn is_idle(&self) -> bool {
        self.clients.iter().all(|client| client.active.is_none() && client.script.is_empty())
            && self.probes.values().all(|probe| probe.is_idle())
    }

    /// The key of the operation to which this attempt belongs.
    pub(super) fn key_of(&self, client: usize, id: u64) -> Option<&Bytes> {
        let active = self.clients.get(client)?.active.as_ref()?;
        active.awaited.contains(&id).then(|| &self.history.operations[active.index].key)
    }

    /// Handles a client's timer.
    pub(super) fn wake(&mut self, client: usize, cluster: &ClusterView<'_>, actions: &mut Vec<ClientAction>) {
        let now = cluster.now;
        if self.clients[client].wakes_at > now {
            return;
        }
        self.clients[client].wakes_at = Moment::NEVER;
        if let Some(probe) = self.probes.get_mut(&client) {
            let wake_at = probe.wake(client, cluster, &mut self.history, actions);
            return wake_at.into_iter().for_each(|at| self.wake_at(client, at, actions));
        }
        let Some(active) = &self.clients[client].active else {
            return self.begin_operation(client, cluster, actions);
        };
        if now >= active.until {
            return self.give_up(client, now, actions);
        }
        if now >= active.attempt_until && active.attempts < self.attempts_max(client) {
            self.attempt(client, cluster, actions);
        }
        self.wake_when_due(client, actions);
    }

    /// Delivers a response to a client.
    pub(super) fn answer(
        &mut self,
        client: usize,
        id: u64,
        answer: Answer,
        cluster: &ClusterView<'_>,
        actions: &mut Vec<ClientAction>,
    ) {
        if let Some(probe) = self.probes.get_mut(&client) {
            let wake_at = probe.answer(id, answer, cluster.now, &mut self.history);
            return wake_at.into_iter().for_each(|at| self.wake_at(client, at, actions));
        }
        let Some(active) = &mut self.clients[client].active else { return };
        if !active.awaited.remove(&id) {
            return;
        }
        match answer {
            Answer::Written(written) => match written.outcome {
                Outcome::Committed => self.committed(client, written, cluster.now, actions),
                Outcome::Unknown => {
                    active.in_doubt = true;
                    let code = written.problem.map(|problem| problem.code);
                    if code == Some(Code::OperationExpired) && self.clients[client].must_succeed_by.is_some()
                    {
                        self.start_over(client, cluster.now, actions);
                    } else {
                        self.failed(client, cluster, actions);
                    }
                }
                Outcome::NotApplied => {
                    let code = written.problem.map(|problem| problem.code);
                    if code == Some(Code::BadRequest) && self.is_time_disputed(client, cluster) {
                        self.start_over(client, cluster.now, actions);
                    } else if code.is_some_and(|code| self.is_full(client, code)) {
                        self.waive_required_operation(client, cluster.now, actions);
                    } else {
                        self.failed(client, cluster, actions);
                    }
                }
            },
            Answer::Read(read) if read.available => self.read_answered(client, read, cluster.now, actions),
            Answer::Explained(explanation) => self.compared(client, explanation, cluster, actions),
            _ => self.failed(client, cluster, actions),
        }
    }

    fn give_up(&mut self, client: usize, now: Moment, actions: &mut Vec<ClientAction>) {
        let Some(active) = &self.clients[client].active else { return };
        let ending = match self.history.operations[active.index].action {
            Action::Write { .. } => Ending::Unknown,
            _ => Ending::Unavailable,
        };
        self.end(client, ending, now, actions);
    }

    fn begin_operation(&mut self, client: usize, cluster: &ClusterView<'_>, actions: &mut Vec<ClientAction>) {
        let scripted = self.clients[client].script.front().cloned();
        if scripted.is_none() && cluster.now < self.idle_until && !self.is_over {
            let think = self.think(client);
            return self.wake_at(client, self.idle_until + think, actions);
        }
        let settled = self.clients[client].next.take();
        let (key, step) = match (scripted, settled) {
            (Some(next), _) => next,
            (None, Some(next)) if !self.is_over => next,
            (None, _) if self.is_over => return,
            _ => self.choose(client),
        };
        if let Some(span) = self.clients[client].succeeds_within {
            self.clients[client].must_succeed_by = Some(cluster.now + span);
        }
        let must_succeed_by = self.clients[client].must_succeed_by;
        let Profile { odd_level_per_mille: odd_level, atomic_per_mille, sloppy_per_mille, .. } = self.profile;
        let actor = &mut self.clients[client];
        let settled = actor.level;
        let drawn = |rng: &mut Rng| match rng.chance(odd_level) && must_succeed_by.is_none() {
            true => *rng.pick(&[Level::One, Level::All, Level::Count(2)]).unwrap_or(&Level::All),
            false => Level::Majority,
        };
        let level = |rng: &mut Rng| settled.unwrap_or_else(|| drawn(rng));
        let mut sent = None;
        let (action, request) = match step {
            Step::Read(r) => {
                let r = if r == Level::Majority { level(&mut actor.rng) } else { r };
                let atomic = must_succeed_by.is_none() && actor.rng.chance(atomic_per_mille);
                (Action::Read { r, atomic }, Request::Read(Read { key: key.clone(), r, atomic }))
            }
            Step::Compare => (Action::Compare, Request::Explain { key: key.clone() }),
            Step::Put | Step::PutBlind | Step::Delete | Step::Sweep | Step::PutWrong => {
                self.writes += 1;
                let id = WriteId(self.writes);
                let deletes = matches!(step, Step::Delete | Step::Sweep);
                sent = if matches!(step, Step::Put | Step::Delete) {
                    actor.held.get(&key).cloned()
                } else {
                    None
                };
                let wrong = (step == Step::PutWrong).then(|| actor.wrong_token(&key));
                let basis = match &sent {
                    _ if wrong.is_some() => Basis::Nothing,
                    Some(held) => Basis::Shown(held.shown.clone()),
                    None if deletes => Basis::CurrentValues,
                    None => Basis::Shown(BTreeSet::new()),
                };
                let w = level(&mut actor.rng);
                let sloppy = must_succeed_by.is_none() && actor.rng.chance(sloppy_per_mille);
                let write = Write {
                    key: key.clone(),
                    mutation: Mutation::plain(
                        (!deletes).then(|| id.to_value()),
                        wrong.or_else(|| sent.as_ref().map(|held| held.token.clone())),
                    ),
                    // `started` is set on the first attempt, to the node time of the node that receives that
                    // attempt.
                    operation: OperationId { started: WallTime(0), nonce: actor.rng.bits() },
                    attempt: 0,
                    w,
                    sloppy,
                };
                (Action::Write { id, deletes, basis, w, sloppy }, Request::Write(write))
            }
        };
        let index = self.history.operations.len();
        self.history.operations.push(Operation {
            client: client as u32 + 1,
            key,
            action,
            invoked: cluster.now,
            ended: Moment::NEVER,
            ending: Ending::Open,
            attempts: 0,
            must_succeed_by,
        });
        let until = must_succeed_by.unwrap_or(cluster.now + self.profile.deadline);
        self.clients[client].active = Some(ActiveOperation {
            index,
            request,
            step,
            attempts: 0,
            awaited: BTreeSet::new(),
            in_doubt: false,
            attempt_until: cluster.now,
            until,
            sent,
        });
        self.attempt(client, cluster, actions);
        self.wake_when_due(client, actions);
    }

    fn choose(&mut self, client: usize) -> (Bytes, Step) {
        let Profile { keys, weights, .. } = self.profile;
        let actor = &mut self.clients[client];
        // Draw an upper bound first, so that low-numbered keys are used more often.
        let bound = actor.rng.below(u64::from(keys)) + 1;
        let key = crowded_slots::name(actor.rng.below(bound), self.profile.page_keys.is_some());
        let mut drawn = actor.rng.below(weights.iter().sum());
        let choice = weights.iter().position(|weight| match drawn.checked_sub(*weight) {
            Some(rest) => {
                drawn = rest;
                false
            }
            None => true,
        });
        let knows = actor.held.contains_key(&key);
        let step = match choice {
            Some(1) => {
                actor.next = Some((key.clone(), Step::Put));
                Step::Read(Level::Majority)
            }
            Some(2) => Step::PutBlind,
            Some(3) if knows => Step::Put,
            Some(4) if knows => Step::Delete,
            Some(4) => {
                actor.next = Some((key.clone(), Step::Delete));
                Step::Read(Level::Majority)
            }
            Some(5) => Step::Sweep,
            Some(6) => Step::PutWrong,
            _ => Step::Read(Level::Majority),
        };
        (key, step)
    }

    fn attempt(&mut self, client: usize, cluster: &ClusterView<'_>, actions: &mut Vec<ClientAction>) {
        let attempt_span = self.profile.attempt;
        let actor = &mut self.clients[client];
        let Some(active) = &mut actor.active else { return };
        let host = actor.route.host(active.attempts, cluster.hosts.len(), &mut actor.rng);
        active.attempts += 1;
        active.attempt_until = cluster.now + attempt_span;
        self.history.operations[active.index].attempts = active.attempts;
        if let Request::Write(write) = &mut active.request {
            write.attempt = active.attempts;
            if active.attempts == 1 {
                write.operation.started = cluster.time(host);
            }
        }
        actor.requests += 1;
        active.awaited.insert(actor.requests);
        let wait = active.until.since(cluster.now).min(Duration::from_secs(5)).as_millis();
        actions.push(ClientAction::Ask {
            client,
            host,
            id: actor.requests,
            deadline_ms: u32::try_from(wait).unwrap_or(u32::MAX).max(1),
            request: active.request.clone(),
        });
    }

    /// Handles a failed attempt.
    fn failed(&mut self, client: usize, cluster: &ClusterView<'_>, actions: &mut Vec<ClientAction>) {
        let attempts_max = self.attempts_max(client);
        let actor = &mut self.clients[client];
        let Some(active) = &mut actor.active else { return };
        let tries_again =
            active.attempts < attempts_max && (actor.must_succeed_by.is_some() || actor.rng.chance(600));
        #[cfg(test)]
        super::planted::forget_attempts(&mut active.awaited, tries_again || active.in_doubt);
        if tries_again {
            // Pause before retrying, and for longer when waiting for the replicas to converge.
            let longer = if active.step == Step::Compare { 5 } else { 1 };
            let pause = Duration::from_millis(longer * actor.rng.between(20, 200));
            active.attempt_until = cluster.now + pause;
            self.wake_when_due(client, actions);
        } else if active.awaited.is_empty() {
            let ending = match self.history.operations[active.index].action {
                Action::Write { .. } if active.in_doubt => Ending::Unknown,
                Action::Write { .. } => Ending::NotApplied,
                _ => Ending::Unavailable,
            };
            self.end(client, ending, cluster.now, actions);
        } else {
            // An earlier attempt may still get a response, so the outcome is not known yet.
            active.attempt_until = Moment::NEVER;
            self.wake_when_due(client, actions);
        }
    }

    /// Retries a required operation under a new operation id. This is needed when node times differ so much
    /// that an id from one node has expired on others.
    fn start_over(&mut self, client: usize, now: Moment, actions: &mut Vec<ClientAction>) {
        let Some(active) = self.clients[client].active.take() else { return };
        let operation = &mut self.history.operations[active.index];
        operation.ending = Ending::Unknown;
        operation.ended = now;
        operation.must_succeed_by = None;
        self.wake_at(client, now + Duration::from_millis(20), actions);
    }

    fn committed(&mut self, client: usize, written: Written, now: Moment, actions: &mut Vec<ClientAction>) {
        let actor = &mut self.clients[client];
        let Some(active) = &actor.active else { return };
        let operation = &self.history.operations[active.index];
        if let (Action::Write { id, deletes, .. }, Some(token)) = (&operation.action, written.context) {
            // If the written value is the only sibling, the client has seen everything that the new context
            // covers. Otherwise it has seen only the values that came with the context that it sent.
            let mut shown = active.sent.as_ref().map(|held| held.shown.clone()).unwrap_or_default();
            let is_echo = active.sent.as_ref().is_some_and(|held| held.token == token);
            let is_replaced = || is_echo && self.history.may_be_replaced(&operation.key, *id);
            if written.siblings == 1 && !deletes && !is_replaced() {
                shown.insert(*id);
            }
            actor.held.insert(operation.key.clone(), HeldContext { token, shown });
        }
        self.history.set_acks(active.index, written.acks.len());
        self.end(client, Ending::Committed(written.dot), now, actions);
    }

    fn read_answered(
        &mut self,
        client: usize,
        read: ReadAnswer,
        now: Moment,
        actions: &mut Vec<ClientAction>,
    ) {
        let actor = &mut self.clients[client];
        let Some(active) = &actor.active else { return };
        let key = self.history.operations[active.index].key.clone();
        let seen = Seen::of(&read.values, read.deleted);
        match read.context {
            Some(token) => actor.held.insert(key.clone(), HeldContext { token, shown: seen.ids() }),
            None => actor.held.remove(&key),
        };
        if active.step == Step::Read(Level::All) && actor.must_succeed_by.is_some() {
            self.history.final_reads.insert(key, FinalReads { read: active.index, owners: Vec::new() });
        }
        self.end(client, Ending::Answered(seen), now, actions);
    }

    fn compared(
        &mut self,
        client: usize,
        explanation: Explanation,
        cluster: &ClusterView<'_>,
        actions: &mut Vec<ClientAction>,
    ) {
        let Some(active) = &self.clients[client].active else { return };
        let key = &self.history.operations[active.index].key;
        let owners: Vec<_> =
            explanation.replicas.into_iter().map(|replica| (replica.node, replica.record.ok())).collect();
        let is_equal = self.history.owners_since(cluster.now).any(|count| count == owners.len())
            && owners.iter().all(|(_, record)| record.is_some() && *record == owners[0].1);
        let read = active.index;
        let final_reads = self.history.final_reads.entry(key.clone());
        final_reads.or_insert(FinalReads { read, owners: Vec::new() }).owners = owners;
        match is_equal {
            true => self.end(client, Ending::Equal, cluster.now, actions),
            false => self.failed(client, cluster, actions),
        }
    }

    fn end(&mut self, client: usize, ending: Ending, now: Moment, actions: &mut Vec<ClientAction>) {
        let went_well = matches!(ending, Ending::Committed(_) | Ending::Answered(_) | Ending::Equal);
        let Some(active) = self.clients[client].active.take() else { return };
        let operation = &mut self.history.operations[active.index];
        operation.ending = ending;
        operation.ended = now;
        let actor = &mut self.clients[client];
        if !went_well {
            // Cancel the write of a read-modify-write, because it depends on the read.
            actor.next = None;
            actor.script.clear();
        }
        actor.script.pop_front();
        if (actor.must_succeed_by.is_some() || actor.is_directed) && actor.script.is_empty() {
            return;
        }
        let think = if actor.next.is_some() { Duration::from_millis(2) } else { self.think(client) };
        self.wake_at(client, now + think, actions);
    }

    fn attempts_max(&self, client: usize) -> u32 {
        match &self.clients[client] {
            Client { must_succeed_by: Some(_), .. } => u32::MAX,
            Client { route: Route::InOrder(order), .. } => order.len() as u32,
            _ => self.profile.attempts_max,
        }
    }

    fn think(&mut self, client: usize) -> Duration {
        let actor = &mut self.clients[client];
        let longest = match actor.must_succeed_by {
            Some(_) => self.profile.think_max.min(THINK_MAX_BEFORE_DEADLINE),
            None => self.profile.think_max,
        };
        Duration::from_micros(actor.rng.between(1_000, (longest.as_micros() as u64).max(1_000)))
    }

    fn wake_when_due(&mut self, client: usize, actions: &mut Vec<ClientAction>) {
        let Some(active) = &self.clients[client].active else { return };
        let may_retry = active.attempts < self.attempts_max(client);
        let at = if may_retry { active.until.min(active.attempt_until) } else { active.until };
        self.wake_at(client, at, actions);
    }

    fn wake_at(&mut self, client: usize, at: Moment, actions: &mut Vec<ClientAction>) {
        self.clients[client].wakes_at = at;
        actions.push(ClientAction::Wake { client, at });
    }
}

impl Client {
    fn new(rng: Rng) -> Client {
        Client {
            rng,
            requests: 0,
            active: None,
            held: BTreeMap::new(),
            next: None,
            script: VecDeque::new(),
            must_succeed_by: None,
            succeeds_within: None,
            is_directed: false,
            level: None,
            route: Route::Anywhere,
            wakes_at: Moment::NEVER,
        }
    }

    /// A context that every node must refuse for this key, because it belongs to another key or has a flipped
    /// bit.
    fn wrong_token(&mut self, key: &Bytes) -> ContextToken {
        let others: Vec<&Bytes> = self.held.keys().filter(|other| *other != key).collect();
        if self.rng.chance(500)
            && let Some(held) = self.rng.pick(&others).and_then(|other| self.held.get(*other))
        {
            return held.token.clone();
        }
        let mut bytes = self.held.get(key).map_or(vec![1; 40], |held| held.token.as_bytes().to_vec());
        let at = self.rng.index(bytes.len());
        bytes[at] ^= 1 << self.rng.below(8);
        ContextToken::from(Bytes::from(bytes))
    }
}
