//! Which zone failures the cluster would survive, given the nodes that are already down.

use std::collections::BTreeMap;

use serde::Serialize;
use starling_core::id::NodeId;
use starling_core::ring::{Ring, SLOTS, Slot, Zone};

/// The cluster *survives* a failure if every slot keeps a majority of its replicas.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct ZoneReport {
    zones: Vec<ZoneLoss>,
    /// How many zones may fail together, whichever they are.
    zone_failures_tolerated: usize,
}

/// The effect of losing one zone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct ZoneLoss {
    zone: Zone,
    nodes: usize,
    nodes_up: usize,
    slots_without_quorum_if_lost: usize,
    /// Whether the other zones have too few members to agree on a ring change, even if all of them are up.
    blocks_ring_changes_if_lost: bool,
}

impl ZoneReport {
    pub(super) fn of(ring: &Ring, is_up: impl Fn(NodeId) -> bool) -> ZoneReport {
        let mut zones: BTreeMap<&Zone, ZoneLoss> = BTreeMap::new();
        for member in ring.members() {
            let loss = zones.entry(&member.zone).or_insert_with(|| ZoneLoss {
                zone: member.zone.clone(),
                nodes: 0,
                nodes_up: 0,
                slots_without_quorum_if_lost: 0,
                blocks_ring_changes_if_lost: false,
            });
            loss.nodes += 1;
            loss.blocks_ring_changes_if_lost = 2 * loss.nodes >= ring.members().len();
            loss.nodes_up += usize::from(is_up(member.node));
        }
        let (mut tolerated, mut already_lost) = (zones.len(), 0);
        for replicas in Slot::all().map(|slot| ring.replicas_of(slot)) {
            let mut up: BTreeMap<&Zone, usize> = BTreeMap::new();
            for member in replicas.iter().filter(|node| is_up(**node)).filter_map(|node| ring.member(*node)) {
                *up.entry(&member.zone).or_default() += 1;
            }
            let Some(spare) = up.values().sum::<usize>().checked_sub(replicas.len() / 2 + 1) else {
                (tolerated, already_lost) = (0, already_lost + 1);
                continue;
            };
            for (zone, _) in up.iter().filter(|(_, count)| **count > spare) {
                zones.entry(zone).and_modify(|loss| loss.slots_without_quorum_if_lost += 1);
            }
            tolerated = tolerated.min(failures_tolerated(up.into_values().collect(), spare));
        }
        zones.values_mut().for_each(|loss| loss.slots_without_quorum_if_lost += already_lost);
        ZoneReport { zones: zones.into_values().collect(), zone_failures_tolerated: tolerated }
    }

    /// The summary line, unless all nodes are in one zone.
    pub(super) fn line(&self) -> Option<String> {
        if self.zones.len() < 2 {
            return None;
        }
        if self.zone_failures_tolerated > 0 {
            let (count, all) =
                (self.zone_failures_tolerated, self.zones.iter().map(|loss| loss.zone.as_str()));
            return Some(format!(
                "zones: survives the loss of any {count} of {}",
                Vec::from_iter(all).join(", ")
            ));
        }
        let mut parts = Vec::new();
        let mut by_percent: BTreeMap<usize, Vec<&str>> = BTreeMap::new();
        for loss in &self.zones {
            let percent = (100 * loss.slots_without_quorum_if_lost).div_ceil(SLOTS.into());
            match loss.nodes_up {
                0 => parts.push(format!("{} is down", loss.zone)),
                _ => by_percent.entry(percent).or_default().push(loss.zone.as_str()),
            }
        }
        parts.extend(by_percent.into_iter().map(|(percent, zones)| match (percent, zones.join(" or ")) {
            (0, zones) => format!("survives the loss of {zones}"),
            (_, zones) => format!("losing {zones} would leave {percent} % of the slots without a quorum"),
        }));
        Some(format!("zones: {}", parts.join("; ")))
    }

    /// Warns of a zone that the keys would survive, but the ring's voters would not.
    pub(super) fn warning(&self) -> Option<String> {
        let is_hidden_risk =
            |loss: &&ZoneLoss| loss.blocks_ring_changes_if_lost && loss.slots_without_quorum_if_lost == 0;
        let ZoneLoss { zone, nodes, .. } = self.zones.iter().find(is_hidden_risk)?;
        let members: usize = self.zones.iter().map(|loss| loss.nodes).sum();
        Some(format!(
            "zones: warning: {zone} has {nodes} of the {members} members, so without it the ring cannot change and \
             its nodes can only be removed by force; see docs/operations/sites.md"
        ))
    }
}

/// How many zones a slot can lose in the worst case, if it can spare this many replicas.
fn failures_tolerated(mut replicas_per_zone: Vec<usize>, spare: usize) -> usize {
    replicas_per_zone.sort_unstable();
    let left = replicas_per_zone.into_iter().rev().scan(spare, |spare, replicas| {
        *spare = spare.checked_sub(replicas)?;
        Some(*spare)
    });
    left.count()
}

#[cfg(test)]
mod tests {
    use starling_core::ring::{Replicas, RingMember};

    use super::*;

    /// Each letter is the zone of one node. Nodes with a capital letter are down.
    fn report(nodes: &str, replicas: u8) -> ZoneReport {
        let member = |(id, zone): (u64, char)| RingMember {
            zone: Zone::new(zone.to_ascii_lowercase()).unwrap(),
            ..RingMember::new(NodeId(id))
        };
        let members: Vec<_> = (0..).zip(nodes.chars()).map(member).collect();
        let ring = Ring::build(&members, Replicas::new(replicas).unwrap());
        ZoneReport::of(&ring, |node| nodes.as_bytes()[node.0 as usize].is_ascii_lowercase())
    }

    fn line(nodes: &str, replicas: u8) -> String {
        report(nodes, replicas).line().unwrap_or_default()
    }

    #[test]
    fn zone_with_half_of_the_members_gets_a_warning() {
        for nodes in ["aaabc", "aabc", "AAAbc"] {
            assert!(report(nodes, 3).warning().unwrap().starts_with("zones: warning: a has "), "{nodes}");
        }
        assert!(["aaa", "abc", "aabbc"].iter().all(|nodes| report(nodes, 3).warning().is_none()));
    }

    #[test]
    fn survivable_failures_depend_on_the_placement_and_on_nodes_that_are_down() {
        let all = "would leave 100 % of the slots without a quorum";
        assert_eq!(line("aaa", 3), "");
        assert_eq!(line("abcabc", 3), "zones: survives the loss of any 1 of a, b, c");
        assert_eq!(line("abcabcabc", 5), "zones: survives the loss of any 1 of a, b, c");
        assert_eq!(line("abcde", 5), "zones: survives the loss of any 2 of a, b, c, d, e");
        assert_eq!(line("aab", 3), format!("zones: survives the loss of b; losing a {all}"));
        assert_eq!(line("abC", 3), format!("zones: c is down; losing a or b {all}"));
        assert_eq!(line("AAb", 3), format!("zones: a is down; losing b {all}"));
        assert!(line("abcabC", 3).starts_with("zones: survives the loss of c; losing a or b would leave 5"));
    }
}
