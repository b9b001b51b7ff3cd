//! Routes peer messages and client requests to the components that handle them.

use std::time::Duration;

use starling_core::id::{NodeId, RequestId, SessionId};
use starling_core::time::Now;
use starling_core::wire::changes::HistoryMessage;
use starling_core::wire::client::{Answer, Code, KeyRequest, NodeRequest, Problem, RangeRequest, Request};
use starling_core::wire::digest_read::{Equal, FetchUnlessEqual};
use starling_core::wire::gossip::Body;
use starling_core::wire::insert::InsertMessage;
use starling_core::wire::keys::KeysMessage;
use starling_core::wire::peer::{PeerMessage, PeerRefusal};

use super::{Node, RunState};
use crate::disk_tracker::{EqualReply, PendingReplicate, Reply};
use crate::output::{Destination, Output};
use crate::repair::hints::replay;
use crate::repair::hints::store::is_replay;
use crate::replication::coordinator::Coordinator;
use crate::replication::env::{Origin, ReplicationEnv};
use crate::replication::operation::Event;
use crate::replication::ranges::{insert, key_pages, watch};
use crate::replication::reads::direct_read;
use crate::replication::replica;

impl Node {
    pub(super) fn on_peer(&mut self, now: Now, from: NodeId, message: PeerMessage, out: &mut Vec<Output>) {
        // Nothing may be sent, not even a reply, until the new incarnation is durable.
        if matches!(self.run_state, RunState::Starting | RunState::Stopped) || from == self.id() {
            return;
        }
        self.membership.on_message(now, from);
        if let Some(progress) = message.progress() {
            self.with_membership(now, out, |membership, effects| {
                membership.on_progress(now, from, progress, effects);
            });
        }
        match message {
            PeerMessage::Hello(_)
            | PeerMessage::RunHistory(_)
            | PeerMessage::SlowDisk
            | PeerMessage::Link(_) => {}
            PeerMessage::Gossip(gossip) => {
                let is_ping = matches!(gossip.body, Body::Ping { .. });
                let ping_sent = self.with_membership(now, out, |membership, effects| {
                    membership.handle(now, from, gossip, effects)
                });
                if let Some(sent) = ping_sent {
                    self.reads.latencies.record(from, sent, now.monotonic);
                }
                if is_ping {
                    self.notify_removed_node(from, out);
                }
            }
            PeerMessage::Replicate { request, digest, epoch, actor, key, record, purpose } => {
                self.counts.replicated += 1;
                self.antientropy.budget_mut().on_requests(now.monotonic, 1);
                self.serve(now, (from, request), out, |_, env| {
                    let pending = PendingReplicate { from, request, actor, key, purpose, record };
                    replica::on_replicate(pending, digest, epoch, env);
                })
            }
            PeerMessage::Fetch { request, digest, key, known, wants_time, attempt } => {
                self.counts.fetched += 1;
                self.antientropy.budget_mut().on_requests(now.monotonic, 1);
                self.serve(now, (from, request), out, |_, env| match known {
                    Some(known) => replica::on_digest_read(
                        from,
                        FetchUnlessEqual { request, digest, key, known, wants_time },
                        env,
                    ),
                    None => replica::on_fetch(from, request, digest, &key, attempt, env),
                })
            }
            PeerMessage::Forward { request, deadline_ms, ask: operation } => {
                let time_left = self.pause_detector.time_left(now.monotonic, deadline_ms);
                if self.run_state != RunState::Running
                    && self.coordinator.was_forwarded_before(from, request, &operation)
                {
                    // This `Forward` is a duplicate, and its first copy has already started the operation. A
                    // refusal would wrongly tell the sender that nothing was applied.
                    return;
                }
                self.serve(now, (from, request), out, |coordinator, env| {
                    coordinator.start_on_key(Origin::Peer { node: from, request }, operation, time_left, env);
                })
            }
            // A replica answers a replayed hint with `Fetched` if the key has become a register on that
            // replica. A register never accepts plain values, so the hint counts as delivered.
            PeerMessage::Fetched { request, .. } if is_replay(request) => {
                self.on_replay_stored(now, from, request, out);
            }
            PeerMessage::Stored { request, .. } if is_replay(request) => {
                self.on_replay_stored(now, from, request, out);
            }
            PeerMessage::Stored { request, entry, time, .. } => {
                self.notify_operation(now, request, Event::Stored { from, entry, time }, out);
            }
            PeerMessage::Fetched { request, raised, committed, record, time, .. } => {
                let reply = Reply { record, raised, committed, time };
                self.notify_operation(now, request, Event::Fetched { from, reply }, out);
            }
            PeerMessage::Equal(Equal { request, hash, raised, committed, time, .. }) => {
                let reply = EqualReply { hash, raised, committed, time };
                self.notify_operation(now, request, Event::Equal { from, reply }, out);
            }
            PeerMessage::Refused { request, reason } => self.on_refused(now, from, request, reason, out),
            PeerMessage::Forwarded { request, answer, .. } => {
                self.notify_operation(now, request, Event::Forwarded { from, answer }, out);
            }
            PeerMessage::Hint { .. }
            | PeerMessage::Hinted { .. }
            | PeerMessage::AskHints { .. }
            | PeerMessage::NoHints { .. } => self.on_hint_message(now, from, message, out),
            PeerMessage::AntiEntropy(message) => self.on_antientropy_message(now, from, message, out),
            PeerMessage::Ring(message) => self.on_ring_message(now, from, message, out),
            PeerMessage::Insert(message) => self.on_insert_message(now, from, message, out),
            PeerMessage::Keys(message) => self.on_keys_message(now, from, message, out),
            PeerMessage::History(HistoryMessage::Ask { request, directory, query }) => {
                if let Some((_, mut env)) = self.replication_if_running(now, out) {
                    watch::read_history(from, request, directory, query, &mut env);
                }
            }
            PeerMessage::History(HistoryMessage::Reply { request, directory, reply }) => {
                self.notify_operation(now, request, Event::History { from, directory, reply }, out);
            }
            PeerMessage::Gc(message) => self.on_gc_message(now, from, message, out),
        }
    }

