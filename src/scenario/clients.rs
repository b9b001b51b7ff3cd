//! The clients of a scenario: the contexts they hold, and the history of their operations.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use starling_check::history::{
    Action, Basis, Ending, FinalReads, History, LostDisk, Operation, Seen, WriteId,
};
use starling_core::causality::{ContextToken, LockRole, Record, Sibling, Staged, VersionVector};
use starling_core::time::{Moment, WallTime};
use starling_core::wire::changes::{ChangePage, KeyChange, PollChanges, WatchCursor};
use starling_core::wire::client::{Answer, Level, MapEdit, Mutation, Outcome, Problem, ReadAnswer, Written};
use starling_core::wire::insert::Insertion;

use super::command::Command;
use super::expectation::StepResult;
use super::script::{ClientOperation, ClientRequest, ContextSource, KeyReplicas, Scenario, Step, StepAction};
use super::target::{
    ReplicaContent, ReplicaLock, ReplicaState, Reply, Response, ScenarioTarget, TargetOperation,
    TargetRequest, names,
};

/// The maximum number of keys to try when searching for one with the requested replicas. With five nodes, one
/// key in sixty matches.
const CANDIDATES_MAX: u32 = 100_000;

/// The maximum clock skew between nodes and clients.
const CLOCKS_WITHIN: Duration = Duration::from_secs(1);

/// The history records an expiry as a delete by a client with this number.
const EXPIRY_CLIENT: u32 = 999;

pub(super) struct Clients {
    /// Maps key names in the script to the actual keys.
    keys: BTreeMap<String, Bytes>,
    /// The keys that the checkers [skip](Scenario::unchecked_keys). Their writes are left out of the history.
    unchecked: BTreeSet<Bytes>,
    clients: BTreeMap<String, Client>,
    /// Watch cursors, by client name.
    cursors: BTreeMap<Option<String>, WatchCursor>,
    /// Each write's value as it appears in the script.
    values: BTreeMap<WriteId, String>,
    writes: u64,
    pending: BTreeMap<usize, PendingRequest>,
    /// Pending expiries. The history records each as a delete with an unknown outcome.
    expirations: Vec<(Duration, Bytes, WriteId)>,
    pub(super) history: History,
}

/// A named client. Only named clients keep contexts.
#[derive(Default)]
struct Client {
    /// Its number in the history.
    number: u32,
    /// The latest context for each key, by the key's name in the script.
    held: BTreeMap<String, HeldContext>,
}

/// A context that a client holds, and the writes whose values came with it.
#[derive(Clone)]
struct HeldContext {
    token: ContextToken,
    shown: BTreeSet<WriteId>,
}

/// A request in flight.
struct PendingRequest {
    /// Its index in the history, or `None` if the history does not record it.
    index: Option<usize>,
    client_request: ClientRequest,
    /// The context that was sent.
    sent: Option<HeldContext>,
}

/// Converts the time since the start of the scenario to a history timestamp.
pub(super) fn moment(at: Duration) -> Moment {
    Moment::default() + at
}

impl Clients {
    /// Resolves each key name in the script to a key with the requested replicas.
    pub(super) fn new(scenario: &Scenario, target: &mut dyn ScenarioTarget) -> Result<Clients, String> {
        let mut keys = BTreeMap::new();
        for key_name in scenario.used_keys() {
            let key = match scenario.keys.iter().find(|owned| owned.key == key_name) {
                Some(owned) => key_with_replicas(owned, target)?,
                None => Bytes::copy_from_slice(key_name.as_bytes()),
            };
            keys.insert(key_name.to_owned(), key);
        }
        let jumps = |step: &Step| matches!(step.action, StepAction::Command(Command::Clock(..)));
        let wiped = scenario.steps.iter().filter_map(|step| match &step.action {
            StepAction::Command(Command::Wipe(names) | Command::Restore(names)) => Some(names),
            _ => None,
        });
        let wiped: BTreeSet<&String> = wiped.flatten().collect();
        let history = History {
            replicas: scenario.replica_count(),
            replicas_change: scenario.changes_ring(),
            retries_are_exact: !scenario.steps.iter().any(jumps),
            // The times of the losses are not known until the scenario runs, so they may affect any operation.
            lost_disks: (0..wiped.len())
                .map(|machine| LostDisk { until: Moment::NEVER, ..LostDisk::at(Moment(0), machine) })
                .collect(),
            ..History::default()
        };
        let (clients, values, pending) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        let unchecked =
            scenario.unchecked_keys().iter().filter_map(|name| keys.get(*name).cloned()).collect();
        Ok(Clients {
            keys,
            unchecked,
            clients,
            cursors: BTreeMap::new(),
            values,
            writes: 0,
            pending,
            expirations: Vec::new(),
            history,
        })
    }

