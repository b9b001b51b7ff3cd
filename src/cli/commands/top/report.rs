//! Turns two snapshots of the nodes' counters into rates. The field names are those of `top --json`.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Serialize;
use starling_client::{Code, Name};
use starling_core::wire::activity::Activity;

use super::disk_usage::{DiskUsage, PrefixRow};
use super::{ROWS_MAX, key_text};

/// Older slow requests say little about the present.
const SLOW_REQUEST_AGE_MAX_MS: u64 = 300_000;

pub(super) type Snapshot = Vec<(Name, Result<Activity, String>)>;

#[derive(Default, Serialize)]
pub(super) struct Report {
    pub(super) shows_keys: bool,
    pub(super) nodes: Vec<NodeRow>,
    pub(super) slow_requests: Vec<SlowRow>,
    pub(super) clients: Vec<ClientRow>,
    pub(super) hot_keys: Vec<HotKeyRow>,
    pub(super) prefixes: Vec<PrefixRow>,
    pub(super) largest_keys: Vec<LargeKeyRow>,
}

#[derive(Default, Serialize)]
pub(super) struct NodeRow {
    pub(super) node: String,
    /// Why there are no figures.
    pub(super) error: Option<String>,
    pub(super) requests_per_second: f64,
    pub(super) errors_per_second: f64,
    pub(super) rejected_per_second: f64,
    pub(super) p50_micros: Option<u64>,
    pub(super) p99_micros: Option<u64>,
    pub(super) sync_micros: u64,
    pub(super) cpu_percent: f64,
    pub(super) round_trip_micros: BTreeMap<String, u64>,
}

#[derive(Serialize)]
pub(super) struct SlowRow {
    pub(super) age_ms: u64,
    pub(super) node: String,
    pub(super) took_micros: u64,
    pub(super) operation: String,
    pub(super) waited_for: String,
    pub(super) client: String,
    pub(super) key: Option<String>,
}

#[derive(Default, Serialize)]
pub(super) struct ClientRow {
    pub(super) client: String,
    pub(super) requests_per_second: f64,
    pub(super) errors_per_second: f64,
    pub(super) bytes_in_per_second: f64,
    pub(super) bytes_out_per_second: f64,
}

#[derive(Serialize)]
pub(super) struct HotKeyRow {
    pub(super) key: String,
    pub(super) requests_per_second: u64,
}

#[derive(Serialize)]
pub(super) struct LargeKeyRow {
    pub(super) key: String,
    pub(super) bytes: u64,
}

/// Two responses of one process.
struct Interval<'a> {
    old: &'a Activity,
    new: &'a Activity,
}

impl Report {
    pub(super) fn between(before: &Snapshot, after: &Snapshot, disk: &DiskUsage, shows_keys: bool) -> Report {
        let mut report = Report { shows_keys, prefixes: disk.prefixes(), ..Report::default() };
        let (mut clients, mut hot_keys) = (BTreeMap::new(), BTreeMap::new());
        let mut large_keys = BTreeMap::from_iter(disk.large_keys.iter().cloned());
        for (name, reply) in after {
            let old =
                before.iter().find(|(known, _)| known == name).and_then(|(_, reply)| reply.as_ref().ok());
            let interval = match (old, reply) {
                (Some(old), Ok(new)) if old.uptime_micros < new.uptime_micros => Interval { old, new },
                _ => {
                    let error = reply.as_ref().err().map_or("no figures yet", String::as_str).to_owned();
                    report.nodes.push(NodeRow {
                        node: name.to_string(),
                        error: Some(error),
                        ..NodeRow::default()
                    });
                    continue;
                }
            };
            report.nodes.push(interval.node(name));
            report.slow_requests.extend(interval.slow_requests(name));
            interval.add_clients(&mut clients);
            for (key, rate) in &interval.new.hot_keys {
                *hot_keys.entry(key.clone()).or_default() += rate;
            }
            large_keys.extend(interval.new.large_keys.iter().cloned());
        }
        report.slow_requests.sort_by_key(|row| row.age_ms);
        report.slow_requests.truncate(ROWS_MAX);
        report.clients = busiest(clients.into_values().collect());
        report.hot_keys.extend(
            highest(hot_keys).map(|(key, requests_per_second)| HotKeyRow { key, requests_per_second }),
        );
        report.largest_keys.extend(highest(large_keys).map(|(key, bytes)| LargeKeyRow { key, bytes }));
        report
    }

    /// Orders the nodes by whether they fail, and then by their longest delay.
    pub(super) fn put_worst_nodes_first(&mut self) {
        self.nodes.sort_by_key(|row| {
            let delays = row.round_trip_micros.values().chain(&row.p99_micros).chain([&row.sync_micros]);
            Reverse((row.error.is_some(), row.errors_per_second > 0.0, delays.max().copied()))
        });
    }
}

