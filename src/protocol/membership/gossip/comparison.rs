//! Finds the entries in which two member tables differ, by narrowing a difference of their hashes down to buckets
//! and then to members.

use std::collections::BTreeMap;

use starling_core::id::NodeId;
use starling_core::rng::Rng;
use starling_core::wire::gossip::{BUCKETS, Body, MemberUpdate};

use crate::membership::packing;
use crate::membership::table::{MemberTable, bucket_range};

/// A table with up to this many members fits in one listing, so its buckets are not compared first.
const LISTED_MEMBERS_MAX: usize = 64;

/// The maximum number of messages sent in reply to one message. Later rounds transfer the rest.
const ANSWER_MESSAGES_MAX: usize = 16;

/// The first message of a comparison.
pub(super) fn digest(table: &MemberTable) -> Body {
    Body::Digest { hash: table.hash() }
}

/// A message that prompts a node that is not in the table to send its entry. In a small cluster, that is the table's
/// hash. In a large cluster, the hash would make a new node download the table from many members at once.
pub(crate) fn ask_for_entry(table: &MemberTable, stranger: NodeId) -> Body {
    if table.is_large() { Body::Request { members: vec![stranger] } } else { digest(table) }
}

/// Replies to the hash of a peer's member table.
pub(super) fn on_digest(table: &MemberTable, hash: u64, rng: &mut Rng) -> Vec<Body> {
    if hash == table.hash() {
        Vec::new()
    } else if table.len() <= LISTED_MEMBERS_MAX {
        listings(table, NodeId(0), NodeId(u64::MAX), rng)
    } else {
        vec![Body::Buckets { hashes: table.buckets().to_vec() }]
    }
}

/// Replies to a peer's bucket hashes with listings of the buckets that differ.
pub(super) fn on_buckets(table: &MemberTable, hashes: &[u64], rng: &mut Rng) -> Vec<Body> {
    if hashes.len() != BUCKETS {
        return Vec::new();
    }
    let mut runs: Vec<(NodeId, NodeId)> = Vec::new();
    let mut is_open = false;
    for (bucket, (mine, theirs)) in table.buckets().iter().zip(hashes).enumerate() {
        let differs = mine != theirs;
        if differs {
            let (low, high) = bucket_range(bucket);
            match runs.last_mut().filter(|_| is_open) {
                Some(run) => run.1 = high,
                None => runs.push((low, high)),
            }
        }
        is_open = differs;
    }
    let all = runs.into_iter().flat_map(|(low, high)| listings(table, low, high, rng)).collect();
    limit_answers(all, rng)
}

/// Lists a range of ids, split into subranges that each fit in one message.
fn listings(table: &MemberTable, low: NodeId, high: NodeId, rng: &mut Rng) -> Vec<Body> {
    let cuts = packing::split(table.hashes(low, high));
    if cuts.is_empty() {
        return vec![Body::Listing { low, high, members: Vec::new() }];
    }
    let mut listings = Vec::with_capacity(cuts.len());
    let mut begin = low;
    let count = cuts.len();
    for (index, members) in cuts.into_iter().enumerate() {
        // Leave no gaps between ranges, so that members known only to the peer are always detected.
        let end = match members.last() {
            Some(&(last, _)) if index + 1 < count => last,
            _ => high,
        };
        listings.push(Body::Listing { low: begin, high: end, members });
        begin = NodeId(end.0.saturating_add(1));
    }
    limit_answers(listings, rng)
}

/// Replies to a peer's listing: sends the entries that the peer is missing or has in a different version, and
/// requests the entries that this node is missing.
pub(super) fn on_listing(
    table: &MemberTable,
    low: NodeId,
    high: NodeId,
    members: &[(NodeId, u64)],
    rng: &mut Rng,
) -> Vec<Body> {
    let theirs: BTreeMap<NodeId, u64> = members.iter().copied().collect();
    let mine: BTreeMap<NodeId, u64> = table.hashes(low, high).into_iter().collect();
    let differing = mine.iter().filter(|(id, stamp)| theirs.get(id) != Some(stamp));
    let updates = differing.filter_map(|(&id, _)| table.get(id).cloned());
    let mut answers = items(updates);
    let unknown: Vec<NodeId> = theirs.keys().copied().filter(|id| !mine.contains_key(id)).collect();
    if !unknown.is_empty() {
        answers.push(Body::Request { members: packing::first_fitting(unknown) });
    }
    limit_answers(answers, rng)
}

/// Replies to a request for entries.
pub(super) fn on_request(table: &MemberTable, members: &[NodeId], rng: &mut Rng) -> Vec<Body> {
    let updates = members.iter().filter_map(|&id| table.get(id).cloned());
    limit_answers(items(updates), rng)
}

/// Splits updates into messages.
pub(super) fn items(updates: impl IntoIterator<Item = MemberUpdate>) -> Vec<Body> {
    packing::split(updates).into_iter().map(|updates| Body::Items { updates }).collect()
}

/// Splits updates into `Correction` messages, which replace the receiver's outdated entries. The receiver
/// never replies to a correction.
pub(super) fn corrections(updates: impl IntoIterator<Item = MemberUpdate>) -> Vec<Body> {
    packing::split(updates).into_iter().map(|updates| Body::Correction { updates }).collect()
}

/// Limits a reply to [`ANSWER_MESSAGES_MAX`] messages. They are chosen at random, so that each round
/// transfers a different part.
fn limit_answers(mut messages: Vec<Body>, rng: &mut Rng) -> Vec<Body> {
    if messages.len() > ANSWER_MESSAGES_MAX {
        rng.shuffle(&mut messages);
        messages.truncate(ANSWER_MESSAGES_MAX);
    }
    messages
}
