//! Invariant 19: all garbage is collected once every replica is back.
//!
//! Clients cannot see garbage that is kept for ever, but it wastes space. Once everything has healed and writes have
//! stopped, no disk may keep a tombstone, an expired value, spare pins or context entries, or the bookkeeping of hints,
//! rebuilds and ring changes.

use std::time::Duration;

use starling_check::invariants::{Invariant, Violation};
use starling_core::time::Moment;
use starling_protocol::storage::op::MetaKey::*;

use crate::host::Host;

/// Reports the first piece of garbage on a host's disk. Values that expire within a minute count too.
pub(crate) fn check(host: &mut Host, now: Moment) -> Option<Violation> {
    let soon = host.client_time(now).plus(Duration::from_secs(60));
    let record = host.disk.records().into_iter().find_map(|(key, record)| {
        let is_due = record.gone_from().into_iter().chain(record.due_time()).any(|at| at <= soon);
        is_due.then(|| format!("{key:?}: {record:?}"))
    });
    let mut meta = host.disk.all_durable_meta().into_iter();
    let entry = meta.find(|(key, _)| matches!(key, HintHolders(_) | HintSuspects | SlotTable | GainedSlots));
    let garbage = record.or(entry.map(|(key, value)| format!("{key:?}: {value:x}")))?;
    let evidence = format!("{} has garbage with all replicas back: {garbage}", host.config.name);
    Some(Violation::general(Invariant::DeletionsForgotten, evidence))
}
