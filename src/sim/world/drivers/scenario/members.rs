//! Ring changes in a scenario.

use std::time::Duration;

use starling_core::id::NodeId;
use starling_core::ring::Zone;
use starling_core::ring::edit::RingEdit;
use starling_core::ring::version::{RingStage, RingVersion, VersionedRing};
use starling_core::wire::client::{Health, Request};
use starling_protocol::node::Node;
use starling_scenario::command::{Command, queue_edits};

use super::SimTarget;
use crate::host::{self, Host};
use crate::hosts::Hosts;
use crate::world::cluster::{Cluster, Event};
use crate::world::event_loop::World;

/// How long a command waits for the ring change to start. After that, `wait` keeps requesting it.
const BEGIN_MAX: Duration = Duration::from_secs(5);

/// How often the request is repeated, because the node that leads ring changes forgets a request after a few
/// seconds.
const REPEAT_EVERY: Duration = Duration::from_secs(1);

/// The client number for these requests. It belongs to no step, so their responses are ignored.
const REQUEST_NUMBER: usize = 999_998;

/// Whether all running nodes are members and have the newest ring, and no node is joining or leaving.
fn is_ring_at_rest(cluster: &Cluster) -> bool {
    let Some(newest) = cluster.hosts.newest_ring() else { return true };
    let is_at_rest = |node: &Node| {
        let knows_newest = node.ring().is_some_and(|ring| ring.version() == newest.version());
        knows_newest && newest.members().contains(node.id())
    };
    *newest.stage() == RingStage::Stable
        && newest.handing_over().is_empty()
        && awake_nodes(cluster).all(is_at_rest)
}

fn all_see_each_other(cluster: &Cluster) -> bool {
    awake_nodes(cluster).all(|node| {
        let membership = node.membership();
        let sees = |id| {
            id == node.id() || membership.is_reachable(id) && membership.health(id) == Some(Health::Alive)
        };
        node.is_serving() && awake_nodes(cluster).map(Node::id).all(sees)
    })
}

/// The running nodes that are not paused.
fn awake_nodes(cluster: &Cluster) -> impl Iterator<Item = &Node> {
    cluster.hosts.iter().filter(|host| host.paused_until <= cluster.now()).filter_map(Host::node)
}

fn is_settled(world: &World) -> bool {
    all_see_each_other(&world.cluster) && is_ring_at_rest(&world.cluster)
}

pub(super) fn initial_members_serve(hosts: &Hosts) -> bool {
    (0..hosts.len()).filter(|host| hosts[*host].config.found.is_some()).all(|host| hosts.serves(host))
}

impl SimTarget {
    /// Executes a membership command. Returns once the ring change has started.
    pub(super) fn change_members(&mut self, command: &Command) -> Result<(), String> {
        let edits = match command {
            Command::Add(name, zone) => {
                vec![RingEdit::Add { node: self.start_new(name.as_deref(), zone.clone(), true)? }]
            }
            Command::Leave(names) => {
                let edit = |host| match self.id_if_running(host) {
                    Some(node) => Ok(RingEdit::Remove { node, is_lost: false }),
                    None => {
                        Err(format!("{} is not running, so it cannot hand over its data", host::name(host)))
                    }
                };
                self.hosts(names).into_iter().map(edit).collect::<Result<_, _>>()?
            }
            Command::Remove(names) | Command::GiveUp(names) => {
                if matches!(command, Command::GiveUp(_)) {
                    self.world.cluster.checkers.rings.on_forced_removal();
                }
                let edit_of = |node| match command {
                    Command::GiveUp(_) => RingEdit::GiveUp { node },
                    _ => RingEdit::Remove { node, is_lost: true },
                };
                let edit = |host: usize| match (self.id_if_running(host), self.world.cluster.hosts[host].id) {
                    (None, Some(node)) => Ok(edit_of(node)),
                    _ => Err(format!("{} is running, or is not a member", host::name(host))),
                };
                self.hosts(names).into_iter().map(edit).collect::<Result<_, _>>()?
            }
            Command::Replace(old, new) => {
                let host = self.hosts(std::slice::from_ref(old)).into_iter().next();
                let member = host.and_then(|host| self.world.cluster.hosts[host].id);
                let member = member.ok_or_else(|| format!("{old} is not a member"))?;
                let is_lost = host.and_then(|host| self.id_if_running(host)).is_none();
                let new = self.start_new(new.as_deref(), self.zones.of(old).cloned(), false)?;
                vec![RingEdit::Replace { old: member, new, is_lost }]
            }
            Command::Replicas(count) => vec![RingEdit::Replicas(*count)],
            _ => Vec::new(),
        };
        let before =
            self.world.cluster.hosts.newest_ring().map_or(RingVersion::FIRST, VersionedRing::version);
        queue_edits(&mut self.wanted.edits, edits);
        self.wanted.since = before;
        let deadline = self.world.cluster.now() + BEGIN_MAX;
        let has_begun =
            |world: &World| world.cluster.hosts.newest_ring().is_some_and(|ring| ring.version() > before);
        while self.world.cluster.now() < deadline && !has_begun(&self.world) {
            self.request_edits();
            let repeat_at = self.world.cluster.now() + REPEAT_EVERY;
            while self.world.cluster.now() < repeat_at && !has_begun(&self.world) {
                if !self.world.cluster.is_ok() {
                    // Virtual time stops at a violation.
                    return Err("the run was aborted".to_owned());
                }
                self.world.run_for(Duration::from_millis(10));
            }
        }
        Ok(())
    }

