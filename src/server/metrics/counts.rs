//! The status counts that are exported without conversion. `docs/reference/metrics.md` is generated from them.

/// Each row has the name in the status, the metric name without its `starling_` prefix, and the help text.
pub(super) const COUNTS: &[(&str, &str, &str)] = &[
    (
        "actor_changes",
        "actor_changes_total",
        "Times the node switched to a new actor id, because it may have lost writes or its clock jumped back.",
    ),
    ("cached_record_bytes", "cached_record_bytes", "Memory used by the record cache."),
    ("direct_reads", "direct_reads_total", "Direct read requests from clients, for either values or a hash."),
    ("disk_bytes", "disk_bytes", "Size of the data directory."),
    ("disk_compactions", "disk_compactions_total", "Compactions of the value log or of sled's file."),
    (
        "disk_damaged_records",
        "disk_damaged_records_total",
        "Corrupt records found. Any at all suggest a failing disk.",
    ),
    ("disk_free_bytes", "disk_free_bytes", "Free space on the data directory's file system."),
    ("disk_free_floor_bytes", "disk_free_floor_bytes", "Free space below which writes are refused."),
    ("disk_refuses_writes", "disk_refuses_writes", "1 if free space or free inodes are too low for writes."),
    ("disk_scrub_passes", "disk_scrub_passes_total", "Completed scrub passes over the store."),
    ("disk_scrubbed_bytes", "disk_scrubbed_bytes_total", "Bytes read by the scrub."),
    ("disk_slow", "disk_slow", "1 if the latest sync of the log has taken a second or more."),
    ("exchange_bytes_received", "exchange_received_bytes_total", "Bytes received by anti-entropy."),
    ("exchange_bytes_sent", "exchange_sent_bytes_total", "Bytes sent by anti-entropy."),
    ("exchange_keys_received", "exchange_keys_received_total", "Records received by anti-entropy."),
    ("exchange_keys_sent", "exchange_keys_sent_total", "Records sent by anti-entropy."),
    (
        "exchange_peers_pending",
        "exchange_peers_pending",
        "Peers that need an anti-entropy session because one of the two nodes was down. Only the node that \
         initiates the session reports it.",
    ),
    ("exchange_rounds", "exchange_rounds_total", "Completed anti-entropy sessions that this node started."),
    ("exchange_rounds_equal", "exchange_rounds_equal_total", "Anti-entropy sessions with no differences."),
    ("exchange_slots_compared", "exchange_slots_compared_total", "Slots compared individually."),
    (
        "exchange_slots_differing",
        "exchange_slots_differing",
        "Slots that differed in the last anti-entropy session that this node started with each peer. If it \
         stays above 0 while no records are sent, one side has a corrupt record or slot.",
    ),
    ("expired_deletes", "expired_deletes_total", "Deletes of expired values, while GC was blocked."),
    (
        "gc_lag_seconds",
        "gc_lag_seconds",
        "How long the most overdue tombstone GC round has been waiting to start.",
    ),
    ("hint_bytes", "hint_bytes", "Size of the hints held by this node, including their memory overhead."),
    (
        "hint_holders_registered",
        "hint_holders_registered",
        "Entries (slot, node) in the hint-holder list. Each blocks tombstone GC in its slot.",
    ),
    (
        "hint_slots_to_scan",
        "hint_slots_to_scan",
        "Slots yet to be scanned for hints after a start or a ring change. It stays above 0 while a replica \
         of those slots is unreachable.",
    ),
    ("hints", "hints", "Hints held for other nodes."),
    ("hints_delivered", "hints_delivered_total", "Hints acknowledged by all replicas."),
    (
        "hints_refused",
        "hints_refused_total",
        "Hints rejected because the node had just started, or had reached hints.bytes_max. Anti-entropy \
         repairs those writes.",
    ),
    ("keys", "keys", "Records on this node, including tombstones and hints."),
    (
        "live_bytes",
        "live_bytes",
        "Size of the keys and records in the store. After a start, it climbs as the store is verified.",
    ),
    ("log_position", "log_position", "Position of the last synced log entry."),
    ("log_syncs", "log_syncs_total", "Syncs of the log. An idle node makes one every five seconds."),
    (
        "memtable_bytes",
        "memtable_bytes",
        "Memory used by records not yet flushed to the store. If it stays above disk.memtable_bytes, flushing \
         cannot keep up.",
    ),
    ("peer_links", "peer_links", "Connections to other nodes; normally one per member."),
    ("read_repairs", "read_repairs_total", "Replicas repaired after a read."),
    (
        "read_repairs_left",
        "read_repairs_left_total",
        "Read repairs left to anti-entropy because the repair budget was exhausted.",
    ),
    ("reap_rounds", "reap_rounds_total", "Tombstone GC rounds led by this node."),
    (
        "reap_rounds_agreed",
        "reap_rounds_agreed_total",
        "Tombstone GC rounds led by this node that all replicas agreed to.",
    ),
    ("records_compacted", "records_compacted_total", "Records whose contexts were shortened."),
    ("records_dropped", "records_dropped_total", "Corrupt records dropped."),
    ("records_fetched_for_peers", "records_fetched_for_peers_total", "Records read for peers."),
    ("records_refilled", "records_refilled_total", "Records fetched to rebuild slots."),
    (
        "records_replicated_from_peers",
        "records_replicated_from_peers_total",
        "Records received from other coordinators.",
    ),
    (
        "repair_bytes_charged",
        "repair_charged_bytes_total",
        "Bytes charged to the repair budget: records sent, and data read by the scrub.",
    ),
    (
        "repair_debt_bytes",
        "repair_debt_bytes",
        "Estimated bytes that hint delivery and the current anti-entropy session have yet to transfer.",
    ),
    (
        "repair_debt_keys",
        "repair_debt_keys",
        "Estimated records that hint delivery and the current anti-entropy session have yet to transfer.",
    ),
    (
        "ring_bytes_copied",
        "ring_copied_bytes",
        "Bytes received since the node began copying for the current ring change, including anti-entropy.",
    ),
    (
        "ring_awaiting_admission",
        "ring_awaiting_admission",
        "1 while the node is waiting to be admitted to the ring automatically.",
    ),
    ("ring_changing", "ring_changing", "1 while a ring change is in progress."),
    (
        "ring_copying_paused",
        "ring_copying_paused",
        "1 while a ring change waits for disk space on this node.",
    ),
    (
        "ring_join_needs_bytes",
        "ring_join_needs_bytes",
        "The free disk space that the node needs in order to join, if it has too little; otherwise 0.",
    ),
    ("ring_slots_copied", "ring_slots_copied", "Slots copied so far in the current ring change."),
    ("ring_slots_gained", "ring_slots_gained", "Slots that the node gains in the current ring change."),
    (
        "ring_version",
        "ring_version",
        "Version of the ring. It increases by three or four with each membership change.",
    ),
    (
        "ring_vote_lost",
        "ring_vote_lost",
        "1 after a disk loss, until the node can vote on ring changes. It stays 1 while too few members \
         reply.",
    ),
    (
        "slots_doubted",
        "slots_doubted_total",
        "Slots that needed a rebuild because the node had lost records.",
    ),
    ("slots_refilled", "slots_refilled_total", "Slots rebuilt from other replicas."),
    (
        "slots_refilling",
        "slots_refilling",
        "Slots being rebuilt, and excluded from read quorums. It stays above 0 while a replica that has the \
         data is down.",
    ),
    ("slots_synchronising", "slots_synchronising", "Slots to compare or copy for the ring change."),
    ("slots_to_reap", "slots_to_reap", "Slots waiting for tombstone GC."),
    ("slots_without_quorum", "slots_without_quorum", "Slots with no reachable majority of replicas."),
    (
        "staleness_reads_compared",
        "staleness_reads_compared_total",
        "Sampled single-replica reads checked for staleness.",
    ),
    (
        "staleness_reads_stale",
        "staleness_reads_stale_total",
        "Sampled reads that missed a write that had started before them. This is an upper bound, because the \
         write may still have been in flight.",
    ),
    (
        "staleness_reads_unanswered",
        "staleness_reads_unanswered_total",
        "Sampled reads not checked because no majority replied. These are the most likely to be stale.",
    ),
    (
        "time_disputes",
        "time_disputes",
        "Reachable members whose node time contradicts this node's. Their replies may not count for values with a TTL.",
    ),
    (
        "time_unknown",
        "time_unknown",
        "1 until the node has heard a majority of clocks that agree. Meanwhile it refuses values with a TTL.",
    ),
    (
        "tombstones_blocked",
        "tombstones_blocked",
        "Estimated tombstones in slots where GC is blocked. One node counts each slot, so add up all nodes.",
    ),
    ("tombstones_reaped", "tombstones_reaped_total", "Tombstones removed by GC."),
    (
        "untrusted_slots",
        "untrusted_slots",
        "Slots that are unreadable or do not match the log's checksums, and are not served until their \
         corrupt records are dropped.",
    ),
    (
        "upgrade_unfinished",
        "upgrade_unfinished",
        "1 in an upgraded cluster until `starling members finish-upgrade` has enabled the newest record format.",
    ),
];

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/metrics.md");

    const INTRODUCTION: &str = "\
# Metrics

<!-- Generated from src/server/metrics/counts.rs by `STARLING_BLESS=1 cargo test --lib metrics`. -->

Each node reports these values in the `counts` of [its status](../operations/status-fields.md), and
[to Prometheus](../operations/monitoring.md). Metrics that end in `_total` accumulate from the start of the process.

| count | Prometheus metric | meaning |
| --- | --- | --- |
";

    #[test]
    fn reference_page_is_current() {
        let row = |(count, metric, help): &_| format!("| `{count}` | `starling_{metric}` | {help} |\n");
        let page = INTRODUCTION.to_owned() + &COUNTS.iter().map(row).collect::<String>();
        if std::env::var_os("STARLING_BLESS").is_some() {
            std::fs::write(PAGE, &page).unwrap();
        }
        assert!(std::fs::read_to_string(PAGE).unwrap() == page, "STARLING_BLESS=1 regenerates {PAGE}");
    }
}
