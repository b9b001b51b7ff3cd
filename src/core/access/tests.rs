use proptest::collection::vec;
use proptest::prelude::*;

use super::*;
use crate::rng::seeded_cases;

const COPIES: usize = 3;
const KEYS: u8 = 7;

fn key(number: u8) -> KeyId {
    KeyId([number; 32])
}

fn invited(number: u8, issuer: u8) -> Grant {
    Grant { issuer: Some(key(issuer)), ..Grant::peer(key(number), &format!("p{number}")) }
}

fn token(number: u8, expires: i64) -> Grant {
    let rights = Rights { role: "reader".into(), prefixes: None, expires: Some(expires) };
    Grant { issuer: Some(key(0)), ..Grant::new(key(number), "t", Kind::Token(rights)) }
}

fn first() -> AccessList {
    AccessList::new("c", [Grant::peer(key(0), "p0")])
}

fn merged(one: &AccessList, other: &AccessList) -> AccessList {
    let mut list = one.clone();
    list.merge(other.clone());
    list
}

fn valid(list: &AccessList) -> Vec<u8> {
    list.valid().into_keys().map(|id| id.0[0]).collect()
}

/// Runs invitations, revocations and merges on copies of one list, and checks after each step that no void grant has
/// become valid on a copy. A copy accepts only the edits of keys that it allows.
fn run(steps: &[(u8, usize, usize, u8)]) -> [AccessList; COPIES] {
    let (mut copies, mut next) = (std::array::from_fn(|_| first()), 1);
    for &(action, at, from, subject) in steps {
        let (source, list): (AccessList, &mut AccessList) = (copies[from].clone(), &mut copies[at]);
        let void = Vec::from_iter(
            list.grants.iter().map(|grant| grant.id).filter(|id| !list.valid().contains_key(id)),
        );
        match action {
            0 if valid(list).contains(&subject) => {
                list.grants.insert(invited(next, subject));
                next += 1;
            }
            1 => list.revoke(key(subject), key(at as u8)),
            2 => list.add_node(key(subject), NodeId(from as u64)),
            3 => list.confirm(key(at as u8)),
            4 => _ = list.grants.insert(token(100 + subject, subject.into())),
            5 => list.raise_horizon(subject.into()),
            _ => list.merge(source),
        }
        list.raise_horizon(0);
        assert!(void.iter().all(|id| !list.valid().contains_key(id)), "{void:?} in {list:?}");
    }
    copies
}

proptest! {
    #![proptest_config(seeded_cases(2_000))]

    #[test]
    fn merging_converges_and_revives_no_grant(
        steps in vec((prop_oneof![Just(0_u8), 0..9_u8], 0..COPIES, 0..COPIES, 0..KEYS), 0..40),
    ) {
        let [a, b, c] = run(&steps);
        prop_assert_eq!(merged(&a, &b), merged(&b, &a));
        prop_assert_eq!(merged(&merged(&a, &b), &c), merged(&a, &merged(&b, &c)));
        prop_assert_eq!(&merged(&a, &a), &a);

        let (of_a, of_b) = (Digest::of(&a), Digest::of(&b));
        prop_assert_eq!(of_a.hash == of_b.hash, a == b);
        prop_assert_eq!(merged(&a, &ListPart::between(&b, &of_b, Some(&of_a)).entries), merged(&a, &b));
    }
}

/// Peer 1 has invited peer 2, and is removed while a sleeping peer has the list from before.
fn informed_and_sleeping() -> (AccessList, AccessList) {
    let mut sleeping = first();
    sleeping.grants.extend([invited(1, 0), invited(2, 1)]);
    let mut informed = sleeping.clone();
    informed.revoke(key(1), key(0));
    (informed, sleeping)
}

/// Fails for a plain set of revoked ids.
#[test]
fn removed_peer_keeps_its_earlier_invitees_and_gains_no_later_ones() {
    let (informed, mut sleeping) = informed_and_sleeping();
    sleeping.grants.insert(invited(3, 1));
    assert_eq!(valid(&merged(&informed, &sleeping)), [0, 2]);
}

/// Fails if two revocations keep the union of their grants.
#[test]
fn removed_peer_cannot_keep_a_grant_by_revoking_itself() {
    let (informed, mut sleeping) = informed_and_sleeping();
    sleeping.grants.insert(invited(3, 1));
    sleeping.revoke(key(1), key(2));
    assert_eq!(valid(&merged(&informed, &sleeping)), [0, 2]);
}

/// Fails if a kept grant does not need a rooted issuer.
#[test]
fn void_peer_cannot_keep_a_grant() {
    let (informed, mut sleeping) = informed_and_sleeping();
    sleeping.grants.extend([invited(3, 1), invited(4, 3)]);
    sleeping.revoke(key(3), key(2));
    assert_eq!(valid(&sleeping), [0, 1, 2, 4]);
    assert_eq!(valid(&merged(&informed, &sleeping)), [0, 2]);
}

#[test]
fn peer_is_unconfirmed_until_it_has_stored_every_revocation() {
    let (mut informed, mut sleeping) = informed_and_sleeping();
    (0..3).for_each(|peer| informed.add_node(key(peer), NodeId(peer.into())));
    informed.confirm(key(0));
    assert_eq!(informed.unconfirmed(), ["p2"].into());
    assert_eq!(informed.evicted_nodes(), [NodeId(1)].into());
    // As many revocations, but not the same ones.
    sleeping.revoke(key(9), key(2));
    sleeping.confirm(key(2));
    informed.merge(sleeping);
    assert_eq!(informed.unconfirmed(), ["p0", "p2"].into());
}

#[test]
fn key_of_the_ca_is_not_shown() {
    let ca =
        ClusterCa { after_removal: 0, generation: 1, certificate: "public".into(), key: "private".into() };
    let list = AccessList::new("c", [Grant::new(key(1), "ca", Kind::Ca(ca))]);
    assert!(!format!("{list:?}").contains("private") && list.peers_only().ca().is_none());
    assert_eq!(list.without_ca_keys().ca().unwrap().key, "");
}

#[test]
fn admitted_peer_outlives_an_issuer_that_does_not_keep_it() {
    let (informed, mut sleeping) = informed_and_sleeping();
    sleeping.grants.insert(invited(3, 1));
    sleeping.admitted.insert(key(3));
    assert_eq!(valid(&merged(&informed, &sleeping)), [0, 2, 3]);
}

#[test]
fn sleeping_peer_cannot_bring_back_a_token_that_was_revoked_and_dropped() {
    let mut sleeping = first();
    sleeping.grants.insert(token(5, 100));
    let mut informed = sleeping.clone();
    informed.revoke(key(5), key(0));
    informed.raise_horizon(101);
    assert!(informed.grant(key(5)).is_none() && informed.revoked.is_empty());
    assert_eq!(merged(&informed, &sleeping), informed);
    assert_eq!(merged(&sleeping, &informed), informed);
}
