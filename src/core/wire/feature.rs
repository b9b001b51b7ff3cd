//! The cluster's feature level. During a rolling upgrade, the oldest node limits what clients may do.

use super::client::{Code, Problem};
use super::envelope::ProtocolVersion;
use crate::id::NodeId;

/// A feature that works only if every node supports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    Ttl,
    Counters,
    ConditionalWrites,
    BulkInserts,
    RingChanges,
}

impl Feature {
    /// The lowest protocol version whose nodes support the feature.
    #[must_use]
    pub fn since(self) -> ProtocolVersion {
        match self {
            Feature::Ttl
            | Feature::Counters
            | Feature::ConditionalWrites
            | Feature::BulkInserts
            | Feature::RingChanges => ProtocolVersion::V2,
        }
    }

    /// Completes the sentence "The node runs an old release, which ...".
    fn limitation(self) -> &'static str {
        match self {
            Feature::Ttl => "cannot store values that expire",
            Feature::Counters => "cannot store counters",
            Feature::ConditionalWrites => "cannot store keys that use conditional writes",
            Feature::BulkInserts => "does not support bulk inserts",
            Feature::RingChanges => "does not support ring changes",
        }
    }
}

/// The lowest protocol version among a node's connected peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeatureLevel {
    oldest_peer: Option<(ProtocolVersion, NodeId)>,
}

impl FeatureLevel {
    pub fn of(peers: impl IntoIterator<Item = (ProtocolVersion, NodeId)>) -> FeatureLevel {
        FeatureLevel { oldest_peer: peers.into_iter().min() }
    }

    /// Refuses a feature that some peer does not support.
    pub fn check(self, feature: Feature) -> Result<(), Problem> {
        let Some((version, node)) = self.oldest_peer.filter(|(version, _)| *version < feature.since()) else {
            return Ok(());
        };
        let (release, limitation) = (version.first_release(), feature.limitation());
        let message = format!("node {node} runs {release}, which {limitation}: upgrade all nodes first");
        Err(Problem::new(Code::BadRequest, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_peer_sets_the_level() {
        let (new, old) = ((ProtocolVersion::V2, NodeId(1)), (ProtocolVersion::V1, NodeId(2)));
        assert_eq!(FeatureLevel::of([]).check(Feature::Counters), Ok(()));
        assert_eq!(FeatureLevel::of([new]).check(Feature::Counters), Ok(()));
        let problem = FeatureLevel::of([new, old]).check(Feature::Counters).unwrap_err();
        assert_eq!(problem.code, Code::BadRequest);
        assert!(problem.message.starts_with(&format!("node {} runs 0.1.0", NodeId(2))), "{problem}");
    }
}
