//! Ring changes in a lab.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use starling_client::AskError;
use starling_core::id::NodeId;
use starling_core::ring::edit::RingEdit;
use starling_core::ring::entry::Name;
use starling_core::ring::replicas::Replicas;
use starling_core::ring::version::{RingStage, VersionedRing};
use starling_core::ring::{Ring, Zone};
use starling_core::wire::client::{Code, Reason, RingAnswer, RingRequest, Status};
use starling_scenario::command::queue_edits;
use starling_scenario::explain::Replica;

use super::super::process::{NodeProcess, State};
use super::super::record::{LabError, NodeRecord};
use super::Lab;

/// How long a command waits for a membership change to start. After that the command returns, and the lab's
/// `wait` command takes over resending the request.
const BEGIN_MAX: Duration = Duration::from_secs(10);

/// How often to resend the request. The ring-change leader forgets a request that is not repeated within a
/// few seconds.
const REPEAT_EVERY: Duration = Duration::from_secs(1);

impl Lab {
    /// Starts a new node that joins the ring. Without a name, it gets the next number.
    pub fn add(&mut self, name: Option<&str>, zone: Option<Zone>) -> Result<Vec<String>, String> {
        let (name, node) = self.start_new(name, zone, true)?;
        let message = format!("{name}: started and joining; use `wait` to wait until it has its slots");
        self.begin_change(vec![RingEdit::Add { node }], message)
    }

    /// Decommissions members, which hand over their data and exit.
    pub fn leave(&mut self, names: &[String]) -> Result<Vec<String>, String> {
        let mut edits = Vec::new();
        for name in names {
            if !self.state_of(name).is_running() {
                return Err(format!(
                    "{name} is not running, so it cannot hand over its data: `restart {name}` first, or \
                     `remove {name}` if it is permanently lost"
                ));
            }
            edits.push(RingEdit::Remove { node: self.id_of_running(name)?, is_lost: false });
        }
        self.begin_change(edits, format!("{}: leaving; use `wait` to wait for completion", names.join(", ")))
    }

    /// Removes members that are not running.
    pub fn remove(&mut self, names: &[String]) -> Result<Vec<String>, String> {
        self.remove_by(names, |node| RingEdit::Remove { node, is_lost: true })
    }

    /// Removes members that are not running, and accepts the loss of any data that was stored only on them
    /// (`--data-lost`).
    pub fn give_up(&mut self, names: &[String]) -> Result<Vec<String>, String> {
        self.remove_by(names, |node| RingEdit::GiveUp { node })
    }

    fn remove_by(
        &mut self,
        names: &[String],
        edit: impl Fn(NodeId) -> RingEdit,
    ) -> Result<Vec<String>, String> {
        let mut edits = Vec::new();
        for name in names {
            if matches!(self.state_of(name), State::Running { .. } | State::Paused { .. }) {
                return Err(format!(
                    "{name} is running: `leave {name}` makes it hand over its data; to remove it without a \
                     handover, `kill {name}` first"
                ));
            }
            edits.push(edit(self.id_of_member(name)?));
        }
        self.begin_change(
            edits,
            format!("{}: being removed; use `wait` to wait for completion", names.join(", ")),
        )
    }

    /// Starts a new node that takes over the slots of an existing member.
    pub fn replace(&mut self, old: &str, new: Option<&str>) -> Result<Vec<String>, String> {
        let is_lost = match self.state_of(old) {
            State::Running { .. } => false,
            State::Paused { .. } => {
                return Err(format!(
                    "{old} is paused: `resume {old}` first so that it can hand over its data, or \
                     `kill {old}` to replace it without a handover"
                ));
            }
            _ => true,
        };
        let member = self.id_of_member(old)?;
        let (new, node) = self.start_new(new, self.zones.of(old).cloned(), false)?;
        let message = format!("{new}: started and replacing {old}; use `wait` to wait for completion");
        self.begin_change(vec![RingEdit::Replace { old: member, new: node, is_lost }], message)
    }

    /// Changes the replication factor.
    pub fn set_replicas(&mut self, count: Replicas) -> Result<Vec<String>, String> {
        let members = self.ask_ring(&RingRequest::QUESTION)?.ring.all_members().count();
        let message =
            format!("changing the number of replicas to {count}; use `wait` to wait for completion");
        let mut lines = self.begin_change(vec![RingEdit::Replicas(count)], message)?;
        if members < count.get() {
            lines.push(format!("each key will have only {members} until you `add` more nodes"));
        }
        Ok(lines)
    }

    /// Chooses the IDs of the nodes, in the order in which they first start. Call it before [`start`](Lab::start).
    pub fn choose_ids(&mut self, ids: &[NodeId]) {
        self.ids = ids.iter().copied().collect();
        self.nodes.iter_mut().for_each(|node| node.chosen_id = self.ids.pop_front());
    }

