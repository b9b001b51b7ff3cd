use starling_core::access::{ClusterCa, Grant, Kind, Rights};
use starling_core::codec;
use starling_core::rng::Rng;

use super::*;

const OWN: KeyId = KeyId([0; 32]);

fn key(number: u64) -> KeyId {
    let mut rng = Rng::from_number(number);
    KeyId(std::array::from_fn(|_| rng.bits() as u8))
}

fn token(number: u64, expires: i64) -> Grant {
    let rights = Rights { role: "writer".into(), prefixes: Some("ci%2F".into()), expires: Some(expires) };
    Grant { issuer: Some(OWN), ..Grant::new(key(number), &format!("ci-{number}"), Kind::Token(rights)) }
}

fn with_tokens(count: u64) -> Arc<Snapshot> {
    let tokens = (0..count).map(|number| token(number, 100));
    Snapshot::of(AccessList::new("c", tokens.chain([Grant::peer(OWN, "p1")])))
}

/// Applies an edit at a time in seconds, if a majority confirms one.
fn edit(list: &mut Arc<Snapshot>, seconds: Option<u64>, edit: Edit) -> Result<(), String> {
    let time = seconds.map(|seconds| WallTime(seconds * 1_000));
    let (mut keeper, env) =
        (Keeper::new(OWN), AccessEnv { node: NodeId(1), ring: None, time, is_ready: true });
    let (update, result) = keeper.update(Some(list), &env, Some(edit));
    *list = update.and_then(|update| keeper.on_saved(update, true)).unwrap_or(list.clone());
    result
}

fn grant(grant: Grant) -> Edit {
    Edit::Grant { caller: OWN, grant }
}

#[test]
fn expired_token_frees_its_name_once_a_majority_confirms_the_time() {
    let (mut list, again) = (with_tokens(1), Grant { name: "ci-0".into(), ..token(1, 200) });
    for seconds in [None, Some(99)] {
        assert!(edit(&mut list, seconds, grant(again.clone())).unwrap_err().contains("is taken"));
    }
    edit(&mut list, Some(150), grant(again)).unwrap();
    assert_eq!((list.list.grants.len(), list.list.horizon()), (2, 101));
    assert!(edit(&mut list, None, grant(token(2, 100))).unwrap_err().contains("last 1 s longer"));
}

#[test]
fn full_list_refuses_tokens_but_no_repair() {
    let mut list = with_tokens(13_000);
    assert!(edit(&mut list, None, grant(token(20_000, 200))).unwrap_err().contains("is full"));
    edit(&mut list, None, grant(Grant::peer(key(20_001), "p2"))).unwrap();
    let ca = ClusterCa { after_removal: 0, generation: 0, certificate: "new".into(), key: String::new() };
    edit(&mut list, None, Edit::RotateCa { caller: OWN, ca: Grant::new(key(20_002), "c", Kind::Ca(ca)) })
        .unwrap();
    edit(&mut list, Some(100), grant(token(20_000, 200))).unwrap();
    assert_eq!(list.list.grants.len(), 4);
}

#[test]
fn revocation_in_a_long_list_travels_in_a_small_part_and_is_not_sent_back() {
    let (sleeping, mut informed) = (with_tokens(2_000), with_tokens(2_000));
    edit(&mut informed, None, Edit::Revoke { caller: OWN, ids: vec![key(7)], is_forced: false }).unwrap();
    let end = |own: &Snapshot, other: &Snapshot| Exchange::new(Some(&own.digest), Some(other.digest.clone()));
    let (mut sender, mut receiver) = (end(&informed, &sleeping), end(&sleeping, &informed));
    assert!(receiver.awaits_part() && receiver.next_part(&sleeping).is_some());

    let part = sender.next_part(&informed).unwrap();
    assert!(codec::encoded_len(&part) < 5_000 && sender.next_part(&informed).is_none());
    receiver.on_part(&part);
    let mut woken = sleeping.list.clone();
    woken.merge(part.entries);
    assert_eq!(woken, informed.list);

    let reply = receiver.next_part(&Snapshot::of(woken)).unwrap();
    sender.on_part(&reply);
    assert!(reply.entries.grants.is_empty() && sender.has(informed.digest.hash));
}

#[test]
fn list_that_cannot_be_saved_takes_effect_without_a_confirmation() {
    let (mut keeper, list) = (Keeper::new(OWN), with_tokens(1));
    let env = AccessEnv { node: NodeId(1), ring: None, time: None, is_ready: true };
    let revoke = Edit::Revoke { caller: OWN, ids: vec![key(0)], is_forced: false };
    let update = keeper.update(Some(&list), &env, Some(revoke)).0.unwrap();
    let list = keeper.on_saved(update, false).unwrap();
    assert!(list.admit(key(0)).is_err() && !list.list.is_confirmed_by(OWN));
    let retry = keeper.update(Some(&list), &env, None).0.unwrap();
    assert!(keeper.on_saved(retry, true).unwrap().list.is_confirmed_by(OWN));
}

#[test]
fn peer_with_an_outdated_ring_revokes_every_key_of_a_removed_node() {
    let (old, new, node) = (key(1), key(2), NodeId(2));
    let mut informed = AccessList::new("c", [Grant::peer(OWN, "p1"), Grant::peer(old, "p2")]);
    informed.add_node(old, node);
    let mut cut_off = informed.clone();
    cut_off.grants.insert(Grant::peer(new, "p2"));
    cut_off.add_node(new, node);
    informed.removed.insert(node);

    let (mut keeper, env) =
        (Keeper::new(OWN), AccessEnv { node: NodeId(1), ring: None, time: None, is_ready: true });
    keeper.on_entries(informed);
    let update = keeper.update(Some(&Snapshot::of(cut_off)), &env, None).0.unwrap();
    assert_eq!(Vec::from_iter(update.to_save.valid().into_keys()), [OWN]);
}
