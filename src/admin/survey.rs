//! The state of a cluster as the leader of ring changes sees it, and the ring edits that commands make of it.

use std::time::Duration;

use starling_core::id::NodeId;
use starling_core::ring::edit::{self, RingEdit};
use starling_core::ring::member::RingMember;
use starling_core::ring::version::{RingVersion, VersionedRing};
use starling_core::wire::access::{AccessAnswer, AccessRequest};
use starling_core::wire::client::{Health, MemberView, Problem, RingAnswer, Topology};

use crate::error::{Result, failed};
use crate::names::NodeNames;
use crate::operator::Operator;

/// How long a running member may take to answer the leader's first pings.
const FIRST_ACK_MAX: Duration = Duration::from_secs(1);

/// The state on which a command bases its plan.
#[derive(Debug)]
pub struct Survey {
    pub topology: Topology,
    pub ring: VersionedRing,
    pub access: AccessAnswer,
    initial_members: Vec<NodeId>,
}

impl Operator {
    pub async fn survey(&mut self) -> Result<Survey> {
        let RingAnswer { ring, initial_members, .. } = self.ring().await?;
        let topology = self.settled_topology().await?;
        Ok(Survey { topology, ring, access: self.ask(AccessRequest::Show).await?, initial_members })
    }

    /// Right after a start, members that are alive have not acked the leader's pings yet. Waits for that, so that the
    /// command does not mistake them for lost.
    async fn settled_topology(&self) -> Result<Topology> {
        let began = self.now();
        loop {
            let topology = self.topology_of_leader().await?;
            let is_undecided = |member: &MemberView| member.health == Health::Alive && !member.reachable;
            if !topology.members.iter().any(is_undecided) || self.now().since(began) > FIRST_ACK_MAX {
                return Ok(topology);
            }
            self.sleep(FIRST_ACK_MAX / 20).await;
        }
    }
}

impl Survey {
    pub fn add(&self, MemberView { entry, reachable, .. }: &MemberView) -> Result<RingEdit> {
        if !reachable && !self.ring.members().contains(entry.id) {
            return Err(failed(format!("{} is unreachable: start it first", entry.name)));
        }
        Ok(RingEdit::Add { node: entry.id })
    }

    pub fn leave(&self, MemberView { entry, reachable, .. }: &MemberView) -> Result<RingEdit> {
        let name = &entry.name;
        if !reachable {
            return Err(failed(format!(
                "{name} is unreachable, so it cannot hand over its data: start it first, or run `starling \
                 members remove {name}` if it is lost for good"
            )));
        }
        Ok(RingEdit::Remove { node: entry.id, is_lost: false })
    }

    /// Only an access list can stop a member that is running.
    pub fn remove(
        &self,
        MemberView { entry, reachable, .. }: &MemberView,
        data_lost: bool,
    ) -> Result<RingEdit> {
        let (name, node) = (&entry.name, entry.id);
        if *reachable && !matches!(self.access, AccessAnswer::List(_)) {
            return Err(failed(format!(
                "{name} is still running: use `starling members leave {name}` so that it hands over its \
                 data. To remove it anyway, stop it first"
            )));
        }
        Ok(if data_lost { RingEdit::GiveUp { node } } else { RingEdit::Remove { node, is_lost: true } })
    }

    /// If `new` has joined by itself, the edit only removes `old`. `pairs` is the number of replacements in the command.
    pub fn replace(
        &self,
        [old, new]: [&MemberView; 2],
        pairs: usize,
        is_confirmed: bool,
    ) -> Result<RingEdit> {
        self.add(new)?;
        let (is_lost, members) = (!old.reachable, self.ring.members());
        let (old_name, new_name, old, new) = (&old.entry.name, &new.entry.name, old.entry.id, new.entry.id);
        if !members.contains(old) || !members.contains(new) {
            return Ok(RingEdit::Replace { old, new, is_lost });
        }
        // A mistyped name must not shrink the cluster to fewer members than replicas.
        let has_joined = self.ring.version() > RingVersion::FIRST
            && members.as_slice().len() >= self.topology.replicas.get() + pairs;
        if !has_joined || old == new {
            return Err(failed(format!(
                "{new_name} is already a member, so it cannot replace {old_name}; start a new node, or use \
                 `starling members {} {old_name}`",
                if is_lost { "remove" } else { "leave" }
            )));
        }
        if self.initial_members.contains(&new) && !is_confirmed {
            return Err(failed(format!(
                "{new_name} has been a member since the cluster began, so this would only remove {old_name}, and \
                 add no node. Check the name, or pass --yes"
            )));
        }
        Ok(RingEdit::Remove { node: old, is_lost })
    }

    pub(crate) fn names(&self) -> NodeNames {
        NodeNames::of_members(&self.topology.members)
    }

    /// The version that would follow `ring`, or `None` if the edits change nothing.
    pub(crate) fn next(&self, ring: &VersionedRing, edits: &[RingEdit]) -> Result<Option<VersionedRing>> {
        let entries = || self.topology.members.iter().map(|member| &member.entry);
        let newcomer = |node| entries().find(|entry| entry.id == node).map(RingMember::from);
        edit::apply(ring, self.topology.replicas, edits, newcomer)
            .map_err(|error| self.with_names(failed(error.to_string())))
    }

    /// Replaces the node ids in an error with names.
    pub(crate) fn with_names(&self, mut problem: Problem) -> Problem {
        for MemberView { entry, .. } in &self.topology.members {
            problem.message = problem.message.replace(&entry.id.to_string(), entry.name.as_str());
        }
        problem
    }
}
