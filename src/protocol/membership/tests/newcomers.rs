//! Tests of nodes that discover a cluster that was bootstrapped without them.

use super::*;

/// Tells a new node about the cluster, then answers its name check.
fn announce_cluster_and_names(newcomer: &mut Membership) -> Vec<Effect> {
    let effects = deliver_from(newcomer, PEER, Some(ClusterId(77)), Body::Bootstrapped(cluster()));
    let all = Body::Listing { low: NodeId(0), high: NodeId(u64::MAX), members: Vec::new() };
    let initial_members = Body::Request { members: vec![NodeId(1), NodeId(2), NodeId(3)] };
    let asked = [all, initial_members].map(|body| Effect::Send {
        to: Destination::Node { id: PEER, address: None },
        message: Gossip::new(Some(ClusterId(77)), body),
    });
    assert_eq!(effects, asked);
    let updates = [1, 2, 3].map(|id| update(id, Health::Alive)).to_vec();
    deliver_from(newcomer, PEER, Some(ClusterId(77)), Body::Items { updates })
}

#[test]
fn joining_node_serves_once_it_knows_all_initial_members() {
    let mut learner =
        Membership::new(&config(None), entry(9), boot_record(), Recovered::default(), Rng::from_number(1));
    let mut out = Vec::new();
    learner.start(now(0), &mut out);
    assert!(matches!(&out[..], [.., Effect::Send { to: Destination::Address(seed), message }]
        if *seed == address_of(PEER) && matches!(message.body, Body::Candidate { found: None, .. })));

    let effects = announce_cluster_and_names(&mut learner);
    let (token, keys) = persists(&effects).remove(0);
    assert_eq!(keys, [MetaKey::Cluster, MetaKey::Bootstrap, MetaKey::Member(NodeId(9)), MetaKey::Newcomer]);
    assert!(learner.cluster().is_none());
    let mut out = Vec::new();
    learner.persisted(now(20), token, &mut out);
    assert_eq!(learner.cluster(), Some(&cluster()));
    assert_eq!(learner.own().phase.stage, Stage::Learning);
    assert!(!out.contains(&Effect::Bootstrapped) && !out.contains(&Effect::Changed));
    assert_eq!(learner.ring_entries().active().count(), 0);
    assert!(learner.waiting_for().unwrap().contains("0 of 3"));

    let initial_members = vec![update(1, Health::Alive), update(2, Health::Alive), update(3, Health::Down)];
    let effects = deliver(&mut learner, Body::Items { updates: initial_members });
    let (token, _) = persists(&effects).remove(0);
    let mut out = Vec::new();
    learner.persisted(now(30), token, &mut out);
    assert!(out.contains(&Effect::Bootstrapped));
    assert_eq!(learner.ring_entries().active().count(), 3);
    assert_eq!(learner.waiting_for(), None);
}

#[test]
fn a_candidate_left_out_of_the_cluster_is_warned() {
    let mut surplus =
        Membership::new(&config(Some(3)), entry(9), boot_record(), Recovered::default(), Rng::from_number(1));
    surplus.start(now(0), &mut Vec::new());
    let effects = announce_cluster_and_names(&mut surplus);
    assert!(has_trouble(&effects, "bootstrapped without this node; restart it without --found"));
    assert!(persists(&effects).is_empty());
}
