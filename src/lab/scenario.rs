//! Runs scenarios on a lab: real processes in real time.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use starling_check::scenario::command::{Command, WAIT_DEFAULT};
use starling_check::scenario::script::{AtomicChange, AtomicUpdates, SimFault};
use starling_check::scenario::target::{
    ReplicaContent, Reply, ScenarioTarget, TargetKind, TargetOperation, TargetRequest, direct_answer,
};
use starling_check::scenario::{Outcome, Scenario, run_on};
use starling_client::{AskError, AtomicKey, Client, ConditionalPut, Context, ReadError, WriteError};
use starling_core::id::NodeId;
use starling_core::wire::client::{
    Answer, Code, Inserted, ListedKeys, Mutation, Outcome as Verdict, Problem, Written,
};

use super::cluster::Lab;
use super::process::State;

/// Runs a scenario on a freshly started lab.
///
/// # Errors
/// Fails if the lab does not have the number of nodes and replicas that the scenario specifies, or does not
/// respond.
pub fn run_scenario(
    scenario: &Scenario,
    lab: &mut Lab,
    say: &mut dyn FnMut(&str),
) -> Result<Outcome, String> {
    let (nodes, replicas) = (lab.record().nodes.len(), usize::from(lab.record().replicas));
    if nodes != usize::from(scenario.nodes) || replicas != scenario.replicas.get() {
        return Err(format!(
            "the scenario needs {} nodes and {} replicas, but the lab has {nodes} and {replicas}",
            scenario.nodes, scenario.replicas
        ));
    }
    let options = lab.connect_options(lab.record().addresses())?;
    let client = block_on(Client::connect(options)).map_err(|error| error.to_string())?;
    let mut pinned = BTreeMap::new();
    for name in lab.record().names() {
        // Connect before the scenario injects any faults.
        pinned.insert(name.clone(), lab.client(&name)?);
    }
    let (sender, replies) = channel();
    let mut target = LabTarget { lab, client, pinned, began: Instant::now(), sender, replies };
    Ok(run_on(scenario, &mut target, say))
}

struct LabTarget<'a> {
    lab: &'a mut Lab,
    client: Client,
    /// One client per node, which sends every request through that node.
    pinned: BTreeMap<String, Client>,
    began: Instant,
    sender: Sender<(usize, Reply)>,
    replies: Receiver<(usize, Reply)>,
}

impl LabTarget<'_> {
    fn client_for(&mut self, via: Option<&str>) -> Result<Client, String> {
        let Some(name) = via else { return Ok(self.client.clone()) };
        if let Some(client) = self.pinned.get(name) {
            return Ok(client.clone());
        }
        let client = self.lab.client(name)?;
        self.pinned.insert(name.to_owned(), client.clone());
        Ok(client)
    }
}

