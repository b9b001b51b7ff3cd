//! Describes the messages in which two replicas walk down their hash trees towards a key.

use bytes::Bytes;
use starling_core::ring::hash_range::HashRange;
use starling_core::wire::antientropy::{AntiEntropyMessage, ShortHash};
use starling_core::wire::tap::{Purpose, RangeHash};

use super::describe::Description;

/// A description has at most this many hashes.
const HASHES_MAX: usize = 64;

fn description(label: &str, hashes: impl Iterator<Item = (HashRange, ShortHash)>) -> Description {
    let shown = |(range, hash): (HashRange, ShortHash)| {
        let (first, last) = range.slots();
        RangeHash { first_slot: first.get(), last_slot: last.get(), hash: hash.0 }
    };
    let hashes = hashes.take(HASHES_MAX).map(shown).collect();
    Description { hashes, ..Description::new(Purpose::Hashes, label) }
}

/// Describes a request about a range that holds one of `keys`. Also returns that key, and the request's id.
pub(super) fn request<'a>(
    message: &AntiEntropyMessage,
    mut keys: impl Iterator<Item = &'a Bytes>,
) -> Option<(Bytes, u64, Description)> {
    match message {
        AntiEntropyMessage::Compare { id, ranges, .. } => {
            let key = keys.find(|key| ranges.iter().any(|(range, _)| range.holds(key)))?;
            let hashes = ranges.iter().map(|(range, hash)| (*range, hash.short()));
            Some((key.clone(), id.0, description("compare", hashes)))
        }
        AntiEntropyMessage::Offer { id, ranges, .. } => keys.find_map(|key| {
            let (range, hashes) = ranges.iter().find(|(range, _)| range.holds(key))?;
            Some((key.clone(), id.0, description("offer", hashes.iter().map(|hash| (*range, *hash)))))
        }),
        _ => None,
    }
}

/// The id of the comparison that a message replies to.
pub(super) fn reply_to(message: &AntiEntropyMessage) -> Option<u64> {
    match message {
        AntiEntropyMessage::Compared { id, .. } | AntiEntropyMessage::Refused { id, .. } => Some(id.0),
        _ => None,
    }
}

/// Describes what a reply says about the range that holds `key`.
pub(super) fn reply(message: &AntiEntropyMessage, key: &[u8]) -> Description {
    let named = |label| Description::new(Purpose::Hashes, label);
    let AntiEntropyMessage::Compared { differing, left, .. } = message else { return named("not now") };
    match differing.iter().find(|parts| parts.range.holds(key)) {
        Some(parts) => {
            let ranges = parts.range.parts(parts.hashes.len().checked_ilog2().unwrap_or(0));
            description("differs", ranges.zip(parts.hashes.iter().copied()))
        }
        None if left.iter().any(|range| range.holds(key)) => named("not now"),
        None => named("equal"),
    }
}
