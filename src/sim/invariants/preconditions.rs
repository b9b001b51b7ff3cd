//! Invariant 36: a node acts only once it has the replies that the action needs, and serves no request that it must
//! refuse.
//!
//! A missing reply harms a client only if the silent node happens to know better. This checker needs no such luck: it
//! compares each output of one process with the messages that the process has received.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::{Change, OperationId, PutKind, RecordHash, Step};
use starling_core::id::{GcEpoch, NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::ring::view::SlotDigest;
use starling_core::time::{Moment, Now, WallTime};
use starling_core::wire::client::{
    Answer, KeyRequest, Level, NodeRequest, Outcome, RangeRequest, ReadAnswer, ReadMode, Request, Written,
};
use starling_core::wire::gc::GcMessage::{Agreed, Commit, Propose};
use starling_core::wire::gossip::Body;
use starling_core::wire::keys::KeysMessage;
use starling_core::wire::peer::PeerMessage::{self, *};
use starling_core::wire::peer::Purpose;
use starling_core::wire::transaction::Stepped;
use starling_protocol::input::Input;
use starling_protocol::node::Node;
use starling_protocol::slots::table::SlotStatus::{Closed, Readable};
use starling_storage::op::{DiskRequest, MetaKey};

use crate::host::Host;
use crate::trace::key_of_request;

/// A description of the violation, if there is one.
pub(super) type Unmet = Option<&'static str>;

/// Far more than skew and delays can explain.
const TIME_AHEAD_MAX: Duration = Duration::from_secs(5);

/// The kind of request that another node has served for this one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Service {
    /// It has returned its record, for a read or a promise.
    Read,
    /// It has acknowledged a record, or voted for one.
    Stored,
    /// It has acknowledged a record, but its node time is far ahead of this node's and the writer's.
    StoredLater,
    Hinted,
}

type Sends = BTreeMap<Service, (Moment, SlotDigest)>;

/// The messages that one process has sent and received.
#[derive(Default)]
pub(crate) struct Preconditions {
    /// The key of each request to other nodes, and when and under which digest it was last sent for each service.
    sent: BTreeMap<RequestId, (Bytes, Sends)>,
    /// For each key, the latest of those requests that each node has served under each digest.
    served: BTreeMap<Bytes, BTreeMap<(NodeId, u64, Service), Moment>>,
    /// The hashes of the registers' states that this node has sent.
    proposed: BTreeSet<RecordHash>,
    /// When a request for each key was last forwarded.
    forwarded: BTreeMap<Bytes, Moment>,
    /// When each write arrived, if it must read a majority and has yet to be applied.
    must_read: BTreeMap<OperationId, Option<Moment>>,
    /// For each key, the latest estimate of node time that a write has carried, counted back to the start of the run.
    estimates: BTreeMap<Bytes, WallTime>,
    /// When the latest page of keys arrived from each node.
    pages: BTreeMap<NodeId, Moment>,
    /// The rings, levels and nodes of the listings that have been checked, since a check looks at every slot.
    listing_quorums: BTreeSet<(u64, usize, Vec<NodeId>)>,
    agreed: BTreeSet<(Slot, GcEpoch, NodeId)>,
    /// The members that have replied to the boot claim, or that the operator has declared lost.
    confirmed: BTreeSet<NodeId>,
    /// The highest node time that each member has reported, and that this node has scanned for garbage at.
    times: BTreeMap<NodeId, Option<WallTime>>,
    /// The node time when the current input arrived. The input may then move it in either direction.
    time_of_input: WallTime,
    /// The slot that the current input is about, if the node must refuse it.
    refused: Option<Slot>,
    /// The forwarded request in the current input.
    served_forward: Option<KeyRequest>,
}

