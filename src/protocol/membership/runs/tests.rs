use bytes::Bytes;

use super::*;

const MEMBER: NodeId = NodeId(7);

fn records() -> Runs {
    Runs::new(OwnBootRecord::first(Incarnation(1), 1), BTreeMap::new())
}

/// The claim as stored once its run is confirmed.
fn confirmed(record: &OwnBootRecord) -> OwnBootRecord {
    OwnBootRecord(BootClaim { is_confirmed: true, ..record.0.clone() }, record.1.clone())
}

#[test]
fn history_lists_the_latest_confirmed_runs() {
    let mut record = OwnBootRecord::first(Incarnation(1), 1);
    for run in 2..100 {
        let next = OwnBootRecord::next(Some(&record), Incarnation(run), Lsn(10 * run), run);
        record = if run % 2 == 1 { confirmed(&next) } else { next };
    }
    let listed = Vec::from_iter(record.1.iter().map(|run| (run.nonce, run.position.0)));
    assert_eq!(listed, Vec::from_iter((35..99).step_by(2).map(|run| (run, 10 * run + 10))));
}

#[test]
fn restart_follows_earlier_boots_but_a_copy_does_not_follow_later_progress() {
    let first = OwnBootRecord::first(Incarnation(1), 11);
    let second = OwnBootRecord::next(Some(&first), Incarnation(2), Lsn(50), 22);
    assert!(second.0.comes_after(&BootRecord { position: Lsn(50), ..first.0.now }));
    // The node crashes before any member has replied, and restarts.
    let third = OwnBootRecord::next(Some(&second), Incarnation(3), Lsn(51), 33);
    assert_eq!(third.0.last, second.0.last);
    let mut records = Runs::new(third.clone(), BTreeMap::new());
    assert_eq!(records.confirmed_entry(), confirmed(&third).entry());
    assert!(!records.claim().is_confirmed, "the run is not confirmed until that is durable");
    records.confirm(Vec::new());
    records.on_own_write(Lsn(80));
    records.on_log_durable(Lsn(90));
    assert_eq!(records.claim().now.position, Lsn(80));
    let after = OwnBootRecord::next(Some(&confirmed(&third)), Incarnation(4), Lsn(90), 44);
    assert!(after.0.comes_after(&records.claim().now));
    // Older copies of the directory, taken before and after the run was confirmed.
    for copied in [third.clone(), confirmed(&third)] {
        let copy = OwnBootRecord::next(Some(&copied), Incarnation(4), Lsn(60), 45);
        assert!(!copy.0.comes_after(&records.claim().now), "the copy ends at 60, but position 80 was seen");
    }
}

#[test]
fn a_copy_that_restarts_repeatedly_never_follows_the_original() {
    let first = OwnBootRecord::first(Incarnation(1), 11);
    // The copy is taken before the restart check. The original then passes it and acknowledges
    // position 55.
    let original = OwnBootRecord::next(Some(&first), Incarnation(2), Lsn(50), 22);
    let heard = BootRecord { position: Lsn(55), ..original.0.now };
    let starts = (0..20).scan(original.clone(), |before, start| {
        *before = OwnBootRecord::next(Some(before), Incarnation(3 + start), Lsn(51 + 2 * start), 33 + start);
        Some(before.clone())
    });
    for copy in starts {
        assert!(!copy.0.comes_after(&heard), "{copy:?}");
    }
    let after_a_crash = OwnBootRecord::next(Some(&confirmed(&original)), Incarnation(3), Lsn(55), 99);
    assert!(after_a_crash.0.comes_after(&heard));
}