    fn on_insert_message(&mut self, now: Now, from: NodeId, message: InsertMessage, out: &mut Vec<Output>) {
        match message {
            InsertMessage::Probe { request, keys } => self.serve(now, (from, request), out, |_, env| {
                insert::replica::on_probe(from, request, keys, env)
            }),
            InsertMessage::Replicate { request, actor, records } => {
                self.counts.replicated += records.len() as u64;
                self.antientropy.budget_mut().on_requests(now.monotonic, records.len() as u64);
                self.serve(now, (from, request), out, |_, env| {
                    insert::replica::on_replicate(from, request, actor, records, env)
                })
            }
            InsertMessage::Reply { request, reply, .. } => {
                self.notify_operation(now, request, Event::Insert { from, reply }, out);
            }
        }
    }

    fn on_keys_message(&mut self, now: Now, from: NodeId, message: KeysMessage, out: &mut Vec<Output>) {
        match message {
            KeysMessage::Ask { request, digest, range, keys_max } => {
                self.serve(now, (from, request), out, |_, env| {
                    if let Err(reason) = key_pages::read(from, request, digest, range, keys_max, env) {
                        env.node.refuse(from, request, reason);
                    }
                })
            }
            KeysMessage::Page { request, page, .. } => {
                self.notify_operation(now, request, Event::KeysListed { from, page }, out);
            }
        }
    }

    fn on_refused(
        &mut self,
        now: Now,
        from: NodeId,
        request: RequestId,
        reason: PeerRefusal,
        out: &mut Vec<Output>,
    ) {
        if let PeerRefusal::OtherRing(entries) = &reason {
            self.with_membership(now, out, |membership, effects| {
                membership.merge_entries(now, entries.clone(), effects);
            });
        }
        match reason {
            // The replica already had the hinted record and has since garbage-collected it.
            PeerRefusal::Collected if is_replay(request) => self.on_replay_stored(now, from, request, out),
            reason => self.notify_operation(now, request, Event::Refused { from, reason }, out),
        }
    }

    fn on_replay_stored(&mut self, now: Now, from: NodeId, request: RequestId, out: &mut Vec<Output>) {
        if let Some((_, mut env)) = self.hinted_handoff(now, out) {
            replay::on_delivered(from, request, &mut env);
        }
    }

