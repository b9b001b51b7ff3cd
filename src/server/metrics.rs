//! A node's state as Prometheus metrics, in base units.

#[cfg(test)]
mod counts;
mod requests;

use prometheus::core::Collector;
use prometheus::proto::MetricFamily;
use prometheus::{Counter, Gauge, GaugeVec, Opts};
use starling_core::wire::client::{NodeSettings, Status};
use starling_core::wire::count::Count;
use starling_transport::validity::Lifetime;

pub(super) use self::requests::{Operation, RequestMetrics};
use super::program_version;

/// All metrics except the request metrics.
pub(super) fn of_status(
    status: &Status,
    settings: &NodeSettings,
    certificate: Lifetime,
) -> Vec<MetricFamily> {
    let count = |count| status.count(count).unwrap_or(0) as f64;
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
        (
            "log_sync_seconds_total",
            "Time spent writing and syncing the log.",
            count(Count::LogSyncMicros) / 1e6,
        ),
        ("members_unreachable", "Members that this node cannot reach.", status.unreachable.len() as f64),
        ("ready", "1 if /ready returns 200.", count(Count::Ready)),
        ("reload_errors", "Changed files that could not be reloaded.", settings.reload_errors.len() as f64),
        (
            "repair_rate_ratio",
            "Fraction of the configured repair rate currently allowed.",
            count(Count::RepairRatePerMille) / 1e3,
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
        .const_label("version", program_version());
    let process = [
        (info, 1.0),
        (Opts::new("process_cpu_seconds_total", "CPU time of the process."), count(Count::CpuMicros) / 1e6),
        (Opts::new("process_resident_memory_bytes", "Resident memory."), count(Count::MemoryBytes)),
    ];
    let own = Count::metrics().map(|(source, name, help)| (name, help, count(source))).chain(derived);
    let own = own.map(|(name, help, value)| (Opts::new(name, help).namespace("starling"), value));
    own.chain(process).flat_map(|(about, value)| sample(about, value).expect("the names are valid")).collect()
}

/// The round trip to each of these peers, given in microseconds.
pub(super) fn of_round_trips(peers: &[(String, u64)]) -> Vec<MetricFamily> {
    let about =
        Opts::new("starling_peer_round_trip_seconds", "Smoothed round trip to each of the slowest peers.");
    let gauges = GaugeVec::new(about, &["peer"]).expect("the names are valid");
    peers.iter().for_each(|(peer, micros)| gauges.with_label_values(&[peer]).set(*micros as f64 / 1e6));
    // A metric without a series cannot be encoded.
    if peers.is_empty() { Vec::new() } else { gauges.collect() }
}

/// Builds a counter if the name ends in `_total`, and a gauge otherwise.
fn sample(about: Opts, value: f64) -> prometheus::Result<Vec<MetricFamily>> {
    if about.name.ends_with("_total") {
        Ok(Counter::with_opts(about).inspect(|counter| counter.inc_by(value))?.collect())
    } else {
        Ok(Gauge::with_opts(about).inspect(|gauge| gauge.set(value))?.collect())
    }
}
