use starling_core::rng::Rng;
use starling_core::wire::client::Health;

use super::super::testing::{entry, update, update_at};
use super::comparison::*;
use super::*;
use crate::membership::table::MemberTable;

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