    /// The actual key for a name in the script.
    pub(super) fn key(&self, key_name: &str) -> Bytes {
        self.keys.get(key_name).cloned().unwrap_or_default()
    }

    /// Every key name with its actual key.
    pub(super) fn keys(&self) -> &BTreeMap<String, Bytes> {
        &self.keys
    }

    /// The context that a step's client holds for the step's key.
    pub(super) fn context(&self, step: &Step) -> Option<VersionVector> {
        let StepAction::Request(request) = &step.action else { return None };
        self.held(request.client.as_deref(), &ContextSource::Own, step.action.key()?)?.token.peek()
    }

    /// Whether the client has a request in flight.
    pub(super) fn is_busy(&self, client: &str) -> bool {
        self.pending.values().any(|pending| pending.client_request.client.as_deref() == Some(client))
    }

    /// A legend for violation reports, which maps write IDs to the values in the script.
    pub(super) fn values(&self) -> Vec<String> {
        self.values.iter().map(|(id, value)| format!("{id} is {value}")).collect()
    }

    /// Adds an operation to the history and returns the request to send.
    pub(super) fn begin_request(
        &mut self,
        number: usize,
        client_request: &ClientRequest,
        now: Duration,
    ) -> TargetRequest {
        let next = self.clients.len() as u32 + 1;
        let client = match &client_request.client {
            Some(name) => {
                let client = self.clients.entry(name.clone());
                client.or_insert_with(|| Client { number: next, ..Client::default() }).number
            }
            // Each anonymous request gets its own client.
            None => 1_000 + number as u32,
        };
        let mut sent = None;
        let mut index = None;
        let key = client_request.operation.key().map(|key_name| self.key(key_name)).unwrap_or_default();
        let is_unchecked = self.unchecked.contains(&key);
        let request = match &client_request.operation {
            ClientOperation::Put { key: key_name, is_bulk, w, sloppy, context, condition, .. }
            | ClientOperation::Delete { key: key_name, is_bulk, w, sloppy, context, condition } => {
                let held = || self.held(client_request.client.as_deref(), context, key_name);
                sent = if condition.is_none() && !client_request.reads_first { held() } else { None };
                let (value, size, ttl) = match &client_request.operation {
                    ClientOperation::Put { value, size, ttl, .. } => (Some(value), *size, *ttl),
                    _ => (None, 0, None),
                };
                self.writes += 1;
                let id = WriteId(self.writes);
                if let Some(value) = value {
                    self.values.insert(id, value.clone());
                }
                let basis = match &sent {
                    Some(held) => Basis::Shown(held.shown.clone()),
                    None if value.is_none() || client_request.reads_first => Basis::CurrentValues,
                    None => Basis::Shown(BTreeSet::new()),
                };
                let action = Action::Write { id, deletes: value.is_none(), basis, w: *w, sloppy: *sloppy };
                if !is_unchecked {
                    index = Some(self.begin(client, &key, action, now));
                }
                let expires = ttl.map(|ttl| (now + ttl.saturating_sub(CLOCKS_WITHIN), key.clone(), id));
                self.expirations.extend(expires);
                let value = value.map(|value| match is_unchecked {
                    true => value.clone().into(),
                    false => id.to_labelled_value(value, size),
                });
                match is_bulk {
                    true => {
                        self.history.inserts.extend(index.filter(|_| sent.is_none()));
                        let mutation = Mutation::plain(value, sent.as_ref().map(|held| held.token.clone()));
                        TargetOperation::Insert { key, mutation, w: *w }
                    }
                    false => {
                        let mutation = match condition {
                            Some(condition) => Mutation::conditional(value, condition.clone()),
                            None => Mutation::plain(value, sent.as_ref().map(|held| held.token.clone())),
                        };
                        let (w, sloppy) = (*w, *sloppy);
                        match client_request.reads_first {
                            true => TargetOperation::Set { key, mutation, ttl, w, sloppy },
                            false => TargetOperation::Write { key, mutation, ttl, w, sloppy },
                        }
                    }
                }
            }
            ClientOperation::MapEdit { key: key_name, field, value, w, sloppy, context, ttl } => {
                let mut edit = MapEdit::field(field.clone().into(), value.clone().map(Bytes::from));
                if let Some(source) = context {
                    edit = edit.with_context(self.held(None, source, key_name).map(|held| held.token));
                }
                TargetOperation::Write { key, mutation: edit.into(), ttl: *ttl, w: *w, sloppy: *sloppy }
            }
            ClientOperation::Atomic { updates, .. } => {
                TargetOperation::AtomicUpdates { key, updates: updates.clone() }
            }
            ClientOperation::Increment { number, w, sloppy, .. } => {
                let mutation = Mutation::Increment { by: *number };
                TargetOperation::Write { key, mutation, ttl: None, w: *w, sloppy: *sloppy }
            }
            ClientOperation::Get { r, atomic, from, beside, .. } => {
                let action = Action::Read { r: *r, atomic: atomic.unwrap_or(self.history.is_majority(*r)) };
                index = Some(self.begin(client, &key, action, now));
                match from.is_empty() {
                    true => TargetOperation::Read { key, r: *r, atomic: *atomic },
                    false => {
                        let beside = beside.as_ref().map(|key_name| self.key(key_name));
                        TargetOperation::DirectRead { key, atomic: *atomic, from: from.clone(), beside }
                    }
                }
            }
            ClientOperation::Transaction(transaction) => {
                TargetOperation::Transaction(transaction.map_keys(|key_name| self.key(key_name)))
            }
            ClientOperation::ConsistentGet { keys } => TargetOperation::ConsistentRead {
                keys: keys.iter().map(|key_name| self.key(key_name)).collect(),
            },
            ClientOperation::Explain { .. } => TargetOperation::Explain { key },
            ClientOperation::Hold => TargetOperation::Hold,
            ClientOperation::Members => TargetOperation::Members,
            ClientOperation::Watch { prefix } => {
                let cursor = self.cursors.get(&client_request.client).cloned();
                TargetOperation::Watch(PollChanges { prefix: prefix.clone().into(), cursor })
            }
            ClientOperation::DeletePrefix { prefix } => {
                TargetOperation::DeletePrefix { prefix: prefix.clone().into() }
            }
            ClientOperation::List { prefix, r, reverse } => {
                TargetOperation::List { prefix: prefix.clone().into(), r: *r, reverse: *reverse }
            }
        };
        let client_request = client_request.clone();
        let (via, deadline) = (client_request.via.clone(), client_request.deadline);
        let repeat = client_request.repeat.clone();
        self.pending.insert(number, PendingRequest { index, client_request, sent });
        TargetRequest { via, deadline, repeat, operation: request }
    }

