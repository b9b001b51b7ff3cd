//! Bulk inserts: many keys in one request, each written only if a majority of its owners has no record of it.
//!
//! ```text
//! client ──Insert──▶ coordinator ──Probe──────▶ every other owner, with the keys that it owns
//!                    coordinator ◀──Absent───── for each key
//!                    coordinator ──Replicate──▶ every other owner, with the new records
//!                    coordinator ◀──Stored───── for each record, once all are in its synced log
//! client ◀─Inserted─ coordinator
//! ```
//!
//! Only links of version 2 carry these messages. Those between nodes have records, so their bodies are bincode, and cannot gain
//! fields.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::boot::LogProgress;
use super::client::Level;
use crate::protocol::causality::{Dot, OperationId, Record};
use crate::protocol::id::{Actor, ReapEpoch, RequestId};
use crate::protocol::ring::view::SlotDigest;
use crate::protocol::time::Timestamp;

/// The most entries of one request.
pub const INSERT_ENTRIES_MAX: usize = 1_024;

/// Asks a node to write those keys that are new. It is never repeated: what it leaves is written by ordinary puts. After an
/// unknown outcome that put is a further attempt of the same operation, so that a copy which turns up later is no new sibling.
///
/// For each key it does what a majority read and a put without a context do. So it is no test-and-set: a concurrent write of
/// the key becomes a sibling.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Insert {
    /// Keys and their values.
    pub entries: Vec<(Bytes, Bytes)>,
    /// Names the writes of all keys.
    pub operation: OperationId,
    /// How many owners must have each record on disk.
    pub w: Level,
}

/// The answer to [`Insert`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inserted {
    /// For each entry, in their order.
    pub outcomes: Vec<Insertion>,
}

/// What became of one entry. No reason is given: a put of the key tells it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Insertion {
    /// On the disks of as many owners as were asked for, under this dot.
    Committed(Dot),
    /// Some replica may hold it.
    Unknown,
    /// No replica holds it or ever will. The key has a record, or needs more than this request does: another coordinator, or hints.
    NotApplied,
}

/// A message between the coordinator of an insert and another owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum InsertMessage {
    /// Asks of which keys the owner has no record.
    Probe {
        /// Comes back with the answer.
        request: RequestId,
        /// Each key with the sender's digest of its slot.
        keys: Vec<(SlotDigest, Bytes)>,
    },
    /// As many [`Replicate`](super::peer::PeerMessage::Replicate) messages, with one answer.
    Replicate {
        /// Comes back with the answer.
        request: RequestId,
        /// The actor of all writes.
        actor: Actor,
        /// The records.
        records: Vec<InsertedRecord>,
    },
    /// Answers either.
    Reply {
        /// Of the question.
        request: RequestId,
        /// The log position of the owner, all that the reply rests on included.
        progress: LogProgress,
        /// The answer.
        reply: InsertReply,
    },
}

/// A record of an insert on its way to another owner.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InsertedRecord {
    /// The sender's digest of the slot.
    pub digest: SlotDigest,
    /// The reap epoch under which the record was read from the sender's store.
    pub epoch: ReapEpoch,
    /// The key.
    pub key: Bytes,
    /// The whole record.
    pub record: Record,
}

/// What an owner answers for each key of the question, in their order.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum InsertReply {
    /// Whether the owner votes for the key's slot and has no record of it, not even a tombstone.
    Absent(Vec<bool>),
    /// As the entry in [`Stored`](super::peer::PeerMessage::Stored); zero if the owner has refused the record.
    Stored(Vec<Timestamp>),
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::time::WallTime;
    use crate::protocol::wire::client::{Answer, AnswerFrame, ClientFrame, Request};
    use crate::protocol::wire::client_frame::ReceivedRequest;
    use crate::protocol::wire::envelope::ProtocolVersion::V2;
    use crate::protocol::wire::envelope::{Frame, Kind};
    use crate::protocol::wire::peer::PeerMessage;

    #[test]
    fn request_and_answer_survive_the_links_of_clients() {
        let (entries, mut frame) = (vec![("k".into(), Bytes::from_static(b"\xff"))], Vec::new());
        let operation = OperationId { started: WallTime(5), nonce: u64::MAX };
        let request = Request::Insert(Insert { entries, operation, w: Level::Count(2) });
        assert_eq!(ClientFrame::since(&request), V2);
        let request = ClientFrame { id: 3, deadline_ms: 250, request };
        request.encode(V2, &mut frame);
        assert_eq!(ClientFrame::decode(V2, &frame), Ok(ReceivedRequest::Known(request)));
        let dot = Dot { actor: Actor(u64::MAX), at: Timestamp(7) };
        let outcomes = vec![Insertion::Committed(dot), Insertion::Unknown, Insertion::NotApplied];
        let answer = AnswerFrame { id: 3, answer: Answer::Inserted(Inserted { outcomes }) };
        frame.clear();
        answer.encode(V2, &mut frame);
        assert_eq!(AnswerFrame::decode(V2, &frame), Ok(Some(answer)));
    }

    #[test]
    fn messages_between_nodes_have_the_pinned_bytes_and_fail_to_decode_when_cut_off() {
        let words = |words: &[u64]| Vec::from_iter(words.iter().flat_map(|word| word.to_le_bytes()));
        let (request, progress, digest) = (RequestId(0x11), LogProgress::default(), SlotDigest(0x22));
        let record =
            InsertedRecord { digest, epoch: ReapEpoch(0x33), key: "k".into(), record: Record::default() };
        let reply = |reply| InsertMessage::Reply { request, progress, reply };
        let cases: [(InsertMessage, &[&[u8]]); 4] = [
            (
                InsertMessage::Probe { request, keys: vec![(digest, "k".into())] },
                &[&[0, 0, 0, 0], &words(&[0x11, 1, 0x22, 1]), b"k"],
            ),
            (
                InsertMessage::Replicate { request, actor: Actor(0x44), records: vec![record] },
                &[&[1, 0, 0, 0], &words(&[0x11, 0x44, 1, 0x22, 0x33, 1]), b"k", &words(&[0; 4])],
            ),
            (
                reply(InsertReply::Absent(vec![true])),
                &[&[2, 0, 0, 0], &words(&[0x11, 0, 0]), &[0, 0, 0, 0], &words(&[1]), &[1]],
            ),
            (
                reply(InsertReply::Stored(vec![Timestamp(0x55)])),
                &[&[2, 0, 0, 0], &words(&[0x11, 0, 0]), &[1, 0, 0, 0], &words(&[1, 0x55])],
            ),
        ];
        for (message, parts) in cases {
            let (message, body, mut frame) = (PeerMessage::Insert(message), parts.concat(), Vec::new());
            message.encode(V2, &mut frame);
            assert_eq!(Frame::open(V2, &frame), Ok(Frame::Added { kind: Kind(15), number: 0, body: &body }));
            assert_eq!(PeerMessage::decode_added(Kind(15), &body), Some(Ok(message)));
            let is_refused = |end| PeerMessage::decode_added(Kind(15), &body[..end]).unwrap().is_err();
            assert!((0..body.len()).all(is_refused));
        }
    }
}
