//! Invariant 35: nothing leaves a node before it is durable.
//!
//! A client notices an early message only if its sender crashes just then. So each output is compared with the node's
//! synced log. Records that are sent to be merged are the exception: a coordinator replicates a write while its own log
//! is being synced, and no node counts on the sender to keep such a record.

use bytes::Bytes;
use starling_core::causality::{Dot, RecordHash};
use starling_core::codec;
use starling_core::consensus::{Response, Voter};
use starling_core::id::NodeId;
use starling_core::ring::{slot::Slot, version::VersionedRing};
use starling_core::stored_value::StoredValue;
use starling_core::wire::antientropy::AntiEntropyMessage::{PulledRecords, Records};
use starling_core::wire::client::{Answer, Outcome};
use starling_core::wire::gc::GcMessage::{Agreed, Done, Propose};
use starling_core::wire::gossip::Body;
use starling_core::wire::insert::{InsertMessage, InsertMessage::Reply, InsertReply};
use starling_core::wire::peer::PeerMessage::{self, *};
use starling_core::wire::ring::{OfferAnswer, RingMessage};
use starling_core::wire::{changes::HistoryMessage, gc::GcState, history::HistoryReply, keys::KeysMessage};
use starling_protocol::node::{Node, Start};
use starling_protocol::output::{Notice, Output};
use starling_storage::op::MetaKey;

use crate::disk::Disk;
use crate::observer::Observer;
use crate::trace::key_of;

/// Whether an output depends on an incarnation, actor or ring version that is not durable.
pub(crate) fn is_early_start(node: &Node, disk: &Disk, output: &Output) -> bool {
    let start = || codec::decode::<Start>(disk.durable_meta(&MetaKey::Start)?).ok();
    match output {
        Output::Send { .. } => start().is_none_or(|start| start.incarnation != node.incarnation()),
        Output::Notice(Notice::Issued(dot)) => start().is_none_or(|start| start.actor != dot.actor),
        Output::Notice(Notice::Ring(ring)) => disk.lacks(MetaKey::Ring(ring.version())),
        _ => false,
    }
}

/// Whether the response to a request for this key vouches for a local record that is not durable.
pub(crate) fn is_early_answer(
    own: NodeId,
    disk: &Disk,
    observer: &Observer,
    key: &Bytes,
    answer: &Answer,
) -> bool {
    match answer {
        Answer::Direct(Some(reply)) => {
            reply.keys.iter().flatten().any(|held| is_early_hash(disk, key, held.hash))
        }
        // With further replies, a value may be durable on another replica.
        Answer::Read(read) if read.replies == [own] => {
            read.values.iter().any(|value| is_early_dot(disk, key, value.dot))
        }
        // While the write waited for other replicas, GC may have removed the record that this node had synced. A
        // register may have replaced it too, and then the write does not commit.
        Answer::Written(written) if written.acks.contains(&own) => {
            let is_register = |stored: StoredValue| stored.open(key).is_ok_and(|record| record.is_register());
            let is_replaced =
                || written.outcome == Outcome::Unknown && disk.durable_record(key).is_some_and(is_register);
            written.dot.is_some_and(|dot| {
                is_early_dot(disk, key, dot) && !observer.is_collected(key, dot) && !is_replaced()
            })
        }
        _ => false,
    }
}

/// Whether the reply to a request vouches for a record or GC epoch that is not durable.
pub(crate) fn is_early_reply(disk: &Disk, request: &PeerMessage, reply: &PeerMessage) -> bool {
    match (request, key_of(request), reply) {
        (&Replicate { actor, .. }, Some(key), &Stored { entry: at, .. }) => {
            is_early_dot(disk, key, Dot { actor, at })
        }
        (_, Some(key), Fetched { record, raised, .. }) => {
            *raised > gc_state(disk, Slot::of_key(key)).raised
                || disk.is_premature(key, |stored| stored.and_then(|stored| stored.open(key).ok()) == *record)
        }
        (_, Some(key), Equal(equal)) => is_early_hash(disk, key, equal.hash),
        (Hint { key, record, .. }, _, Hinted { .. }) => {
            record.context().iter().any(|dot| is_early_dot(disk, key, dot))
        }
        (&Insert(InsertMessage::Replicate { actor, ref records, .. }), _, Insert(reply)) => {
            let Reply { reply: InsertReply::Stored(entries), .. } = reply else { return false };
            records.iter().zip(entries).any(|(item, &at)| is_early_dot(disk, &item.key, Dot { actor, at }))
        }
        (Ring(RingMessage::Offer { records, .. }), _, Ring(RingMessage::Compared { answers, .. })) => {
            let mut held = records.iter().zip(answers).filter(|(_, answer)| **answer == OfferAnswer::Held);
            held.any(|(record, _)| is_early_hash(disk, &record.key, record.hash))
        }
        _ => false,
    }
}

