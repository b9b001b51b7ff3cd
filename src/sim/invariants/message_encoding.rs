//! Invariant 5 for messages: encoding and decoding returns the same message, which encodes to the same bytes
//! again.

use starling_check::invariants::{Invariant, Violation};
use starling_core::codec;
use starling_core::wire::peer::PeerMessage;

/// Checks the encoded bytes of a message.
#[must_use]
pub fn check_message(message: &PeerMessage, bytes: &[u8]) -> Option<Violation> {
    let evidence = match codec::decode::<PeerMessage>(bytes) {
        Ok(other) if other != *message => format!("{message:?} decodes as {other:?}"),
        Ok(other) if codec::encode(&other) != bytes => {
            format!("{message:?} has two different encodings")
        }
        Ok(_) => return None,
        failure => format!("a message cannot be decoded ({failure:?}): {message:?}"),
    };
    Some(Violation::general(Invariant::Canonical, evidence))
}

#[cfg(test)]
mod tests {
    use starling_check::invariants::fixture::record;
    use starling_core::id::RequestId;

    use super::*;

    #[test]
    fn reports_message_that_decodes_differently_or_not_at_all() {
        let fetched = |value| PeerMessage::Fetched {
            request: RequestId(1),
            raised: Default::default(),
            committed: Default::default(),
            progress: Default::default(),
            record: Some(record(&[(1, value)])),
            time: None,
        };
        let bytes = codec::encode(&fetched(1));
        assert_eq!(check_message(&fetched(1), &bytes), None);
        assert!(
            check_message(&fetched(2), &bytes)
                .is_some_and(|violation| violation.evidence.contains("decodes as"))
        );
        assert!(check_message(&fetched(1), &bytes[1..]).is_some());
    }
}
