//! Pairs each output of a process with the request that it answers, for the checkers that examine outputs.

use std::borrow::Cow;
use std::collections::BTreeMap;

use starling_check::invariants::{Invariant, Violation};
use starling_core::id::RequestId;
use starling_core::ring::view::{RingView, SlotDigest};
use starling_core::time::{Moment, Now};
use starling_core::wire::client::{Answer, DirectRead, DirectReply, NodeRequest, Request};
use starling_core::wire::peer::PeerMessage::{self, *};
use starling_core::wire::{insert::InsertMessage, ring::RingMessage::*};
use starling_protocol::output::{Destination, Output};
use starling_protocol::{input::Input, node::Node};

use crate::disk::Disk;
use crate::host::Host;
use crate::hosts::Hosts;
use crate::invariants::decided_keys::DecidedKeys;
use crate::invariants::durable_results::is_early_result;
use crate::invariants::fast_ballots::{FastBallots, is_early_state};
use crate::invariants::first_fast_ballots::FirstFastBallots;
use crate::invariants::keyed_attempts::KeyedAttempts;
use crate::invariants::{durable_outputs::*, preconditions::Preconditions, replica_replies::ReplicaReplies};
use crate::observer::{Observer, Origin};
use crate::trace::{key_of, key_of_request};

/// Splits a direct read into one request and response for each key whose state the reply has.
fn split_vector(ask: &Request, answer: &Answer) -> Option<Vec<(Request, Answer)>> {
    let (Request::Node(NodeRequest::DirectRead(read)), Answer::Direct(Some(reply))) = (ask, answer) else {
        return None;
    };
    let held = read.keys.iter().zip(&reply.keys).filter(|(_, state)| state.is_ok());
    let parts = held.map(|(key, state)| {
        let reply = DirectReply { keys: vec![state.clone()], ..*reply };
        (Request::from(DirectRead { keys: vec![key.clone()], ..*read }), Answer::Direct(Some(reply)))
    });
    (read.keys.len() == reply.keys.len()).then(|| parts.collect())
}

/// The request of a client, whether it arrives directly or is forwarded.
fn client_request_in(input: &Input) -> Option<Cow<'_, Request>> {
    match input {
        Input::Client { request, .. } => Some(Cow::Borrowed(request)),
        Input::Peer { message: Forward { ask, .. }, .. } => Some(Cow::Owned(ask.clone().into())),
        _ => None,
    }
}

/// The state of these checkers for one process.
#[derive(Default)]
pub(crate) struct OutputChecks {
    /// The unanswered requests, and when they arrived.
    requests: BTreeMap<Origin, (Moment, Input)>,
    preconditions: Preconditions,
    replies: ReplicaReplies,
    fast_ballots: FastBallots,
    first_fast_ballots: FirstFastBallots,
    keyed_attempts: KeyedAttempts,
    decided_keys: DecidedKeys,
    /// Whether the current input is the response of another coordinator, which this node only passes on.
    is_relaying: bool,
    /// The node's digest of the ring before the current input.
    digest: Option<SlotDigest>,
}

impl OutputChecks {
    /// Called before the node handles an input.
    pub(crate) fn input(
        &mut self,
        (node, disk): (&Node, &Disk),
        (now, clocks): (Moment, Now),
        input: &Input,
    ) {
        let (origin, replied) = match input {
            Input::Client { session, id, .. } => (Some(Origin::Client(*session, *id)), None),
            Input::Peer { from, message } => {
                (request_in(message).map(|id| Origin::Node(*from, id)), replies_to(message))
            }
            _ => (None, None),
        };
        if let Some(origin) = origin {
            self.requests.entry(origin).or_insert_with(|| (now, input.clone()));
        }
        self.preconditions.input(node, (now, clocks), input, replied);
        self.replies.input(node, disk, input);
        self.fast_ballots.input(input);
        self.first_fast_ballots.input(disk, input);
        self.keyed_attempts.input(node, clocks.monotonic, input);
        self.decided_keys.input(node.id(), now, input);
        self.is_relaying = matches!(input, Input::Peer { message: Forwarded { .. }, .. });
        self.digest = node.ring_view().map(RingView::digest);
    }

