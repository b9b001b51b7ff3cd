//! Part of invariant 36: a replica's replies agree with the request and with its disk.
//!
//! A wrong reply harms a client only if the other replicas do not make up for it. This checker looks at each reply.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_core::causality::{Change, OperationId, Record};
use starling_core::id::{NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::ring::view::SlotDigest;
use starling_core::stored_value::StoredValue;
use starling_core::time::{Timestamp, WallTime};
use starling_core::wire::client::{Answer, KeyRequest, NodeRequest, Request};
use starling_core::wire::direct_read::DirectKey;
use starling_core::wire::insert::{InsertMessage, InsertReply, InsertedRecord};
use starling_core::wire::keys::{KeyRange, KeysMessage};
use starling_core::wire::peer::PeerMessage::{self, *};
use starling_core::wire::peer::{Purpose, Repetition};
use starling_protocol::input::Input;
use starling_protocol::node::Node;
use starling_protocol::slots::table::SlotStatus::Rebuilding;
use starling_storage::op::DiskRequest;

use super::preconditions::Unmet;
use crate::disk::Disk;

/// The requests that one process has received.
#[derive(Default)]
pub(crate) struct ReplicaReplies {
    /// The operations that this node has told a retry it has pinned, each with its key. The keys of a bulk write share
    /// an operation id, but are pinned separately.
    pinned: BTreeSet<(Bytes, OperationId)>,
    /// The reasons not to acknowledge each record of a request, as of its first arrival.
    obstacles: BTreeMap<(NodeId, RequestId, usize), Obstacles>,
    /// When the value of each write must expire, by its client's request.
    expiries: BTreeMap<OperationId, BTreeSet<Option<WallTime>>>,
    /// The keys that this process has written.
    keys: BTreeSet<Bytes>,
    /// The range of each request for a page, and the records in it when the request arrived.
    pages: BTreeMap<(NodeId, RequestId), (KeyRange, SlotDigest, Records)>,
}

type Records = Vec<(Bytes, StoredValue)>;

struct Obstacles {
    key: Bytes,
    is_rebuilding: bool,
    /// The pinned operations whose marks the record has without a pin.
    unpinned: Vec<OperationId>,
}

impl ReplicaReplies {
    /// Called before the node handles an input.
    pub(crate) fn input(&mut self, node: &Node, disk: &Disk, input: &Input) {
        match input {
            Input::Client { request: Request::Key(KeyRequest::Write(write)), .. }
            | Input::Peer { message: Forward { ask: KeyRequest::Write(write), .. }, .. } => {
                self.expiries.entry(write.operation).or_default().insert(write.expires());
            }
            Input::Peer { from, message: Replicate { request, key, record, purpose, .. } }
                if *purpose != Purpose::Copy =>
            {
                self.note_obstacles(node, (*from, *request, 0), key, record);
            }
            Input::Peer { from, message: Insert(InsertMessage::Replicate { request, records, .. }) } => {
                for (place, InsertedRecord { key, record, .. }) in records.iter().enumerate() {
                    self.note_obstacles(node, (*from, *request, place), key, record);
                }
            }
            Input::Peer { from, message: Keys(KeysMessage::Ask { request, range, digest, .. }) } => {
                let keys = self.keys.iter().filter(|key| range.contains(key));
                let records = keys.filter_map(|key| Some((key.clone(), disk.peek(key)??))).collect();
                // A listing asks for several ranges under one id, and their replies can overtake each other.
                if self.pages.insert((*from, *request), (range.clone(), *digest, records)).is_some() {
                    self.pages.insert((*from, *request), (range.clone(), *digest, Vec::new()));
                }
            }
            _ => {}
        }
    }

    fn note_obstacles(&mut self, node: &Node, id: (NodeId, RequestId, usize), key: &Bytes, record: &Record) {
        let marked = record.operations().iter().map(|mark| mark.operation);
        let unpinned = Vec::from_iter(marked.filter(|operation| {
            self.pinned.contains(&(key.clone(), *operation)) && !record.is_pinned(*operation)
        }));
        let (key, is_rebuilding) = (key.clone(), node.slots().status(Slot::of_key(key)) == Rebuilding);
        // A coordinator that rereads its record sends it under the same id, and the acknowledgement may be for either.
        self.obstacles
            .entry(id)
            .and_modify(|first| first.unpinned.retain(|operation| unpinned.contains(operation)))
            .or_insert(Obstacles { key, is_rebuilding, unpinned });
    }

    fn check_ack(&self, node: &Node, disk: &Disk, id: (NodeId, RequestId, usize)) -> Unmet {
        let Obstacles { key, is_rebuilding, unpinned } = self.obstacles.get(&id)?;
        if *is_rebuilding && node.slots().status(Slot::of_key(key)) == Rebuilding {
            return Some("acknowledges a record while it rebuilds the slot");
        }
        let is_pinned =
            |operation: &OperationId| stored(disk, key).is_some_and(|record| record.is_pinned(*operation));
        unpinned.iter().any(is_pinned).then_some("acknowledges a record that lacks one of its pins")
    }

    /// Checks a message to `to`. `request` is the input that it replies to, if that is known.
    pub(crate) fn check_message(
        &mut self,
        node: &Node,
        disk: &Disk,
        to: NodeId,
        request: Option<&Input>,
        message: &PeerMessage,
    ) -> Unmet {
        match (request, message) {
            (
                Some(Input::Peer {
                    message: Fetch { key, attempt: Some(Repetition::Certain(operation)), .. },
                    ..
                }),
                Fetched { record: Some(record), .. },
            ) if record.is_pinned(*operation) => _ = self.pinned.insert((key.clone(), *operation)),
            (_, Stored { request, .. }) => return self.check_ack(node, disk, (to, *request, 0)),
            (_, Insert(InsertMessage::Reply { request, reply: InsertReply::Stored(entries), .. })) => {
                let mut acknowledged =
                    entries.iter().enumerate().filter(|(_, at)| **at != Timestamp::default());
                return acknowledged.find_map(|(place, _)| self.check_ack(node, disk, (to, *request, place)));
            }
            (_, Keys(KeysMessage::Page { request, page, .. })) => {
                let (range, digest, records) = self.pages.get(&(to, *request))?;
                // The ring may have changed while the page waited for a sync.
                let view = node.ring_view().filter(|view| view.digest() == *digest)?;
                let is_missing = |(key, before): &(Bytes, StoredValue)| {
                    range.reaches(page.through.as_ref(), key)
                        && !page.gaps.contains(Slot::of_key(key))
                        && page.keys.iter().all(|(listed, _)| listed != key)
                        && view.slot(Slot::of_key(key)).is_replica(node.id())
                        && [before.open(key).ok(), stored(disk, key)]
                            .iter()
                            .all(|record| record.as_ref().is_some_and(has_lasting_value))
                };
                return records.iter().any(is_missing).then_some("omits a stored key from a page");
            }
            _ => {}
        }
        None
    }

    pub(crate) fn check_disk_request(&mut self, request: &DiskRequest) -> Unmet {
        let DiskRequest::Update { key, change, .. } = request else { return None };
        if !self.keys.contains(key) {
            self.keys.insert(key.clone());
        }
        let Change::Put(put) = change else { return None };
        let is_wrong = put.value().is_some() && !self.expiries.get(&put.operation)?.contains(&put.expires());
        is_wrong.then_some("stores a value with another expiry time than its client asked for")
    }

    /// Checks the response to a direct read of one key.
    pub(crate) fn check_answer(node: &Node, disk: &Disk, ask: &Request, answer: &Answer) -> Unmet {
        let (Request::Node(NodeRequest::DirectRead(read)), Answer::Direct(Some(reply))) = (ask, answer)
        else {
            return None;
        };
        let ([DirectKey { key, .. }], [Ok(reply)]) = (&read.keys[..], &reply.keys[..]) else {
            return Some("answers a direct read with the wrong number of keys");
        };
        let slot = node.ring_view()?.slot(Slot::of_key(key));
        if !slot.is_replica(node.id())
            || reply.digest != slot.digest
            || 2 * usize::from(reply.majority) <= slot.read_set().len()
        {
            return Some("answers a direct read for other replicas than the key's");
        }
        let record = stored(disk, key).filter(|record| record.hash(key) == reply.hash)?;
        let shown = reply.shown.as_ref()?;
        if record.is_unsettled() {
            return Some("shows a direct read a state that may never be chosen");
        }
        let [sent, held] = [&shown.values[..], record.siblings()]
            .map(|all| BTreeSet::from_iter(all.iter().flat_map(|sibling| &sibling.value)));
        (sent != held && !record.is_counter())
            .then_some("shows a direct read other values than those of its hash")
    }
}

fn stored(disk: &Disk, key: &Bytes) -> Option<Record> {
    disk.peek(key)??.open(key).ok()
}

fn has_lasting_value(record: &Record) -> bool {
    !record.has_expiry() && record.siblings().iter().any(|sibling| sibling.value.is_some())
}
