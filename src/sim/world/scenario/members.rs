//! Members that join and leave in a scenario.

use std::time::Duration;

use starling_check::scenario::command::Command;
use starling_core::id::NodeId;
use starling_core::ring::edit::RingEdit;
use starling_core::ring::version::{RingStage, RingVersion, VersionedRing};
use starling_core::wire::client::{Health, Request};

use super::super::super::host::{self, Process};
use super::super::{Event, World};
use super::SimTarget;

/// How long a command waits for the ring change to start. After that, `wait` keeps requesting it.
const BEGIN_MAX: Duration = Duration::from_secs(5);

/// How often the request is repeated, because the node that leads ring changes forgets it after a few
/// seconds.
const REPEAT_EVERY: Duration = Duration::from_secs(1);

/// The client number for these requests. It belongs to no step, so their responses are ignored.
const REQUEST_NUMBER: usize = 999_998;

impl World {
    /// Whether all running nodes are members and have the newest ring, and no node is joining or leaving.
    fn is_ring_at_rest(&self) -> bool {
        let Some(newest) = self.newest_ring() else { return true };
        let is_at_rest = |process: &Process| {
            let knows_newest = process.node.ring().is_some_and(|ring| ring.version() == newest.version());
            knows_newest && newest.members().contains(process.node.id())
        };
        let mut awake = self.hosts.iter().filter(|host| host.paused_until <= self.now);
        *newest.stage() == RingStage::Stable
            && newest.handing_over().is_empty()
            && awake.all(|host| host.process.as_ref().is_none_or(is_at_rest))
    }

    fn all_see_each_other(&self) -> bool {
        let running: Vec<_> = self.hosts.iter().filter(|host| host.paused_until <= self.now).collect();
        let up: Vec<NodeId> =
            running.iter().filter_map(|host| Some(host.process.as_ref()?.node.id())).collect();
        running.iter().filter_map(|host| host.process.as_ref()).all(|process| {
            let sees = |id: &NodeId| {
                let membership = process.node.membership();
                *id == process.node.id()
                    || membership.is_reachable(*id) && membership.health(*id) == Some(Health::Alive)
            };
            process.node.is_serving() && up.iter().all(sees)
        })
    }

    fn is_complete(&self) -> bool {
        self.all_see_each_other() && self.is_ring_at_rest()
    }

    /// Whether all initial members are serving.
    pub(super) fn founders_serve(&self) -> bool {
        (0..self.hosts.len())
            .filter(|host| self.hosts[*host].config.found.is_some())
            .all(|host| self.serves(host))
    }

    /// The newest ring version among the running nodes.
    fn newest_ring(&self) -> Option<&VersionedRing> {
        let rings = self.hosts.iter().filter_map(|host| host.process.as_ref()?.node.ring());
        rings.max_by_key(|ring| ring.version())
    }
}