impl ScenarioTarget for LabTarget<'_> {
    fn kind(&self) -> TargetKind {
        TargetKind::Lab
    }

    fn now(&mut self) -> Duration {
        self.began.elapsed()
    }

    fn owners(&mut self, key: &[u8]) -> Vec<NodeId> {
        self.client.owners(key)
    }

    fn name(&mut self, node: NodeId) -> String {
        self.client.name_of(node).map_or_else(|| node.to_string(), |name| name.as_str().to_owned())
    }

    fn command(&mut self, command: &Command) -> Result<(), String> {
        match command {
            Command::Partition(groups) => {
                self.lab.change_faults(|faults, _| faults.partition(groups))?;
            }
            Command::Fault(links, change) => {
                self.lab.change_faults(|faults, nodes| faults.change(links, *change, nodes))?;
            }
            Command::RoundTrip(pairs, millis) => {
                self.lab.set_round_trip(pairs, *millis)?;
            }
            Command::Heal => {
                self.lab.change_faults(|faults, _| faults.heal())?;
            }
            Command::Kill(names) => {
                self.lab.kill(names);
            }
            Command::Wipe(names) => {
                self.lab.wipe(names)?;
            }
            Command::Backup(names) => {
                self.lab.backup(names)?;
            }
            Command::Restore(names) => {
                self.lab.restore(names)?;
            }
            Command::Restart(names) => {
                self.lab.restart(names)?;
            }
            Command::Pause(names) => {
                self.lab.pause(names);
            }
            Command::Resume(names) => {
                self.lab.resume(names)?;
            }
            Command::Add(name, zone) => {
                self.lab.add(name.as_deref(), zone.clone())?;
            }
            Command::Leave(names) => {
                self.lab.leave(names)?;
            }
            Command::Remove(names) => {
                self.lab.remove(names)?;
            }
            Command::GiveUp(names) => {
                self.lab.give_up(names)?;
            }
            Command::Replace(old, new) => {
                self.lab.replace(old, new.as_deref())?;
            }
            Command::Replicas(count) => {
                self.lab.set_replicas(*count)?;
            }
            Command::Wait(span) => self.lab.wait(*span, &mut |_| {})?,
            Command::Status | Command::Stop => {
                return Err("this command is not allowed in a scenario".to_owned());
            }
        }
        Ok(())
    }

    fn sim_fault(&mut self, _trouble: &SimFault, _key: &[u8]) -> Result<(), String> {
        Err("only the simulator can inject this fault".to_owned())
    }

    fn send(&mut self, number: usize, target_request: TargetRequest) {
        let (sender, began) = (self.sender.clone(), self.began);
        let client = self.client_for(target_request.via.as_deref());
        std::thread::spawn(move || {
            let answer = match client {
                Ok(client) => block_on(run(&client, target_request)),
                Err(why) => Answer::Refused(Problem::new(Code::Connection, why)),
            };
            // The receiver is gone if the scenario was aborted.
            let _ = sender.send((number, Reply { answer, at: began.elapsed(), attempts: 1 }));
        });
    }

    fn next_reply(&mut self, until: Option<Duration>) -> Option<(usize, Reply)> {
        let Some(until) = until else { return self.replies.recv().ok() };
        self.replies.recv_timeout(until.saturating_sub(self.began.elapsed())).ok()
    }

    fn contents(&mut self, _key: &[u8], _owners: &[NodeId]) -> Option<Vec<ReplicaContent>> {
        // Querying the nodes would add messages that are not part of the scenario.
        None
    }

    fn recover(&mut self) -> Result<(), String> {
        self.command(&Command::Heal)?;
        let (mut paused, mut down) = (Vec::new(), Vec::new());
        for report in self.lab.report() {
            match report.state {
                State::Paused { .. } => paused.push(report.name),
                State::Down(_) if self.lab.is_lost_for_good(&report.name) => {}
                State::Down(_) => down.push(report.name),
                State::Running { .. } | State::Left => {}
                State::Failed(how) => return Err(format!("{} {how}", report.name)),
            }
        }
        self.command(&Command::Resume(paused))?;
        if !down.is_empty() {
            self.command(&Command::Restart(down))?;
        }
        self.command(&Command::Wait(WAIT_DEFAULT))
    }
}

/// Repeats an atomic update, and stops at the first failure.
async fn update(key: AtomicKey, updates: AtomicUpdates) -> Answer {
    let written = |outcome, problem| {
        Answer::Written(Written {
            outcome,
            context: None,
            dot: None,
            siblings: 0,
            acks: Vec::new(),
            hinted: Vec::new(),
            problem,
            found: None,
        })
    };
    for _ in 0..updates.times {
        let result = match &updates.change {
            AtomicChange::Add(by) => key.increment(*by, None).await.map(drop),
            AtomicChange::Overwrite(value) => key.set(value.clone(), None).await,
        };
        match result {
            Ok(()) => {}
            Err(WriteError::NotApplied { problem }) => return Answer::Refused(problem),
            Err(WriteError::Unknown(unknown)) => return written(Verdict::Unknown, Some(unknown.problem)),
        }
    }
    written(Verdict::Committed, None)
}

