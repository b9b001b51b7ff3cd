//! Previews the effect of a ring change.

mod machines;

use std::collections::BTreeMap;
use std::net::IpAddr;

use starling_core::id::NodeId;
use starling_core::ring::disk_space::DiskSpace;
use starling_core::ring::placement::Ring;
use starling_core::ring::slot::{SLOTS, Slot};
use starling_core::ring::version::{VersionedRing, enough_replicas};
use starling_core::wire::client::Topology;
use starling_core::wire::count::Count;

use crate::cluster::status::{Answers, data_bytes, disk_space, total};
use crate::output::Columns;
use crate::output::node_names::NodeNames;

/// The plan for a ring change: each node's share before and after, and how much data must be copied.
pub(super) struct Preview {
    names: NodeNames,
    before: Ring,
    after: Ring,
    /// Members removed with `--data-lost`. Any data that was stored only on them is lost.
    given_up: Vec<NodeId>,
    /// The average number of records and bytes in one replica of a slot.
    per_slot: (f64, f64),
    disks: BTreeMap<NodeId, DiskSpace>,
    hosts: BTreeMap<NodeId, IpAddr>,
    /// The members that are down, and stay in the ring.
    down: Vec<NodeId>,
}

impl Preview {
    /// Previews the change from `ring` to `next`. Sizes are estimated from the node statuses.
    pub(super) fn of(
        topology: &Topology,
        ring: &VersionedRing,
        next: &VersionedRing,
        statuses: &Answers,
    ) -> Preview {
        let members = next.next_members().unwrap_or(next.members()).as_slice();
        let answered = statuses.iter().filter_map(|(_, status)| status.as_ref().ok());
        let slots = answered.clone().map(|status| f64::from(status.slots_owned)).sum::<f64>().max(1.0);
        let bytes =
            answered.clone().filter(|status| status.slots_owned > 0).map(data_bytes).sum::<u64>() as f64;
        let is_up = |node| topology.members.iter().any(|member| member.entry.id == node && member.reachable);
        let entries = topology.members.iter().map(|member| &member.entry);
        Preview {
            names: NodeNames::of_members(&topology.members),
            before: Ring::build(ring.members().as_slice(), ring.replicas(topology.replicas)),
            after: Ring::build(members, next.next_replicas(topology.replicas)),
            given_up: next.given_up().to_vec(),
            per_slot: (total(statuses, Count::Keys) as f64 / slots, bytes / slots),
            disks: answered.filter_map(|status| Some((status.node, disk_space(status)?))).collect(),
            hosts: entries.filter_map(|entry| Some((entry.id, entry.addresses.first()?.ip()))).collect(),
            down: members.iter().map(|member| member.node).filter(|node| !is_up(*node)).collect(),
        }
    }

    /// The number of slots that a node gains.
    fn gained(&self, node: NodeId) -> usize {
        (self.after.slots_of(node) - &self.before.slots_of(node)).len()
    }

    /// Formats the plan as a table, followed by the total to copy and any warnings.
    pub(super) fn text(&self) -> String {
        let mut nodes: Vec<NodeId> =
            self.before.members().iter().chain(self.after.members()).map(|member| member.node).collect();
        nodes.sort_by_key(|node| crate::output::node_names::natural_order(&self.names.of(*node)));
        nodes.dedup();
        let share = |ring: &Ring, node| match ring.contains(node) {
            true => format!("{:.1}%", 100.0 * f64::from(ring.load(node)) / f64::from(SLOTS)),
            false => "-".to_owned(),
        };
        let mut columns =
            Columns::new(&["node", ">of all keys now", ">then", ">records to copy", ">MiB", ">MiB free"]);
        let mut all = (0.0, 0.0);
        for node in nodes {
            let gained = self.gained(node) as f64;
            let (records, mebibytes) = (gained * self.per_slot.0, gained * self.per_slot.1 / 1_048_576.0);
            all = (all.0 + records, all.1 + mebibytes);
            columns.row([
                self.names.of(node),
                share(&self.before, node),
                share(&self.after, node),
                format!("{records:.0}"),
                format!("{mebibytes:.1}"),
                self.disks.get(&node).map_or("-".to_owned(), |disk| (disk.free_bytes >> 20).to_string()),
            ]);
        }
        let total = format!("about {:.0} records ({:.1} MiB) to copy", all.0, all.1);
        let warnings = self.warnings().map(|warning| format!("\nwarning: {warning}"));
        format!("{}\n{total}{}", columns.text(), warnings.collect::<String>())
    }

