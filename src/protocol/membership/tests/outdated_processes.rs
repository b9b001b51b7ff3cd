//! Tests with a second process of another member: one running on a cloned directory, or one that outlives the
//! member's recovery.

use super::*;

#[test]
fn a_rejected_clone_cannot_confirm_this_nodes_directory() {
    let mut member = member();
    let original = OwnBootRecord::first(Incarnation(1), 21);
    let ack = || Body::Ack { number: 0, wall: WallTime(1), progress: progress(21, 40) };
    assert_eq!(answer_to(&mut member, original.claim()), None);
    deliver(&mut member, ack());

    let clone = OwnBootRecord::next(Some(&original), Incarnation(2), Lsn(30), 22);
    assert!(answer_to(&mut member, clone.claim()).is_some());
    let confirmation = || Body::Known { nonce: NONCE, boot_record: None };
    assert_eq!(deliver(&mut member, confirmation()), []);

    deliver(&mut member, ack());
    assert_eq!(deliver(&mut member, confirmation()), [Effect::ClaimConfirmed(PEER)], "the original is back");
}

#[test]
fn old_process_is_fenced_before_the_recovered_process_sends_its_claim() {
    let mut member = member();
    let old = entry(2).incarnation;
    let mut announce = |incarnation, amnesia| {
        let mut announced = update(2, Health::Alive);
        (announced.entry.incarnation, announced.entry.amnesia) = (Incarnation(incarnation), amnesia);
        deliver(&mut member, Body::Items { updates: vec![announced] });
        [old, Incarnation(incarnation)].map(|process| member.later_process(PEER, process).is_some())
    };
    assert_eq!(announce(old.0 + 1, 0), [false, false], "a restart or a clone");
    assert_eq!(announce(1_000_000, 77), [true, false], "a recovery");
}