    /// Waits until all running nodes see each other, and all joins and departures are complete.
    pub(super) fn wait(&mut self, span: Duration) -> Result<(), String> {
        let deadline = self.world.cluster.now() + span;
        loop {
            let has_edits = !self.wanted.edits.is_empty();
            let until =
                if has_edits { deadline.min(self.world.cluster.now() + REPEAT_EVERY) } else { deadline };
            self.world.run_to(until, is_settled);
            if is_settled(&self.world) && self.are_edits_applied() {
                self.wanted.edits.clear();
                return Ok(());
            }
            if self.world.cluster.now() >= deadline || !self.world.cluster.is_ok() {
                let what = if all_see_each_other(&self.world.cluster) {
                    "a membership change is still in progress"
                } else {
                    "not all running nodes see each other"
                };
                return Err(format!("after {} s {what}", span.as_secs()));
            }
            self.request_edits();
            if is_settled(&self.world) {
                self.world.run_to(until.max(self.world.cluster.now() + REPEAT_EVERY), |_| false);
            }
        }
    }

    /// Whether a node is a member of the cluster, even if it is down.
    pub(super) fn is_member(&self, host: usize) -> bool {
        let hosts = &self.world.cluster.hosts;
        hosts.is_member(&hosts[host])
    }

    fn are_edits_applied(&self) -> bool {
        let Some(ring) = self.world.cluster.hosts.newest_ring() else { return true };
        self.wanted.edits.iter().all(|edit| edit.is_applied(ring, self.world.cluster.replicas))
    }

    fn request_edits(&mut self) {
        if self.are_edits_applied() {
            return;
        }
        for host in 0..self.world.cluster.hosts.len() {
            let (boot, request) =
                (self.world.cluster.hosts[host].boot, Box::new(Request::from(self.wanted.clone())));
            let event =
                Event::Asked { host, boot, client: REQUEST_NUMBER, id: 0, deadline_ms: 1_000, request };
            self.world.cluster.queue.push_after(Duration::ZERO, event);
        }
    }

    fn id_if_running(&self, host: usize) -> Option<NodeId> {
        self.world.cluster.hosts[host].node().map(Node::id)
    }

    /// Starts a node that is not in the cluster. If `joins` is false, the node waits to be added by a
    /// command.
    fn start_new(&mut self, name: Option<&str>, zone: Option<Zone>, joins: bool) -> Result<NodeId, String> {
        let host = self.names.iter().position(|known| Some(known.as_str()) == name);
        let host = host.ok_or("a new node in a scenario needs a name")?;
        if self.is_member(host) {
            return Err(format!("{} is already in the cluster", host::name(host)));
        }
        self.world.cluster.hosts[host].chosen_id = self.ids.pop_front();
        self.world.cluster.hosts[host].config.joins = joins;
        self.world.cluster.hosts[host].config.zone =
            self.zones.add_node(&host::name(host), zone).unwrap_or_default();
        self.apply_faults();
        self.world.cluster.queue.push_after(Duration::ZERO, Event::Start { host });
        self.await_service(&[host])?;
        self.id_if_running(host).ok_or_else(|| format!("{} is not running", host::name(host)))
    }
}