    pub(super) fn on_client(
        &mut self,
        now: Now,
        session: SessionId,
        id: u64,
        time_left: Duration,
        request: Request,
        out: &mut Vec<Output>,
    ) {
        let client = (session, id);
        let answer = match request {
            Request::Key(request) => {
                match request {
                    KeyRequest::Write(_) => self.counts.writes += 1,
                    KeyRequest::Read(_) | KeyRequest::Explain { .. } => self.counts.reads += 1,
                }
                return self.coordinate(now, client, out, |coordinator, origin, env| {
                    coordinator.start_on_key(origin, request, time_left, env);
                });
            }
            Request::Range(request) => {
                match &request {
                    RangeRequest::Insert(insert) => self.counts.writes += insert.entries.len() as u64,
                    RangeRequest::ListKeys(_) | RangeRequest::ListAvailable(_) => self.counts.reads += 1,
                    RangeRequest::PollChanges(_) | RangeRequest::PollDecisions(_) => {}
                }
                return self.coordinate(now, client, out, |coordinator, origin, env| {
                    coordinator.start_on_range(origin, request, time_left, env);
                });
            }
            Request::Node(NodeRequest::Topology) => Answer::Topology(self.topology(now)),
            Request::Node(NodeRequest::Status) => Answer::Status(self.status(now)),
            Request::Node(NodeRequest::Ring(request)) => self.answer_ring_request(now, request, out),
            Request::Node(NodeRequest::ReadLocal(read)) => {
                return self.coordinate(now, client, out, |coordinator, origin, env| {
                    coordinator.start_local_read(origin, &read.key, time_left, env);
                });
            }
            Request::Node(NodeRequest::Hold(hold)) => {
                return self.coordinate(now, client, out, |_, origin, env| {
                    env.writes.holds.place(hold, env.node.now.monotonic);
                    env.answer(origin, Answer::Held);
                });
            }
            Request::Node(NodeRequest::DirectRead(read)) => {
                let keys = read.keys.iter().filter(|asked| asked.skipped.is_none()).count() as u64;
                self.counts.direct_reads += keys;
                self.counts.reads += if read.wants_values { keys } else { 0 };
                match self.replication_if_running(now, out) {
                    Some((_, mut env)) => return direct_read::on_request(session, id, read, &mut env),
                    None => Answer::Direct(None),
                }
            }
            // A server answers these itself, but a simulated node has none.
            Request::Server(_) => Answer::Refused(Problem::new(
                Code::BadRequest,
                "this node does not support administrative requests",
            )),
        };
        out.push(Output::Respond { session, id, answer });
    }

    /// Hands a client's request to the coordinator, or refuses it if the node is not serving.
    fn coordinate(
        &mut self,
        now: Now,
        (session, id): (SessionId, u64),
        out: &mut Vec<Output>,
        start: impl FnOnce(&mut Coordinator, Origin, &mut ReplicationEnv<'_>),
    ) {
        if let Some((coordinator, mut env)) = self.replication_if_running(now, out) {
            return start(coordinator, Origin::Client { session, id }, &mut env);
        }
        let answer = Answer::Refused(Problem::new(Code::NotReady, self.why_not_serving()));
        out.push(Output::Respond { session, id, answer });
    }

    /// Passes an event to the operation that this node coordinates under the id `request`.
    pub(super) fn notify_operation(
        &mut self,
        now: Now,
        request: RequestId,
        event: Event,
        out: &mut Vec<Output>,
    ) {
        if let Some((coordinator, mut env)) = self.replication(now, out) {
            coordinator.handle(request, event, &mut env);
        }
    }

    /// Handles a peer's request, or refuses it if the node is not serving.
    fn serve(
        &mut self,
        now: Now,
        (from, request): (NodeId, RequestId),
        out: &mut Vec<Output>,
        handle: impl FnOnce(&mut Coordinator, &mut ReplicationEnv<'_>),
    ) {
        match self.replication_if_running(now, out) {
            Some((coordinator, mut env)) => handle(coordinator, &mut env),
            None => self.refuse(from, request, out),
        }
    }

    /// Refuses a peer's request with `NotReady`: the node is stopping, has no ring yet, or is not yet allowed
    /// to hold hints.
    pub(super) fn refuse(&self, to: NodeId, request: RequestId, out: &mut Vec<Output>) {
        let message = PeerMessage::Refused { request, reason: PeerRefusal::NotReady };
        self.send(to, message, out);
    }

    pub(super) fn send(&self, to: NodeId, message: PeerMessage, out: &mut Vec<Output>) {
        let to = Destination::Node { id: to, address: self.membership.address(to) };
        out.push(Output::Send { to, message });
    }
}
