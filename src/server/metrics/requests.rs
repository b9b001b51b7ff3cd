//! Counts client requests and measures their latency from arrival to response.

use std::time::Duration;

use prometheus::core::Collector;
use prometheus::proto::MetricFamily;
use prometheus::{Histogram, HistogramOpts, HistogramVec, IntCounter, IntCounterVec, Opts};
use starling_core::wire::client::{Code, KeyRequest, Mutation, NodeRequest, RangeRequest, Request};

/// The histogram's bucket bounds, in seconds.
const BUCKETS: [f64; 16] =
    [0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0];

/// The label of each [`Operation`], in declaration order.
const LABELS: [&str; 9] =
    ["get", "put", "delete", "increment", "conditional", "list", "watch", "insert", "map_edit"];

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Operation {
    Get,
    Put,
    Delete,
    Increment,
    Conditional,
    List,
    Watch,
    Insert,
    MapEdit,
}

impl Operation {
    /// `None` for a request that is not counted.
    pub(crate) fn of(request: &Request) -> Option<Operation> {
        Some(match request {
            Request::Key(KeyRequest::Read(_)) => Operation::Get,
            // A direct read is counted only on the replica that sends the values.
            Request::Node(NodeRequest::DirectRead(read)) if read.wants_values => Operation::Get,
            Request::Key(KeyRequest::Write(write)) => match write.mutation {
                Mutation::Put { .. } => Operation::Put,
                Mutation::Delete { .. } => Operation::Delete,
                Mutation::Map(_) => Operation::MapEdit,
                Mutation::Increment { .. } => Operation::Increment,
                Mutation::PutIf { .. }
                | Mutation::DeleteIf { .. }
                | Mutation::Fetch
                | Mutation::Step(_)
                | Mutation::Replace(_) => Operation::Conditional,
            },
            Request::Range(RangeRequest::ListKeys(_) | RangeRequest::ListAvailable(_)) => Operation::List,
            Request::Range(RangeRequest::PollChanges(_)) => Operation::Watch,
            Request::Range(RangeRequest::Insert(_)) => Operation::Insert,
            Request::Key(KeyRequest::Explain { .. })
            | Request::Range(RangeRequest::PollDecisions(_))
            | Request::Node(_)
            | Request::Server(_) => return None,
        })
    }

    pub(crate) fn label(self) -> &'static str {
        LABELS[self as usize]
    }
}

/// Request metrics. Each attempt by a client counts separately.
pub(crate) struct RequestMetrics {
    results: IntCounterVec,
    quorum_failures: IntCounterVec,
    durations: HistogramVec,
    /// Three series for each operation: successes, quorum failures and durations. They are cached to avoid a
    /// label lookup.
    series: [(IntCounter, IntCounter, Histogram); LABELS.len()],
}

impl Default for RequestMetrics {
    fn default() -> RequestMetrics {
        let counter = |name, help, labels| {
            IntCounterVec::new(Opts::new(name, help), labels).expect("the names are valid")
        };
        let results =
            counter("starling_requests_total", "Client requests completed.", &["operation", "result"]);
        let quorum_failures = counter(
            "starling_quorum_failures_total",
            "Requests that failed because too few replicas replied.",
            &["operation"],
        );
        let about = HistogramOpts::new(
            "starling_request_duration_seconds",
            "Time from receiving a request to responding.",
        );
        let durations =
            HistogramVec::new(about.buckets(BUCKETS.to_vec()), &["operation"]).expect("the names are valid");
        let series = LABELS.map(|label| {
            let successes = results.with_label_values(&[label, "ok"]);
            (successes, quorum_failures.with_label_values(&[label]), durations.with_label_values(&[label]))
        });
        RequestMetrics { results, quorum_failures, durations, series }
    }
}

impl RequestMetrics {
    pub(crate) fn count(&self, operation: Operation, took: Duration, error: Option<Code>) {
        let (successes, quorum_failures, durations) = &self.series[operation as usize];
        durations.observe(took.as_secs_f64());
        let Some(code) = error else { return successes.inc() };
        self.results.with_label_values(&[operation.label(), code.name()]).inc();
        if matches!(code, Code::Unavailable | Code::Timeout | Code::RecordLost) {
            quorum_failures.inc();
        }
    }

    pub(crate) fn collect(&self) -> Vec<MetricFamily> {
        [self.results.collect(), self.quorum_failures.collect(), self.durations.collect()].concat()
    }
}
