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

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_core::causality::{Dot, VersionVector};
use starling_core::consensus::{Ballot, Response};
use starling_core::id::NodeId;
use starling_core::ring::version::RingVersion;
use starling_core::wire::client::{Answer, Outcome, Written};
use starling_core::wire::peer::PeerMessage;
use starling_core::wire::ring::RingMessage;
use starling_protocol::input::Input;
use starling_protocol::output::Output;
use starling_protocol::ring_change::SavedRing;

use crate::disk::Disk;
use crate::invariants::issued_dots::Dots;

/// Data on another node's disk that a process relies on.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Dependency {
    Write(Dot),
    /// A Paxos promise or acceptance.
    Vote(RingVersion, Ballot),
}

impl Dependency {
    /// Whether an open disk, whose saved ring is `ring`, is missing this data. Hints that were `delivered` from
    /// this disk do not count as missing.
    pub(crate) fn is_missing(
        self,
        disk: &mut Disk,
        ring: &SavedRing,
        delivered: &BTreeMap<Bytes, VersionVector>,
        dots: &Dots,
    ) -> bool {
        match self {
            Dependency::Write(dot) => dots.key_of(dot).is_some_and(|key| {
                disk.holds_durably(key).is_none_or(|record| !record.context().covers(dot))
                    && delivered.get(key).is_none_or(|hints| !hints.covers(dot))
            }),
            Dependency::Vote(version, ballot) => !ring.has_voted(version, ballot),
        }
    }
}

/// The part of a node's input that determines its new dependencies.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Cause {
    /// The response of the node that executed a forwarded request.
    Forwarded(NodeId),
    /// A member's vote on a ring version.
    Vote(NodeId, Dependency),
    Other,
}

impl Cause {
    pub(crate) fn of(input: &Input) -> Cause {
        let Input::Peer { from, message } = input else { return Cause::Other };
        match message {
            PeerMessage::Forwarded { .. } => Cause::Forwarded(*from),
            PeerMessage::Ring(RingMessage::Response {
                version,
                response: Response::Promised { ballot, .. } | Response::Accepted { ballot },
                ..
            }) => Cause::Vote(*from, Dependency::Vote(*version, *ballot)),
            _ => Cause::Other,
        }
    }

    /// The dependencies that a node gains by handling this input with these outputs, each with the node that
    /// has the data.
    pub(crate) fn dependencies(self, outputs: &[Output]) -> Vec<(NodeId, Dependency)> {
        let has_confirmed =
            |node: &&NodeId| !matches!(self, Cause::Forwarded(executor) if executor != **node);
        let mut dependencies = Vec::new();
        for written in outputs.iter().filter_map(committed) {
            let Some(dot) = written.dot else { continue };
            let nodes = written.acks.iter().chain(&written.hinted).filter(has_confirmed);
            dependencies.extend(nodes.map(|node| (*node, Dependency::Write(dot))));
        }
        if let Cause::Vote(voter, vote) = self {
            dependencies.push((voter, vote));
        }
        dependencies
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
