//! Invariant 17: records, queues and hints stay within their limits, and a request that exceeds a limit gets
//! an error.
//!
//! Coordinators refuse writes that exceed the limits on siblings and context entries. Merges are exempt, so a
//! record can grow to the limit times the number of replicas. Queues are bounded by the number of requests
//! that a node accepts. Some seeds use limits so low that clients hit them constantly.

use starling_core::causality::Record;
use starling_core::causality::Sibling;
use starling_core::config::NodeConfig;
use starling_core::wire::client::{Answer, Code, Outcome};
use starling_protocol::node::ResourceUsage;

/// The limits on a node's queues and records.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Caps {
    replicas: usize,
    siblings: usize,
    context_entries: usize,
    record_bytes: usize,
    requests: usize,
    disk_waiters: usize,
    members: usize,
    hint_bytes: u64,
    outputs: usize,
}

/// The maximum number of pending disk requests, as a multiple of the node's request limit. The node refuses
/// new client requests once its pending disk requests reach four times that limit. Each client request that
/// it has already accepted may then add three more: a read, a write and a repair.
const DISK_WAITERS_PER_REQUEST: usize = 4 + 3;

/// The overhead of a sibling: its dot and the length of its value.
const SIBLING_BYTES: usize = 25;

/// The additional disk requests that a client request may cause for each other replica: two entries in the
/// hint-holder list.
const REGISTERED_PER_REPLICA: usize = 2;

/// The maximum number of concurrent disk requests and messages for membership.
const MEMBERSHIP_MAX: usize = 64;

/// The maximum number of disk requests for anti-entropy: the records being received, and about one query per
/// other replica.
const SESSIONS_MAX: usize = 512 + 64;

impl Caps {
    /// The limits for a node with this configuration and `replicas` replicas per key. If the ring changes,
    /// hints are unlimited, because a node's records become hints when their slots move to other nodes.
    #[must_use]
    pub fn of(config: &NodeConfig, replicas: usize, changes_ring: bool) -> Caps {
        let requests = config.replication.requests_max;
        let per_request = DISK_WAITERS_PER_REQUEST + REGISTERED_PER_REPLICA * replicas.saturating_sub(1);
        // Allow for two batches of hints, because a batch may be read for replay while the previous one is
        // still in flight.
        let disk_waiters =
            per_request * requests + MEMBERSHIP_MAX + SESSIONS_MAX + 2 * config.hints.replay_batch;
        Caps {
            replicas,
            siblings: config.limits.siblings_max,
            context_entries: config.limits.context_entries_max,
            record_bytes: usize::try_from(config.limits.record_bytes_max).unwrap_or(usize::MAX),
            requests,
            disk_waiters,
            // The member list holds the live members and a bounded number that left or died.
            members: config.membership.book_max + usize::from(u16::MAX),
            hint_bytes: if changes_ring { u64::MAX } else { config.hints.bytes_max },
            // Each request and each disk request may send a message to every replica.
            outputs: (requests + disk_waiters) * (replicas + 1) + MEMBERSHIP_MAX,
        }
    }

    /// Checks a node's queues and the number of its outputs after an input.
    #[must_use]
    pub fn check(&self, resource_usage: ResourceUsage, outputs: usize) -> Option<String> {
        if resource_usage.hint_bytes > self.hint_bytes {
            let (amount, cap) = (resource_usage.hint_bytes, self.hint_bytes);
            return Some(format!("it has {amount} bytes of hints; at most {cap} are allowed"));
        }
        let amounts = [
            ("requests in flight", resource_usage.requests, self.requests),
            ("requests and replies waiting for the disk", resource_usage.disk_waiters, self.disk_waiters),
            ("entries in its member list", resource_usage.members, self.members),
            ("outputs for one input", outputs, self.outputs),
        ];
        let (what, amount, cap) = amounts.into_iter().find(|(_, amount, cap)| amount > cap)?;
        Some(format!("it has {amount} {what}; at most {cap} are allowed"))
    }

    /// Checks the size of a record that a replica holds.
    #[must_use]
    pub fn check_record(&self, record: &Record) -> Option<String> {
        // Each restore of a map adds a deletion to it, and is exempt from the limit. An edit drops those deletions.
        let is_map = record.siblings().iter().any(|sibling| record.field_of(sibling).is_some());
        let restores = record.siblings().iter().filter(|sibling| is_map && sibling.value.is_none()).count();
        let amounts = [
            ("siblings", record.alternatives() - restores, self.siblings),
            ("context entries", record.context().len(), self.context_entries),
        ];
        let is_beyond = |(_, amount, cap): &(&str, usize, usize)| *amount > *cap * self.replicas;
        if let Some((what, amount, cap)) = amounts.into_iter().find(is_beyond) {
            return Some(format!(
                "its record has {amount} {what}; each of its {} coordinators allows at most {cap}",
                self.replicas
            ));
        }
        // A single value that replaces all others is never refused, whatever its size.
        let size = |sibling: &Sibling| SIBLING_BYTES + sibling.value.as_ref().map_or(0, |value| value.len());
        let sizes = || record.siblings().iter().map(size);
        let (all, cap) = (sizes().sum::<usize>(), sizes().max()?.max(self.record_bytes));
        (all > cap.saturating_mul(self.replicas)).then(|| {
            format!(
                "its record has {all} bytes of siblings; each of its {} coordinators allows at most {cap}",
                self.replicas
            )
        })
    }

