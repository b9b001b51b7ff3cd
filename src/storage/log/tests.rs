use std::net::{Ipv4Addr, SocketAddr};

use starling_core::id::NodeId;

use super::super::store::contract::{record, slot};
use super::*;

const LOG: LogId = LogId(0x5eed);

fn segment(generation: u64) -> SegmentName {
    SegmentName { log: LOG, generation }
}

fn entries() -> Vec<Entry> {
    let key = Bytes::from_static(b"user:1");
    let value = StoredValue::encode(&key, &record(65_536_007, b"hello"));
    let old = value.hash();
    let seed = SocketAddr::from((Ipv4Addr::LOCALHOST, 7_000));
    let sums = vec![(slot(258), SlotSum { count: 1, sum: old.0 })];
    let meta = vec![(MetaKey::Start, Bytes::from_static(b"start"))];
    vec![
        Entry::Put { slot: slot(258), key: key.clone(), old: RecordHash(0), value },
        Entry::Meta(vec![
            (MetaKey::Start, Some(Bytes::from_static(b"start"))),
            (MetaKey::Member(NodeId(9)), None),
            (MetaKey::Seed(seed), Some(Bytes::new())),
        ]),
        Entry::Checkpoint(Checkpoint { low_water: Lsn(1), meta, sums }),
        Entry::Removed { slot: slot(258), key, old },
        Entry::CorruptDropped { slot: slot(258), sum: SlotSum { count: 3, sum: old.0 } },
    ]
}

/// Builds a segment with groups of the given sizes, starting at LSN `first`.
fn written(generation: u64, mut first: u64, sizes: &[usize]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for size in sizes {
        let mut group = Group::new(Lsn(first));
        group.note_synced(Lsn(first - 1));
        for at in 0..*size {
            group.push(&entries()[at % 4]);
        }
        first = group.through().0 + 1;
        bytes.extend(group.finish(segment(generation)));
    }
    bytes
}

fn scan(segments: &[(u64, &[u8])]) -> Result<Scan, Untrusted> {
    let mut scanner = Scanner::new(LOG);
    for (generation, bytes) in segments {
        scanner.segment(*generation, bytes)?;
    }
    Ok(scanner.finish().scan)
}

fn read(generation: u64, bytes: &[u8]) -> Vec<(Lsn, Entry)> {
    let mut entries = Vec::new();
    read_entries(segment(generation), bytes, Lsn(0), |lsn, entry| entries.push((lsn, entry))).unwrap();
    entries
}

/// Regenerate the golden file with `STARLING_BLESS=1 cargo test` and review the diff.
#[test]
fn the_bytes_of_a_group_match_the_pinned_format() {
    let mut group = Group::new(Lsn(41));
    group.note_synced(Lsn(40));
    entries().iter().for_each(|entry| {
        group.push(entry);
    });
    let length = group.len();
    let bytes = group.finish(segment(3));
    assert_eq!(bytes.len(), length);
    let dump: String = bytes
        .chunks(16)
        .map(|line| line.iter().map(|byte| format!("{byte:02x}")).collect::<Vec<_>>().join(" ") + "\n")
        .collect();
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/golden/log-group-v1.hex");
    if std::env::var_os("STARLING_BLESS").is_some() {
        std::fs::write(path, &dump).unwrap();
    }
    assert_eq!(dump, std::fs::read_to_string(path).unwrap());
    assert_eq!(scan(&[(3, &bytes)]).unwrap().checkpointed_at, Lsn(43));
    assert_eq!(read(3, &bytes), Vec::from_iter((41..).map(Lsn).zip(entries())));
}

#[test]
fn written_entries_are_read_back() {
    let mut bytes = written(1, 1, &[4, 1, 2]);
    bytes.extend([0; 4_096]);
    let found = scan(&[(1, &bytes)]).unwrap();
    assert_eq!((found.end, found.tail), (Lsn(7), Tail::Clean));
    assert!(read(1, &bytes).into_iter().take(4).eq((1..=4).map(Lsn).zip(entries())));
    assert!(read(1, &bytes).iter().map(|(lsn, _)| lsn.0).eq(1..=7));
}

#[test]
fn torn_tail_is_truncated_at_any_offset() {
    let whole = written(1, 1, &[2, 3]);
    let first = written(1, 1, &[2]).len();
    for at in first..whole.len() {
        for rest in [&[0_u8; 600][..], &[0xa5; 600]] {
            let mut bytes = whole[..at].to_vec();
            bytes.extend(rest);
            let found = scan(&[(1, &bytes)]).unwrap();
            // The padding after the body is not part of the group.
            let end = if found.end == Lsn(5) { whole.len() - 7..whole.len() } else { first..whole.len() };
            assert!(end.contains(&at), "truncating at {at} gave {:?}", found.end);
        }
    }
}

