//! A node's state as Prometheus metrics, in base units.

mod requests;

use prometheus::core::Collector;
use prometheus::proto::MetricFamily;
use prometheus::{Counter, Gauge, Opts};

pub(super) use self::requests::RequestMetrics;
use super::dialling::PROGRAM_VERSION;
use crate::protocol::wire::client::{NodeSettings, Status};
use crate::transport::validity::Lifetime;

/// The status counts that need no conversion: name in the status, metric name after `starling_`, and help
/// text.
const COUNTS: &[(&str, &str, &str)] = &[
    ("actor_changes", "actor_changes_total", "Times that the node took a new actor id."),
    ("cached_record_bytes", "cached_record_bytes", "Memory of the record cache."),
    ("direct_reads", "direct_reads_total", "Requests of reads that clients coordinate."),
    ("disk_bytes", "disk_bytes", "Size of the data directory."),
    ("disk_compactions", "disk_compactions_total", "Rewrites of the store."),
    ("disk_damaged_records", "disk_damaged_records_total", "Records that could not be read."),
    ("disk_free_bytes", "disk_free_bytes", "Free space of the file system."),
    ("disk_free_floor_bytes", "disk_free_floor_bytes", "Free space below which writes are refused."),
    ("disk_refuses_writes", "disk_refuses_writes", "1 if free space or inodes are below their floor."),
    ("disk_scrub_passes", "disk_scrub_passes_total", "Passes of the scrub through the store."),
    ("disk_scrubbed_bytes", "disk_scrubbed_bytes_total", "Bytes that the scrub has read."),
    ("exchange_bytes_received", "exchange_received_bytes_total", "Bytes received in exchanges."),
    ("exchange_bytes_sent", "exchange_sent_bytes_total", "Bytes sent in exchanges."),
    ("exchange_keys_received", "exchange_keys_received_total", "Records received in exchanges."),
    ("exchange_keys_sent", "exchange_keys_sent_total", "Records sent in exchanges."),
    ("exchange_peers_pending", "exchange_peers_pending", "Owners not compared since a restart or absence."),
    ("exchange_rounds", "exchange_rounds_total", "Exchanges that this node initiated and completed."),
    ("exchange_rounds_equal", "exchange_rounds_equal_total", "Exchanges that found no difference."),
    ("exchange_slots_compared", "exchange_slots_compared_total", "Slots compared one by one."),
    ("exchange_slots_differing", "exchange_slots_differing", "Slots that differed in the last exchanges."),
    ("hint_bytes", "hint_bytes", "Size of the hints that the node keeps."),
    ("hint_holders_registered", "hint_holders_registered", "Pairs of a slot and a holder of its hints."),
    ("hint_slots_to_scan", "hint_slots_to_scan", "Slots yet to be searched for hints."),
    ("hints", "hints", "Writes that the node keeps for other owners."),
    ("hints_delivered", "hints_delivered_total", "Hints confirmed by all owners."),
    ("hints_refused", "hints_refused_total", "Hints that the node did not take."),
    ("keys", "keys", "Records of the node, tombstones and hints included."),
    ("live_bytes", "live_bytes", "Size of the keys and records in the store."),
    ("log_position", "log_position", "Position of the last synced log entry."),
    ("memtable_bytes", "memtable_bytes", "Memory of records that the store does not have yet."),
    ("peer_links", "peer_links", "Connections to other nodes."),
    ("read_repairs", "read_repairs_total", "Replicas repaired after a read."),
    ("read_repairs_left", "read_repairs_left_total", "Read repairs left to an exchange."),
    ("reap_rounds", "reap_rounds_total", "Rounds of tombstone removal that this node drove."),
    ("reap_rounds_agreed", "reap_rounds_agreed_total", "Such rounds that all owners agreed to."),
    ("records_compacted", "records_compacted_total", "Records whose contexts were shortened."),
    ("records_dropped", "records_dropped_total", "Unreadable records that were dropped."),
    ("records_fetched_for_peers", "records_fetched_for_peers_total", "Records read for peers."),
    ("records_refilled", "records_refilled_total", "Records fetched by refills."),
    ("records_replicated_from_peers", "records_replicated_from_peers_total", "Records sent by peers."),
    ("repair_bytes_charged", "repair_charged_bytes_total", "Cost of all repair."),
    ("repair_debt_bytes", "repair_debt_bytes", "Estimated bytes that repair has still to move."),
    ("repair_debt_keys", "repair_debt_keys", "Estimated records that repair has still to move."),
    ("ring_bytes_copied", "ring_copied_bytes", "Bytes received for the current ring change."),
    ("ring_changing", "ring_changing", "1 while members join or leave."),
    ("ring_slots_copied", "ring_slots_copied", "Gained slots that the node has copied."),
    ("ring_slots_gained", "ring_slots_gained", "Slots that the node gains in the current ring change."),
    ("ring_version", "ring_version", "Version of the ring."),
    ("slots_doubted", "slots_doubted_total", "Slots that lost their vote."),
    ("slots_refilled", "slots_refilled_total", "Slots that got their vote back."),
    ("slots_refilling", "slots_refilling", "Slots without a vote."),
    ("slots_synchronising", "slots_synchronising", "Slots to compare or copy for the ring change."),
    ("slots_to_reap", "slots_to_reap", "Slots that wait for a round of tombstone removal."),
    ("slots_without_quorum", "slots_without_quorum", "Slots of which the node reaches no majority."),
    ("staleness_reads_compared", "staleness_reads_compared_total", "Reads of one owner, compared."),
    ("staleness_reads_stale", "staleness_reads_stale_total", "Compared reads that were stale."),
    ("staleness_reads_unanswered", "staleness_reads_unanswered_total", "Samples without a majority."),
    ("tombstones_reaped", "tombstones_reaped_total", "Tombstones removed."),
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
            "Time until the certificate or its authority ends.",
            certificate.time_left().as_secs_f64(),
        ),
        (
            "clock_offset_seconds",
            "The clock against the median of the cluster.",
            status.clock_offset_ms as f64 / 1e3,
        ),
        ("members_unreachable", "Owners that the node cannot reach.", status.unreachable.len() as f64),
        ("ready", "1 if /ready answers 200.", count("ready")),
        ("reload_errors", "Changed files that are not in force.", settings.reload_errors.len() as f64),
        (
            "repair_rate_ratio",
            "Share of the set rate that repair may use.",
            count("repair_rate_per_mille") / 1e3,
        ),
        ("requests_in_flight", "Requests under way.", f64::from(status.requests)),
        (
            "settings_pending_restart",
            "Changed settings that need a restart.",
            settings.pending_restart.len() as f64,
        ),
        ("slots_dirty", "Slots whose owners may differ.", status.dirty_slots().count() as f64),
        ("slots_owned", "Slots of which the node is an owner.", f64::from(status.slots_owned)),
        ("uptime_seconds", "Time since the start of the node.", status.uptime_ms as f64 / 1e3),
    ];
    let info = Opts::new("starling_node_info", "Name and program version of the node.")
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
