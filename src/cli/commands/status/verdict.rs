//! The one-line verdict at the end of `starling status`.

use std::fmt;

use serde::Serialize;
use starling_core::config::CLOCK_SKEW_MAX;
use starling_core::wire::count::Count;

use super::days_until_expiry;
use super::health::SlotCounts;
use super::settings::SettingsReport;
use crate::cluster::replicas::ReplicaStates;
use crate::cluster::status::Answers;

/// The state of the cluster in a word, and the reason.
#[derive(Debug, Serialize)]
pub(super) struct Verdict {
    verdict: &'static str,
    verdict_reason: String,
}

impl Verdict {
    pub(super) fn of(
        replicas: &ReplicaStates,
        slots: SlotCounts,
        settings: &SettingsReport,
        unconfirmed: Option<String>,
    ) -> Verdict {
        let mut problems = replicas.outages(&[]);
        // During an outage, pending repair is only a consequence, so it is not reported as a separate
        // problem.
        if problems.is_empty() {
            problems.extend(replicas.pending_work(&[]));
        }
        problems.extend(unconfirmed);
        for status in replicas.statuses() {
            if u128::from(status.clock_offset_ms.unsigned_abs()) > CLOCK_SKEW_MAX.as_millis() {
                problems
                    .push(format!("the clock of {} is off by {} ms", status.name, status.clock_offset_ms));
            }
            if status.count(Count::TimeUnknown) == Some(1) && status.waiting_for.is_none() {
                problems.push(format!(
                    "{} cannot serve values with a TTL: it has not heard a majority of clocks that agree",
                    status.name
                ));
            }
            if status.count(Count::TimeDisputes) > Some(0) {
                problems.push(format!(
                    "{} disagrees with other nodes about the time, and may refuse values with a TTL: correct the clocks",
                    status.name
                ));
            }
            if days_until_expiry(status).is_some() {
                problems.push(format!("the certificate of {} needs renewal", status.name));
            }
        }
        problems.extend(
            settings.nodes_with_reload_errors().map(|node| format!("{node} rejected a changed file")),
        );

        let up =
            replicas.0.iter().filter(|replica| replica.status.is_some() || replica.is_reached_only_by_peers);
        let up = format!("{} of {} nodes up", up.count(), replicas.0.len());
        let summary = match &problems[..] {
            [] => up,
            [only] => format!("{up}; {only}"),
            [first, rest @ ..] => format!("{up}; {first} (and {} more)", rest.len()),
        };
        let (verdict, verdict_reason) = match slots.all - slots.with_quorum {
            0 if problems.is_empty() => ("healthy", summary),
            0 => ("degraded", summary),
            lacking => ("unavailable", format!("no quorum for {lacking} of {} slots, {summary}", slots.all)),
        };
        Verdict { verdict, verdict_reason }
    }

    /// The verdict when no node has returned a ring.
    pub(super) fn without_ring(answers: &Answers) -> Verdict {
        let reason = match answers.iter().any(|(_, answer)| answer.is_ok()) {
            true => "the cluster has not been bootstrapped, or its nodes are still starting",
            false => "no node is responding",
        };
        Verdict { verdict: "unavailable", verdict_reason: reason.to_owned() }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "verdict: {} - {}", self.verdict, self.verdict_reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::replicas::tests::healthy;

    fn line(replicas: &ReplicaStates, with_quorum: usize) -> String {
        let slots = SlotCounts { all: 10, with_quorum, ..SlotCounts::default() };
        Verdict::of(replicas, slots, &SettingsReport::default(), None).to_string()
    }

    #[test]
    fn verdict_names_the_most_serious_problem() {
        assert_eq!(line(&healthy(3), 10), "verdict: healthy - 3 of 3 nodes up");
        let skewed = || healthy(3).with(1, |status| status.clock_offset_ms = -900);
        assert_eq!(
            line(&skewed(), 10),
            "verdict: degraded - 3 of 3 nodes up; the clock of n1 is off by -900 ms"
        );
        assert_eq!(
            line(&skewed().silent(3), 10),
            "verdict: degraded - 2 of 3 nodes up; n3 is not responding (and 1 more)"
        );
        assert_eq!(
            line(&healthy(5).silent(2).silent(3), 7),
            "verdict: unavailable - no quorum for 3 of 10 slots, 3 of 5 nodes up; n2 is not responding (and \
             1 more)"
        );
        for (count, words) in [("certificate_days_left", "needs renewal"), ("ring_changing", "is changing")] {
            let line = line(&healthy(3).with_count(2, count, 1), 10);
            assert!(line.starts_with("verdict: degraded") && line.ends_with(words), "{line}");
        }
    }
}