impl Preconditions {
    /// Called before the node handles an input. `replied` is the request that the input is a reply to.
    pub(crate) fn input(
        &mut self,
        node: &Node,
        (now, clocks): (Moment, Now),
        input: &Input,
        replied: Option<RequestId>,
    ) {
        self.time_of_input = node.membership().time(clocks).now;
        self.refused = slot_to_refuse(node, input);
        self.served_forward = if let Input::Peer { message: Forward { ask, .. }, .. } = input {
            Some(ask.clone())
        } else {
            None
        };
        match input {
            Input::Client { request: Request::Key(KeyRequest::Write(write)), .. }
            | Input::Peer { message: Forward { ask: KeyRequest::Write(write), .. }, .. } => {
                if let Some(sent) = write.sent {
                    let at_start = self.estimates.entry(write.key.clone()).or_default();
                    *at_start = sent.minus(now.since(Moment::default())).max(*at_start);
                }
                let must_read = write.attempt > 1 && !write.mutation.is_increment();
                self.must_read.entry(write.operation).or_insert(Some(now)).take_if(|_| !must_read);
            }
            Input::Client { request: Request::Node(NodeRequest::Ring(request)), .. } => {
                self.confirmed.extend(request.edits.iter().filter_map(|edit| edit.given_up()));
            }
            &Input::Peer { from, message: Gc(Agreed { slot, epoch, .. }) } => {
                self.agreed.insert((slot, epoch, from));
            }
            Input::Peer { from, message: Keys(KeysMessage::Page { .. }) } => {
                _ = self.pages.insert(*from, now)
            }
            Input::Peer { from, message: Gossip(gossip) } => {
                self.confirmed.extend(matches!(gossip.body, Body::Known { .. }).then_some(*from));
                self.note_time(*from, gossip.time);
            }
            Input::Peer { from, message } if !matches!(message, Refused { .. }) => {
                let Some((key, sent)) = replied.and_then(|id| self.sent.get(&id)) else { return };
                let estimate =
                    self.estimates.get(key).map(|at_start| at_start.plus(now.since(Moment::default())));
                let latest = self.time_of_input.max(estimate.unwrap_or_default()).plus(TIME_AHEAD_MAX);
                let is_later = matches!(message, Stored { time: Some(time), .. } if *time > latest);
                let services: &[Service] = match message {
                    Stored { .. } => &[Service::Stored],
                    Hinted { .. } => &[Service::Hinted],
                    Fetched { record: Some(record), .. } if record.is_settled() => {
                        &[Service::Read, Service::Stored]
                    }
                    Equal(equal) if self.proposed.contains(&equal.hash) => &[Service::Read, Service::Stored],
                    _ => &[Service::Read],
                };
                for (service, (at, digest)) in sent.iter().filter(|(service, _)| services.contains(service)) {
                    let service = if is_later { Service::StoredLater } else { *service };
                    let served = self
                        .served
                        .entry(key.clone())
                        .or_default()
                        .entry((*from, digest.0, service))
                        .or_default();
                    *served = (*at).max(*served);
                }
            }
            _ => {}
        }
    }

    pub(crate) fn check_message(&mut self, host: &Host, now: Moment, message: &PeerMessage) -> Unmet {
        let node = host.node()?;
        match message {
            Replicate { request: RequestId(0), .. } => {}
            Fetch { request, key, digest, .. }
            | Replicate { request, key, digest, .. }
            | Hint { request, key, digest, .. } => {
                let service = match message {
                    Hint { .. } => Service::Hinted,
                    Replicate { record, .. } if !record.is_unsettled() => Service::Stored,
                    _ => Service::Read,
                };
                if let Replicate { record, .. } = message {
                    self.proposed.extend(record.is_settled().then(|| record.hash(key)));
                }
                self.sent
                    .entry(*request)
                    .or_insert_with(|| (key.clone(), BTreeMap::new()))
                    .1
                    .insert(service, (now, *digest));
            }
            Forward { ask, .. }
                if self.served_forward.as_ref().is_some_and(|served| !is_other_release(ask, served)) =>
            {
                return Some("forwards a forwarded request");
            }
            Forward { ask, .. } => _ = self.forwarded.insert(ask.key().clone(), now),
            Gc(Commit { slot, digest, epoch, removed, marks_before, .. }) => {
                let view = Some(node.ring_view()?.slot(*slot)).filter(|view| view.digest == *digest)?;
                let is_due = self.has_reached(node.id(), marks_before.plus(host.config.gc.rest));
                let is_agreed = |id: &NodeId| *id == node.id() || self.agreed.contains(&(*slot, *epoch, *id));
                if !view.read_set().iter().all(is_agreed) || !is_due && !removed.is_empty() {
                    return Some("commits a GC round too early, or without all replicas");
                }
            }
            _ => {}
        }
        None
    }

