//! The `Idempotency-Key` header, which makes the repetitions of a write attempts of one operation.

use ring::digest::{SHA256, digest};
use starling_client::{OperationId, WallTime};
use uuid::{Uuid, Version};

use super::error::HttpError;
use super::message::Request;

pub(super) const HEADER: &str = "idempotency-key";

/// The operation on `key` that a request names, if any.
pub(super) fn operation_of(request: &Request, key: &[u8]) -> Result<Option<OperationId>, HttpError> {
    let message = "Idempotency-Key must be a version 7 UUID: its timestamp shows whether an earlier attempt \
                   can still be recognised";
    let parse = |text| parse(text, key).ok_or_else(|| HttpError::bad_request(message));
    request.header(HEADER)?.map(parse).transpose()
}

fn parse(text: &str, key: &[u8]) -> Option<OperationId> {
    // The IETF draft for this header puts the value in quotes.
    let uuid = Uuid::try_parse(text.trim_matches('"'))
        .ok()
        .filter(|uuid| uuid.get_version() == Some(Version::SortRand))?;
    let (seconds, nanoseconds) = uuid.get_timestamp()?.to_unix();
    // Some generators count upwards, and operations with similar nonces would be taken for one session.
    // The writes of a batch share a UUID. With one id too, replicas would suspect them of being duplicates, and pin them.
    let nonce =
        u64::from_le_bytes(*digest(&SHA256, &[&uuid.as_bytes()[..], key].concat()).as_ref().first_chunk()?);
    Some(OperationId { started: WallTime(seconds * 1_000 + u64::from(nanoseconds / 1_000_000)), nonce })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_spelling_of_a_version_7_uuid_gives_the_same_operation() {
        // The example in RFC 9562, appendix A.6.
        let operation = parse("017F22E2-79B0-7CC3-98C4-DC0C0C07398F", b"k").unwrap();
        assert_eq!(operation.started, WallTime(1_645_557_742_000));
        assert_eq!(parse("\"017f22e279b07cc398c4dc0c0c07398f\"", b"k"), Some(operation));
        assert_ne!(parse("017f22e279b07cc398c4dc0c0c07398f", b"other"), Some(operation));
        assert_eq!(parse("017f22e2-79b0-4cc3-98c4-dc0c0c07398f", b"k"), None);
    }
}
