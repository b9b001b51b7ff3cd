//! The steps of a transaction on one register.

use std::time::Duration;

use super::registers::{NOW, ballot, decide, write};
use super::*;

fn owner(started: u64) -> OperationId {
    OperationId { started: WallTime(started), nonce: 7 << 12 }
}

fn staged(value: &'static str) -> Option<Staged> {
    Some(Staged { value: Some(value.into()), expires: None, is_overwrite: false })
}

fn lock(started: u64, primary: Option<LockId>, staged: Option<Staged>) -> Step {
    Step::Lock {
        owner: owner(started),
        patience: Duration::MAX,
        primary,
        staged,
        basis: Basis::Current,
        waits: true,
    }
}

/// Takes a step as the operation that has started at `round`.
fn step(record: &Record, round: u64, step: Step) -> (Record, Decision) {
    repeated(record, round, round, step)
}

fn repeated(record: &Record, round: u64, started: u64, step: Step) -> (Record, Decision) {
    let step = ProposedStep { step, operation: owner(started), is_repetition: false, is_keyed: false };
    let (next, decision) = record.next_state(ballot(round), Some(&Proposal::Step(Box::new(step))), NOW);
    let bytes = crate::codec::encode(&next);
    assert_eq!((crate::codec::decode(&bytes), next.encoded_len()), (Ok(next.clone()), bytes.len() as u64));
    (next, decision.unwrap())
}

fn id(key: &'static str, round: u64) -> LockId {
    LockId { key: key.into(), dot: Dot { actor: ballot(round).actor, at: Timestamp(round) } }
}

#[test]
fn commit_and_abort_exclude_each_other() {
    let (locked, dot) = (step(&absent(), 2, lock(1, None, None)).0, id("a", 2).dot);
    let commit = || Step::Commit { dot, write: staged("new"), secondaries: vec![id("b", 3)] };
    let aborted = step(&locked, 4, Step::Release { dot, apply: false }).0;
    assert_eq!(step(&aborted, 5, commit()).1, Decision::Refused);

    let decided = step(&step(&locked, 4, commit()).0, 5, Step::Release { dot, apply: false }).0;
    assert_eq!(decided.lock().and_then(Lock::decision), Some(&[id("b", 3)][..]));
    let settled = step(&decided, 6, Step::Release { dot, apply: true }).0;
    assert_eq!((settled.lock(), settled.values()), (None, vec!["new".into()]));
    assert!(matches!(repeated(&settled, 7, 4, commit()).1, Decision::Done(_)), "a retry finds the mark");
}

#[test]
fn lock_blocks_writes_and_gc_but_a_decision_only_locks_and_gc() {
    let (locked, dot) = (step(&absent(), 2, lock(1, None, None)).0, id("a", 2).dot);
    let decided = step(&locked, 3, Step::Commit { dot, write: None, secondaries: vec![id("b", 3)] }).0;
    assert_eq!(locked.lock().unwrap().patience, patience_max(TRANSACTION_KEYS_MAX));
    assert_eq!(decide(&locked, 4, &write(Condition::Absent, "v", 9)).1, Decision::Locked);
    let (written, _) = decide(&decided, 4, &write(Condition::Absent, "v", 9));
    assert_eq!((written.values(), written.lock()), (vec!["v".into()], decided.lock()));
    for record in [locked, decided] {
        assert_eq!((step(&record, 5, lock(4, None, None)).1, record.gone_from()), (Decision::Locked, None));
    }
}

#[test]
fn late_copy_of_a_request_neither_clears_the_staged_write_nor_takes_the_lock_again() {
    let request = |staged| lock(1, Some(id("a", 1)), staged);
    let locked = step(&step(&absent(), 2, request(None)).0, 3, request(staged("new"))).0;
    let (locked, decision) = step(&locked, 4, request(None));
    assert_eq!(decision, Decision::Done(id("b", 2).dot));
    for (apply, values) in [(true, vec!["new"]), (false, vec![])] {
        let released = step(&locked, 5, Step::Release { dot: id("b", 2).dot, apply }).0;
        assert_eq!(released.values(), values);
        assert_eq!(step(&released, 6, request(None)).1, Decision::Refused);
        assert!(step(&released, 7, lock(6, None, None)).0.is_locked());
    }
}
