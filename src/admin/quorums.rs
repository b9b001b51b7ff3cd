//! Checks that enough members are up for a ring change.

use starling_core::id::NodeId;
use starling_core::ring::Ring;
use starling_core::ring::slot::{SLOTS, Slot};
use starling_core::ring::version::{VersionedRing, enough_replicas};

use crate::error::{Result, failed};
use crate::names::natural_order;
use crate::survey::Survey;

/// A quorum of members must be up to agree on `next`. In addition, each slot that moves must have enough replicas up that
/// every acknowledged write is on at least one of them.
pub(crate) fn check(survey: &Survey, next: &VersionedRing) -> Result<()> {
    let Survey { topology, ring, .. } = survey;
    starling_core::planted!(OutsidersRevokedAlone if next == ring => return Ok(()));
    let is_running =
        |node: &NodeId| topology.members.iter().any(|member| member.entry.id == *node && member.reachable);
    let is_up = |node: &NodeId| is_running(node) && !next.is_dispensable(*node);
    let count_up = |nodes: &[NodeId]| nodes.iter().filter(|node| is_up(node)).count();
    let (before, given_up) =
        (Ring::build(ring.members().as_slice(), ring.replicas(topology.replicas)), next.given_up());
    let refuse = |problem: String| {
        let down =
            Vec::from_iter(ring.members().ids().filter(|node| !is_up(node) && !given_up.contains(node)));
        let mut names = survey.names().all(&down);
        names.sort_by_key(|name| natural_order(name));
        let has_all_writes = Slot::all()
            .map(|slot| before.replicas_of(slot))
            .all(|set| count_up(set) >= enough_replicas(set, &[]));
        let instead = match given_up {
            [] => format!(
                "start them first. If they are lost for good, run `starling members remove {} --data-lost`, which {}",
                names.join(" "),
                match has_all_writes {
                    true => "in this case keeps every write that a majority acknowledged",
                    false => "discards any data that only they hold",
                }
            ),
            _ => "start them first, or remove them too if they are lost for good".to_owned(),
        };
        let note = if down.iter().any(is_running) {
            "a running peer is shut out first, so it counts as down: "
        } else {
            ""
        };
        Err(failed(format!("{note}{problem}. Cannot reach {}: {instead}", names.join(", "))))
    };
    let (voters, needed) = ring.voters(given_up);
    let up = count_up(&voters);
    if up < needed {
        return refuse(format!(
            "a ring change needs {needed} members to agree, but only {up} can be reached"
        ));
    }
    let Some(members) = next.next_members() else { return Ok(()) };
    let after = Ring::build(members.as_slice(), next.next_replicas(topology.replicas));
    let is_short = |slot: &Slot| {
        let (old, new) = (before.replicas_of(*slot), after.replicas_of(*slot));
        let is_same = new.len() == old.len() && new.iter().all(|node| old.contains(node));
        !is_same && count_up(old) < enough_replicas(old, given_up)
    };
    match Slot::all().filter(is_short).count() {
        0 => Ok(()),
        short => refuse(format!(
            "{:.0}% of all keys have too few reachable replicas to recover every acknowledged write",
            100.0 * short as f64 / f64::from(SLOTS),
        )),
    }
}