    /// Checks the response to a request that arrived at `since`.
    pub(crate) fn check_answer(
        &mut self,
        node: &Node,
        since: Moment,
        ask: &Request,
        answer: &Answer,
    ) -> Unmet {
        if let (Request::Range(RangeRequest::ListKeys(ask)), Answer::Keys(_)) = (ask, answer) {
            let recent = self.pages.iter().filter(|(_, at)| **at >= since).map(|(id, _)| *id);
            let (nodes, view) = (Vec::from_iter(recent.chain([node.id()])), node.ring_view()?);
            if !self.listing_quorums.insert((view.digest().0, ask.r.of(usize::MAX), nodes.clone())) {
                return None;
            }
            let is_short = Slot::all().any(|slot| {
                let replicas = view.ring().replicas_of(slot);
                count(&nodes, replicas) < ask.r.of(replicas.len())
            });
            return is_short.then_some("lists keys without a quorum of every slot");
        }
        let key = key_of_request(ask).filter(|key| self.forwarded.get(*key) < Some(&since))?;
        let slot = node.ring_view()?.slot(Slot::of_key(key));
        let (old, new) = (slot.quorum_sets().next()?, slot.quorum_sets().last()?);
        // Only an acknowledgement counts for a write, not a reply to the read before it.
        let services: &[Service] = match (ask, answer) {
            (
                _,
                Answer::Written(Written { found: Some(_), .. })
                | Answer::ConditionFailed { .. }
                | Answer::Read(_)
                | Answer::Stepped(Stepped::Released { decision: None }),
            ) => &[Service::Read, Service::Stored, Service::StoredLater],
            (_, Answer::Stepped(Stepped::Refused | Stepped::Released { .. })) => {
                &[Service::Stored, Service::StoredLater]
            }
            // A coordinator that has lost time would let the value expire early.
            (Request::Key(KeyRequest::Write(write)), _)
                if write.expires().is_some() && write.mutation.as_replace().is_none() =>
            {
                &[Service::Stored]
            }
            _ => &[Service::Stored, Service::StoredLater],
        };
        let nodes = self.nodes_since(node, key, since, services);
        let has =
            |level: Level, set: &[NodeId], hints: usize| count(&nodes, set) + hints >= level.of(set.len());
        let is_allowed = match (ask, answer) {
            // A read below a majority uses only the old replicas.
            (Request::Key(KeyRequest::Read(read)), Answer::Read(answer)) if answer.available => {
                let has_both =
                    |r: Level| has(r, old, 0) && (has(r, new, 0) || 2 * r.of(old.len()) <= old.len());
                // After a ring change, a write-back or ballot that ends the read restarts, but needs only a majority.
                let mut served = self.served.get(key).into_iter().flatten();
                let has_restarted =
                    served.any(|((_, digest, _), at)| *digest != slot.digest.0 && *at >= since);
                has_both(read.r) || has_restarted && has_both(Level::Majority)
            }
            (
                _,
                Answer::ConditionFailed { is_final: true, .. }
                | Answer::Read(ReadAnswer { available: true, .. }),
            ) => has(Level::Majority, old, 0) && has(Level::Majority, new, 0),
            // Any evidence justifies refusing a lock, or calling a key busy: the client only tries again.
            (Request::Key(KeyRequest::Write(write)), Answer::Stepped(Stepped::Refused))
                if matches!(write.mutation.as_step(), Some(Step::Lock { .. })) =>
            {
                true
            }
            (_, Answer::Stepped(_)) => has(Level::Majority, old, 0) && has(Level::Majority, new, 0),
            (Request::Key(KeyRequest::Read(read)), Answer::Busy) => read.mode == ReadMode::Peek,
            // A coordinator answers the repetition of an increment from memory.
            (Request::Key(KeyRequest::Write(write)), _)
                if write.mutation.is_increment() && write.attempt > 1 =>
            {
                true
            }
            (Request::Key(KeyRequest::Write(write)), Answer::Written(answer))
                if answer.outcome == Outcome::Committed =>
            {
                let is_plain = !write.mutation.is_conditional();
                let w = if answer.found.is_some() { Level::Majority } else { write.w };
                // The client checks that it has asked for a sloppy quorum; see `History::note_quorum`.
                let holders = self.nodes_since(node, key, since, &[Service::Hinted]);
                let hints = holders.iter().filter(|id| write.sloppy && !slot.is_replica(**id)).count();
                [old, new].iter().all(|set| has(w, set, hints) && (is_plain || has(Level::Majority, set, 0)))
            }
            (_, Answer::Direct(Some(_))) => node.slots().status(slot.slot) == Readable && old == new,
            _ => true,
        };
        (!is_allowed).then_some("responds without a quorum under its current slot digest")
    }