    /// Risks that an operator should know about before the change.
    fn warnings(&self) -> impl Iterator<Item = String> {
        let (members, wanted) = (self.after.members(), self.after.replicas().get());
        let zones = |ring: &Ring| {
            let mut zones: Vec<String> =
                ring.members().iter().map(|member| member.zone.to_string()).collect();
            zones.sort_unstable();
            zones.dedup();
            zones
        };
        let (zones_before, zones_after) = (zones(&self.before), zones(&self.after));
        let few = (members.len() < wanted).then(|| {
            format!("only {} available for {wanted} replicas of each key", members_are(members.len()))
        });
        let two = (members.len() == 2).then(|| {
            "with two members, both must be up for every majority write and every ring change".to_owned()
        });
        let few_zones = (zones_after.len() < zones_before.len() && zones_after.len() < wanted)
            .then(|| format!("only {} zones are left for {wanted} replicas of each key", zones_after.len()));
        let heavy = zones_after.iter().filter(|_| zones_after.len() > 1).find_map(|zone| {
            let (before, after) = (majorities_in(&self.before, zone), majorities_in(&self.after, zone));
            (after > before).then(|| {
                let share = 100.0 * after as f64 / f64::from(SLOTS);
                format!("{share:.0}% of all keys will have a majority of their replicas in zone {zone}")
            })
        });
        let share_of = |is_meant: &dyn Fn(usize, usize) -> bool, what: &str| {
            let is_meant = |slot: &Slot| {
                let replicas = self.before.replicas_of(*slot);
                let lost = replicas.iter().filter(|node| self.given_up.contains(node)).count();
                is_meant(replicas.len() - lost, enough_replicas(replicas, &[]))
            };
            let slots = Slot::all().filter(is_meant).count();
            (slots > 0).then(|| format!("{:.0}% of all keys {what}", 100.0 * slots as f64 / f64::from(SLOTS)))
        };
        let gone = share_of(&|left, _| left == 0, "will be lost: no other member has them");
        let stale = share_of(
            &|left, needed| left > 0 && left < needed,
            "may lose their latest writes: the remaining replicas may not have them",
        );
        let down = (!self.down.is_empty()).then(|| {
            format!(
                "cannot reach {}; keys stored there have fewer copies, and the change may have to wait",
                self.names.all(&self.down).join(", ")
            )
        });
        [gone, stale, down, few, two, few_zones, heavy]
            .into_iter()
            .flatten()
            .chain(self.space_shortages())
            .chain(self.host_warnings())
            .chain(replica_warnings(self.before.replicas().get(), wanted))
    }
}

/// The consequences of changing the number of replicas.
fn replica_warnings(from: usize, to: usize) -> Vec<String> {
    let (old_majority, tolerated) = (from / 2 + 1, |replicas: usize| (replicas - 1) / 2);
    let mut warnings = Vec::new();
    if to > from {
        // The most balanced pair that overlaps at the old number.
        let (r, w) = (from + 1 - old_majority, old_majority);
        warnings.push(format!(
            "numeric consistency levels such as r={r}, w={w} no longer overlap at {to} replicas, so such \
             reads can miss committed writes; switch those clients to `majority` first"
        ));
    }
    if to < from && to == 1 {
        warnings.push("with one replica, losing a node's disk loses its keys".to_owned());
    } else if tolerated(to) < tolerated(from) {
        warnings.push(format!(
            "majority requests will tolerate the failure of {} of a key's replicas instead of {}",
            tolerated(to),
            tolerated(from)
        ));
    }
    if to != from && to.is_multiple_of(2) {
        warnings
            .push(format!("a majority of {to} replicas tolerates no more failures than one of {}", to - 1));
    }
    warnings
}

fn members_are(count: usize) -> String {
    if count == 1 { "1 member is".to_owned() } else { format!("{count} members are") }
}

/// The number of slots that have a majority of their replicas in this zone.
fn majorities_in(ring: &Ring, zone: &str) -> usize {
    let is_inside = |node: &&NodeId| ring.member(**node).is_some_and(|member| member.zone.as_str() == zone);
    let has_majority = |slot: &Slot| {
        let replicas = ring.replicas_of(*slot);
        2 * replicas.iter().filter(is_inside).count() > replicas.len()
    };
    Slot::all().filter(has_majority).count()
}