fn highest(keys: BTreeMap<Bytes, u64>) -> impl Iterator<Item = (String, u64)> {
    let mut keys = Vec::from_iter(keys);
    keys.sort_by_key(|(_, number)| Reverse(*number));
    keys.into_iter().take(ROWS_MAX).map(|(key, number)| (key_text(&key), number))
}

/// Every 4 KiB count as another request, so that a client with few but large requests is not hidden.
fn busiest(mut clients: Vec<ClientRow>) -> Vec<ClientRow> {
    let load = |row: &ClientRow| {
        row.requests_per_second + (row.bytes_in_per_second + row.bytes_out_per_second) / 4_096.0
    };
    clients.retain(|row| row.requests_per_second > 0.0);
    clients.sort_by(|one, other| load(other).total_cmp(&load(one)));
    clients.truncate(ROWS_MAX);
    clients
}

impl Interval<'_> {
    fn increase(&self, counter: impl Fn(&Activity) -> u64) -> u64 {
        counter(self.new).saturating_sub(counter(self.old))
    }

    fn rate(&self, counter: impl Fn(&Activity) -> u64) -> f64 {
        1e6 * self.increase(counter) as f64 / self.increase(|activity| activity.uptime_micros) as f64
    }

    fn percentile(&self, percent: u64) -> Option<u64> {
        let up_to = |micros| {
            self.increase(|activity| activity.latencies.range(..=micros).map(|(_, count)| count).sum())
        };
        let wanted = (up_to(u64::MAX) * percent).div_ceil(100).max(1);
        self.new.latencies.keys().copied().find(|micros| up_to(*micros) >= wanted)
    }

    fn node(&self, name: &Name) -> NodeRow {
        let mean_sync = self
            .increase(|activity| activity.sync_micros)
            .checked_div(self.increase(|activity| activity.syncs));
        NodeRow {
            node: name.to_string(),
            error: None,
            requests_per_second: self.rate(|activity| activity.latencies.values().sum()),
            errors_per_second: self.rate(|activity| activity.errors.values().sum()),
            rejected_per_second: self
                .rate(|activity| activity.errors.get(Code::Overloaded.name()).copied().unwrap_or(0)),
            p50_micros: self.percentile(50),
            p99_micros: self.percentile(99),
            sync_micros: mean_sync.unwrap_or(self.new.latest_sync_micros),
            cpu_percent: self.rate(|activity| activity.cpu_micros) / 1e4,
            round_trip_micros: self.new.round_trips.iter().cloned().collect(),
        }
    }

    fn slow_requests(&self, node: &Name) -> impl Iterator<Item = SlowRow> {
        let rows = self.new.slow_requests.iter().cloned().map(|request| SlowRow {
            age_ms: self.new.uptime_micros.saturating_sub(request.ended_micros) / 1_000,
            node: node.to_string(),
            took_micros: request.took_micros,
            operation: request.operation,
            waited_for: request.waited_for,
            client: request.client,
            key: request.key.as_deref().map(key_text),
        });
        rows.filter(|row| row.age_ms < SLOW_REQUEST_AGE_MAX_MS)
    }

    fn add_clients(&self, rows: &mut BTreeMap<String, ClientRow>) {
        for client in self.new.clients.keys() {
            let usage = |activity: &Activity| activity.clients.get(client).copied().unwrap_or_default();
            let row = rows
                .entry(client.clone())
                .or_insert_with(|| ClientRow { client: client.clone(), ..ClientRow::default() });
            row.requests_per_second += self.rate(|activity| usage(activity).requests);
            row.errors_per_second += self.rate(|activity| usage(activity).errors);
            row.bytes_in_per_second += self.rate(|activity| usage(activity).bytes_in);
            row.bytes_out_per_second += self.rate(|activity| usage(activity).bytes_out);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_cover_only_the_interval_and_skip_a_restart() {
        let snapshot = |seconds: u64, fast, slow| {
            let latencies = [(100, fast), (8_000, slow)].into();
            vec![(
                Name::new("n1").unwrap(),
                Ok(Activity { uptime_micros: seconds * 1_000_000, latencies, ..Activity::default() }),
            )]
        };
        let node = |after| {
            Report::between(&snapshot(8, 0, 900), &after, &DiskUsage::default(), true).nodes.remove(0)
        };
        let busy = node(snapshot(10, 98, 902));
        assert_eq!(
            (busy.requests_per_second, busy.p50_micros, busy.p99_micros),
            (50.0, Some(100), Some(8_000))
        );
        assert_eq!(node(snapshot(10, 0, 900)).p50_micros, None);
        assert!(node(snapshot(1, 5, 0)).error.is_some());
    }
}