    /// Checks a new request at a node with `in_flight` requests in flight. A node at its limit must respond
    /// immediately. Returns a description of any violation.
    #[must_use]
    pub fn check_admission(&self, in_flight: usize, was_answered: bool) -> Option<String> {
        (in_flight >= self.requests && !was_answered).then(|| {
            format!(
                "it had {in_flight} requests in flight (limit {}), but did not refuse another",
                self.requests
            )
        })
    }
}

/// Checks a response that reports an exceeded limit. Nothing may have been written, and the response must not
/// contain a context, because a context would let the client overwrite values that it never saw.
#[must_use]
pub fn check_answer(answer: &Answer) -> Option<String> {
    let Answer::Written(written) = answer else { return None };
    let code = written.problem.as_ref()?.code;
    let is_cap = matches!(
        code,
        Code::TooManySiblings
            | Code::RecordTooLarge
            | Code::ContextTooLong
            | Code::ValueTooLarge
            | Code::BadKey
            | Code::Overloaded
            | Code::DiskFull
    );
    let is_clean =
        written.outcome == Outcome::NotApplied && written.context.is_none() && written.dot.is_none();
    (is_cap && !is_clean).then(|| {
        format!(
            "a write was refused with {}, but the response is {:?} with dot {:?} and {} context",
            code.name(),
            written.outcome,
            written.dot,
            if written.context.is_some() { "a" } else { "no" }
        )
    })
}

#[cfg(test)]
mod tests {
    use starling_check::invariants::fixture::{dot, record};
    use starling_core::causality::{ContextToken, VersionVector};
    use starling_core::wire::client::{Problem, Written};

    use super::*;
    use crate::host;

    fn caps() -> Caps {
        let mut config = host::config(0, 3).unwrap();
        config.limits.siblings_max = 2;
        config.replication.requests_max = 3;
        Caps::of(&config, 2, false)
    }

    #[test]
    fn reports_queues_beyond_their_limits() {
        let full = ResourceUsage { requests: 3, disk_waiters: 1_179, members: 9, hint_bytes: 256 << 20 };
        assert_eq!(caps().check(full, 10), None);
        for beyond in [
            ResourceUsage { requests: 4, ..full },
            ResourceUsage { disk_waiters: 1_180, ..full },
            ResourceUsage { hint_bytes: (256 << 20) + 1, ..full },
            ResourceUsage { members: 100_000, ..full },
        ] {
            assert!(caps().check(beyond, 10).is_some(), "{beyond:?}");
        }
        assert!(caps().check(full, 5_000).is_some_and(|reported| reported.contains("outputs for one input")));
    }

    #[test]
    fn reports_record_over_the_combined_limits_of_all_replicas() {
        let siblings: Vec<_> = (1..=5).map(|number| (number, number)).collect();
        assert_eq!(caps().check_record(&record(&siblings[..4])), None);
        assert!(
            caps().check_record(&record(&siblings)).is_some_and(|reported| reported.contains("5 siblings"))
        );
    }

    #[test]
    fn reports_values_over_the_combined_limits_of_all_replicas() {
        let with =
            |record_bytes| Caps { record_bytes, ..caps() }.check_record(&record(&[(1, 1), (2, 2), (3, 3)]));
        assert_eq!(with(2 * SIBLING_BYTES), None);
        assert!(with(SIBLING_BYTES).is_some_and(|reported| reported.contains("bytes of siblings")));
    }

    #[test]
    fn reports_request_admitted_over_the_limit() {
        assert_eq!(caps().check_admission(2, false), None);
        assert_eq!(caps().check_admission(3, true), None);
        assert!(caps().check_admission(3, false).is_some());
    }

    #[test]
    fn reports_limit_error_that_wrote_or_returned_a_context() {
        let refused = Written {
            outcome: Outcome::NotApplied,
            context: None,
            dot: None,
            siblings: 0,
            acks: Vec::new(),
            hinted: Vec::new(),
            problem: Some(Problem::new(Code::TooManySiblings, "")),
            found: None,
        };
        assert_eq!(check_answer(&Answer::Written(refused.clone())), None);
        let secret =
            starling_core::causality::ClusterSecret::draw(&mut starling_core::rng::Rng::from_number(1));
        let token = ContextToken::seal(&VersionVector::new(), b"k", &secret);
        for wrong in [
            Written { outcome: Outcome::Unknown, ..refused.clone() },
            Written { dot: Some(dot(1)), ..refused.clone() },
            Written { context: Some(token), ..refused.clone() },
        ] {
            assert!(check_answer(&Answer::Written(wrong)).is_some());
        }
    }
}
