//! Follows the reads that a node coordinates: the replies that each of them received, and whether the answer
//! follows from them.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::ContextSecret;
use crate::protocol::causality::Record;
use crate::protocol::id::{NodeId, ReapEpoch, RequestId, SessionId};
use crate::protocol::storage::op::Ticket;
use crate::protocol::time::Moment;
use crate::protocol::wire::client::{Answer, ReadAnswer, Request};
use crate::protocol::wire::digest_read::Equal;
use crate::sim::invariants::read_replies::Replies;

/// The origin of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::sim) enum Origin {
    /// A client.
    Client(SessionId, u64),
    /// A node that forwarded the read.
    Node(NodeId, RequestId),
}

/// The reads that one node coordinates.
///
/// Messages are assigned to a read by the input that causes them: a node begins a read while it handles one input,
/// with a request to its own disk or to other owners. In the first case its request number shows when the disk's reply
/// makes it ask other owners. If it asks them at another time, and several reads match, none of them is checked.
#[derive(Default)]
pub(super) struct Reads {
    own: Option<NodeId>,
    active: Vec<ActiveRead>,
    /// The read that the current input begins, if it begins one.
    beginning: Option<ActiveRead>,
    /// The ticket of the own read that the current input replies to.
    replied: Option<Ticket>,
    /// Whether the current input can make a read ask more owners. Requests to owners at any other time belong to
    /// something else.
    may_ask_more: bool,
    /// Whether the current input can restart reads because the slot has another digest. Which request belongs to
    /// which read is not visible then.
    may_begin_anew: bool,
    numbers: BTreeSet<RequestId>,
}

#[derive(Clone, Debug)]
struct ActiveRead {
    origin: Origin,
    key: Bytes,
    since: Moment,
    ticket: Option<Ticket>,
    request: Option<RequestId>,
    /// The first record that the own disk has replied with.
    own_record: Option<Record>,
    /// Whether it may have asked owners under an unknown request number, so that it cannot be checked.
    is_unclear: bool,
    replies: Replies,
}

impl Reads {
    pub(super) fn of(own: NodeId) -> Reads {
        Reads { own: Some(own), ..Reads::default() }
    }

    /// The node handles a new input.
    pub(super) fn begin(&mut self, read: Option<(Origin, &Bytes, usize, Moment)>) {
        if let Some(begun) = self.beginning.take()
            && (begun.ticket.is_some() || begun.request.is_some())
        {
            self.active.push(begun);
        }
        self.replied = None;
        self.may_ask_more = false;
        self.may_begin_anew = false;
        self.beginning = read.map(|(origin, key, needed, since)| ActiveRead {
            origin,
            key: key.clone(),
            since,
            ticket: None,
            request: None,
            own_record: None,
            is_unclear: false,
            replies: Replies::new(needed),
        });
    }

    /// The current input can make reads ask more owners: a deadline, a refusal, or a lost record.
    pub(super) fn may_ask_more(&mut self) {
        self.may_ask_more = true;
    }

    /// After the current input the node may use another ring.
    pub(super) fn may_begin_anew(&mut self) {
        self.may_begin_anew = true;
    }

    fn begin_anew(&mut self, key: &Bytes) {
        if self.may_begin_anew {
            let these = self.active.iter_mut().filter(|active| active.key == *key);
            these.for_each(|active| active.is_unclear = true);
        }
    }

    pub(super) fn asked_by_client(
        &mut self,
        session: SessionId,
        id: u64,
        request: &Request,
        owners: usize,
        now: Moment,
    ) {
        if let Request::Read(read) = request {
            self.begin(Some((Origin::Client(session, id), &read.key, read.r.of(owners), now)));
        }
    }

    pub(super) fn asked_by_node(
        &mut self,
        node: NodeId,
        request: RequestId,
        ask: &Request,
        owners: usize,
        now: Moment,
    ) {
        if let Request::Read(read) = ask {
            self.begin(Some((Origin::Node(node, request), &read.key, read.r.of(owners), now)));
        }
    }

    /// The node asks its own disk.
    pub(super) fn reads_own(&mut self, ticket: Ticket, key: &Bytes) {
        self.begin_anew(key);
        if let Some(begun) = self.beginning.as_mut().filter(|begun| begun.key == *key) {
            begun.ticket = Some(ticket);
        } else {
            // A read whose own reply was from before a round of reaping asks again.
            let these = self.active.iter_mut().filter(|active| active.key == *key);
            these.for_each(|active| active.is_unclear = true);
        }
    }