#[test]
fn next_segment_may_continue_from_a_torn_one() {
    let mut torn = written(1, 1, &[2, 3]);
    torn.truncate(torn.len() - 20);
    let next = written(2, 3, &[0, 2]);
    let found = scan(&[(1, &torn), (2, &next), (3, &[0; 64])]).unwrap();
    assert_eq!((found.end, found.tail), (Lsn(4), Tail::Clean));
}

#[test]
fn stale_bytes_of_recycled_segment_are_ignored() {
    let stale = written(1, 1, &[1, 1, 1, 1, 1, 1]);
    let fresh = written(7, 30, &[2]);
    let mut recycled = stale;
    recycled[..fresh.len()].copy_from_slice(&fresh);
    let found = scan(&[(7, &recycled)]).unwrap();
    assert_eq!((found.start, found.end), (Lsn(29), Lsn(31)));
    let mut another_log = Scanner::new(LogId(1));
    assert_eq!(another_log.segment(7, &recycled), Ok(false));
}

/// Catches the planted bug `LogCutInTheMiddle`, which truncates the log at a bad entry in the middle.
#[test]
fn flipped_bit_makes_log_untrusted_unless_in_last_group() {
    let bytes = written(1, 1, &[2, 1, 2]);
    let last = written(1, 1, &[2, 1]).len();
    for at in 0..bytes.len() {
        let mut bad = bytes.clone();
        bad[at] ^= 4;
        match scan(&[(1, &bad)]) {
            Ok(found) if at >= last => assert!([Lsn(3), Lsn(5)].contains(&found.end)),
            // A flipped bit in the padding is harmless.
            Ok(found) => assert_eq!((found.end, bytes[at]), (Lsn(5), 0)),
            Err(error) => {
                assert!(at < last);
                assert!(matches!(error, Untrusted::Corrupt { generation: 1, .. }), "{error}");
            }
        }
    }
}

#[test]
fn closing_the_log_makes_corruption_in_the_last_group_detectable() {
    let mut bytes = written(1, 1, &[2]);
    bytes[80] ^= 1;
    assert_eq!(scan(&[(1, &bytes)]).unwrap().end, Lsn(0), "this might be a torn write");
    let hole = Untrusted::Hole { generation: 2, expected: Lsn(3), found: Lsn(6) };
    let (two, six) = (written(1, 1, &[2]), written(2, 6, &[0]));
    assert_eq!(
        scan(&[(1, &two), (2, &six)]),
        Err(hole),
        "the group header says that five entries were synced"
    );
    bytes.extend(written(1, 3, &[0]));
    assert!(matches!(scan(&[(1, &bytes)]), Err(Untrusted::Corrupt { after: Lsn(0), .. })));
}

#[test]
fn missing_segment_makes_log_untrusted() {
    let (one, three) = (written(1, 1, &[2]), written(3, 5, &[1]));
    let hole = Untrusted::Hole { generation: 3, expected: Lsn(3), found: Lsn(5) };
    assert_eq!(scan(&[(1, &one), (3, &three)]), Err(hole));
    let twice = Untrusted::Hole { generation: 2, expected: Lsn(3), found: Lsn(1) };
    assert_eq!(scan(&[(1, &one), (2, &written(2, 1, &[1]))]), Err(twice));
}

#[test]
fn arbitrary_bytes_never_panic() {
    let mut rng = starling_core::rng::Rng::from_number(5);
    let good = written(1, 1, &[2, 1, 2]);
    for _ in 0..2_000 {
        let mut bytes = good.clone();
        for _ in 0..=rng.below(6) {
            let at = rng.index(bytes.len());
            bytes[at] = rng.bits() as u8;
        }
        bytes.truncate(rng.index(good.len()));
        let _ = scan(&[(1, &bytes)]);
    }
}

#[test]
fn borrowed_puts_encode_like_owned_entries() {
    let (mut borrowed, mut owned) = (Group::new(Lsn(1)), Group::new(Lsn(1)));
    for size in [1, 40_000, 50_001, 3] {
        let (key, old) = (Bytes::from_static(b"k"), RecordHash(7));
        let value = StoredValue::encode(b"k", &record(1, &vec![size as u8; size]));
        borrowed.push_put(slot(258), &key, old, Encoded::of(&value));
        owned.push(&Entry::Put { slot: slot(258), key, old, value });
    }
    let mut reused = vec![0xff; borrowed.len()];
    borrowed.clone().finish_into(segment(1), &mut reused);
    assert_eq!(reused, owned.clone().finish(segment(1)));
    assert_eq!(borrowed.finish(segment(1)), owned.finish(segment(1)));
}
