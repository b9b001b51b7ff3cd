//! Messages for direct reads, in which the client asks the replicas itself instead of using a coordinator. A
//! busy client sends these messages for most reads, so their bodies use bincode and cannot gain fields.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::client::{Answer, ReadAnswer};
use crate::causality::{ContextToken, RecordHash, Sibling};
use crate::id::NodeId;
use crate::ring::view::SlotDigest;
use crate::time::WallTime;

/// Asks one replica for its local record of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectRead {
    pub key: Bytes,
    /// Whether to return the values as well as the hash.
    pub wants_values: bool,
    /// Whether no later read may return an older state. The message's kind carries this.
    #[serde(skip)]
    pub atomic: bool,
}

/// One replica's durable state of a key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectReply {
    /// The replica's id. A name would be ambiguous, because a node may have the same name as a member that it
    /// replaced.
    pub node: NodeId,
    /// The replica's hash of the configuration of the key's slot.
    pub digest: SlotDigest,
    /// The size of a majority in that configuration.
    pub majority: u8,
    /// The hash of the replica's record; [`RecordHash::ABSENT`] if it has none.
    pub hash: RecordHash,
    /// The values, if they were requested and the key needs no coordinator.
    pub shown: Option<Shown>,
    /// For an atomic read, the replica's node time, if it knows it. It follows the other fields in a kind of its own.
    #[serde(skip)]
    pub time: Option<WallTime>,
}

/// The client-visible part of a record. The fields match those of [`ReadAnswer`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Shown {
    /// The concurrent values.
    pub values: Vec<Sibling>,
    /// Whether the key was deleted.
    pub deleted: bool,
    /// The causal context for the next write.
    pub context: Option<ContextToken>,
    /// When the newest value expires.
    pub expires: Option<WallTime>,
    /// When each of the other values expires.
    pub others_expire: Vec<Option<WallTime>>,
}

/// Combines the replies on the client. Returns the result if the replies come from a majority and agree on
/// both the record hash and the slot digest, and no value has expired by the time of any of them.
#[must_use]
pub fn agreed(answers: impl IntoIterator<Item = Answer>) -> Option<ReadAnswer> {
    let (mut first, mut values, mut replies) = (None, None, Vec::new());
    let mut latest = None;
    for answer in answers {
        let Answer::Direct(Some(DirectReply { node, digest, majority, hash, shown, time })) = answer else {
            return None;
        };
        planted!(DirectRepliesNotCompared => let hash = Default::default());
        if *first.get_or_insert((digest, hash, majority)) != (digest, hash, majority)
            || replies.contains(&node)
        {
            return None;
        }
        replies.push(node);
        (values, latest) = (values.or(shown), latest.max(time));
    }
    let ((_, _, majority), Shown { values, deleted, context, expires, others_expire }) = (first?, values?);
    let is_live = others_expire.iter().chain([&expires]).flatten().all(|at| Some(*at) > latest);
    (is_live && replies.len() >= usize::from(majority)).then_some(ReadAnswer {
        available: true,
        values,
        deleted,
        context,
        replies,
        problem: None,
        expires,
        others_expire,
        revision: None,
        fields: Vec::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::causality::Dot;
    use crate::id::Actor;
    use crate::time::Timestamp;
    use crate::wire::client::{Answer, AnswerFrame, ClientFrame, Request};
    use crate::wire::client_frame::ReceivedRequest;
    use crate::wire::envelope::ProtocolVersion::V2;

    /// Kind 16, request id 3.
    const ENVELOPE: [u8; 10] = [16, 0, 3, 0, 0, 0, 0, 0, 0, 0];

    fn words(words: &[u64]) -> Vec<u8> {
        words.iter().flat_map(|word| word.to_le_bytes()).collect()
    }

    #[test]
    fn request_has_the_pinned_bytes_and_fails_to_decode_when_truncated() {
        let request = Request::DirectRead(DirectRead { key: "k".into(), wants_values: true, atomic: false });
        assert_eq!(request.since(), V2);
        let (frame, mut bytes) = (ClientFrame { id: 3, deadline_ms: u32::MAX, request }, Vec::new());
        frame.encode(V2, &mut bytes);
        assert_eq!(bytes, [&ENVELOPE[..], &words(&[1]), b"k", &[1]].concat());
        assert_eq!(ClientFrame::decode(V2, &bytes), Ok(ReceivedRequest::Known(frame)));
        assert!((0..bytes.len()).all(|end| ClientFrame::decode(V2, &bytes[..end]).is_err()));
    }

    #[test]
    fn answers_have_the_pinned_bytes_and_fail_to_decode_when_truncated() {
        let (node, digest, hash) = (NodeId(0x11), SlotDigest(0x22), RecordHash(0x33));
        let of_hash = DirectReply { node, digest, majority: 2, hash, shown: None, time: None };
        let head = [&[1][..], &words(&[0x11, 0x22]), &[2], &words(&[0x33, 0])].concat();
        let value = Sibling { dot: Dot { actor: Actor(0x44), at: Timestamp(0x55) }, value: Some("v".into()) };
        let shown = Shown {
            values: vec![value],
            deleted: false,
            context: Some(Bytes::from("c").into()),
            expires: Some(WallTime(0x66)),
            others_expire: vec![None],
        };
        let values = [&words(&[1, 0x44, 0x55])[..], &[1], &words(&[1]), b"v"].concat();
        let rest = [&[0, 1][..], &words(&[1]), b"c", &[1], &words(&[0x66, 1]), &[0]].concat();
        for (reply, body) in [
            (None, vec![0]),
            (Some(of_hash.clone()), [&head[..], &[0]].concat()),
            (Some(DirectReply { shown: Some(shown), ..of_hash }), [head, vec![1], values, rest].concat()),
        ] {
            let (frame, mut bytes) = (AnswerFrame { id: 3, answer: Answer::Direct(reply) }, Vec::new());
            frame.encode(V2, &mut bytes);
            assert_eq!(bytes, [&ENVELOPE[..], &body].concat());
            assert_eq!(AnswerFrame::decode(V2, &bytes), Ok(Some(frame)));
            assert!((0..bytes.len()).all(|end| AnswerFrame::decode(V2, &bytes[..end]).is_err()));
        }
    }
}