#[test]
fn unconfirmed_claim_is_not_remembered() {
    let mut records = records();
    let original = confirmed(&OwnBootRecord::next(
        Some(&OwnBootRecord::first(Incarnation(1), 11)),
        Incarnation(2),
        Lsn(50),
        22,
    ));
    assert_eq!(records.on_claim(MEMBER, &original.0), None);
    let copy = OwnBootRecord::next(Some(&original), Incarnation(3), Lsn(60), 33);
    assert_eq!(records.on_claim(MEMBER, &copy.0), None);
    assert!(
        records.on_progress(MEMBER, LogProgress { nonce: 22, position: Lsn(70) }),
        "the original keeps running"
    );
    assert_eq!(records.on_claim(MEMBER, &original.0), None);
    // By the time the copy is confirmed, this node has seen a later log position from the original.
    assert!(records.on_claim(MEMBER, &confirmed(&copy).0).is_some());
}

#[test]
fn a_directory_without_boot_records_ranks_below_all_remembered_records() {
    let old = OwnBootRecord::next(None, Incarnation(9), Lsn(500), 1);
    let next = OwnBootRecord::next(Some(&confirmed(&old)), Incarnation(10), Lsn(600), 2);
    assert!(next.0.comes_after(&BootRecord { position: Lsn(600), ..old.0.now }));
    let again = OwnBootRecord::next(None, Incarnation(9), Lsn(500), 3);
    assert!(!again.0.comes_after(&old.0.now), "a backup of the same directory is stale");
}

#[test]
fn highest_position_is_remembered_and_unknown_boots_are_queried() {
    let mut records = records();
    let first = OwnBootRecord::first(Incarnation(1), 11);
    let at = |position| BootRecord { position: Lsn(position), ..first.0.now };
    let progress = |nonce, position| LogProgress { nonce, position: Lsn(position) };
    assert!(!records.on_progress(MEMBER, progress(11, 5)));
    assert!(records.should_request_claim(MEMBER, 11) && !records.should_request_claim(MEMBER, 11), "once");
    assert_eq!(records.on_claim(MEMBER, &first.0), None);
    assert!(records.on_progress(MEMBER, progress(11, 5)) && records.on_progress(MEMBER, progress(11, 3)));
    assert_eq!(records.take_unsaved(9), [(MetaKey::BootRecord(MEMBER), Some(write(&at(5))))]);
    assert!(records.on_progress(MEMBER, progress(11, 5)) && !records.has_unsaved());
    let second = confirmed(&OwnBootRecord::next(Some(&first), Incarnation(2), Lsn(5), 22)).0;
    assert!(!records.on_progress(MEMBER, progress(22, 6)));
    assert_eq!(records.on_claim(MEMBER, &second), None);
    assert!(!records.on_progress(MEMBER, progress(11, 5)), "progress from the previous boot");
    let copy = OwnBootRecord::next(Some(&first), Incarnation(2), Lsn(5), 23).0;
    assert_eq!(records.on_claim(MEMBER, &copy), Some(second.now));
    assert_eq!(records.remove(MEMBER), Some((MetaKey::BootRecord(MEMBER), None)));
    assert!(!records.has_unsaved());
}

/// The on-disk formats are pinned.
#[test]
fn the_bytes_match_the_pinned_format() {
    let first = OwnBootRecord::first(Incarnation(1), 0x11);
    let next = OwnBootRecord::next(Some(&first), Incarnation(2), Lsn(5), 0x22);
    let hex = |bytes: Bytes| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let life = "0100000000000000020000000000000022000000000000000500000000000000";
    assert_eq!(hex(write(&next.0.now)), format!("02{life}"));
    let last = "0100000000000000010000000000000011000000000000000500000000000000";
    let claim = format!("02{life}050000000000000001{last}00");
    assert_eq!(hex(write(&next)), format!("{claim}0100000000000000{last}"));
    // Before data format 12, only the claim was stored.
    assert_eq!(hex(write(&next.0)), claim);
    let recovered = super::super::Recovered::parse(&[(MetaKey::OwnBootRecord, write(&next.0))].into());
    assert_eq!(recovered.unwrap().own_boot_record, Some(next));
}
