//! Runs scenarios on a lab: real processes in real time.

use std::collections::BTreeMap;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use starling_client::Client;
use starling_core::id::NodeId;
use starling_core::wire::client::{Answer, Code, Problem};
use starling_scenario::command::{Command, WAIT_DEFAULT};
use starling_scenario::explain::Replica;
use starling_scenario::requests::Requests;
use starling_scenario::script::SimFault;
use starling_scenario::target::{ReplicaState, Reply, ScenarioTarget, TargetKind, TargetRequest};
use starling_scenario::{Outcome, Scenario, run_on};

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
            "the scenario needs {} and {}, but the lab has {nodes} and {replicas}",
            starling_text::counted(scenario.nodes, "node"),
            starling_text::counted(scenario.replicas, "replica"),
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
    let mut target = LabTarget {
        lab,
        client,
        pinned,
        requests: Requests::default(),
        began: Instant::now(),
        sender,
        replies,
    };
    Ok(run_on(scenario, &mut target, say))
}

struct LabTarget<'a> {
    lab: &'a mut Lab,
    client: Client,
    /// One client per node, which sends every request through that node.
    pinned: BTreeMap<String, Client>,
    requests: Requests,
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

    fn replicas_of(&mut self, key: &[u8]) -> Vec<NodeId> {
        self.client.owners(key)
    }

    fn holders_of(&mut self, key: &[u8]) -> Vec<Replica> {
        self.lab.holders_of(key).unwrap_or_default()
    }

    fn name(&mut self, node: NodeId) -> String {
        self.client.name_of(node).map_or_else(|| node.to_string(), |name| name.as_str().to_owned())
    }

    fn command(&mut self, command: &Command) -> Result<(), String> {
        match command {
            Command::Status | Command::Stop => Err("this command is not allowed in a scenario".to_owned()),
            _ => self.lab.execute(command).map(drop),
        }
    }

    fn sim_fault(&mut self, _trouble: &SimFault, _key: &[u8]) -> Result<(), String> {
        Err("only the simulator can inject this fault".to_owned())
    }

    fn send(&mut self, number: usize, target_request: TargetRequest) {
        let (requests, sender, began) = (self.requests.clone(), self.sender.clone(), self.began);
        let client = self.client_for(target_request.via.as_deref());
        std::thread::spawn(move || {
            let response = match client {
                Ok(client) => block_on(requests.run(&client, target_request)),
                Err(why) => Answer::Refused(Problem::new(Code::Connection, why)).into(),
            };
            // The receiver is gone if the scenario was aborted.
            let _ = sender.send((number, Reply { response, at: began.elapsed(), attempts: 1 }));
        });
    }

    fn next_reply(&mut self, until: Option<Duration>) -> Option<(usize, Reply)> {
        let Some(until) = until else { return self.replies.recv().ok() };
        self.replies.recv_timeout(until.saturating_sub(self.began.elapsed())).ok()
    }

    fn contents(&mut self, _key: &[u8], _replicas: &[NodeId]) -> Option<Vec<ReplicaState>> {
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