/// Whether anything else in a message is not durable: a log position, an epoch, a vote, or a key in a listing.
pub(crate) fn is_early_message(node: &Node, disk: &Disk, to: Option<NodeId>, message: &PeerMessage) -> bool {
    // A position that is too low would let a restored backup go unnoticed.
    let positions = || disk.last_synced_record()..=disk.end();
    let holders = |slot| meta::<Vec<NodeId>>(disk, MetaKey::HintHolders(slot));
    match message {
        _ if message.progress().is_some_and(|sent| !positions().contains(&Some(sent.position))) => true,
        Gossip(gossip) => is_early_gossip(node.id(), disk, &gossip.body),
        Keys(KeysMessage::Page { page, .. }) => {
            page.keys.iter().any(|(key, _)| disk.is_premature(key, |stored| stored.is_some()))
        }
        History(HistoryMessage::Reply { reply: HistoryReply::Changes(page), .. }) => {
            page.changes.iter().map(|(lsn, ..)| *lsn).chain([page.through]).any(|lsn| !disk.is_synced(lsn))
        }
        AntiEntropy(Records { items, .. } | PulledRecords { items, .. }) => {
            items.iter().any(|item| item.epoch > gc_state(disk, Slot::of_key(&item.key)).raised)
        }
        Gc(Propose { slot, epoch, .. } | Agreed { slot, epoch, .. }) => *epoch > gc_state(disk, *slot).raised,
        Gc(Done { slot, epoch }) => *epoch > gc_state(disk, *slot).committed,
        Hint { key, .. } => to.is_some_and(|to| !holders(Slot::of_key(key)).contains(&to)),
        NoHints { slots, .. } => disk.may_hold(|slot| slots.contains(&slot)),
        Ring(RingMessage::Progress { is_done: true, .. }) => {
            node.ring().is_some_and(|ring| ring.is_retired(node.id())) && disk.may_hold(|_| true)
        }
        // Adopting a version removes the vote on it.
        Ring(RingMessage::Response { version, response, .. }) if disk.lacks(MetaKey::Ring(*version)) => {
            let voter = disk.durable_meta(&MetaKey::RingVote).and_then(|vote| codec::decode_named(vote).ok());
            let voter: Voter<VersionedRing> = voter.unwrap_or_default();
            match response {
                Response::Promised { ballot, .. } => !voter.has_promised(*ballot),
                Response::Accepted { ballot } => voter.accepted().is_none_or(|vote| vote.ballot < *ballot),
                Response::Rejected { .. } => false,
            }
        }
        _ => false,
    }
}

fn is_early_gossip(own: NodeId, disk: &Disk, body: &Body) -> bool {
    let stored = |key| disk.durable_membership(key);
    match body {
        Body::Ack { progress, .. } => !disk.is_synced(progress.position),
        Body::Confirm { .. } => disk.lacks(MetaKey::Bootstrap) && disk.lacks(MetaKey::Cluster),
        Body::BootClaim(claim) if claim.is_confirmed => {
            stored(MetaKey::OwnBootRecord).own_boot_record.is_none_or(|own| !own.claim().is_confirmed)
        }
        Body::Items { updates } | Body::Correction { updates } => updates.iter().any(|update| {
            let generation = || stored(MetaKey::Member(own)).members.pop().map_or(0, |own| own.entry.amnesia);
            update.entry.id == own && update.entry.amnesia > generation()
        }),
        _ => false,
    }
}

fn is_early_hash(disk: &Disk, key: &Bytes, hash: RecordHash) -> bool {
    disk.is_premature(key, |stored| stored.map_or(RecordHash::ABSENT, StoredValue::hash) == hash)
}

fn is_early_dot(disk: &Disk, key: &Bytes, dot: Dot) -> bool {
    let covers = |stored: &StoredValue| stored.open(key).is_ok_and(|record| record.context().covers(dot));
    // A timestamp of zero means a refusal.
    dot.at.0 > 0 && disk.is_premature(key, |stored| stored.is_some_and(covers))
}

fn gc_state(disk: &Disk, slot: Slot) -> GcState {
    meta(disk, MetaKey::GcState(slot))
}

fn meta<T: serde::de::DeserializeOwned + Default>(disk: &Disk, key: MetaKey) -> T {
    disk.durable_meta(&key).and_then(|bytes| codec::decode(bytes).ok()).unwrap_or_default()
}