    /// The ID of the node that `add` or `replace` has started since the last call.
    pub(crate) fn take_new_node(&mut self) -> Option<NodeId> {
        self.new_node.take()
    }

    /// The replicas of a key in the newest ring that any node has, followed by those that a ring change is adding.
    pub(crate) fn holders_of(&mut self, key: &[u8]) -> Result<Vec<Replica>, String> {
        let (ring, running) = (self.ask_ring(&RingRequest::QUESTION)?.ring, self.running_names());
        let initial = Replicas::new(self.record.replicas).unwrap_or_default();
        let next = ring.next_members().map(|members| (members, ring.next_replicas(initial)));
        let placements = std::iter::once((ring.members(), ring.replicas(initial))).chain(next);
        let mut nodes = Vec::from_iter(placements.flat_map(|(members, replicas)| {
            Ring::build(members.as_slice(), replicas).replicas_of_key(key).to_vec()
        }));
        let mut seen = BTreeSet::new();
        nodes.retain(|node| seen.insert(*node));
        let members =
            running.iter().flat_map(|name| self.topology_of(name)).flat_map(|topology| topology.members);
        let names =
            BTreeMap::from_iter(members.map(|member| (member.entry.id, member.entry.name.to_string())));
        let replica = |node: NodeId| {
            let name = names.get(&node).cloned().unwrap_or_else(|| node.to_string());
            Replica { node, is_running: running.contains(&name), name }
        };
        Ok(nodes.into_iter().map(replica).collect())
    }

    /// Makes membership commands return without waiting for the change to start. The caller must then drive
    /// each change by calling [`drive_change`](Lab::drive_change) repeatedly.
    pub fn skip_change_waits(&mut self) {
        self.waits_for_changes = false;
    }

    /// Whether the lab has requested a membership change and has not yet seen it complete.
    #[must_use]
    pub fn is_changing(&self) -> bool {
        !self.wanted.is_question()
    }

    /// Requests a change, and waits a limited time for it to start.
    fn begin_change(&mut self, edits: Vec<RingEdit>, message: String) -> Result<Vec<String>, String> {
        if !self.waits_for_changes {
            queue_edits(&mut self.wanted.edits, edits);
            return Ok(vec![message]);
        }
        let before = self.ask_ring(&RingRequest::QUESTION)?.ring;
        queue_edits(&mut self.wanted.edits, edits);
        self.wanted.since = before.version();
        let deadline = Instant::now() + BEGIN_MAX;
        loop {
            let answer = match self.ask_ring(&self.wanted.clone()) {
                Ok(answer) => answer,
                Err(why) => {
                    self.wanted = RingRequest::QUESTION;
                    return Err(why);
                }
            };
            if answer.ring.version() > before.version() || self.are_edits_applied(&answer.ring) {
                return Ok(vec![message]);
            }
            if Instant::now() > deadline || self.is_interrupted() {
                return Ok(vec![
                    message,
                    "the ring change has not started yet: it needs a majority of the members, and of each \
                     slot's replicas"
                        .to_owned(),
                ]);
            }
            std::thread::sleep(REPEAT_EVERY);
        }
    }

    /// Resends the pending membership change, and describes what it is waiting for. Returns `None` once all
    /// running nodes are members and none is leaving.
    pub fn drive_change(&mut self) -> Option<String> {
        let answer = match self.ask_ring(&self.wanted.clone()) {
            Ok(answer) => answer,
            // No node could report on the ring. That is not worth waiting for, because the lab has no change
            // pending.
            Err(_) if self.wanted.is_question() => return None,
            Err(why) => return Some(why),
        };
        let ring = &answer.ring;
        if *ring.stage() != RingStage::Stable {
            return Some(format!("waiting for the ring change to finish (stage: {})", ring.stage().name()));
        }
        if !ring.handing_over().is_empty() {
            return Some("waiting for a node to hand over its data".to_owned());
        }
        if !self.are_edits_applied(ring) {
            return Some("waiting for the ring change to start or be retried".to_owned());
        }
        for name in self.running_names() {
            let Ok(Status { node, .. }) = self.status_of(&name) else {
                return Some(format!("waiting for {name} to respond"));
            };
            if !ring.members().contains(node) {
                let what = if ring.is_retired(node) { "exit" } else { "join" };
                return Some(format!("waiting for {name} to {what}"));
            }
        }
        self.wanted = RingRequest::QUESTION;
        None
    }

    fn are_edits_applied(&self, ring: &VersionedRing) -> bool {
        let initial = Replicas::new(self.record.replicas).unwrap_or_default();
        self.wanted.edits.iter().all(|edit| edit.is_applied(ring, initial))
    }

