//! Membership entries: what each member publishes about itself through gossip.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::member::{Weight, Zone};
use crate::id::{Incarnation, NodeId, Place};

/// A node's name, unique in a cluster: 1 to 64 letters, digits, `-`, `_` or `.`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Name(Arc<str>);

impl Name {
    /// Validates a name.
    pub fn new(name: impl Into<String>) -> Result<Name, String> {
        let name = name.into();
        let fits = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
        if (1..=64).contains(&name.len()) && name.chars().all(fits) {
            Ok(Name(name.into()))
        } else {
            Err(format!("{name:?} is not a valid node name: use 1 to 64 letters, digits, '-', '_' or '.'"))
        }
    }

    /// The name as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl TryFrom<String> for Name {
    type Error = String;

    fn try_from(name: String) -> Result<Name, String> {
        Name::new(name)
    }
}

impl From<Name> for String {
    fn from(name: Name) -> String {
        name.as_str().to_owned()
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl fmt::Debug for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.0)
    }
}

/// Whether a member stores slots. Within one [`Phase`] generation, `Active` supersedes `Learning`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Stage {
    /// The node is in the member table but stores no slots. It is either waiting for a ring change to admit
    /// it, or has left the ring.
    #[default]
    Learning,
    /// In the ring.
    Active,
}

/// A member's position in its life cycle.
///
/// The phase is durable and only ever advances. It merges by maximum, independently of the incarnation, so a
/// restart can never accidentally drop a node from the read quorums of its slots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Phase {
    /// Compared before `stage`: 0 before the node belongs to a cluster, 1 once it does, and 2 once it has
    /// retired.
    pub generation: u32,
    /// The stage reached within this generation.
    pub stage: Stage,
}

impl Phase {
    /// The phase that bootstrap gives every initial member.
    pub const FOUNDED: Phase = Phase { generation: 1, stage: Stage::Active };

    /// The phase of a node that has left the ring permanently. Its name can be reused.
    pub const RETIRED: Phase = Phase { generation: 2, stage: Stage::Learning };
}

/// One member's entry in the member table. Only the member itself updates the entry, and every update
/// increases the pair (incarnation, version). The exception is `phase`, which other nodes may advance too.
///
/// Entries merge as a CRDT: `phase` takes the maximum, and all other fields come from the entry with the
/// higher (incarnation, version). Member tables therefore converge regardless of the order of updates.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The member's node id.
    pub id: NodeId,
    /// The id that rendezvous hashing uses to choose the member's slots.
    pub place: Place,
    /// The member's name.
    pub name: Name,
    /// The member's addresses, in order of preference.
    pub addresses: Vec<SocketAddr>,
    /// The member's failure domain.
    pub zone: Zone,
    /// The member's share of the ring, relative to the other members.
    pub weight: Weight,
    /// Increases every time the member starts (a Generation Clock).
    pub incarnation: Incarnation,
    /// Counts updates within an incarnation. The member raises it to refute a false suspicion, for example.
    pub version: u32,
    /// The amnesia generation, which increases whenever the member loses data. Requests between nodes carry a
    /// slot digest, and the digest covers this number. Peers therefore refuse requests from any process that
    /// is still running with the member's id and an older generation.
    pub amnesia: u32,
    /// Where the member is in its life cycle.
    pub phase: Phase,
}

impl Entry {
    /// The (incarnation, version) pair that orders two entries of one member. Despite the name, higher means
    /// newer.
    #[must_use]
    pub fn age(&self) -> (Incarnation, u32) {
        (self.incarnation, self.version)
    }

    /// Merges in the newer parts of `other` and returns whether anything changed. Panics if the entries
    /// belong to different members.
    pub fn merge(&mut self, other: &Entry) -> bool {
        assert_eq!(self.id, other.id, "cannot merge the entries of different members");
        let phase = self.phase.max(other.phase);
        let newer = other.age() > self.age();
        let changed = newer || phase != self.phase;
        if newer {
            *self = other.clone();
        }
        self.phase = phase;
        changed
    }
}
