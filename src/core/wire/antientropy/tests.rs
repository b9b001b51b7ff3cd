use std::fmt::Write as _;
use std::path::PathBuf;

use super::*;
use crate::causality::{Applied, Change, Dot, OperationId, Put, PutKind};
use crate::codec;
use crate::id::Actor;
use crate::time::{Timestamp, WallTime};
use crate::wire::peer::PeerMessage;

fn item() -> Item {
    let put = Put::new(
        PutKind::plain(Some(Bytes::from_static(b"value"))),
        Dot { actor: Actor(7), at: Timestamp(9) },
        OperationId { started: WallTime(1_000), nonce: 3 },
    );
    match Record::apply(&Change::Put(put), None) {
        Applied::Changed { record, .. } => {
            Item { key: Bytes::from_static(b"key"), epoch: GcEpoch(0), record }
        }
        other => panic!("{other:?}"),
    }
}

fn one_of_each() -> Vec<AntiEntropyMessage> {
    let slot = Slot::new(258).unwrap();
    let (id, digest, salt) = (QuestionId(1), PairDigest(2), Salt(3));
    vec![
        AntiEntropyMessage::Compare { id, digest, salt, ranges: vec![(HashRange::CIRCLE, ContentHash(4))] },
        AntiEntropyMessage::Compared {
            id,
            differing: vec![Parts {
                range: HashRange::of_slot(slot),
                hashes: vec![ShortHash(5), ShortHash(6)],
            }],
            left: vec![HashRange::of_slot(slot)],
        },
        AntiEntropyMessage::Offer {
            id,
            digest,
            salt,
            ranges: vec![(HashRange::of_slot(slot), vec![ShortHash(7)])],
        },
        AntiEntropyMessage::Records { digest, items: vec![item()] },
        AntiEntropyMessage::Answered {
            id,
            lacking: vec![ShortHash(8)],
            left: vec![HashRange::of_slot(slot)],
        },
        AntiEntropyMessage::Refused { id, reason: SessionRefusal::OtherRing(Vec::new()) },
        AntiEntropyMessage::Nudge { slots: vec![slot] },
        AntiEntropyMessage::Completed,
        AntiEntropyMessage::CompareSlots { id, digest, salt, slots: vec![(slot, ContentHash(9))] },
        AntiEntropyMessage::SlotsCompared {
            id,
            differing: vec![slot],
            voteless: vec![slot, slot],
            closed: vec![],
            epochs: vec![(slot, Default::default())],
        },
        AntiEntropyMessage::PullRecords {
            id,
            digest,
            salt,
            slot,
            after: Some(Bytes::from_static(b"k")),
            held: vec![ContentHash(1)],
        },
        AntiEntropyMessage::PulledRecords { id, items: vec![item()], next: None, is_whole: true },
    ]
}

#[test]
fn wire_bytes_equals_the_encoded_length() {
    for message in one_of_each() {
        let bytes = codec::encode(&PeerMessage::AntiEntropy(message.clone())).len() as u64;
        let empty_list_of_entries = if let AntiEntropyMessage::Refused { .. } = message { 8 } else { 0 };
        assert_eq!(message.wire_bytes() + empty_list_of_entries, bytes, "{message:?}");
    }
    let busy = AntiEntropyMessage::Refused { id: QuestionId(1), reason: SessionRefusal::Busy };
    assert_eq!(busy.wire_bytes(), codec::encode(&PeerMessage::AntiEntropy(busy)).len() as u64);
}

/// Pins the wire format. `STARLING_BLESS=1` rewrites the
/// golden file; any change to it is a protocol change.
#[test]
fn the_bytes_match_the_pinned_format() {
    let mut text =
        String::from("# One exchange message of each kind, a line each, as it travels between nodes.\n");
    for message in one_of_each() {
        codec::encode(&PeerMessage::AntiEntropy(message))
            .iter()
            .for_each(|byte| write!(text, "{byte:02x}").unwrap());
        text.push('\n');
    }
    let path = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../../tests/golden/exchange-v1.hex");
    if std::env::var_os("STARLING_BLESS").is_some_and(|value| value == "1") {
        std::fs::write(&path, &text).unwrap();
    }
    let pinned = std::fs::read_to_string(&path).unwrap();
    assert_eq!(text, pinned, "the anti-entropy messages differ from their golden file");
    let lines = pinned.lines().filter(|line| !line.starts_with('#'));
    for (line, message) in lines.zip(one_of_each()) {
        let bytes: Vec<u8> =
            (0..line.len()).step_by(2).map(|at| u8::from_str_radix(&line[at..at + 2], 16).unwrap()).collect();
        assert_eq!(codec::decode(&bytes), Ok(PeerMessage::AntiEntropy(message)));
    }
}
