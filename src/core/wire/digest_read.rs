//! Digest reads (Cassandra's term): a replica whose record matches the coordinator's does not send it.
//!
//! ```text
//! coordinator ──Fetch { known: hash of the local record }──▶ replica
//! coordinator ◀──Equal { hash }───────────────────────────── replica    or `Fetched` if its record differs or is absent
//! ```
//!
//! The replica does the comparison, so a mismatch needs no second round trip. Protocol version 1 sends
//! `Fetch` without the hash. Nearly every read sends both messages, so their bodies use bincode and cannot
//! gain fields.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::boot::LogProgress;
use super::peer::PeerMessage;
use crate::causality::RecordHash;
use crate::id::{ReapEpoch, RequestId};
use crate::ring::view::SlotDigest;

/// The body of a [`Fetch`](PeerMessage::Fetch) that includes the hash of the coordinator's record.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FetchUnlessEqual {
    pub request: RequestId,
    /// The sender's digest of the slot.
    pub digest: SlotDigest,
    pub key: Bytes,
    /// The hash of the sender's record.
    pub known: RecordHash,
}

impl From<FetchUnlessEqual> for PeerMessage {
    fn from(FetchUnlessEqual { request, digest, key, known }: FetchUnlessEqual) -> PeerMessage {
        PeerMessage::Fetch { request, digest, key, known: Some(known) }
    }
}

/// Sent instead of [`Fetched`](PeerMessage::Fetched) when the replica's record has the hash given in the
/// `Fetch`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Equal {
    pub request: RequestId,
    /// The hash that matched. Echoing it keeps a late reply from being counted for a different record.
    pub hash: RecordHash,
    /// The highest GC epoch the replica has agreed to.
    pub raised: ReapEpoch,
    /// The highest GC epoch the replica has committed.
    pub committed: ReapEpoch,
    /// The replica's log position, which covers this record.
    pub progress: LogProgress,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::envelope::{Frame, ProtocolVersion};

    fn fetch(known: Option<RecordHash>) -> PeerMessage {
        PeerMessage::Fetch { request: RequestId(0x11), digest: SlotDigest(0x22), key: "k".into(), known }
    }

    fn encode(message: &PeerMessage, version: ProtocolVersion) -> Vec<u8> {
        let mut frame = Vec::new();
        message.encode(version, &mut frame);
        frame
    }

    /// Builds a frame from its kind, a zero number and a body of 64-bit words.
    fn frame(kind: u8, body: &[u64]) -> Vec<u8> {
        [kind, 0].into_iter().chain([0].iter().chain(body).flat_map(|word| word.to_le_bytes())).collect()
    }

    #[test]
    fn both_messages_have_the_pinned_bytes_and_fail_to_decode_when_truncated() {
        let (hash, progress) = (RecordHash(0x33), LogProgress::default());
        let (raised, committed) = (ReapEpoch(0x44), ReapEpoch(0x55));
        let equal = PeerMessage::Equal(Equal { request: RequestId(0x11), hash, raised, committed, progress });
        let asks = [&frame(13, &[0x11, 0x22, 1])[..], b"k", &hash.0.to_le_bytes()].concat();
        for (message, bytes) in
            [(fetch(Some(hash)), asks), (equal, frame(14, &[0x11, 0x33, 0, 0x44, 0x55, 0, 0]))]
        {
            assert_eq!(encode(&message, ProtocolVersion::V2), bytes);
            let Ok(Frame::Added { kind, body, .. }) = Frame::open(ProtocolVersion::V2, &bytes) else {
                panic!()
            };
            assert_eq!(PeerMessage::decode_added(kind, body), Some(Ok(message)));
            assert!(
                (0..body.len()).all(|end| PeerMessage::decode_added(kind, &body[..end]).unwrap().is_err())
            );
        }
    }

    #[test]
    fn protocol_version_1_peer_is_asked_for_the_whole_record() {
        let named = fetch(Some(RecordHash(0x33)));
        assert_eq!(named.since(), ProtocolVersion::V1);
        assert_eq!(encode(&named, ProtocolVersion::V1), encode(&fetch(None), ProtocolVersion::V1));
    }
}
