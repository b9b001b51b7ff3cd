//! Spreads the member table by gossip.
//!
//! Two mechanisms work together. A node pushes each change to a few random members as a *rumour*, which is
//! fast but can miss some members. So every period the node also compares a hash of its table with that of
//! one other member. If the hashes differ, the two nodes narrow the difference down to buckets and then to
//! members, and exchange those entries.

use std::collections::{BTreeMap, BTreeSet};

use starling_core::id::NodeId;
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::gossip::{BUCKETS, Body, MemberUpdate};

use super::member_table::{MemberTable, bucket_range};
use super::packing;

/// How many members each node pushes a change to. With four, rumours reach about 98 % of the members within a
/// few round trips, and the periodic table comparisons reach the rest.
const FANOUT: usize = 4;

/// A table with up to this many members fits in one listing, so its buckets are not compared first.
const LISTED_MEMBERS_MAX: usize = 64;

/// The maximum number of messages sent in reply to one message. Later rounds transfer the rest.
const ANSWER_MESSAGES_MAX: usize = 16;

/// Gossip Dissemination (*Patterns of Distributed Systems*; Demers et al., *Epidemic Algorithms*, 1987).
/// Holds the rumours that are waiting to be pushed.
#[derive(Clone, Debug, Default)]
pub(super) struct Dissemination {
    rumours: BTreeSet<NodeId>,
    due: Option<Moment>,
}

impl Dissemination {
    /// Queues a changed member. All queued changes are sent together, by `due` at the latest.
    pub(super) fn spread(&mut self, id: NodeId, due: Moment) {
        self.rumours.insert(id);
        self.due = Some(self.due.map_or(due, |earlier| earlier.min(due)));
    }

    /// When the queued changes are to be sent.
    pub(super) fn due(&self) -> Option<Moment> {
        self.due
    }

    /// Drains the queued changes into messages for a random subset of the `live` members.
    pub(super) fn take_rumours(
        &mut self,
        table: &MemberTable,
        live: &[NodeId],
        rng: &mut Rng,
    ) -> Vec<(NodeId, Body)> {
        self.due = None;
        let rumours = std::mem::take(&mut self.rumours);
        let updates = rumours.iter().filter_map(|&id| table.get(id).cloned());
        let messages = packing::split(updates);
        let mut to = live.to_vec();
        rng.shuffle(&mut to);
        to.truncate(FANOUT);
        to.iter()
            .flat_map(|&to| {
                messages.iter().map(move |updates| (to, Body::Items { updates: updates.clone() }))
            })
            .collect()
    }
}

/// The first message of a comparison.
pub(super) fn digest(table: &MemberTable) -> Body {
    Body::Digest { hash: table.hash() }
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

#[cfg(test)]
mod tests {
    use starling_core::wire::client::Health;

    use super::super::testing::{entry, update, update_at};
    use super::*;

    fn table(own: u64, members: impl IntoIterator<Item = NodeId>) -> MemberTable {
        let mut table = MemberTable::new(entry(own), None, Vec::new(), 10_000);
        members.into_iter().for_each(|id| {
            table.merge(update_at(id, Health::Alive));
        });
        table
    }

    fn spread_out(count: u64) -> Vec<NodeId> {
        let mut rng = Rng::from_number(count);
        (0..count).map(|_| NodeId(rng.bits())).collect()
    }

    /// Runs a comparison from `a` to `b`. Returns the number of messages after the digest.
    fn compare(a: &mut MemberTable, b: &mut MemberTable, rng: &mut Rng) -> usize {
        let Body::Digest { hash } = digest(a) else { panic!("a comparison starts with a digest") };
        let mut to_a = on_digest(b, hash, rng);
        let mut count = to_a.len();
        let mut to_b = Vec::new();
        while !(to_a.is_empty() && to_b.is_empty()) {
            (to_a, to_b) = (
                to_b.into_iter().flat_map(|body| answer(b, body, rng)).collect::<Vec<_>>(),
                to_a.into_iter().flat_map(|body| answer(a, body, rng)).collect::<Vec<_>>(),
            );
            count += to_a.len() + to_b.len();
        }
        count
    }

    fn answer(table: &mut MemberTable, body: Body, rng: &mut Rng) -> Vec<Body> {
        match body {
            Body::Buckets { hashes } => on_buckets(table, &hashes, rng),
            Body::Listing { low, high, members } => on_listing(table, low, high, &members, rng),
            Body::Request { members } => on_request(table, &members, rng),
            Body::Items { updates } => {
                let newer: Vec<MemberUpdate> = updates
                    .into_iter()
                    .filter_map(|update| {
                        let id = update.entry.id;
                        table.merge(update).was_newer_here.then(|| table.get(id).cloned()).flatten()
                    })
                    .collect();
                items(newer)
            }
            other => panic!("unexpected message in a comparison: {other:?}"),
        }
    }

    #[test]
    fn equal_tables_exchange_one_hash() {
        let members = spread_out(500);
        let (mut a, mut b) = (table(1, members.clone()), table(2, members));
        a.merge(update(2, Health::Alive));
        b.merge(update(1, Health::Alive));
        assert_eq!(compare(&mut a, &mut b, &mut Rng::from_number(1)), 0);
    }

    #[test]
    fn only_differing_entries_are_sent() {
        let members = spread_out(900);
        let (mut a, mut b) = (table(1, members.clone()), table(1, members.clone()));
        b.worsen_health(members[7], Health::Down);
        // The buckets, one listing, and each side's entry.
        assert!(compare(&mut a, &mut b, &mut Rng::from_number(1)) <= 5);
        assert_eq!(a.hash(), b.hash());
        assert_eq!(a.health(members[7]), Some(Health::Down));
    }

    #[test]
    fn member_tables_of_any_size_converge() {
        for (left, right) in [(0, 1), (3, 40), (60, 70), (1, 1_000), (700, 900)] {
            let all = spread_out(1_000);
            let mut a = table(1, all[..left].to_vec());
            let mut b = table(2, all[1_000 - right..].to_vec());
            let mut rng = Rng::from_number(2);
            let rounds = (1..100).find(|_| {
                compare(&mut a, &mut b, &mut rng);
                a.hash() == b.hash()
            });
            assert!(rounds.is_some_and(|rounds| rounds <= 12), "{left} and {right}: {rounds:?} rounds");
        }
    }
}