    pub(crate) fn check_disk_request(&mut self, host: &Host, now: Moment, request: &DiskRequest) -> Unmet {
        let (node, own) = (host.node()?, host.node()?.id());
        if self.refused.is_some_and(|refused| request.slots().any(|slot| slot == refused)) {
            return Some("serves a request although the slot is not open, or has another digest");
        }
        match request {
            DiskRequest::ListDue(_) => {
                self.note_time(own, Some(host.client_time(now).max(self.time_of_input)))
            }
            DiskRequest::Update { slot, key, change: Change::Put(put) } => {
                let mut sets = node.ring_view()?.slot(*slot).quorum_sets();
                if let PutKind::Map(edit) = &put.kind {
                    let set = sets.next()?;
                    let late =
                        set.iter().filter(|id| **id != own && !self.has_reached(**id, edit.expired_by));
                    return (2 * late.count() >= set.len()).then_some("drops entries too early");
                }
                let since = self.must_read.get_mut(&put.operation)?.take()?;
                let nodes = self.nodes_since(node, key, since, &[Service::Read]);
                if sets.any(|set| 2 * count(&nodes, set) <= set.len()) {
                    return Some("applies a write before reading a majority");
                }
            }
            DiskRequest::Meta { entries } if matches!(entries[..], [(MetaKey::OwnBootRecord, _)]) => {
                let ring = node.ring()?;
                let mut silent = ring.members().ids().filter(|id| *id != own && !self.confirmed.contains(id));
                // The margin allows for drift.
                let is_early = now.since(host.started_at) < host.config.membership.silence_max * 9 / 10
                    && silent.any(|id| !node.membership().is_gone(id) && !ring.given_up().contains(&id));
                return is_early.then_some("trusts its data directory without waiting for a live member");
            }
            _ => {}
        }
        None
    }

    fn note_time(&mut self, node: NodeId, time: Option<WallTime>) {
        self.times.entry(node).and_modify(|known| *known = time.max(*known)).or_insert(time);
    }

    fn has_reached(&self, node: NodeId, time: WallTime) -> bool {
        self.times.get(&node).copied().flatten().unwrap_or_default() >= time
    }

    /// This node, and those that have served a request that it sent after `since` under the key's current digest.
    fn nodes_since(&self, node: &Node, key: &Bytes, since: Moment, services: &[Service]) -> Vec<NodeId> {
        let current = node.ring_view().map(|view| view.slot(Slot::of_key(key)).digest.0);
        let served = self.served.get(key).into_iter().flatten();
        let recent = served.filter(|((_, digest, service), at)| {
            Some(*digest) == current && services.contains(service) && **at >= since
        });
        recent.map(|((id, ..), _)| *id).chain([node.id()]).collect()
    }
}

fn count(nodes: &[NodeId], set: &[NodeId]) -> usize {
    set.iter().filter(|id| nodes.contains(id)).count()
}

fn slot_to_refuse(node: &Node, input: &Input) -> Option<Slot> {
    let (Input::Peer { message, .. }, Some(view)) = (input, node.ring_view()) else { return None };
    let status = |key: &Bytes| node.slots().status(Slot::of_key(key));
    let (slot, digest, is_open) = match message {
        Fetch { key, digest, .. } | Replicate { key, digest, purpose: Purpose::FastAccept { .. }, .. } => {
            (Slot::of_key(key), digest, status(key) == Readable)
        }
        Replicate { key, digest, .. } => (Slot::of_key(key), digest, status(key) != Closed),
        Hint { key, digest, .. } => (Slot::of_key(key), digest, true),
        Gc(Propose { slot, digest, .. }) => {
            (*slot, digest, node.slots().status(*slot) == Readable && !view.is_changing())
        }
        _ => return None,
    };
    (!is_open || view.slot(slot).digest != *digest).then_some(slot)
}

/// Whether `ask` is a release of the node's own settler, which any input can set off.
fn is_other_release(ask: &KeyRequest, served: &KeyRequest) -> bool {
    let served = served.as_write().map(|write| write.operation);
    ask.as_write().is_some_and(|write| write.mutation.is_release() && Some(write.operation) != served)
}
