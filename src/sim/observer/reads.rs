//! Tracks the reads that a node coordinates, and checks each response against the replies that the read
//! received.

use std::collections::BTreeSet;

use bytes::Bytes;
use starling_core::causality::Record;
use starling_core::id::{GcEpoch, NodeId, RequestId, SessionId};
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, KeyRequest, ReadAnswer};
use starling_core::wire::digest_read::Equal;
use starling_storage::op::Ticket;

use super::ContextSecret;
use crate::invariants::read_replies::Replies;

/// The origin of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Origin {
    /// A client.
    Client(SessionId, u64),
    /// A node that forwarded the read.
    Node(NodeId, RequestId),
}

/// The reads that one node coordinates.
///
/// A message is attributed to a read by the input that caused it. A node starts a read while handling a
/// single input, by sending a request either to the local disk or to other replicas. If it starts with the
/// local disk, the observer learns the read's request id later, when the disk's reply makes the node contact
/// other replicas. If the node contacts replicas at any other time and the request could belong to several
/// reads, none of those reads is checked.
#[derive(Default)]
pub(super) struct Reads {
    own: Option<NodeId>,
    active: Vec<ActiveRead>,
    /// The read that the current input starts, if any.
    beginning: Option<ActiveRead>,
    /// If the current input is the disk's reply to a local read, the ticket of that read.
    replied: Option<Ticket>,
    /// Whether the current input can make a read contact more replicas. Requests sent at any other time do
    /// not belong to a read.
    may_ask_more: bool,
    /// Whether the current input can restart reads because the slot digest changed. Requests cannot be
    /// attributed to reads in that case.
    may_restart: bool,
    numbers: BTreeSet<RequestId>,
}

#[derive(Clone, Debug)]
struct ActiveRead {
    origin: Origin,
    key: Bytes,
    since: Moment,
    ticket: Option<Ticket>,
    request: Option<RequestId>,
    /// The request ids under which the read may have restarted its write-back.
    write_backs: Vec<RequestId>,
    /// The first record that the local disk returned.
    own_record: Option<Record>,
    /// Whether the read cannot be checked, e.g. because it may have used a request id that the observer could
    /// not attribute to it.
    is_unclear: bool,
    replies: Replies,
}

impl Reads {
    pub(super) fn of(own: NodeId) -> Reads {
        Reads { own: Some(own), ..Reads::default() }
    }

    /// Called before each input.
    pub(super) fn begin(&mut self) {
        if let Some(new_read) = self.beginning.take()
            && (new_read.ticket.is_some() || new_read.request.is_some())
        {
            self.active.push(new_read);
        }
        self.replied = None;
        self.may_ask_more = false;
        self.may_restart = false;
    }

    /// Notes that the current input (a deadline, a refusal or a lost record) can make reads contact more
    /// replicas.
    pub(super) fn may_ask_more(&mut self) {
        self.may_ask_more = true;
    }

    /// Notes that the current input may switch the node to a new ring.
    pub(super) fn may_restart(&mut self) {
        self.may_restart = true;
    }

    fn skip_if_restarted(&mut self, key: &Bytes) {
        if self.may_restart {
            let these = self.active.iter_mut().filter(|active| active.key == *key);
            these.for_each(|active| active.is_unclear = true);
        }
    }

    /// The current input is a request, from a client or forwarded. Starts to follow it if it is a read.
    pub(super) fn asked(&mut self, origin: Origin, request: &KeyRequest, replicas: usize, now: Moment) {
        let KeyRequest::Read(read) = request else { return };
        self.beginning = Some(ActiveRead {
            origin,
            key: read.key.clone(),
            since: now,
            ticket: None,
            request: None,
            write_backs: Vec::new(),
            own_record: None,
            is_unclear: read.mode == starling_core::wire::client::ReadMode::Context,
            replies: Replies::new(read.r.of(replicas)),
        });
    }

    /// The node reads from the local disk.
    pub(super) fn reads_own(&mut self, ticket: Ticket, key: &Bytes) {
        self.skip_if_restarted(key);
        if let Some(new_read) = self.beginning.as_mut().filter(|new_read| new_read.key == *key) {
            new_read.ticket = Some(ticket);
        } else {
            // A node repeats its local read if the first result predates a GC round. We cannot tell which
            // read of the key is repeating, so none of them is checked.
            let these = self.active.iter_mut().filter(|active| active.key == *key);
            these.for_each(|active| active.is_unclear = true);
        }
    }

