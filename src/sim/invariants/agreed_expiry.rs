//! Invariant 27, checked whenever a map edit drops expired entries: a majority of the key's replicas have told the
//! coordinator that their node time has passed those entries' expiry.

use std::collections::BTreeMap;

use starling_core::id::NodeId;
use starling_core::time::WallTime;
use starling_core::wire::gossip::Gossip;
use starling_core::wire::peer::PeerMessage;

/// The latest node time that each host has heard from each node.
#[derive(Debug, Default)]
pub struct ReportedTimes(BTreeMap<(usize, NodeId), WallTime>);

impl ReportedTimes {
    /// A host receives a message.
    pub fn received(&mut self, host: usize, from: NodeId, message: &PeerMessage) {
        if let PeerMessage::Gossip(Gossip { time: Some(time), .. }) = message {
            let latest = self.0.entry((host, from)).or_default();
            *latest = (*time).max(*latest);
        }
    }

    /// Checks an edit by the node `own` that drops whatever had expired by `time`. Returns a description of any
    /// violation.
    #[must_use]
    pub fn check(&self, (host, own): (usize, NodeId), replicas: &[NodeId], time: WallTime) -> Option<String> {
        let agrees = |node: &&NodeId| {
            **node == own || self.0.get(&(host, **node)).copied().unwrap_or_default() >= time
        };
        let (agreeing, all) = (replicas.iter().filter(agrees).count(), replicas.len());
        (agreeing <= all / 2).then(|| {
            format!("a map edit drops entries whose expiry only {agreeing} of {all} replicas have reached")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_coordinator_alone_is_no_majority() {
        let (replicas, own) = ([1, 2, 3].map(NodeId), (0, NodeId(1)));
        let times =
            ReportedTimes(BTreeMap::from([((0, NodeId(2)), WallTime(50)), ((1, NodeId(3)), WallTime(90))]));
        assert_eq!(times.check(own, &replicas, WallTime(50)), None);
        assert!(times.check(own, &replicas, WallTime(51)).is_some());
    }
}
