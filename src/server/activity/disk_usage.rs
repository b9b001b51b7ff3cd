//! Adds up a sample of the stored records by key prefix.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use starling_core::wire::activity::{Activity, DiskSample, KEY_BYTES_MAX};
use starling_disk::Sample;

use super::keys::{highest, truncated};

const SEPARATORS: &[u8] = b"/:._-|#";
const DEPTH_MAX: usize = 4;
const PREFIXES_MAX: usize = 256;

/// Blocks while it reads the sample. The disk reports its own failures.
pub(crate) fn add_to(mut activity: Activity, sample: Sample) -> Activity {
    let slots = sample.slots.len() as u32;
    if let Ok(records) = sample.read() {
        activity.large_keys.extend(highest(records.iter().map(|(key, bytes)| (&key[..], *bytes))));
        activity.disk = Some(DiskSample { slots, prefixes: by_prefix(&records) });
    }
    activity
}

fn by_prefix(records: &[(Vec<u8>, u64)]) -> BTreeMap<Bytes, (u64, u64)> {
    let mut totals = BTreeMap::<&[u8], (u64, u64)>::new();
    for (key, size) in records {
        let ends = (1..key.len().min(KEY_BYTES_MAX)).filter(|end| SEPARATORS.contains(&key[end - 1]));
        for end in ends.take(DEPTH_MAX).chain([0]) {
            let (records, bytes) = totals.entry(&key[..end]).or_default();
            (*records, *bytes) = (*records + 1, *bytes + size);
        }
    }
    // A prefix with one record usually ends in that record's id.
    let mut shared =
        Vec::from_iter(totals.into_iter().filter(|(prefix, (records, _))| *records > 1 || prefix.is_empty()));
    shared.sort_by_key(|(_, (_, bytes))| Reverse(*bytes));
    shared.into_iter().take(PREFIXES_MAX).map(|(prefix, totals)| (truncated(prefix), totals)).collect()
}
