//! The gateway's metrics, for `INFO` and for Prometheus. The HTTP API serves the process's default registry.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

use prometheus::{
    Histogram, IntCounterVec, IntGauge, exponential_buckets, register_histogram, register_int_counter_vec,
    register_int_gauge,
};

use crate::commands::{Command, Unsupported};
use crate::resp::Reply;

/// A script can reply with any code, and each would otherwise become a time series.
const ERROR_CODES: [&str; 12] = [
    "ERR",
    "EXECABORT",
    "NOAUTH",
    "NOPERM",
    "NOSCRIPT",
    "NOTAPPLIED",
    "OOM",
    "TRYAGAIN",
    "UNKNOWN",
    "UNSUPPORTED",
    "WRONGPASS",
    "WRONGTYPE",
];

struct Exported {
    commands: IntCounterVec,
    errors: IntCounterVec,
    unsupported: IntCounterVec,
    latency: Histogram,
    connections: IntGauge,
}

static EXPORTED: LazyLock<Exported> = LazyLock::new(|| register().expect("the metrics are valid and unique"));

fn register() -> prometheus::Result<Exported> {
    let errors = register_int_counter_vec!("starling_redis_errors_total", "Error replies.", &["code"])?;
    // An alert on the rate would miss the first error of a series that appears only then.
    ERROR_CODES.iter().for_each(|code| errors.with_label_values(&[code]).reset());
    let unsupported = register_int_counter_vec!(
        "starling_redis_unsupported_total",
        "Commands that were refused as unsupported.",
        &["feature"]
    )?;
    Unsupported::ALL.iter().for_each(|feature| unsupported.with_label_values(&[feature.label()]).reset());
    Ok(Exported {
        commands: register_int_counter_vec!(
            "starling_redis_commands_total",
            "Answered commands.",
            &["command"]
        )?,
        errors,
        unsupported,
        latency: register_histogram!(
            "starling_redis_command_duration_seconds",
            "Time from accepting a command to its reply.",
            exponential_buckets(0.000_25, 2.0, 16)?
        )?,
        connections: register_int_gauge!("starling_redis_connections", "Open connections.")?,
    })
}

pub(crate) fn count_unsupported(feature: Unsupported) {
    EXPORTED.unsupported.with_label_values(&[feature.label()]).inc();
}

/// Which command was accepted, and when.
#[derive(Clone, Copy)]
pub(crate) struct Timing {
    command: &'static str,
    started: Instant,
    pub(crate) request_bytes: usize,
}

impl Timing {
    pub(crate) fn start(command: Option<&Command>, request_bytes: usize) -> Timing {
        Timing {
            command: command.map_or("unknown", |command| command.name),
            started: Instant::now(),
            request_bytes,
        }
    }
}

/// One gateway's counts.
pub(crate) struct Metrics {
    exported: &'static Exported,
    commands: AtomicU64,
    connections: AtomicU64,
    accepted: AtomicU64,
}

impl Metrics {
    pub(crate) fn new() -> Metrics {
        let (commands, connections, accepted) = Default::default();
        Metrics { exported: &EXPORTED, commands, connections, accepted }
    }

    pub(crate) fn count_reply(&self, timing: Timing, reply: &Reply) {
        self.commands.fetch_add(1, Ordering::Relaxed);
        self.exported.commands.with_label_values(&[timing.command]).inc();
        self.exported.latency.observe(timing.started.elapsed().as_secs_f64());
        // The commands of a transaction fail one by one.
        let nested = if let Reply::Array(replies) = reply { &replies[..] } else { &[] };
        for error in nested.iter().chain([reply]).filter_map(Reply::error) {
            let code = Some(error.code()).filter(|code| ERROR_CODES.contains(code));
            self.exported.errors.with_label_values(&[code.unwrap_or("other")]).inc();
        }
    }

    /// Returns the connection's id.
    pub(crate) fn count_opened(&self) -> u64 {
        self.exported.connections.inc();
        self.connections.fetch_add(1, Ordering::Relaxed);
        self.accepted.fetch_add(1, Ordering::Relaxed) + 1
    }

    pub(crate) fn count_closed(&self) {
        self.exported.connections.dec();
        self.connections.fetch_sub(1, Ordering::Relaxed);
    }

    pub(crate) fn commands(&self) -> u64 {
        self.commands.load(Ordering::Relaxed)
    }

    pub(crate) fn open_connections(&self) -> u64 {
        self.connections.load(Ordering::Relaxed)
    }

    pub(crate) fn accepted_connections(&self) -> u64 {
        self.accepted.load(Ordering::Relaxed)
    }
}