impl SimTarget {
    /// Executes a membership command. Returns once the ring change has started.
    pub(super) fn change_members(&mut self, command: &Command) -> Result<(), String> {
        let edits = match command {
            Command::Add(name) => vec![RingEdit::Add { node: self.start_new(name.as_deref(), true)? }],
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
                let edit_of = |node| match command {
                    Command::GiveUp(_) => RingEdit::GiveUp { node },
                    _ => RingEdit::Remove { node, is_lost: true },
                };
                let edit = |host: usize| match (self.id_if_running(host), self.world.hosts[host].id) {
                    (None, Some(node)) => Ok(edit_of(node)),
                    _ => Err(format!("{} is running, or is not a member", host::name(host))),
                };
                self.hosts(names).into_iter().map(edit).collect::<Result<_, _>>()?
            }
            Command::Replace(old, new) => {
                let host = self.hosts(std::slice::from_ref(old)).into_iter().next();
                let member = host.and_then(|host| self.world.hosts[host].id);
                let member = member.ok_or_else(|| format!("{old} is not a member"))?;
                let is_lost = host.and_then(|host| self.id_if_running(host)).is_none();
                vec![RingEdit::Replace { old: member, new: self.start_new(new.as_deref(), false)?, is_lost }]
            }
            _ => Vec::new(),
        };
        let before = self.world.newest_ring().map_or(RingVersion::FIRST, VersionedRing::version);
        self.wanted.edits.extend(edits);
        self.wanted.since = before;
        let deadline = self.world.now + BEGIN_MAX;
        let has_begun = |world: &World| world.newest_ring().is_some_and(|ring| ring.version() > before);
        while self.world.now < deadline && !has_begun(&self.world) {
            self.request_edits();
            let repeat_at = self.world.now + REPEAT_EVERY;
            while self.world.now < repeat_at && !has_begun(&self.world) {
                if !self.world.violations.is_empty() {
                    // Virtual time stops at a violation.
                    return Err("the run was aborted".to_owned());
                }
                self.world.run_until(self.world.now + Duration::from_millis(10), |_| false);
            }
        }
        Ok(())
    }

    /// Waits until all running nodes see each other, and all joins and departures are complete.
    pub(super) fn wait(&mut self, span: Duration) -> Result<(), String> {
        let deadline = self.world.now + span;
        loop {
            let has_edits = !self.wanted.edits.is_empty();
            let until = if has_edits { deadline.min(self.world.now + REPEAT_EVERY) } else { deadline };
            self.world.run_until(until, World::is_complete);
            if self.world.is_complete() && self.has_wanted_members() {
                self.wanted.edits.clear();
                return Ok(());
            }
            if self.world.now >= deadline || !self.world.violations.is_empty() {
                let what = if self.world.all_see_each_other() {
                    "a membership change is still in progress"
                } else {
                    "not all running nodes see each other"
                };
                return Err(format!("after {} s {what}", span.as_secs()));
            }
            self.request_edits();
            if self.world.is_complete() {
                self.world.run_until(until.max(self.world.now + REPEAT_EVERY), |_| false);
            }
        }
    }

    /// Whether a node is a member of the cluster, even if it is down.
    pub(super) fn is_member(&self, host: usize) -> bool {
        let is_retired = |id| self.world.newest_ring().is_some_and(|ring| ring.is_retired(id));
        self.world.hosts[host].id.is_some_and(|id| !is_retired(id))
    }

    fn has_wanted_members(&self) -> bool {
        let Some(ring) = self.world.newest_ring() else { return true };
        self.wanted.edits.iter().all(|edit| edit.has_wanted_members(ring))
    }

    fn request_edits(&mut self) {
        if self.has_wanted_members() {
            return;
        }
        for host in 0..self.world.hosts.len() {
            let (boot, request) = (self.world.hosts[host].boot, Box::new(Request::Ring(self.wanted.clone())));
            let event =
                Event::Asked { host, boot, client: REQUEST_NUMBER, id: 0, deadline_ms: 1_000, request };
            self.world.enqueue(self.world.now, event);
        }
    }

    fn id_if_running(&self, host: usize) -> Option<NodeId> {
        self.world.hosts[host].process.as_ref().map(|process| process.node.id())
    }

    /// Starts a node that is not in the cluster. If `joins` is false, the node waits to be added by a
    /// command.
    fn start_new(&mut self, name: Option<&str>, joins: bool) -> Result<NodeId, String> {
        let host = self.names.iter().position(|known| Some(known.as_str()) == name);
        let host = host.ok_or("a new node in a scenario needs a name")?;
        if self.is_member(host) {
            return Err(format!("{} is already in the cluster", host::name(host)));
        }
        self.world.hosts[host].config.joins = joins;
        self.world.enqueue(self.world.now, Event::Start { host });
        self.await_service(&[host])?;
        self.id_if_running(host).ok_or_else(|| format!("{} is not running", host::name(host)))
    }
}
