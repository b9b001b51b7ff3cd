//! Explains why a tombstone has not been garbage-collected yet, as text and as JSON.

use std::time::Duration;

use serde::Serialize;
use starling_core::id::NodeId;
use starling_core::wire::client::{GcCause, GcStatus, Obstacle};
use starling_http::json::ErrorJson;

use crate::output::node_names::NodeNames;

/// The reason as JSON.
#[derive(Serialize)]
pub(super) struct GcStatusJson {
    driver: String,
    waits_for: Option<&'static str>,
    nodes: Vec<String>,
    again_in_ms: Option<u64>,
    error: Option<ErrorJson>,
}

/// The reason as one sentence.
pub(crate) fn sentence(gc_status: &GcStatus, names: &NodeNames) -> String {
    let wait = match &gc_status.wait {
        Ok(wait) => wait,
        Err(problem) => return format!("cannot determine why the tombstone is kept: {problem}"),
    };
    let driver = names.of(gc_status.driver);
    let name = |node: &NodeId| names.of(*node);
    let why = match &wait.cause {
        GcCause::UnderWay => {
            return "the tombstone is being garbage-collected: a GC round is in progress".to_owned();
        }
        GcCause::Due => "the next GC round is due".to_owned(),
        GcCause::Young => "an operation on the key may still be retried".to_owned(),
        GcCause::Unnoticed => format!("{driver} has not come across the tombstone since it started"),
        GcCause::Unreachable(node) => format!("replica {} is unreachable", name(node)),
        GcCause::Silent(node) => format!("replica {} did not reply in time", name(node)),
        GcCause::Unequal => "the replicas' records differ".to_owned(),
        GcCause::Declined(node, obstacle) => match obstacle {
            Obstacle::OtherRing(_) => format!("{} has a different view of the ring", name(node)),
            Obstacle::Raised(_) => format!("{} has agreed to a newer GC round", name(node)),
            Obstacle::Hints(holders) => {
                let holders: Vec<String> = holders.iter().map(name).collect();
                format!("{} may hold hints of this slot for {}", holders.join(", "), name(node))
            }
            Obstacle::Untrusted => format!("{} may have lost records in this slot", name(node)),
            Obstacle::Busy => format!("{} is starting, stopping or too busy", name(node)),
        },
    };
    format!("the tombstone is kept: {why}; {driver} checks again in {}", rounded(wait.again_in_ms))
}

/// The reason as JSON.
pub(super) fn json(gc_status: &GcStatus, names: &NodeNames) -> GcStatusJson {
    let driver = names.of(gc_status.driver);
    let wait = match &gc_status.wait {
        Ok(wait) => wait,
        Err(problem) => {
            let error = Some(ErrorJson::from(problem));
            return GcStatusJson { driver, waits_for: None, nodes: Vec::new(), again_in_ms: None, error };
        }
    };
    let (waits_for, nodes) = match &wait.cause {
        GcCause::UnderWay => ("round", Vec::new()),
        GcCause::Due => ("due", Vec::new()),
        GcCause::Young => ("retries", Vec::new()),
        GcCause::Unnoticed => ("sweep", Vec::new()),
        GcCause::Unreachable(node) => ("unreachable", vec![*node]),
        GcCause::Silent(node) => ("silent", vec![*node]),
        GcCause::Unequal => ("unequal", Vec::new()),
        GcCause::Declined(_, Obstacle::Hints(holders)) => ("hints", holders.clone()),
        GcCause::Declined(node, Obstacle::OtherRing(_)) => ("other_ring", vec![*node]),
        GcCause::Declined(node, Obstacle::Raised(_)) => ("newer_round", vec![*node]),
        GcCause::Declined(node, Obstacle::Untrusted) => ("no_vote", vec![*node]),
        GcCause::Declined(node, Obstacle::Busy) => ("busy", vec![*node]),
    };
    let again_in_ms = Some(wait.again_in_ms);
    GcStatusJson { driver, waits_for: Some(waits_for), nodes: names.all(&nodes), again_in_ms, error: None }
}

fn rounded(ms: u64) -> String {
    match Duration::from_millis(ms).as_secs() {
        0 => format!("{ms} ms"),
        seconds @ 1..120 => format!("{seconds} s"),
        seconds => format!("{} min", seconds / 60),
    }
}

#[cfg(test)]
mod tests {
    use starling_core::wire::client::{Code, GcWait, Problem};

    use super::*;

    fn names() -> NodeNames {
        [(NodeId(1), "n1".to_owned()), (NodeId(4), "n4".to_owned())].into_iter().collect()
    }

    fn render(cause: GcCause, again_in_ms: u64) -> (String, String) {
        let gc_status = GcStatus { driver: NodeId(1), wait: Ok(GcWait { cause, again_in_ms }) };
        let json = serde_json::to_string(&json(&gc_status, &names())).unwrap();
        (sentence(&gc_status, &names()), json)
    }

    #[test]
    fn text_names_the_cause_and_the_time_of_the_next_check() {
        let (text, json) = render(GcCause::Unreachable(NodeId(4)), 900);
        assert_eq!(text, "the tombstone is kept: replica n4 is unreachable; n1 checks again in 900 ms");
        assert_eq!(
            json,
            r#"{"driver":"n1","waits_for":"unreachable","nodes":["n4"],"again_in_ms":900,"error":null}"#
        );
        let hints = GcCause::Declined(NodeId(1), Obstacle::Hints(vec![NodeId(4)]));
        let (text, json) = render(hints, 5_000);
        assert_eq!(
            text,
            "the tombstone is kept: n4 may hold hints of this slot for n1; n1 checks again in 5 s"
        );
        assert!(json.contains(r#""waits_for":"hints","nodes":["n4"]"#), "{json}");
        let (text, _) = render(GcCause::Young, 61_000);
        assert_eq!(
            text,
            "the tombstone is kept: an operation on the key may still be retried; n1 checks again in 61 s"
        );
        assert!(render(GcCause::UnderWay, 0).0.contains("is being garbage-collected"));
        assert!(render(GcCause::Unnoticed, 1_800_000).0.ends_with("n1 checks again in 30 min"));
    }

    #[test]
    fn text_says_why_the_cause_is_unknown() {
        let problem = Problem::new(Code::Timeout, "n1 did not say");
        let gc_status = GcStatus { driver: NodeId(1), wait: Err(problem) };
        assert!(sentence(&gc_status, &names()).contains("n1 did not say"));
        let json = serde_json::to_string(&json(&gc_status, &names())).unwrap();
        assert!(json.contains(r#""waits_for":null"#) && json.contains(r#""code":"timeout""#), "{json}");
    }
}