    /// Completes an operation, updating the client's contexts and the history.
    pub(super) fn answered(
        &mut self,
        number: usize,
        reply: &Reply,
        target: &mut dyn ScenarioTarget,
    ) -> StepResult {
        let Some(PendingRequest { index, client_request, sent }) = self.pending.remove(&number) else {
            return StepResult::default();
        };
        let key_name = client_request.operation.key().unwrap_or_default().to_owned();
        let client = client_request.client.as_deref();
        let key = self.key(&key_name);
        let answer = match &reply.response {
            Response::Answer(answer) => &**answer,
            Response::Values(found) => return self.values_by_key(found),
            Response::ConditionFailed(found) => {
                return StepResult { outcome: Some(Outcome::NotApplied), ..self.values_by_key(found) };
            }
            Response::Stopped => return StepResult { is_stopped: true, ..StepResult::default() },
        };
        match answer {
            // The precondition failed.
            Answer::Written(Written { found: Some(found), .. }) => StepResult {
                outcome: Some(Outcome::NotApplied),
                values: Some(values_of(&found.values)),
                ..StepResult::default()
            },
            Answer::Written(written) => {
                self.remember_written(client, &key_name, index, written, sent);
                let ending = match written.outcome {
                    Outcome::Committed => Ending::Committed(written.dot),
                    Outcome::Unknown => Ending::Unknown,
                    Outcome::NotApplied => Ending::NotApplied,
                };
                self.end(index, ending, reply);
                if let Some(index) = index {
                    self.history.set_acks(index, written.acks.len());
                }
                StepResult {
                    outcome: Some(written.outcome),
                    acks: names(target, &written.acks).into_iter().collect(),
                    hinted: names(target, &written.hinted).into_iter().collect(),
                    siblings: Some(written.siblings as usize).filter(|count| *count > 0),
                    problem: written.problem.as_ref().map(name_of),
                    ..StepResult::default()
                }
            }
            Answer::Inserted(inserted) => {
                let (outcome, ending) = match inserted.outcomes[..] {
                    [Insertion::Committed(dot)] => (Outcome::Committed, Ending::Committed(Some(dot))),
                    [Insertion::NotApplied] => (Outcome::NotApplied, Ending::NotApplied),
                    _ => (Outcome::Unknown, Ending::Unknown),
                };
                self.end(index, ending, reply);
                StepResult { outcome: Some(outcome), ..StepResult::default() }
            }
            Answer::Read(read) if read.available => {
                self.remember_read(client, &key_name, read);
                let seen = self.seen(&key, read);
                self.end(index, Ending::Answered(seen), reply);
                let found = values_of(&read.values);
                StepResult {
                    siblings: Some(found.len()),
                    values: Some(found),
                    latest: latest_of(&read.values),
                    expiring: read.expires.is_some() || !read.others_expire.is_empty(),
                    deleted: read.deleted,
                    is_map: !read.fields.is_empty(),
                    replies: names(target, &read.replies).into_iter().collect(),
                    ..StepResult::default()
                }
            }
            Answer::Explained(explanation) => {
                let mut contents = Vec::new();
                for replica in &explanation.replicas {
                    let held = replica.record.as_ref().ok().map(|record| state_of(record.as_ref()));
                    contents.push((target.name(replica.node), held));
                }
                let first = explanation.replicas.first().map(|replica| &replica.record);
                let equal = explanation.replicas.iter().all(|replica| Some(&replica.record) == first);
                let records =
                    explanation.replicas.iter().filter_map(|replica| replica.record.as_ref().ok()?.as_ref());
                let actors = records.map(|record| record.context().len()).max().unwrap_or_default();
                StepResult { contents, equal, actors, ..StepResult::default() }
            }
            Answer::Topology(topology) => {
                let view = |member: &starling_core::wire::client::MemberView| {
                    (member.entry.name.as_str().to_owned(), member.health, member.reachable)
                };
                let mut members: Vec<_> = topology.members.iter().map(view).collect();
                members.sort_by(|one, other| one.0.cmp(&other.0));
                StepResult { members, ..StepResult::default() }
            }
            Answer::Keys(listed) => {
                let keys = listed.keys.iter().map(|key| self.name_of_key(key)).collect();
                let is_reverse =
                    matches!(client_request.operation, ClientOperation::List { reverse: true, .. });
                StepResult { keys: Some(keys), is_reverse, ..StepResult::default() }
            }
            Answer::Changes(page) => {
                self.cursors.insert(client_request.client, page.cursor.clone());
                StepResult { changes: Some(self.changes(page)), ..StepResult::default() }
            }
            other => {
                let is_write = matches!(
                    client_request.operation,
                    ClientOperation::Put { .. }
                        | ClientOperation::Delete { .. }
                        | ClientOperation::Increment { .. }
                        | ClientOperation::Atomic { .. }
                        | ClientOperation::MapEdit { .. }
                        | ClientOperation::Transaction(_)
                );
                self.end(index, if is_write { Ending::NotApplied } else { Ending::Unavailable }, reply);
                let problem = match other {
                    Answer::Refused(problem) => Some(problem),
                    Answer::Read(read) => read.problem.as_ref(),
                    _ => None,
                };
                StepResult {
                    outcome: is_write.then_some(Outcome::NotApplied),
                    unavailable: !is_write,
                    problem: problem.map(name_of),
                    ..StepResult::default()
                }
            }
        }
    }

