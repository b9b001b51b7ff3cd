//! Golden-file tests for the encoding of records, operation marks and context tokens, which must stay
//! readable forever. `STARLING_BLESS=1` rewrites the files in `tests/golden`. Any change to those files is a
//! format change.

use std::fmt::Write as _;
use std::path::PathBuf;

use bytes::Bytes;

use super::{
    Applied, Basis, Change, ClusterSecret, Compact, Condition, ConditionalWrite, ContextToken, Dot, Guard,
    LockId, MapTarget, MapWrite, OperationId, Operations, Proposal, ProposedStep, Put, PutKind, Record,
    Staged, Step, VersionVector, lease_value,
};
use crate::codec;
use crate::consensus::Ballot;
use crate::id::{Actor, GcEpoch};
use crate::rng::Rng;
use crate::time::{Timestamp, WallTime};

/// Compares `bytes` with the named golden file, rewriting the file first if blessed. Returns the file's
/// bytes.
fn golden(name: &str, comment: &str, bytes: &[u8]) -> Vec<u8> {
    let path =
        PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden").join(format!("{name}.hex"));
    let mut text = String::new();
    for line in comment.lines() {
        writeln!(text, "# {line}").unwrap();
    }
    for line in bytes.chunks(32) {
        line.iter().for_each(|byte| write!(text, "{byte:02x}").unwrap());
        text.push('\n');
    }
    if std::env::var_os("STARLING_BLESS").is_some_and(|value| value == "1") {
        std::fs::write(&path, &text).unwrap();
    }
    let pinned = std::fs::read_to_string(&path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    assert_eq!(text, pinned, "the format of {name} differs from its golden file");
    let digits: String = pinned.lines().filter(|line| !line.starts_with('#')).collect();
    (0..digits.len()).step_by(2).map(|at| u8::from_str_radix(&digits[at..at + 2], 16).unwrap()).collect()
}

fn dot(actor: u64, millis: u64) -> Dot {
    Dot { actor: Actor(actor), at: Timestamp::at(WallTime(millis)) }
}

/// Operation `number` starts at second `number`. A retry uses the same number with a different dot.
fn put(context: &[Dot], dot: Dot, value: Option<&'static str>, number: u64) -> Put {
    Put {
        context: context.iter().copied().collect(),
        base: Some(Record::default()),
        ..Put::new(
            PutKind::plain(value.map(Bytes::from)),
            dot,
            OperationId { started: WallTime(1_000 * number), nonce: 0xabcd_0000 + number },
        )
    }
}

fn adding(dot: Dot, number: i64) -> Put {
    Put { kind: PutKind::Increment(number), ..put(&[], dot, None, 1) }
}

fn in_field(name: &'static str, put: Put) -> Put {
    let (target, expired_by) = (MapTarget::Field(name.into()), WallTime(0));
    let (value, expires) = (put.value().cloned(), put.expires());
    Put {
        kind: PutKind::Map(Box::new(MapWrite {
            target,
            value,
            expires,
            needs_whole_context: true,
            expired_by,
        })),
        ..put
    }
}

fn expiring(dot: Dot, value: &'static str, number: u64) -> Put {
    Put {
        kind: PutKind::Value { value: value.into(), expires: Some(WallTime(61_000)) },
        ..put(&[], dot, None, number)
    }
}

fn apply(puts: impl IntoIterator<Item = Put>) -> Record {
    puts.into_iter().fold(Record::default(), |record, put| {
        match Record::apply(&Change::Put(put), Some(&record)) {
            Applied::Changed { record, amnesia: false } => record,
            other => panic!("unexpected put result: {other:?}"),
        }
    })
}

fn retried() -> Record {
    let first = apply([put(&[], dot(1, 1_000), Some("tea"), 1)]);
    let again = apply([put(&[], dot(2, 1_200), Some("tea"), 1)]);
    first.merged(&again)
}

fn register_with_late_increment() -> Record {
    let ballot = Ballot { round: dot(2, 1_100).at.0, actor: Actor(2) };
    let (register, _) = apply([adding(dot(1, 1_000), 5)]).next_state(ballot, None, WallTime(1_100));
    register.merged(&apply([adding(dot(1, 1_000), 5), adding(dot(1, 1_200), 2)]))
}

/// A register whose value has the form of a lease.
fn lease_or_data(is_lease: bool) -> Record {
    let write = ConditionalWrite {
        guard: Guard::Condition(Condition::Absent),
        value: Some(lease_value(b"n1", 0xabcd)),
        expires: Some(WallTime(61_000)),
        is_lease,
        operation: OperationId { started: WallTime(1_000), nonce: 0xabcd_0001 },
        is_repetition: false,
        is_keyed: false,
    };
    let ballot = Ballot { round: dot(2, 1_100).at.0, actor: Actor(2) };
    Record::default().next_state(ballot, Some(&write.into()), WallTime(1_100)).0
}

/// The primary after the commit of `a=1, b=2`, and the secondary before its release.
fn transaction() -> [Record; 2] {
    let owner = OperationId { started: WallTime(1_000), nonce: 0xabcd_0001 };
    let id = |key: &'static str, millis| LockId { key: key.into(), dot: dot(2, millis) };
    let write =
        |value: &'static str| Some(Staged { value: Some(value.into()), expires: None, is_overwrite: false });
    let after = |record: &Record, millis, step| {
        let step = ProposedStep { step, operation: owner, is_repetition: false, is_keyed: false };
        let ballot = Ballot { round: dot(2, millis).at.0, actor: Actor(2) };
        record.next_state(ballot, Some(&Proposal::Step(Box::new(step))), WallTime(millis)).0
    };
    let patience = std::time::Duration::from_millis(252);
    let lock = |primary, staged| Step::Lock {
        owner,
        patience,
        primary,
        staged,
        basis: Basis::Current,
        waits: false,
    };
    let primary = after(&Record::default(), 1_100, lock(None, None));
    let commit = Step::Commit { dot: dot(2, 1_100), write: write("1"), secondaries: vec![id("b", 1_200)] };
    [after(&primary, 1_300, commit), after(&Record::default(), 1_200, lock(Some(id("a", 1_100)), write("2")))]
}

fn closed_register() -> Record {
    let register = register_with_late_increment();
    let (certified, epoch) = (register.hash(b"key"), GcEpoch(1));
    let round = Compact { certified, epoch, writing: Vec::new(), marks_before: WallTime(0) };
    Record::apply(&Change::Compact(round), Some(&register)).into_record().unwrap()
}

/// The put as a retry that has announced itself.
fn retry(put: Put) -> Put {
    let mut base = Record::default();
    base.announce(put.operation);
    Put { base: Some(base), ..put }
}

#[test]
fn records() {
    let siblings = [
        put(&[], dot(1, 1_000), Some("tea"), 1),
        put(&[], dot(2, 2_000), Some(""), 2),
        put(&[dot(1, 1_000)], dot(0xffff_ffff_ffff_ffff, 3_000), None, 3),
    ];
    let files = [
        ("record-empty", "The record of an absent key.", Record::default()),
        (
            "record-value",
            "One value, \"tea\", written by actor 1 at 1 s as operation abcd0001 that started at 1 s.",
            apply(siblings[..1].to_vec()),
        ),
        (
            "record-siblings",
            "An empty value of actor 2 (2 s) beside a deletion by actor ffffffffffffffff (3 s),\n\
             which superseded a value of actor 1 (1 s).",
            apply(siblings),
        ),
        (
            "record-expiring",
            "As record-value, and the value expires at 61 s: 2 and u64 in ms before its length. Since format 3.",
            apply([expiring(dot(1, 1_000), "tea", 1)]),
        ),
        (
            "record-counter",
            "Actor 1 has added 5 and then 2 to a counter, at 1 s and 1.2 s. Subtotals have 3 in place of the 1, and 16 bytes:\n\
             the timestamp of the newest addition and the sum as i64, both big-endian. Since format 4.",
            apply([adding(dot(1, 1_000), 5), adding(dot(1, 1_200), 2)]),
        ),
        (
            "record-map",
            "A map with the member milk, and eggs=12, which expires at 61 s. Entries have 5 in place of the 1, or 6\n\
             and the expiry time, and then the length of the field's name as u32. Since format 11.",
            apply([
                in_field("milk", put(&[], dot(1, 1_000), Some(""), 1)),
                in_field("eggs", expiring(dot(1, 2_000), "12", 2)),
            ]),
        ),
        (
            "record-pinned",
            "A retry by actor 2 has pinned its mark, and a put at 100 s has pushed that mark out of the window while\n\
             its value is alive. Since format 12; see `record/encoding.rs`.",
            apply([
                retry(put(&[], dot(2, 1_200), Some("tea"), 1)),
                put(&[], dot(1, 100_000), Some("milk"), 100),
            ]),
        ),
        (
            "record-announced",
            "A retry has pinned its operation on a replica that has no attempt of it. Since format 14.",
            retry(put(&[], dot(2, 1_200), Some("tea"), 1)).base.unwrap(),
        ),
        (
            "record-late-increments",
            "A ballot of actor 2 has made a register of the counter 5, and actor 1 has since added 2. Since format 12.",
            register_with_late_increment(),
        ),
        (
            "record-lease",
            "A register with a lease until 61 s, encoded as any expiring value. Since format 5.",
            lease_or_data(true),
        ),
        (
            "record-not-a-lease",
            "The same value as data has 11 in place of the 2. Since format 15.",
            lease_or_data(false),
        ),
        (
            "record-closed",
            "GC has closed record-late-increments. A version vector after the tag 10 covers its sums. Since format 15.",
            closed_register(),
        ),
        (
            "record-decision",
            "A transaction has committed 1 here, and has yet to release b. The decision follows the tag 9. Since format 15.",
            transaction()[0].clone(),
        ),
        (
            "record-locked",
            "The key b of record-decision, whose lock holds the value 2. Since format 15.",
            transaction()[1].clone(),
        ),
        ("record-retried", "One operation with two attempts, by actors 1 and 2.", retried()),
        (
            "record-tombstone",
            "Actor 3 deleted both attempts at 4 s.",
            apply([put(&[dot(1, 1_000), dot(2, 1_200)], dot(3, 4_000), None, 4)]).merged(&retried()),
        ),
    ];
    for (name, comment, record) in files {
        let layout = "epoch u64; context: count u64, then actor u64, timestamp u64 (48 bits of ms, 16 of counter);\n\
                      siblings: count u64, then actor, timestamp, 1 and length u64 and bytes, or 0 for a deletion;\n\
                      operations: count u64, then start in ms u64, nonce u64, actor, timestamp. All little-endian.";
        let hash = record.hash(b"key");
        let comment = format!("{comment}\n{layout}\nHash under the key \"key\": {:032x}", hash.0);
        let pinned = golden(name, &comment, &codec::encode(&record));
        assert_eq!(codec::decode::<Record>(&pinned).unwrap(), record);
        assert_eq!(Record::hash_of(b"key", &pinned), hash);
    }
}

#[test]
fn operations() {
    let record = retried().merged(&apply([put(&[], dot(3, 2_000), Some("milk"), 2)]));
    let comment = "Operation abcd0001 (1 s) with attempts by actors 1 and 2, abcd0002 (2 s) with one by actor 3.\n\
                   count u64, then start in ms u64, nonce u64, actor u64, timestamp u64. All little-endian.";
    let pinned = golden("operations", comment, &codec::encode(record.operations()));
    assert_eq!(&codec::decode::<Operations>(&pinned).unwrap(), record.operations());
}

#[test]
fn context_token() {
    let secret = ClusterSecret::draw(&mut Rng::from_number(1));
    let context: VersionVector = [dot(1, 1_000), dot(2, 1_200)].into_iter().collect();
    let comment = "What actors 1 (1 s) and 2 (1.2 s) wrote of the key \"key\", under the secret of seed 1.\n\
                   version u8; key id u8; xxh3-64 of the key u64; the version vector; 16 bytes of BLAKE3.";
    let token = ContextToken::seal(&context, b"key", &secret);
    let pinned = golden("context-token", comment, token.as_bytes());
    assert_eq!(ContextToken::from(Bytes::from(pinned)).open(b"key", &secret), Ok(context));
}
