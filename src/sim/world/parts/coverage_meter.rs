//! Fills in a run's [coverage matrix](crate::coverage), and notes its [rare branches](crate::probes). It does not influence the run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use starling_core::id::NodeId;
use starling_core::ring::slot::Slot;
use starling_core::time::{Moment, WallTime};
use starling_core::wire::client::{KeyRequest, NodeRequest, RangeRequest, Request};
use starling_core::wire::gc::GcMessage;
use starling_core::wire::peer::PeerMessage;
use starling_protocol::input::Input;
use starling_protocol::slots::table::RecoveryStage;

use crate::coverage::{Cell, FRAGILE_STATES, FragileState, OperationKind, is_meaningful};
use crate::world::cluster::Cluster;

/// A replica or an attempt must be this far behind to count as stale or late, and a request this close to an
/// expiry time to meet it.
const MARGIN: Duration = Duration::from_millis(200);

/// A round counts as failed if a replica gets no commit for this long.
const ROUND_MAX: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct CoverageMeter {
    pub(crate) reached: BTreeSet<Cell>,
    pub(crate) probes: BTreeSet<&'static str>,
    keys: BTreeMap<Bytes, KeyFacts>,
    /// The latest key of each kind of operation. Listings and watches are counted as meeting these.
    latest: BTreeMap<OperationKind, Bytes>,
    /// When each host got a proposal for a slot that it has not seen committed.
    rounds: BTreeMap<(Slot, usize), Moment>,
}

#[derive(Default)]
struct KeyFacts {
    /// The nodes that have been replicas of the key.
    replicas: BTreeSet<NodeId>,
    /// The start of the newest write.
    newest: WallTime,
    expires: Option<WallTime>,
}

/// The keys that a request names.
pub(crate) fn keys_of(request: &Request) -> Vec<Bytes> {
    match request {
        Request::Key(KeyRequest::Read(read)) => vec![read.key.clone()],
        Request::Node(NodeRequest::DirectRead(read)) => {
            read.keys.iter().map(|asked| asked.key.clone()).collect()
        }
        Request::Key(KeyRequest::Write(write)) => vec![write.key.clone()],
        Request::Range(RangeRequest::Insert(insert)) => {
            insert.entries.iter().map(|entry| entry.0.clone()).collect()
        }
        _ => Vec::new(),
    }
}

impl CoverageMeter {
    /// Called before a host's node handles an input.
    pub(crate) fn observe(&mut self, cluster: &Cluster, host: usize, input: &Input) {
        self.probes.extend(crate::probes::of(input));
        match input {
            _ if !cluster.in_safety_phase => {}
            Input::Client { request, .. } => self.on_request(cluster, host, request),
            Input::Peer { message: PeerMessage::Forward { ask, .. }, .. } => {
                self.on_request(cluster, host, &ask.clone().into());
            }
            Input::Peer { message: PeerMessage::Gc(GcMessage::Propose { slot, .. }), .. } => {
                self.rounds.insert((*slot, host), cluster.now());
            }
            Input::Peer { message: PeerMessage::Gc(GcMessage::Commit { slot, .. }), .. } => {
                self.rounds.remove(&(*slot, host));
            }
            _ => {}
        }
    }

    fn on_request(&mut self, cluster: &Cluster, host: usize, request: &Request) {
        let Some(kind) = OperationKind::of(request) else { return };
        let mut keys = keys_of(request);
        match keys.last() {
            Some(key) => drop(self.latest.insert(kind, key.clone())),
            None => keys.extend(self.latest.values().cloned()),
        }
        for key in keys {
            for cell in FRAGILE_STATES.map(|(state, _)| (kind, state)) {
                let is_new = is_meaningful(cell) && !self.reached.contains(&cell);
                if is_new && self.is_in(cell.1, cluster, host, &key, request) == Some(true) {
                    self.reached.insert(cell);
                }
            }
            let view = cluster.hosts[host].node().and_then(|node| node.ring_view());
            let replicas = view.map_or(&[][..], |view| view.holders(Slot::of_key(&key)));
            let facts = self.keys.entry(key).or_default();
            facts.replicas.extend(replicas);
            if let Request::Key(KeyRequest::Write(write)) = request {
                facts.newest = facts.newest.max(write.operation.started);
                facts.expires = write.expires().or(facts.expires);
            }
        }
    }

    fn is_in(
        &self,
        state: FragileState,
        cluster: &Cluster,
        host: usize,
        key: &Bytes,
        request: &Request,
    ) -> Option<bool> {
        let (hosts, observer, now) = (&cluster.hosts, &cluster.checkers.observer, cluster.now());
        let (view, slot, facts) = (hosts[host].node()?.ring_view()?, Slot::of_key(key), self.keys.get(key)?);
        let replicas = view.slot(slot).read_set().iter().filter_map(|node| hosts.index_of(*node));
        let mut running = replicas.filter_map(|host| Some((host, hosts[host].node()?)));
        Some(match state {
            FragileState::Joint => {
                view.is_joint() && view.next_replicas(slot) != view.ring().replicas_of(slot)
            }
            FragileState::Handover => {
                let former = facts.replicas.iter().filter(|node| !view.is_holder(**node, slot));
                former
                    .filter_map(|node| hosts.index_of(*node))
                    .any(|host| observer.stored(host, key).is_some())
            }
            FragileState::Rebuild => {
                running.any(|(_, node)| node.slots().state(slot).stage == RecoveryStage::Rebuilding)
            }
            FragileState::Stale => running.clone().any(|(ahead, _)| {
                let Some((context, since)) = observer.stored(ahead, key) else { return false };
                let lacks = |host| observer.stored(host, key).is_none_or(|(own, _)| !own.dominates(context));
                since + MARGIN < now && running.clone().any(|(host, _)| lacks(host))
            }),
            FragileState::Corrupt => {
                running.any(|(host, _)| hosts[host].disk.is_rotten() && observer.is_corrupt(host, key))
            }
            FragileState::GcRound => running
                .any(|(host, _)| self.rounds.get(&(slot, host)).is_some_and(|at| now < *at + ROUND_MAX)),
            FragileState::Expiry => {
                u128::from(facts.expires?.0.abs_diff(hosts[host].client_time(now).0)) <= MARGIN.as_millis()
            }
            FragileState::LateAttempt => {
                matches!(request, Request::Key(KeyRequest::Write(write)) if write.operation.started.plus(MARGIN) < facts.newest)
            }
        })
    }
}
