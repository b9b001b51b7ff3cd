//! A node's state as Prometheus metrics, in base units.

mod requests;

use prometheus::core::Collector;
use prometheus::proto::MetricFamily;
use prometheus::{Counter, Gauge, Opts};
use starling_core::wire::client::{NodeSettings, Status};
use starling_transport::validity::Lifetime;

pub(super) use self::requests::RequestMetrics;
use super::dialling::PROGRAM_VERSION;

/// The status counts that are exported without conversion. Each row has the name in the status, the metric
/// name without its `starling_` prefix, and the help text.
const COUNTS: &[(&str, &str, &str)] = &[
    ("actor_changes", "actor_changes_total", "Times the node switched to a new actor id."),
    ("cached_record_bytes", "cached_record_bytes", "Memory used by the record cache."),
    ("direct_reads", "direct_reads_total", "Direct read requests from clients."),
    ("disk_bytes", "disk_bytes", "Size of the data directory."),
    ("disk_compactions", "disk_compactions_total", "Compactions of the store."),
    ("disk_damaged_records", "disk_damaged_records_total", "Corrupt records found."),
    ("disk_free_bytes", "disk_free_bytes", "Free space on the data directory's file system."),
    ("disk_free_floor_bytes", "disk_free_floor_bytes", "Free space below which writes are refused."),
    ("disk_refuses_writes", "disk_refuses_writes", "1 if free space or free inodes are too low for writes."),
    ("disk_scrub_passes", "disk_scrub_passes_total", "Completed scrub passes over the store."),
    ("disk_scrubbed_bytes", "disk_scrubbed_bytes_total", "Bytes read by the scrub."),
    ("exchange_bytes_received", "exchange_received_bytes_total", "Bytes received by anti-entropy."),
    ("exchange_bytes_sent", "exchange_sent_bytes_total", "Bytes sent by anti-entropy."),
    ("exchange_keys_received", "exchange_keys_received_total", "Records received by anti-entropy."),
    ("exchange_keys_sent", "exchange_keys_sent_total", "Records sent by anti-entropy."),
    ("exchange_peers_pending", "exchange_peers_pending", "Peers awaiting anti-entropy after downtime."),
    ("exchange_rounds", "exchange_rounds_total", "Completed anti-entropy sessions that this node started."),
    ("exchange_rounds_equal", "exchange_rounds_equal_total", "Anti-entropy sessions with no differences."),
    ("exchange_slots_compared", "exchange_slots_compared_total", "Slots compared individually."),
    (
        "exchange_slots_differing",
        "exchange_slots_differing",
        "Slots that differed in the last anti-entropy session with each peer.",
    ),
    ("expired_deletes", "expired_deletes_total", "Deletes of expired values, while GC was blocked."),
    ("hint_bytes", "hint_bytes", "Size of the hints held by this node."),
    ("hint_holders_registered", "hint_holders_registered", "Entries (slot, node) in the hint-holder list."),
    ("hint_slots_to_scan", "hint_slots_to_scan", "Slots yet to be scanned for hints."),
    ("hints", "hints", "Hints held for other nodes."),
    ("hints_delivered", "hints_delivered_total", "Hints acknowledged by all replicas."),
    ("hints_refused", "hints_refused_total", "Hints rejected by this node."),
    ("keys", "keys", "Records on this node, including tombstones and hints."),
    ("live_bytes", "live_bytes", "Size of the keys and records in the store."),
    ("log_position", "log_position", "Position of the last synced log entry."),
    ("memtable_bytes", "memtable_bytes", "Memory used by records not yet flushed to the store."),
    ("peer_links", "peer_links", "Connections to other nodes."),
    ("read_repairs", "read_repairs_total", "Replicas repaired after a read."),
    ("read_repairs_left", "read_repairs_left_total", "Read repairs deferred to anti-entropy."),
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
    ("repair_bytes_charged", "repair_charged_bytes_total", "Bytes charged to the repair budget."),
    ("repair_debt_bytes", "repair_debt_bytes", "Estimated repair backlog in bytes."),
    ("repair_debt_keys", "repair_debt_keys", "Estimated repair backlog in records."),
    ("ring_bytes_copied", "ring_copied_bytes", "Bytes received for the current ring change."),
    ("ring_changing", "ring_changing", "1 while a ring change is in progress."),
    ("ring_slots_copied", "ring_slots_copied", "Slots copied so far in the current ring change."),
    ("ring_slots_gained", "ring_slots_gained", "Slots that the node gains in the current ring change."),
    ("ring_version", "ring_version", "Version of the ring."),
    ("ring_vote_lost", "ring_vote_lost", "1 after a disk loss, until the node can vote on ring changes."),
    ("slots_doubted", "slots_doubted_total", "Slots that needed a rebuild."),
    ("slots_refilled", "slots_refilled_total", "Slots rebuilt from other replicas."),
    ("slots_refilling", "slots_refilling", "Slots being rebuilt, and excluded from read quorums."),
    ("slots_synchronising", "slots_synchronising", "Slots to compare or copy for the ring change."),
    ("slots_to_reap", "slots_to_reap", "Slots waiting for tombstone GC."),
    ("slots_without_quorum", "slots_without_quorum", "Slots with no reachable majority of replicas."),
    (
        "staleness_reads_compared",
        "staleness_reads_compared_total",
        "Sampled single-replica reads checked for staleness.",
    ),
    ("staleness_reads_stale", "staleness_reads_stale_total", "Sampled reads that were stale."),
    (
        "staleness_reads_unanswered",
        "staleness_reads_unanswered_total",
        "Sampled reads not checked because no majority replied.",
    ),
    ("tombstones_blocked", "tombstones_blocked", "Tombstones in slots where GC is blocked (an estimate)."),
    ("tombstones_reaped", "tombstones_reaped_total", "Tombstones removed by GC."),
    ("untrusted_slots", "untrusted_slots", "Slots whose contents do not match the log."),
];