async fn run(client: &Client, target_request: TargetRequest) -> Answer {
    let deadline = target_request.deadline;
    match target_request.operation {
        TargetOperation::Write { key, mutation, w, sloppy } => {
            let (context, ttl) = (mutation.context().cloned(), mutation.ttl());
            let seen = Context::from_token(&key, context.clone());
            let write = match mutation {
                Mutation::Put { value, context: Some(_), .. } => client.put_with(&seen, value),
                Mutation::Put { value, context: None, .. } => client.put_blind(&key, value),
                Mutation::Delete { context: Some(_) } => client.delete_with(&seen),
                Mutation::Delete { context: None } => client.delete(&key),
                Mutation::Increment { by } => client.increment(&key, by),
                Mutation::PutIf { condition, value, .. } => {
                    return decide(client.put_if(key, condition, value), ttl, deadline).await;
                }
                Mutation::Once { .. } => unreachable!("the option `once` needs `only in sim`"),
                Mutation::Replace(_) => {
                    unreachable!("scenarios leave the steps of atomic updates to the client")
                }
                Mutation::DeleteIf { condition } => {
                    return decide(client.delete_if(key, condition), ttl, deadline).await;
                }
            };
            let write = if sloppy { write.sloppy() } else { write.strict() };
            let write = ttl.into_iter().fold(write, |write, ttl| write.ttl(ttl));
            match write.w(w).deadline(deadline).await {
                Ok(receipt) => Answer::Written(Written {
                    outcome: Verdict::Committed,
                    context: receipt.context.token().cloned(),
                    dot: receipt.dot,
                    siblings: receipt.siblings,
                    acks: receipt.acks,
                    hinted: receipt.hinted,
                    problem: None,
                    found: None,
                }),
                Err(WriteError::NotApplied { problem }) => Answer::Refused(problem),
                Err(WriteError::Unknown(unsettled)) => Answer::Written(Written {
                    outcome: Verdict::Unknown,
                    context,
                    dot: unsettled.dot,
                    siblings: 0,
                    acks: unsettled.acks,
                    hinted: Vec::new(),
                    problem: Some(unsettled.problem),
                    found: None,
                }),
            }
        }
        TargetOperation::AtomicUpdates { updates, .. } if updates.once.is_some() => {
            Answer::Refused(Problem::new(Code::BadRequest, "the option `once` needs `only in sim`"))
        }
        TargetOperation::AtomicUpdates { key, updates } => {
            update(client.atomic(key).deadline(deadline), updates).await
        }
        TargetOperation::Insert { key, value, w } => {
            Answer::Inserted(Inserted { outcomes: client.insert(&[(key, value)], w).await.0 })
        }
        TargetOperation::Read { key, r, atomic } => {
            let get = client.get(&key).coordinated().r(r).deadline(deadline);
            let get = if atomic { get.atomic() } else { get };
            match get.await {
                Ok(reading) => Answer::Read(reading.into()),
                Err(ReadError::Unavailable(problem) | ReadError::Refused(problem)) => {
                    Answer::Refused(problem)
                }
            }
        }
        TargetOperation::DirectRead { key, from } => {
            direct_answer(client.get_from(&key, &from, deadline).await)
        }
        TargetOperation::Explain { key } => {
            client.explain(&key).await.map_or_else(refused, Answer::Explained)
        }
        TargetOperation::Members => client.topology().await.map_or_else(refused, Answer::Topology),
        TargetOperation::Watch(ask) => match client.poll_changes(ask).await {
            Ok((page, _)) => Answer::Changes(page),
            Err(error) => Answer::Refused(error.problem().clone()),
        },
        TargetOperation::List { prefix } => match client.list(&prefix).deadline(deadline).await {
            Ok(page) => {
                let (undecided, through) = (Vec::new(), page.next);
                Answer::Keys(ListedKeys { keys: page.keys, undecided, through })
            }
            Err(ReadError::Unavailable(problem) | ReadError::Refused(problem)) => Answer::Refused(problem),
        },
    }
}

async fn decide(write: ConditionalPut, ttl: Option<Duration>, deadline: Duration) -> Answer {
    let write = ttl.into_iter().fold(write, |write, ttl| write.ttl(ttl));
    Answer::Written(write.deadline(deadline).answer().await)
}

fn refused(error: AskError) -> Answer {
    Answer::Refused(match error {
        AskError::Unavailable(problem) | AskError::Refused(problem) => problem,
        AskError::NoSuchNode(_) => Problem::new(Code::BadRequest, error.to_string()),
    })
}