    /// The node sends a record to another replica.
    pub(super) fn replicates(&mut self, request: RequestId, key: &Bytes) {
        if self.may_restart {
            let these = self.active.iter_mut().filter(|active| active.key == *key);
            these
                .filter(|active| active.request != Some(request))
                .for_each(|active| active.write_backs.push(request));
        }
    }

    /// The node sends a fetch to another replica.
    pub(super) fn fetches(&mut self, request: RequestId, key: &Bytes) {
        self.skip_if_restarted(key);
        // A restarted write-back can make the read start over, and discard the replies that it had.
        self.active.iter_mut().for_each(|active| active.is_unclear |= active.write_backs.contains(&request));
        let is_new = self.numbers.insert(request);
        // Any input can also make the settler read another key.
        if let Some(new_read) = self.beginning.as_mut().filter(|new_read| new_read.key == *key) {
            new_read.request = Some(request);
        } else if let Some(ticket) = self.replied
            && let Some(active) =
                self.active.iter_mut().find(|active| active.ticket == Some(ticket) && active.key == *key)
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

    /// The local disk replied.
    pub(super) fn own_read(&mut self, ticket: Ticket, record: Option<&Record>) {
        let Some(own) = self.own else { return };
        self.replied = Some(ticket);
        if let Some(active) = self.active.iter_mut().find(|active| active.ticket == Some(ticket)) {
            active.is_unclear |= record.is_some_and(|record| !record.is_plain());
            active.replies.add(own, record, GcEpoch::default());
            active.own_record = record.cloned();
        }
    }

    /// A replica confirmed a hash, which must be that of the local record. Whether the replica really has
    /// that record is left to the history checkers.
    pub(super) fn equal(&mut self, from: NodeId, equal: &Equal) {
        if let Some(active) = self.active.iter_mut().find(|active| active.request == Some(equal.request))
            && let Some(own) = active.own_record.as_ref().filter(|own| own.hash(&active.key) == equal.hash)
        {
            active.replies.add(from, Some(own), equal.raised);
        }
    }

    /// A replica replied. Returns the key if a read is waiting for this reply.
    pub(super) fn fetched(
        &mut self,
        from: NodeId,
        request: RequestId,
        record: Option<&Record>,
        raised: GcEpoch,
    ) -> Option<Bytes> {
        let active = self.active.iter_mut().find(|active| active.request == Some(request))?;
        // Records with expiries, counters or ballots are not checked: the result of the
        // read may depend on node time, or be a sum.
        active.is_unclear |= record.is_some_and(|record| !record.is_plain());
        active.replies.add(from, record, raised);
        Some(active.key.clone())
    }

    /// The node responds to a read. If the response is wrong, returns the key, the read's start time and a
    /// description.
    pub(super) fn answered(
        &mut self,
        origin: Origin,
        answer: &Answer,
        opened: ContextSecret<'_>,
    ) -> Option<(Bytes, Moment, String)> {
        let read = match answer {
            Answer::Read(read) => Some(read).filter(|read| read.available),
            Answer::Busy => None,
            _ => return None,
        };
        // An immediate refusal answers the current input, not an earlier copy of the same message.
        if self.beginning.take_if(|new_read| new_read.origin == origin && read.is_none()).is_some() {
            return None;
        }
        // A duplicated message starts two reads with the same origin, and this response may belong to either.
        // The first response must match one of them. The other read cannot be checked, because we do not know
        // which replies belong to it.
        let (mut these, others): (Vec<ActiveRead>, Vec<ActiveRead>) =
            std::mem::take(&mut self.active).into_iter().partition(|active| active.origin == origin);
        self.active = others;
        let (key, since) = these.first().map(|active| (active.key.clone(), active.since))?;
        let wrong = read.and_then(|read| wrong_with(&these, read, &key, opened));
        these.truncate(these.len() - 1);
        self.active.extend(these.into_iter().map(|active| ActiveRead { is_unclear: true, ..active }));
        wrong.map(|evidence| (key, since, evidence))
    }
}

/// Describes the mismatch if the response matches none of these reads.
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
            Err(error) => return Some(format!("its context is invalid: {error}")),
        };
    let mut problems: Vec<String> = Vec::new();
    for active in these {
        problems.push(active.replies.check(read, context.as_ref())?);
    }
    problems.into_iter().next()
}