/// All metrics except the request metrics.
pub(super) fn of_status(
    status: &Status,
    settings: &NodeSettings,
    certificate: Lifetime,
) -> Vec<MetricFamily> {
    let count = |name: &str| {
        status.counts.iter().find(|(known, _)| known == name).map_or(0.0, |(_, count)| *count as f64)
    };
    let derived = [
        (
            "certificate_remaining_seconds",
            "Time until the node's certificate or its CA expires.",
            certificate.time_left().as_secs_f64(),
        ),
        (
            "clock_offset_seconds",
            "The node's clock minus node time, on which a majority of the clocks agree.",
            status.clock_offset_ms as f64 / 1e3,
        ),
        ("members_unreachable", "Members that this node cannot reach.", status.unreachable.len() as f64),
        ("ready", "1 if /ready returns 200.", count("ready")),
        ("reload_errors", "Changed files that could not be reloaded.", settings.reload_errors.len() as f64),
        (
            "repair_rate_ratio",
            "Fraction of the configured repair rate currently allowed.",
            count("repair_rate_per_mille") / 1e3,
        ),
        ("requests_in_flight", "Client requests in flight.", f64::from(status.requests)),
        (
            "settings_pending_restart",
            "Changed settings that need a restart.",
            settings.pending_restart.len() as f64,
        ),
        ("slots_dirty", "Slots whose replicas may differ.", status.dirty_slots().count() as f64),
        ("slots_owned", "Slots for which this node is a replica.", f64::from(status.slots_owned)),
        ("uptime_seconds", "Time since the node started.", status.uptime_ms as f64 / 1e3),
    ];
    let info = Opts::new("starling_node_info", "Node name and Starling version.")
        .const_label("node", status.name.as_str())
        .const_label("version", PROGRAM_VERSION);
    let process = [
        (info, 1.0),
        (Opts::new("process_cpu_seconds_total", "CPU time of the process."), count("cpu_micros") / 1e6),
        (Opts::new("process_resident_memory_bytes", "Resident memory."), count("memory_bytes")),
    ];
    let own = COUNTS.iter().map(|(source, name, help)| (*name, *help, count(source))).chain(derived);
    let own = own.map(|(name, help, value)| (Opts::new(name, help).namespace("starling"), value));
    own.chain(process).flat_map(|(about, value)| sample(about, value).expect("the names are valid")).collect()
}

/// Builds a counter if the name ends in `_total`, and a gauge otherwise.
fn sample(about: Opts, value: f64) -> prometheus::Result<Vec<MetricFamily>> {
    if about.name.ends_with("_total") {
        Ok(Counter::with_opts(about).inspect(|counter| counter.inc_by(value))?.collect())
    } else {
        Ok(Gauge::with_opts(about).inspect(|gauge| gauge.set(value))?.collect())
    }
}
