//! The limits of [bulk inserts](starling_core::wire::insert), which import and restore use for new keys.

/// The number of inserts in flight, so that the nodes can process some while others are being synced.
pub(crate) const INSERTS_IN_FLIGHT: usize = 4;

/// No more records are added to an insert once it reaches this size, because other clients' requests have to
/// wait while a node handles it.
pub(crate) const INSERT_BYTES_MAX: usize = 256 << 10;

/// Larger records gain little from batching, and would be sent twice if the key already exists.
const RECORD_BYTES_MAX: usize = 4 << 10;

/// Whether a plain value without a TTL may be inserted in bulk.
pub(crate) fn is_insertable(key: &[u8], value: &[u8]) -> bool {
    key.len() + value.len() <= RECORD_BYTES_MAX
}