    /// The script's name for a key.
    fn name_of_key(&self, key: &Bytes) -> String {
        let named = self.keys.iter().find(|(_, known)| *known == key).map(|(name, _)| name.clone());
        named.unwrap_or_else(|| String::from_utf8_lossy(key).into_owned())
    }

    /// The result of a request that returns the values of several keys.
    fn values_by_key(&self, found: &BTreeMap<Bytes, Vec<Bytes>>) -> StepResult {
        let entry = |(key, values): (&Bytes, &Vec<Bytes>)| {
            let values = BTreeSet::from_iter(values.iter().map(|value| WriteId::label_of(value)));
            format!("{}={}", self.name_of_key(key), Vec::from_iter(values).join("+"))
        };
        StepResult {
            values: Some(found.iter().map(entry).collect()),
            has_many_keys: true,
            ..StepResult::default()
        }
    }

    /// Formats a page of watch changes in the syntax of `expect changes`.
    fn changes(&self, page: &ChangePage) -> Vec<String> {
        let changed = page.changes.iter().flat_map(|KeyChange { key, state, has_skipped, .. }| {
            let (key, values) = (self.name_of_key(key), Vec::from_iter(values_of(&state.values)).join("+"));
            has_skipped.then(|| format!("{key}=...")).into_iter().chain([format!("{key}={values}")])
        });
        let to_read =
            page.undecided.iter().chain(page.collected.iter().filter(|key| !page.undecided.contains(key)));
        let undecided = to_read.map(|key| format!("{}=?", self.name_of_key(key)));
        page.is_reset.then(|| "reset".to_owned()).into_iter().chain(changed).chain(undecided).collect()
    }