    /// Sends the request to every running node, since only the ring-change leader acts on it. Returns the
    /// reply with the newest ring.
    fn ask_ring(&mut self, request: &RingRequest) -> Result<RingAnswer, String> {
        let (mut newest, mut failed): (Option<RingAnswer>, _) = (None, "no node is running".to_owned());
        for name in self.running_names() {
            let client = match self.client(&name) {
                Ok(client) => client,
                Err(why) => {
                    failed = why;
                    continue;
                }
            };
            match block_on(client.ring(Some(&Name::new(&name)?), request.clone())) {
                Ok(answer) => {
                    let is_newer =
                        newest.as_ref().is_none_or(|newest| newest.ring.version() < answer.ring.version());
                    newest = if is_newer { Some(answer) } else { newest };
                }
                Err(error) if is_refusal(&error) => return Err(error.to_string()),
                Err(error) => failed = error.to_string(),
            }
        }
        newest.ok_or(failed)
    }

    /// The ID of the ring member with this name, if any.
    fn find_member(&mut self, name: &str) -> Result<Option<NodeId>, String> {
        let ring = self.ask_ring(&RingRequest::QUESTION)?.ring;
        let other = self.running_names().into_iter().next().ok_or("no node is running")?;
        let members = self
            .retry(BEGIN_MAX, |lab| lab.topology_of(&other))?
            .members
            .into_iter()
            .map(|member| member.entry);
        let mut members = members.filter(|entry| entry.name.as_str() == name);
        Ok(members.find(|entry| ring.members().contains(entry.id)).map(|entry| entry.id))
    }

    fn id_of_running(&mut self, name: &str) -> Result<NodeId, String> {
        Ok(self.retry(BEGIN_MAX, |lab| lab.status_of(name))?.node)
    }

    fn id_of_member(&mut self, name: &str) -> Result<NodeId, String> {
        self.find_member(name)?.ok_or_else(|| format!("{name} is not a member"))
    }

    /// Starts a node with an empty data directory. If `joins` is false, it waits to be admitted.
    fn start_new(
        &mut self,
        name: Option<&str>,
        zone: Option<Zone>,
        joins: bool,
    ) -> Result<(String, NodeId), String> {
        let number = |name: &String| name.strip_prefix('n').and_then(|number| number.parse::<u32>().ok());
        let last = self.record().names().iter().filter_map(number).max().unwrap_or_default();
        let name = name.map_or_else(|| format!("n{}", last + 1), str::to_owned);
        Name::new(&name)?;
        let known = self.nodes.iter().position(|node| node.name.eq_ignore_ascii_case(&name));
        let index = match known {
            Some(index) if self.has_left(index)? => index,
            Some(_) => return Err(format!("a node named {name} already exists")),
            None => {
                let process = NodeProcess::new(&self.dir, &name, None).map_err(|error| error.to_string())?;
                let address = process.address();
                self.record.nodes.push(NodeRecord { name: name.clone(), address, joined: true, zone: None });
                self.nodes.push(process);
                self.nodes.len() - 1
            }
        };
        let name = self.nodes[index].name.clone();
        self.record.nodes[index].zone = self.zones.add_node(&name, zone);
        self.faults.add_node(&name, &self.record.names());
        self.start_empty(index, joins).map_err(|error| error.to_string())?;
        if self.has_faults() {
            self.apply_faults(&self.record.names())?;
        }
        let node = self.id_of_running(&name)?;
        self.new_node = Some(node);
        Ok((name, node))
    }

    fn start_empty(&mut self, index: usize, joins: bool) -> Result<(), LabError> {
        self.nodes[index].empty(joins)?;
        self.nodes[index].chosen_id = self.ids.pop_front();
        self.record.nodes[index].joined = true;
        self.record.save(&self.dir)?;
        self.start_and_wait(index)
    }

    /// Whether a node lost its disk and was then removed, so that it cannot be recovered.
    pub fn is_lost_for_good(&mut self, name: &str) -> bool {
        let has_lost_disk = self.nodes.iter().any(|node| node.name == name && node.has_lost_disk());
        has_lost_disk && matches!(self.find_member(name), Ok(None))
    }

    /// Whether a node is not running and is no longer a member.
    fn has_left(&mut self, index: usize) -> Result<bool, String> {
        match self.nodes[index].state(&mut self.supervisor) {
            State::Left => Ok(true),
            State::Down(_) => Ok(self.find_member(&self.nodes[index].name.clone())?.is_none()),
            _ => Ok(false),
        }
    }

    pub(crate) fn state_of(&mut self, name: &str) -> State {
        let node = self.nodes.iter_mut().find(|node| node.name == name);
        node.map_or(State::Left, |node| node.state(&mut self.supervisor))
    }
}

/// Whether the error is permanent, so that retrying is pointless. A member that has not heard of a new node yet
/// will learn of it by gossip.
fn is_refusal(error: &AskError) -> bool {
    let AskError::Refused(problem) = error else { return false };
    matches!(problem.code, Code::BadRequest | Code::Forbidden) && !problem.is(&Reason::CannotJoin)
}
