//! Tracks which nodes rely on data on other nodes' disks. A node gains a dependency once it has told a client
//! that another node has a write, or has received a member's vote on a ring version.
//!
//! ```text
//! client ◀── committed ── coordinator                     relies on each node named in the response
//! client ◀── committed ── node ◀── Forwarded ── replica   the node relies on the replica that executed the write
//!                         proposer ◀── Response ── voter  the proposer relies on the voter
//! ```
//!
//! Dependencies are derived from the responses alone, not from what the nodes remember about each other.

use starling_core::causality::Dot;
use starling_core::consensus::{Ballot, Response};
use starling_core::id::NodeId;
use starling_core::ring::version::RingVersion;
use starling_core::wire::client::{Answer, Outcome, Written};
use starling_core::wire::peer::PeerMessage;
use starling_core::wire::ring::RingMessage;
use starling_protocol::input::Input;
use starling_protocol::output::Output;
use starling_protocol::ring_change::SavedRing;

use super::super::disk::Disk;
use super::World;

/// A process's dependency on data on another host's disk.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dependency {
    by: usize,
    /// The boot number of that process. Anything that it has not persisted is lost when it exits.
    boot: u64,
    on: Reliance,
}

#[derive(Clone, Copy, Debug)]
enum Reliance {
    Write(Dot),
    /// A Paxos promise or acceptance.
    Vote(RingVote),
}

/// A member's vote on a ring version.
#[derive(Clone, Copy, Debug)]
pub(super) struct RingVote {
    voter: NodeId,
    version: RingVersion,
    ballot: Ballot,
}

/// The vote that this input delivers to a proposer, if any.
pub(super) fn ring_vote(input: &Input) -> Option<RingVote> {
    let Input::Peer { from, message: PeerMessage::Ring(RingMessage::Response { version, response, .. }) } =
        input
    else {
        return None;
    };
    match response {
        Response::Promised { ballot, .. } | Response::Accepted { ballot } => {
            Some(RingVote { voter: *from, version: *version, ballot: *ballot })
        }
        Response::Rejected { .. } => None,
    }
}

/// The node that executed a forwarded request, if the input is its response.
pub(super) fn passed_on_to(input: &Input) -> Option<NodeId> {
    match input {
        Input::Peer { from, message: PeerMessage::Forwarded { .. } } => Some(*from),
        _ => None,
    }
}

/// The committed write that an output reports, if any.
fn committed(output: &Output) -> Option<&Written> {
    match output {
        Output::Respond { answer: Answer::Written(written), .. }
        | Output::Send { message: PeerMessage::Forwarded { answer: Answer::Written(written), .. }, .. } => {
            Some(written).filter(|written| written.outcome == Outcome::Committed)
        }
        _ => None,
    }
}

impl World {
    /// Records that a node which reported a committed write relies on the nodes that acknowledged it.
    pub(super) fn record_dependencies(&mut self, by: usize, executor: Option<NodeId>, outputs: &[Output]) {
        if self.hosts.iter().all(|host| host.copy.is_none()) {
            return;
        }
        for written in outputs.iter().filter_map(committed) {
            let Some(dot) = written.dot else { continue };
            let has_confirmed = |node: &&NodeId| executor.is_none_or(|executor| executor == **node);
            for node in written.acks.iter().chain(&written.hinted).filter(has_confirmed) {
                self.record_dependency(by, *node, Reliance::Write(dot));
            }
        }
    }

    /// Records that a proposer received a vote on a ring version.
    pub(super) fn record_ring_vote(&mut self, by: usize, vote: RingVote) {
        self.record_dependency(by, vote.voter, Reliance::Vote(vote));
    }

    fn record_dependency(&mut self, by: usize, node: NodeId, reliance: Reliance) {
        let Some(&on) = self.ids.get(&node) else { return };
        let (has_met, boot) = (self.has_met(by, on), self.hosts[by].boot);
        if let Some(copy) = self.hosts[on].copy.as_mut().filter(|_| on != by && has_met) {
            copy.dependencies.push(Dependency { by, boot, on: reliance });
        }
    }

    /// Whether node `one` knows the current process of `other`. Until it does, which takes one round trip, it
    /// cannot distinguish that process's acknowledgements from its predecessor's.
    fn has_met(&self, one: usize, other: usize) -> bool {
        let (Some(process), Some(id)) = (&self.hosts[one].process, self.hosts[other].id) else {
            return false;
        };
        process
            .node
            .membership()
            .boot_record_of(id)
            .is_some_and(|boot_record| boot_record.nonce == self.hosts[other].nonce)
    }

    /// Whether a process still runs and is not stopping.
    pub(super) fn is_dependent_running(&self, by: usize, boot: u64) -> bool {
        let host = &self.hosts[by];
        host.boot == boot && host.process.as_ref().is_some_and(|process| !process.is_stopping)
    }

    /// The processes that rely on data missing from the copy of a machine's disk.
    pub(super) fn dependents(&mut self, index: usize) -> Vec<(usize, u64)> {
        let Some(copy) = self.hosts[index].copy.take() else { return Vec::new() };
        let counts = |dependency: &&Dependency| self.is_dependent_running(dependency.by, dependency.boot);
        let dependencies: Vec<Dependency> = copy.dependencies.iter().filter(counts).copied().collect();
        let mut dependents = Vec::new();
        if !dependencies.is_empty() {
            let mut disk = copy.disk.copy(&mut self.rng);
            // A copy that cannot be opened is refused anyway.
            if let Ok(meta) = disk.open() {
                let ring = SavedRing::parse(&meta).unwrap_or_default();
                let lacks = |dependency: &&Dependency| match dependency.on {
                    Reliance::Write(dot) => self.lacks(&mut disk, dot),
                    Reliance::Vote(vote) => !ring.has_voted(vote.version, vote.ballot),
                };
                dependents.extend(
                    dependencies.iter().filter(lacks).map(|dependency| (dependency.by, dependency.boot)),
                );
            }
            dependents.sort_unstable();
            dependents.dedup();
        }
        self.hosts[index].copy = Some(copy);
        dependents
    }

    fn lacks(&self, disk: &mut Disk, dot: Dot) -> bool {
        let Some(key) = self.dots.key_of(dot) else { return false };
        let record = disk.holds_durably(key);
        record.is_none_or(|record| !record.context().covers(dot))
    }
}
