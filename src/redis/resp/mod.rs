//! RESP, the Redis serialization protocol. Requests are the same in versions 2 and 3; replies differ.

mod inline;
mod reply;
mod request;

pub(crate) use reply::{Protocol, Reply};
pub(crate) use request::{Parser, ProtocolError, Request};

/// Parses an integer as strictly as Redis does: no plus sign, spaces or leading zeros.
pub(crate) fn parse_integer(text: &[u8]) -> Option<i64> {
    match text {
        [b'0'] | [b'1'..=b'9', ..] | [b'-', b'1'..=b'9', ..] => str::from_utf8(text).ok()?.parse().ok(),
        _ => None,
    }
}