    /// The node asks another owner.
    pub(super) fn fetches(&mut self, request: RequestId, key: &Bytes) {
        self.begin_anew(key);
        let is_new = self.numbers.insert(request);
        if let Some(begun) = &mut self.beginning {
            begun.request = Some(request);
        } else if let Some(ticket) = self.replied
            && let Some(active) = self.active.iter_mut().find(|active| active.ticket == Some(ticket))
        {
            active.request.get_or_insert(request);
        } else if is_new && self.may_ask_more {
            let mut nameless: Vec<&mut ActiveRead> =
                self.active.iter_mut().filter(|w| w.key == *key && w.request.is_none()).collect();
            if let [only] = &mut nameless[..] {
                only.request = Some(request);
            } else {
                nameless.into_iter().for_each(|active| active.is_unclear = true);
            }
        }
    }

    /// The node's own disk replied.
    pub(super) fn own_read(&mut self, ticket: Ticket, record: Option<&Record>) {
        let Some(own) = self.own else { return };
        self.replied = Some(ticket);
        if let Some(active) = self.active.iter_mut().find(|active| active.ticket == Some(ticket)) {
            active.is_unclear |= record.is_some_and(|record| record.format() > 1);
            active.replies.add(own, record, ReapEpoch::default());
            active.own_record = record.cloned();
        }
    }

    /// An owner replied with a hash, which can only stand for the node's own record. Whether the owner really has that record
    /// shows in what clients see.
    pub(super) fn equal(&mut self, from: NodeId, equal: &Equal) {
        if let Some(active) = self.active.iter_mut().find(|active| active.request == Some(equal.request))
            && let Some(own) = active.own_record.as_ref().filter(|own| own.hash(&active.key) == equal.hash)
        {
            active.replies.add(from, Some(own), equal.raised);
        }
    }

    /// An owner replied. Returns the key, if a read waits for the reply.
    pub(super) fn fetched(
        &mut self,
        from: NodeId,
        request: RequestId,
        record: Option<&Record>,
        raised: ReapEpoch,
    ) -> Option<Bytes> {
        let active = self.active.iter_mut().find(|active| active.request == Some(request))?;
        // The answer depends on the time that the node believes it is, or is a sum.
        active.is_unclear |= record.is_some_and(|record| record.format() > 1);
        active.replies.add(from, record, raised);
        Some(active.key.clone())
    }

    /// The node answers a read. If the answer is wrong, returns the key, the start of the read and what is wrong.
    pub(super) fn answered(
        &mut self,
        origin: Origin,
        answer: &Answer,
        opened: ContextSecret<'_>,
    ) -> Option<(Bytes, Moment, String)> {
        let Answer::Read(read) = answer else { return None };
        // A duplicated message began two reads of one origin, and this is the answer of either. The first answer
        // has to match one of them; for the remaining read it is unknown which replies belong to it.
        let (mut these, others): (Vec<ActiveRead>, Vec<ActiveRead>) =
            std::mem::take(&mut self.active).into_iter().partition(|active| active.origin == origin);
        self.active = others;
        let (key, since) = these.first().map(|active| (active.key.clone(), active.since))?;
        let wrong = if read.available { wrong_with(&these, read, &key, opened) } else { None };
        these.truncate(these.len() - 1);
        self.active.extend(these.into_iter().map(|active| ActiveRead { is_unclear: true, ..active }));
        wrong.map(|evidence| (key, since, evidence))
    }
}

/// What is wrong with the answer, if it matches none of these reads.
fn wrong_with(
    these: &[ActiveRead],
    read: &ReadAnswer,
    key: &Bytes,
    opened: ContextSecret<'_>,
) -> Option<String> {
    if these.iter().any(|active| active.is_unclear) {
        return None;
    }
    let context =
        match read.context.as_ref().zip(opened).map(|(token, secret)| token.open(key, secret)).transpose() {
            Ok(context) => context,
            Err(error) => return Some(format!("the context in the answer does not open: {error}")),
        };
    let mut told: Vec<String> = Vec::new();
    for active in these {
        told.push(active.replies.check(read, context.as_ref())?);
    }
    told.into_iter().next()
}