    /// The result to record for a read. It is empty for unchecked keys, whose values the checkers cannot
    /// decode.
    fn seen(&self, key: &Bytes, read: &ReadAnswer) -> Seen {
        if self.unchecked.contains(key) { Seen::default() } else { Seen::of(&read.values, read.deleted) }
    }

    /// Starts a final read from all replicas.
    pub(super) fn begin_final_read(&mut self, key: &Bytes, now: Duration) -> usize {
        self.begin(0, key, Action::Read { r: Level::All, atomic: true }, now)
    }

    /// Sets the time by which the operation had to succeed.
    pub(super) fn set_deadline(&mut self, index: usize, by: Duration) {
        self.history.operations[index].must_succeed_by = Some(moment(by));
    }

    /// Completes a final read from all replicas.
    pub(super) fn end_final_read(&mut self, index: usize, reply: &Reply) {
        let key = self.history.operations[index].key.clone();
        let ending = match reply.answer() {
            Some(Answer::Read(read)) if read.available => Ending::Answered(self.seen(&key, read)),
            _ => Ending::Unavailable,
        };
        if matches!(ending, Ending::Answered(_)) {
            self.history.final_reads.insert(key, FinalReads { read: index, replicas: Vec::new() });
        }
        self.end(Some(index), ending, reply);
    }

    /// Records each replica's final record. Returns whether they are all equal.
    pub(super) fn record_replicas(&mut self, key: &Bytes, reply: &Reply) -> bool {
        let Some(Answer::Explained(explanation)) = reply.answer() else { return false };
        let replicas: Vec<_> = explanation
            .replicas
            .iter()
            .map(|replica| (replica.node, replica.record.as_ref().ok().cloned()))
            .collect();
        let first = replicas.first().map(|(_, record)| record.clone());
        let is_equal = replicas.iter().all(|(_, record)| record.is_some() && Some(record) == first.as_ref());
        if let Some(final_reads) = self.history.final_reads.get_mut(key) {
            final_reads.replicas = replicas;
        }
        is_equal
    }

    /// The context that `client` sends when it writes this key.
    fn held(&self, client: Option<&str>, source: &ContextSource, key_name: &str) -> Option<HeldContext> {
        let (holder, key_name) = match source {
            ContextSource::Own => (client?, key_name),
            ContextSource::Blind => return None,
            ContextSource::OtherClient(name) => (name.as_str(), key_name),
            ContextSource::OtherKey(name, other) => (name.as_str(), other.as_str()),
        };
        self.clients.get(holder)?.held.get(key_name).cloned()
    }

    fn begin(&mut self, client: u32, key: &Bytes, action: Action, now: Duration) -> usize {
        for (at, key, id) in self.expirations.extract_if(.., |(at, ..)| *at <= now).collect::<Vec<_>>() {
            self.writes += 1;
            let (deletion, basis) = (WriteId(self.writes), Basis::Shown(BTreeSet::from([id])));
            let action =
                Action::Write { id: deletion, deletes: true, basis, w: Level::Majority, sloppy: false };
            self.history.operations.push(Operation {
                client: EXPIRY_CLIENT,
                key,
                action,
                invoked: moment(at),
                ended: Moment::NEVER,
                ending: Ending::Unknown,
                attempts: 1,
                must_succeed_by: None,
            });
        }
        self.history.operations.push(Operation {
            client,
            key: key.clone(),
            action,
            invoked: moment(now),
            ended: Moment::NEVER,
            ending: Ending::Open,
            attempts: 1,
            must_succeed_by: None,
        });
        self.history.operations.len() - 1
    }

