//! Ring members: the id, place, zone and weight that placement is computed from.

use std::fmt;
use std::num::NonZeroU16;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::id::{NodeId, Place};

/// The part of a membership entry that placement depends on. Nodes with the same list of ring members compute
/// the same ring.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RingMember {
    /// The node that currently occupies the place and stores its slots.
    pub node: NodeId,
    /// The id that rendezvous hashing uses for this member. A replacement node inherits the place of the node
    /// it replaces, and so gets exactly the same slots.
    pub place: Place,
    /// The failure domain. A slot's replicas are in distinct zones as long as there are enough zones.
    pub zone: Zone,
    /// The share of the ring, relative to the other members.
    pub weight: Weight,
}

impl RingMember {
    /// A member whose place is its node id, with the default zone and weight.
    #[must_use]
    pub fn new(node: NodeId) -> RingMember {
        RingMember { node, place: Place(node.0), zone: Zone::default(), weight: Weight::default() }
    }
}

/// A failure domain, such as a rack, a room or a data centre. Nodes with no configured zone are in the zone
/// `default`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Zone(Arc<str>);

impl Zone {
    /// The maximum length of a name in bytes. Membership entries must fit in a gossip packet.
    pub const BYTES_MAX: usize = 64;

    /// Validates a zone name: 1 to [`Zone::BYTES_MAX`] bytes of letters, digits, ASCII punctuation and inner
    /// spaces. Invisible characters are rejected, because they would let two different zones look the same on
    /// a terminal.
    pub fn new(name: impl Into<String>) -> Result<Zone, BadZone> {
        let name = name.into();
        if name.is_empty() || name.len() > Self::BYTES_MAX {
            return Err(BadZone::Length(name.len()));
        }
        let is_visible = |c: char| c == ' ' || c.is_alphanumeric() || c.is_ascii_punctuation();
        if name.trim() != name || !name.chars().all(is_visible) {
            return Err(BadZone::Unprintable);
        }
        Ok(Zone(name.into()))
    }

    /// The zone's name.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl Default for Zone {
    fn default() -> Zone {
        Zone("default".into())
    }
}

impl fmt::Display for Zone {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl From<Zone> for String {
    fn from(zone: Zone) -> String {
        zone.as_str().to_owned()
    }
}

impl TryFrom<String> for Zone {
    type Error = BadZone;

    fn try_from(name: String) -> Result<Zone, BadZone> {
        Zone::new(name)
    }
}

impl std::str::FromStr for Zone {
    type Err = BadZone;

    fn from_str(name: &str) -> Result<Zone, BadZone> {
        Zone::new(name)
    }
}

/// An invalid zone name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum BadZone {
    /// The name is empty or too long.
    #[error("a zone name must be 1 to 64 bytes long, not {0}")]
    Length(usize),
    /// The name contains invisible characters, or starts or ends with a space.
    #[error("a zone name can contain only letters, digits, punctuation and inner spaces")]
    Unprintable,
}

/// How much of the ring a member should store relative to the others: twice the weight means twice the slots.
///
/// Only ratios matter, so any unit works as long as all members use the same one: terabytes, say, or
/// multiples of a standard machine. The default is 1.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "u16", into = "u16")]
pub struct Weight(NonZeroU16);

impl Weight {
    /// The largest weight.
    pub const MAX: u16 = 1_024;

    /// Validates a weight, which must be in 1..=[`Weight::MAX`]. Zero is not allowed: a member that should
    /// store nothing has to leave the ring.
    pub fn new(weight: u16) -> Result<Weight, BadWeight> {
        match NonZeroU16::new(weight) {
            Some(number) if weight <= Self::MAX => Ok(Weight(number)),
            _ => Err(BadWeight(weight)),
        }
    }

    /// The weight as an integer.
    #[must_use]
    pub fn get(self) -> u16 {
        self.0.get()
    }
}

impl Default for Weight {
    fn default() -> Weight {
        Weight(NonZeroU16::MIN)
    }
}

impl fmt::Display for Weight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl From<Weight> for u16 {
    fn from(weight: Weight) -> u16 {
        weight.0.get()
    }
}

impl TryFrom<u16> for Weight {
    type Error = BadWeight;

    fn try_from(weight: u16) -> Result<Weight, BadWeight> {
        Weight::new(weight)
    }
}

/// A weight outside the valid range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("invalid weight {0}: choose 1 to 1024")]
pub struct BadWeight(pub u16);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec;

    #[test]
    fn zones_are_short_printable_names() {
        assert_eq!(Zone::default().as_str(), "default");
        assert!(Zone::new("eu-west 1 ä").is_ok());
        assert!(Zone::new("z".repeat(64)).is_ok());
        assert_eq!(Zone::new("z".repeat(65)), Err(BadZone::Length(65)));
        assert_eq!(Zone::new(""), Err(BadZone::Length(0)));
        for unprintable in ["a\nb", " a", "a ", "\u{7f}", "a\u{202e}b", "a\u{200b}"] {
            assert_eq!(Zone::new(unprintable), Err(BadZone::Unprintable), "{unprintable:?}");
        }
        assert!(codec::decode::<Zone>(&codec::encode("a\nb")).is_err());
    }

    #[test]
    fn weights_run_from_1_to_1024() {
        assert_eq!(Weight::default().get(), 1);
        assert_eq!(Weight::new(1_024).map(Weight::get), Ok(1_024));
        assert_eq!(Weight::new(0), Err(BadWeight(0)));
        assert_eq!(Weight::new(1_025), Err(BadWeight(1_025)));
        assert!(codec::decode::<Weight>(&[0, 0]).is_err());
    }

    #[test]
    fn member_round_trips_through_the_codec() {
        let member = RingMember::new(NodeId(7));
        assert_eq!(codec::decode::<RingMember>(&codec::encode(&member)), Ok(member));
    }
}
