//! Invariant 20: every request completes.
//!
//! A client sees a response or a timeout, but cannot tell whether the node is still working on the request. A
//! node limits its requests in flight, so one that leaks requests eventually refuses all of them. Once
//! everything has healed and all clients have finished, no node may have a request in flight or anything
//! waiting for its disk.

use starling_check::invariants::{Invariant, Violation};
use starling_protocol::node::ResourceUsage;

/// Whether a node has nothing in progress.
#[must_use]
pub fn is_at_rest(resource_usage: ResourceUsage) -> bool {
    resource_usage.requests == 0 && resource_usage.disk_waiters == 0
}

/// Checks what each node has in progress at the end.
#[must_use]
pub fn check(nodes: &[(String, ResourceUsage)]) -> Option<Violation> {
    let (node, resource_usage) = nodes.iter().find(|(_, resource_usage)| !is_at_rest(*resource_usage))?;
    let evidence = format!(
        "{node} has {} requests in flight and {} waiting for its disk, long after the last response",
        resource_usage.requests, resource_usage.disk_waiters
    );
    Some(Violation::general(Invariant::RequestsEnd, evidence))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_unfinished_requests() {
        let check_one = |resource_usage| {
            check(&[("n1".to_owned(), ResourceUsage::default()), ("n2".to_owned(), resource_usage)])
        };
        let idle = ResourceUsage { members: 5, ..ResourceUsage::default() };
        assert_eq!(check_one(idle), None);
        let reported = check_one(ResourceUsage { requests: 1, ..idle }).unwrap().evidence;
        assert!(reported.starts_with("n2 has 1 requests in flight"), "{reported}");
        assert!(check_one(ResourceUsage { disk_waiters: 1, ..idle }).is_some());
    }
}