    fn end(&mut self, index: Option<usize>, ending: Ending, reply: &Reply) {
        let Some(operation) = index.and_then(|index| self.history.operations.get_mut(index)) else { return };
        operation.ending = ending;
        operation.ended = moment(reply.at);
        operation.attempts = reply.attempts;
    }

    fn remember_written(
        &mut self,
        client: Option<&str>,
        key_name: &str,
        index: Option<usize>,
        written: &Written,
        sent: Option<HeldContext>,
    ) {
        let Some(client) = client.and_then(|name| self.clients.get_mut(name)) else { return };
        let (Outcome::Committed, Some(token)) = (written.outcome, written.context.clone()) else { return };
        // If the written value is the only sibling, the client has seen everything that the new context
        // covers. Otherwise the response just echoes the context that was sent.
        let is_echo = sent.as_ref().is_some_and(|held| held.token == token);
        let mut shown = sent.map(|held| held.shown).unwrap_or_default();
        if let Some(operation) = index.and_then(|index| self.history.operations.get(index))
            && let Action::Write { id, deletes: false, .. } = &operation.action
            && written.siblings == 1
            && !(is_echo && self.history.may_be_replaced(&operation.key, *id))
        {
            shown.insert(*id);
        }
        client.held.insert(key_name.to_owned(), HeldContext { token, shown });
    }

    fn remember_read(&mut self, client: Option<&str>, key_name: &str, read: &ReadAnswer) {
        let shown = Seen::of(&read.values, read.deleted).ids();
        let Some(client) = client.and_then(|name| self.clients.get_mut(name)) else { return };
        match read.context.clone() {
            Some(token) => client.held.insert(key_name.to_owned(), HeldContext { token, shown }),
            None => client.held.remove(key_name),
        };
    }
}

/// Finds a key whose replicas are these nodes, in this order.
fn key_with_replicas(
    KeyReplicas { line, key: key_name, replicas }: &KeyReplicas,
    target: &mut dyn ScenarioTarget,
) -> Result<Bytes, String> {
    for number in 1..=CANDIDATES_MAX {
        let candidate = if number == 1 { key_name.to_owned() } else { format!("{key_name}~{number}") };
        let found = target.replicas_of(candidate.as_bytes());
        let is_it = found.len() == replicas.len()
            && found.iter().zip(replicas).all(|(node, name)| target.name(*node) == *name);
        if is_it {
            return Ok(Bytes::from(candidate));
        }
    }
    Err(format!(
        "line {line}: cannot find a key for {key_name} whose replicas are {}, in this order",
        replicas.join(", ")
    ))
}

fn name_of(problem: &Problem) -> &'static str {
    problem.code.name()
}

fn values_of(siblings: &[Sibling]) -> BTreeSet<String> {
    siblings
        .iter()
        .filter_map(|sibling| sibling.value.as_ref())
        .map(|value| WriteId::label_of(value))
        .collect()
}

fn latest_of(siblings: &[Sibling]) -> Option<String> {
    let newest = siblings.iter().max_by_key(|sibling| (sibling.dot.at, sibling.dot.actor))?;
    newest.value.as_ref().map(|value| WriteId::label_of(value))
}

/// Converts a record to the terms that scripts use.
pub fn state_of(record: Option<&Record>) -> ReplicaState {
    let staged_content = |staged: &Staged| match &staged.value {
        Some(value) => ReplicaContent::Values(vec![WriteId::label_of(value)]),
        None => ReplicaContent::Deletion,
    };
    let lock = record.and_then(Record::lock).map(|lock| match &lock.role {
        LockRole::Primary => ReplicaLock::Primary,
        LockRole::Secondary { staged, .. } => ReplicaLock::Secondary(staged.as_ref().map(staged_content)),
        LockRole::Decision { .. } => ReplicaLock::Decision,
    });
    ReplicaState { content: content_of(record), lock }
}

/// Like [`state_of`], without the lock.
pub fn content_of(record: Option<&Record>) -> ReplicaContent {
    let Some(record) = record else { return ReplicaContent::Nothing };
    // At time zero nothing has expired, so expired values are included.
    let values = values_of(record.shown_at(WallTime::default()).siblings());
    if values.is_empty() {
        ReplicaContent::Deletion
    } else {
        ReplicaContent::Values(values.into_iter().collect())
    }
}