    /// Checks an output of the current input.
    pub(crate) fn check(
        &mut self,
        (host, hosts): (&Host, &Hosts),
        observer: &Observer,
        now: Moment,
        output: &Output,
    ) -> Option<Violation> {
        let (node, disk) = (host.node()?, &host.disk);
        let (mut is_early, mut key) = (is_early_start(node, disk, output), None);
        let (mut unmet, mut response, mut is_on_minority) = (None, None, false);
        match output {
            Output::Send { to, message } => {
                let to = if let Destination::Node { id, .. } = to { Some(*id) } else { None };
                let origin = to.zip(replies_to(message)).map(|(to, id)| Origin::Node(to, id));
                // Each duplicate of a forwarded read gets its own reply, so the first arrival is kept.
                let asked = origin.and_then(|origin| match message {
                    Forwarded { .. } => self.requests.get(&origin).cloned(),
                    _ => self.requests.remove(&origin),
                });
                if let Some((_, Input::Peer { message: request, .. })) = &asked {
                    is_early |= is_early_reply(disk, request, message);
                    key = key_of(request).cloned();
                }
                is_early |= is_early_message(node, disk, to, message) || is_early_state(disk, message);
                let request = asked.as_ref().map(|(_, request)| request);
                let wrong_reply =
                    to.and_then(|to| self.replies.check_message(node, disk, to, request, message));
                unmet = self
                    .preconditions
                    .check_message(host, now, message)
                    .or(wrong_reply)
                    .or(self.fast_ballots.check_message(message))
                    .or(to.and_then(|to| self.first_fast_ballots.check_message(to, message)));
                self.decided_keys.sent(message);
                response =
                    asked.zip(if let Forwarded { answer, .. } = message { Some(answer) } else { None });
            }
            Output::Respond { session, id, answer } => {
                response = self.requests.remove(&Origin::Client(*session, *id)).zip(Some(answer))
            }
            Output::Disk { ticket, request } => {
                self.first_fast_ballots.disk_requested(*ticket, request);
                unmet = self
                    .preconditions
                    .check_disk_request(host, now, request)
                    .or(self.replies.check_disk_request(request))
                    .or(self.fast_ballots.check_disk_request(request))
                    .or(self.keyed_attempts.check_disk_request(host, now, request));
            }
            Output::Notice(_) => {}
        }
        if let Some(((since, input), answer)) = response
            && let Some(ask) = client_request_in(&input)
        {
            let ask = &*ask;
            let parts = split_vector(ask, answer);
            let whole = parts.is_none().then_some((ask, answer));
            for (ask, answer) in parts.iter().flatten().map(|(ask, answer)| (ask, answer)).chain(whole) {
                key = key_of_request(ask).cloned();
                is_early |=
                    key.as_ref().is_some_and(|key| is_early_answer(node.id(), disk, observer, key, answer));
                unmet = self
                    .preconditions
                    .check_answer(node, since, ask, answer)
                    .or_else(|| ReplicaReplies::check_answer(node, disk, ask, answer));
                if is_early || unmet.is_some() {
                    break;
                }
            }
            is_on_minority = !self.is_relaying && is_early_result(node, hosts, observer, ask, answer);
            if let Input::Client { session, id, .. } = input {
                unmet =
                    unmet.or(self.decided_keys.check_answer(node, Origin::Client(session, id), ask, answer));
            }
        }
        // If the input has changed the ring, the output may date from before that.
        let has_same_ring = self.digest == node.ring_view().map(RingView::digest);
        let (invariant, what) = if is_early {
            (Invariant::DurableOutputs, "is ahead of its synced log")
        } else if let Some(what) = unmet.filter(|_| has_same_ring) {
            (Invariant::Preconditions, what)
        } else if is_on_minority && has_same_ring {
            (Invariant::DurableOutputs, "answers an atomic read before the result is durable on a majority")
        } else {
            return None;
        };
        let evidence = format!("{} {what}: {output:?}", host.config.name);
        Some(Violation { invariant, key, span: Some((now, now)), evidence })
    }
}

/// The id of a request that expects a reply.
fn request_in(message: &PeerMessage) -> Option<RequestId> {
    match message {
        Replicate { request, .. } => Some(*request).filter(|id| *id != RequestId::default()),
        Fetch { request, .. } | Hint { request, .. } | Forward { request, .. } => Some(*request),
        Insert(InsertMessage::Replicate { request, .. }) | Ring(Offer { request, .. }) => Some(*request),
        _ => None,
    }
}

fn replies_to(message: &PeerMessage) -> Option<RequestId> {
    match message {
        Stored { request, .. } | Fetched { request, .. } | Hinted { request, .. } => Some(*request),
        Refused { request, .. } | Forwarded { request, .. } => Some(*request),
        Equal(equal) => Some(equal.request),
        Insert(InsertMessage::Reply { request, .. }) | Ring(Compared { request, .. }) => Some(*request),
        _ => None,
    }
}
