//! The cluster's feature level. During a rolling upgrade, the oldest node limits what clients may do.

use super::client::{Code, Problem};
use super::envelope::ProtocolVersion;
use super::release_info::ReleaseInfo;
use crate::causality::RecordFormat;
use crate::id::NodeId;
use crate::ring::version::{RingVersion, VersionedRing};

/// The releases that differ in their features.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Release {
    V0_1,
    V0_2,
    V0_3,
    V0_4,
    V0_5,
    /// 0.6.0, or a later release.
    V0_6,
}

impl Release {
    pub const NEWEST: Release = Release::V0_6;

    /// The release of a peer, judging by its protocol version and the version number that it has reported.
    #[must_use]
    pub fn of_peer(protocol: ProtocolVersion, release_info: Option<&ReleaseInfo>) -> Release {
        let reports =
            |prefix| release_info.is_some_and(|release_info| release_info.version.starts_with(prefix));
        match protocol {
            ProtocolVersion::V1 => Release::V0_1,
            // Release 0.2.0 reports itself as 0.1.0.
            ProtocolVersion::V2 if reports("0.1.") || reports("0.2.") => Release::V0_2,
            ProtocolVersion::V2 if reports("0.3.") => Release::V0_3,
            ProtocolVersion::V2 if reports("0.4.") => Release::V0_4,
            ProtocolVersion::V2 if reports("0.5.") => Release::V0_5,
            ProtocolVersion::V2 => Release::V0_6,
        }
    }

    /// The oldest release that can be part of a cluster with this ring.
    #[must_use]
    pub fn required_by(ring: &VersionedRing) -> Release {
        if ring.record_format() >= RecordFormat::V12 {
            Feature::Format12.since()
        } else if ring.record_format() >= RecordFormat::V11 {
            Feature::Maps.since()
        } else if ring.stated_replicas().is_some() {
            Feature::ReplicaChanges.since()
        } else if ring.version() > RingVersion::FIRST {
            Feature::RingChanges.since()
        } else {
            Release::V0_1
        }
    }

    fn number(self) -> &'static str {
        match self {
            Release::V0_1 => "0.1.0",
            Release::V0_2 => "0.2.0",
            Release::V0_3 => "0.3.0",
            Release::V0_4 => "0.4.0",
            Release::V0_5 => "0.5.0",
            Release::V0_6 => "0.6.0",
        }
    }
}

/// A feature that works only if every node supports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Feature {
    Ttl,
    Counters,
    ConditionalWrites,
    BulkInserts,
    RingChanges,
    /// Release 0.2.0 can store and replicate the results of atomic updates, but cannot coordinate them.
    AtomicUpdates,
    IdempotencyKeys,
    ReplicaChanges,
    Maps,
    Format12,
    ReverseListings,
}

impl Feature {
    /// The first release that supports the feature.
    #[must_use]
    pub fn since(self) -> Release {
        match self {
            Feature::Ttl
            | Feature::Counters
            | Feature::ConditionalWrites
            | Feature::BulkInserts
            | Feature::RingChanges => Release::V0_2,
            Feature::AtomicUpdates | Feature::IdempotencyKeys | Feature::ReplicaChanges => Release::V0_3,
            Feature::Maps => Release::V0_4,
            Feature::Format12 => Release::V0_5,
            Feature::ReverseListings => Release::V0_6,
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
            Feature::AtomicUpdates => "does not support atomic updates",
            Feature::IdempotencyKeys => "does not support idempotency keys",
            Feature::ReplicaChanges => "does not support changing the number of replicas",
            Feature::Maps => "cannot store maps",
            Feature::Format12 => "cannot store records of data format 12",
            Feature::ReverseListings => "cannot list keys in reverse",
        }
    }
}

/// The oldest release among a node's connected peers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FeatureLevel {
    oldest_peer: Option<(Release, NodeId)>,
}

impl FeatureLevel {
    pub fn of(peers: impl IntoIterator<Item = (Release, NodeId)>) -> FeatureLevel {
        FeatureLevel { oldest_peer: peers.into_iter().min() }
    }

    /// Refuses a feature that some peer does not support.
    pub fn check(self, feature: Feature) -> Result<(), Problem> {
        let Some((release, node)) = self.oldest_peer.filter(|(release, _)| *release < feature.since()) else {
            return Ok(());
        };
        let (release, limitation) = (release.number(), feature.limitation());
        let message = format!("node {node} runs {release}, which {limitation}: upgrade all nodes first");
        Err(Problem::new(Code::BadRequest, message))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oldest_peer_sets_the_level() {
        let (new, old) = ((Release::V0_2, NodeId(1)), (Release::V0_1, NodeId(2)));
        assert_eq!(FeatureLevel::of([]).check(Feature::Counters), Ok(()));
        assert_eq!(FeatureLevel::of([new]).check(Feature::Counters), Ok(()));
        let problem = FeatureLevel::of([new, old]).check(Feature::Counters).unwrap_err();
        assert_eq!(problem.code, Code::BadRequest);
        assert!(problem.message.starts_with(&format!("node {} runs 0.1.0", NodeId(2))), "{problem}");
    }

    #[test]
    fn features_depend_on_the_reported_version() {
        let allows = |feature, version: &str| {
            let release =
                Release::of_peer(ProtocolVersion::V2, Some(&ReleaseInfo { version: version.into() }));
            FeatureLevel::of([(release, NodeId(1))]).check(feature).is_ok()
        };
        let versions = ["0.1.0 (7d55f99)", "0.3.0", "0.10.0", env!("CARGO_PKG_VERSION")];
        assert_eq!(
            versions.map(|version| allows(Feature::AtomicUpdates, version)),
            [false, true, true, true]
        );
        assert_eq!(versions.map(|version| allows(Feature::Maps, version)), [false, false, true, true]);
        assert!(!allows(Feature::ReverseListings, "0.5.0") && allows(Feature::ReverseListings, versions[3]));
    }
}
