//! Invariant 19: all garbage is collected once every replica is back.
//!
//! Clients cannot see garbage that is kept for ever, but it wastes space. Once everything has healed and writes have
//! stopped, no disk may keep a tombstone, an expired value, spare pins or context entries, or the bookkeeping of hints,
//! rebuilds and ring changes. Nor may it keep the lock or decision of a transaction.

use std::time::Duration;

use starling_check::invariants::{Invariant, Violation};
use starling_core::causality::{Dot, Record};
use starling_core::time::{Moment, WallTime};
use starling_storage::op::MetaKey::*;

use crate::host::Host;
use crate::trace::show_record;

/// How many pins, and how many context entries without a sibling, a record may keep. See `docs/design/repair-and-gc.md`.
const SPARE_PINS: usize = 8;
const SPARE_ENTRIES: usize = 11;

/// Judges a record by its contents, not by the time at which the node thinks that GC is due.
fn is_garbage(record: &Record, soon: WallTime) -> bool {
    let is_spare = |entry: &Dot| record.siblings().iter().all(|sibling| sibling.dot.actor != entry.actor);
    let has_spares =
        record.pins() > SPARE_PINS || record.context().iter().filter(is_spare).count() > SPARE_ENTRIES;
    record.shown_at(soon).values().is_empty()
        || record.has_late_increments()
        || has_spares && !record.is_register()
}

/// Reports the first piece of garbage on a host's disk. Values that expire within a minute count too.
pub(crate) fn check(host: &mut Host, now: Moment) -> Option<Violation> {
    let soon = host.client_time(now).plus(Duration::from_secs(60));
    let records = host.disk.records().into_iter();
    let record = records
        .filter(|(_, record)| is_garbage(record, soon))
        .map(|(key, record)| format!("{key:?}: {record:?}"))
        .next();
    let mut meta = host.disk.all_durable_meta().into_iter();
    let entry = meta.find(|(key, _)| matches!(key, HintHolders(_) | HintSuspects | SlotTable | GainedSlots));
    let garbage = record.or(entry.map(|(key, value)| format!("{key:?}: {value:x}")))?;
    let evidence = format!("{} has garbage with all replicas back: {garbage}", host.config.name);
    Some(Violation::general(Invariant::DeletionsForgotten, evidence))
}

/// Reports the first lock or decision on a host's disk.
pub(crate) fn check_locks(host: &mut Host) -> Option<Violation> {
    // A disk reports corruption only once, and its node must be the one to find it.
    let records = if host.disk.is_rotten() { return None } else { host.disk.records() };
    let (key, record) = records.into_iter().find(|(_, record)| record.lock().is_some())?;
    let evidence = format!("{} still has {} after healing", host.config.name, show_record(&record));
    Some(Violation { key: Some(key), ..Violation::general(Invariant::DeletionsForgotten, evidence) })
}
