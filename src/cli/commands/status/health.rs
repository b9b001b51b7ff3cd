//! The health of a cluster, computed from the statuses of its nodes.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use starling_core::id::NodeId;
use starling_core::ring::slot::Slot;
use starling_core::ring::view::RingView;
use starling_core::wire::client::{Status, Topology};
use starling_core::wire::count::Count;

use super::zones::ZoneReport;
use crate::cluster::copying::CopyProgress;
use crate::cluster::status::{Answers, disk_full_note};
use crate::output::{self, duration_text};

/// The health of a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ClusterHealth {
    pub(super) slots: SlotCounts,
    /// The number of replicas that each key should have, and the number that the ring gives it.
    pub(super) replicas: (usize, usize),
    pub(super) repair: RepairWork,
    pub(super) zones: ZoneReport,
    /// The number of nodes that replied, and the total number of nodes.
    pub(super) answered: (usize, usize),
    /// The number of nodes that refuse writes because their disks are nearly full.
    pub(super) disk_full_nodes: usize,
    /// A description of the ring change in progress.
    pub(super) ring_change: Option<String>,
    pub(super) copying: CopyProgress,
}

/// Slot counts by state, based only on the nodes that replied.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct SlotCounts {
    pub(super) all: usize,
    /// Slots that can be read and written: at least one replica is serving and can reach a majority of the
    /// slot's replicas, counting itself.
    pub(super) with_quorum: usize,
    /// Slots that are not dirty, and are on as many serving nodes as the replication factor asks for.
    pub(super) fully_replicated: usize,
    /// Slots whose replicas may differ, because a replica was down, missed a write, differed from the others
    /// in the last anti-entropy session, or does not trust its own data.
    pub(super) dirty: usize,
}

/// The repair backlog ("debt") that the nodes report. It counts stored hints, and the differences found by
/// anti-entropy sessions in progress. Other work is counted only in slots, because the nodes do not know yet
/// how many records they will have to transfer or garbage-collect.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RepairWork {
    pub(super) backlog_keys: u64,
    pub(super) backlog_bytes: u64,
    /// Slots that are being rebuilt from the other replicas, and do not count towards read quorums yet.
    pub(super) to_rebuild: u64,
    /// Slots that their new replicas still have to copy for a ring change.
    pub(super) to_synchronise: u64,
    /// Slots awaiting a GC round, which also tidies up after ordinary writes.
    pub(super) to_collect: u64,
    /// The approximate number of tombstones in the slots where GC is blocked.
    pub(super) tombstones_blocked: u64,
    /// The sum of the repair rates of all nodes that have work left.
    pub(super) keys_per_second: u64,
    pub(super) bytes_per_second: u64,
    /// Hints held in memory for unavailable replicas, to be delivered when they return. They are also
    /// included in the backlog.
    pub(super) hints: u64,
    pub(super) hint_bytes: u64,
    pub(super) is_ring_changing: bool,
}

impl RepairWork {
    fn of(statuses: &[&Status]) -> RepairWork {
        let mut all = RepairWork::default();
        let at = |status: &Status, count| status.count(count).unwrap_or(0);
        for status in statuses {
            all.hints += at(status, Count::Hints);
            all.hint_bytes += at(status, Count::HintBytes);
            all.to_rebuild += at(status, Count::SlotsRefilling);
            all.to_synchronise += at(status, Count::SlotsSynchronising);
            all.is_ring_changing |= at(status, Count::RingChanging) > 0;
            all.to_collect += at(status, Count::SlotsToReap);
            all.tombstones_blocked += at(status, Count::TombstonesBlocked);
        }
        for status in statuses.iter().filter(|status| at(status, Count::RepairDebtKeys) > 0) {
            all.backlog_keys += at(status, Count::RepairDebtKeys);
            all.backlog_bytes += at(status, Count::RepairDebtBytes);
            all.keys_per_second += at(status, Count::RepairKeysPerSecond);
            all.bytes_per_second += at(status, Count::RepairBytesPerSecond);
        }
        all
    }

    /// Describes the work that is known only as a number of slots.
    fn slots(&self) -> Option<String> {
        let plural = |count: u64| if count == 1 { "slot" } else { "slots" };
        match (self.to_rebuild, self.to_collect) {
            (0, 0) => None,
            (rebuild, 0) => Some(format!("{rebuild} {} to rebuild", plural(rebuild))),
            (0, gc) => Some(format!("{gc} {} awaiting routine GC", plural(gc))),
            (rebuild, gc) => {
                Some(format!("{rebuild} {} to rebuild, {gc} awaiting routine GC", plural(rebuild)))
            }
        }
    }

    /// A lower bound on the time to clear the known backlog at the current rates, in milliseconds.
    fn millis_left(&self) -> u64 {
        let at_rate = |debt: u64, rate: u64| debt.saturating_mul(1_000).div_ceil(rate.max(1));
        at_rate(self.backlog_keys, self.keys_per_second)
            .max(at_rate(self.backlog_bytes, self.bytes_per_second))
    }
}

impl ClusterHealth {
    /// Computes the cluster's health. Returns `None` if there is no ring yet.
    pub(crate) fn of(topology: &Topology, answers: &Answers) -> Option<ClusterHealth> {
        let entries = topology.members.iter().map(|member| &member.entry);
        let view = RingView::build(topology.cluster?, topology.replicas, entries)?;
        let statuses: Vec<&Status> = answers.iter().filter_map(|(_, answer)| answer.as_ref().ok()).collect();
        let serving = statuses.iter().filter(|status| status.waiting_for.is_none());
        let serving: BTreeMap<NodeId, BTreeSet<NodeId>> =
            serving.map(|status| (status.node, status.unreachable.iter().copied().collect())).collect();
        let dirty: BTreeSet<Slot> = statuses.iter().flat_map(|status| status.dirty_slots()).collect();
        // A node that this client cannot reach may still be serving the other nodes.
        let asked: BTreeSet<NodeId> = statuses.iter().map(|status| status.node).collect();
        let may_serve = |node: &NodeId| serving.contains_key(node) || !asked.contains(node);
        let reaches = |from: &NodeId, to: &NodeId| {
            from == to || serving.get(from).is_some_and(|out| !out.contains(to)) && may_serve(to)
        };
        // A node that most of the others cannot reach does not help them to form a quorum.
        let is_connected =
            |node: &NodeId| 2 * serving.keys().filter(|from| reaches(from, node)).count() >= serving.len();
        let connected: BTreeSet<NodeId> = serving.keys().copied().filter(is_connected).collect();
        let is_up = |node| connected.contains(&node);
        let mut slots = SlotCounts { all: Slot::all().len(), ..SlotCounts::default() };
        let wanted = topology.replicas.get();
        for slot in Slot::all() {
            let replicas = view.ring().replicas_of(slot);
            let reached = |from: &&NodeId| replicas.iter().filter(|to| reaches(from, to)).count();
            let best = replicas
                .iter()
                .filter(|replica| serving.contains_key(replica))
                .map(|replica| reached(&replica))
                .max();
            slots.with_quorum += usize::from(best.is_some_and(|best| best > replicas.len() / 2));
            let is_dirty = dirty.contains(&slot);
            slots.dirty += usize::from(is_dirty);
            let all_serve = replicas.iter().all(|replica| serving.contains_key(replica));
            slots.fully_replicated += usize::from(all_serve && !is_dirty && replicas.len() == wanted);
        }
        Some(ClusterHealth {
            slots,
            replicas: (wanted, wanted.min(view.ring().members().len())),
            repair: RepairWork::of(&statuses),
            zones: ZoneReport::of(view.ring(), is_up),
            answered: (statuses.len(), answers.len()),
            disk_full_nodes: statuses.iter().filter(|status| disk_full_note(status).is_some()).count(),
            ring_change: None,
            copying: CopyProgress::default(),
        })
    }

    /// Formats the health as text. If `most` is not 0, it is the peak repair backlog in records, and the text
    /// shows progress relative to it.
    pub(crate) fn lines(&self, most: u64) -> String {
        let SlotCounts { all, with_quorum, fully_replicated, dirty } = self.slots;
        let kept = match self.repair {
            RepairWork { hints: 0, .. } => String::new(),
            RepairWork { hints, hint_bytes, .. } => {
                format!("\nhints: {hints} ({:.1} MiB) kept for other nodes", mebibytes(hint_bytes))
            }
        };
        let tombstones = match self.repair.tombstones_blocked {
            0 => String::new(),
            count => format!(
                "\ntombstones: about {count} cannot be garbage-collected until all their replicas take part"
            ),
        };
        let short = match self.disk_full_nodes {
            0 => String::new(),
            short => {
                format!(
                    "\ndisks: {short} of {} nodes refuse writes because they are low on space",
                    self.answered.1
                )
            }
        };
        // If the ring-change leader did not reply, there is no description of the change, so fall back to a
        // single word.
        let change = self.ring_change.as_deref().or(self.repair.is_ring_changing.then_some("changing"));
        let copies = self.repair.to_synchronise;
        let copies = (copies > 0).then(|| format!("{copies} slot replicas to copy"));
        let change: Vec<&str> = change.into_iter().chain(copies.as_deref()).collect();
        let change = if change.is_empty() { String::new() } else { format!("\nring: {}", change.join("; ")) };
        let slots = format!(
            "slots: {with_quorum} of {all} with quorum, {fully_replicated} fully replicated, {dirty} dirty\
             {change}{short}{kept}{tombstones}"
        );
        let RepairWork { backlog_keys, backlog_bytes, .. } = self.repair;
        if backlog_keys == 0 {
            let all_serve = fully_replicated == all
                || self.replicas.1 < self.replicas.0 && self.answered.0 == self.answered.1;
            let what = match (dirty, all_serve, self.repair.slots()) {
                (0, true, None) => "nothing to do".to_owned(),
                (0, true, Some(slots)) => slots,
                (0, false, None) => "nothing to do until all replicas are back".to_owned(),
                (0, false, Some(slots)) => format!("{slots}; nothing else until all replicas are back"),
                (_, _, None) => "waiting for anti-entropy to find the differences".to_owned(),
                (_, _, Some(slots)) => format!("{slots}; waiting for anti-entropy to find the differences"),
            };
            return format!("{slots}\nrepair: {what}");
        }
        let done = match most {
            0 => String::new(),
            most => format!(
                "{} {} % done, ",
                output::gauge(most - backlog_keys.min(most), most),
                100 * (most - backlog_keys.min(most)) / most
            ),
        };
        format!(
            "{slots}\nrepair: {done}about {backlog_keys} records ({:.1} MiB) to move at {}/s, at least {} \
             left{}",
            mebibytes(backlog_bytes),
            self.repair.keys_per_second,
            duration_text(self.repair.millis_left()),
            self.repair.slots().map_or_else(String::new, |slots| format!("; {slots}")),
        )
    }

    pub(crate) fn replicas_line(&self) -> String {
        match self.replicas {
            (wanted, actual) if actual < wanted => {
                format!("replicas: {actual} of {wanted} per key, because the ring has too few members")
            }
            (wanted, _) => format!("replicas: {wanted} per key"),
        }
    }

    /// The approximate number of records left to transfer.
    pub(crate) fn backlog_keys(&self) -> u64 {
        self.repair.backlog_keys
    }

    /// The health as a JSON object.
    pub(crate) fn json(&self) -> impl Serialize + '_ {
        HealthJson {
            node: None,
            nodes: self.answered.1,
            nodes_answering: self.answered.0,
            replicas: self.replicas.0,
            slots: self.slots.all,
            slots_with_quorum: self.slots.with_quorum,
            slots_fully_replicated: self.slots.fully_replicated,
            slots_dirty: self.slots.dirty,
            repair_debt_keys: self.repair.backlog_keys,
            repair_debt_bytes: self.repair.backlog_bytes,
            ring_changing: self.repair.is_ring_changing,
            slots_synchronising: self.repair.to_synchronise,
            repair_debt_slots: self.repair.to_rebuild + self.repair.to_collect,
            repair_keys_per_second: self.repair.keys_per_second,
            repair_bytes_per_second: self.repair.bytes_per_second,
            repair_left_ms: self.repair.millis_left(),
            tombstones_blocked: self.repair.tombstones_blocked,
            hints: self.repair.hints,
            hint_bytes: self.repair.hint_bytes,
            nodes_refusing_writes: self.disk_full_nodes,
            ring_change: self.ring_change.as_deref(),
            ring_bytes_copied: self.copying.bytes_copied,
            ring_bytes_left: self.copying.left().map(|(bytes, _)| bytes),
            ring_left_ms: self.copying.left().map(|(_, millis)| millis),
            zones: &self.zones,
        }
    }
}

fn mebibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// The cluster's object in the output of `status --json`, recognisable by its null `node`.
#[derive(Serialize)]
struct HealthJson<'a> {
    node: Option<&'static str>,
    nodes: usize,
    nodes_answering: usize,
    replicas: usize,
    slots: usize,
    slots_with_quorum: usize,
    slots_fully_replicated: usize,
    slots_dirty: usize,
    repair_debt_keys: u64,
    repair_debt_bytes: u64,
    ring_changing: bool,
    slots_synchronising: u64,
    repair_debt_slots: u64,
    repair_keys_per_second: u64,
    repair_bytes_per_second: u64,
    repair_left_ms: u64,
    tombstones_blocked: u64,
    hints: u64,
    hint_bytes: u64,
    nodes_refusing_writes: usize,
    ring_change: Option<&'a str>,
    ring_bytes_copied: u64,
    ring_bytes_left: Option<u64>,
    ring_left_ms: Option<u64>,
    #[serde(flatten)]
    zones: &'a ZoneReport,
}

#[cfg(test)]
mod tests {
    use starling_core::id::ClusterId;
    use starling_core::ring::replicas::Replicas;
    use starling_core::time::WallTime;
    use starling_core::wire::client::{Code, Problem};

    use super::*;
    use crate::cluster::replicas;
    use crate::cluster::replicas::tests::{member, name};

    fn topology() -> Topology {
        Topology {
            node: NodeId(1),
            cluster: Some(ClusterId(7)),
            replicas: Replicas::default(),
            members: (1..=5).map(member).collect(),
            time: WallTime(1),
            knows_time: true,
            version: 1,
        }
    }

    fn status(id: u64, unreachable: &[u64]) -> Status {
        let unreachable = unreachable.iter().copied().map(NodeId).collect();
        Status { cluster: Some(ClusterId(7)), unreachable, ..replicas::tests::status(id) }
    }

    fn answers(statuses: Vec<Status>) -> Answers {
        let silent = || Err(Problem::new(Code::Timeout, "no answer"));
        let answer =
            |id| statuses.iter().find(|status| status.node == NodeId(id)).cloned().map_or_else(silent, Ok);
        (1..=5).map(|id| (name(id), answer(id))).collect()
    }

    fn slots(statuses: Vec<Status>) -> SlotCounts {
        ClusterHealth::of(&topology(), &answers(statuses)).unwrap().slots
    }

    /// Counts the slots that have between `many.start()` and `many.end()` replicas on `nodes`, inclusive.
    fn owned(nodes: &[u64], many: std::ops::RangeInclusive<usize>) -> usize {
        let topology = topology();
        let entries = topology.members.iter().map(|member| &member.entry);
        let view = RingView::build(ClusterId(7), topology.replicas, entries).unwrap();
        let count =
            |slot| view.ring().replicas_of(slot).iter().filter(|replica| nodes.contains(&replica.0)).count();
        Slot::all().filter(|slot| many.contains(&count(*slot))).count()
    }

    #[test]
    fn healthy_cluster_has_all_quorums_and_replicas() {
        let well = SlotCounts { all: 16_384, with_quorum: 16_384, fully_replicated: 16_384, dirty: 0 };
        let all: Vec<Status> = (1..=5).map(|id| status(id, &[])).collect();
        assert_eq!(slots(all.clone()), well);
        let text = ClusterHealth::of(&topology(), &answers(all)).unwrap().lines(0);
        assert!(text.contains("16384 of 16384 with quorum") && text.ends_with("nothing to do"), "{text}");
    }

    #[test]
    fn too_few_members_are_not_full_replication() {
        let all = || answers((1..=5).map(|id| status(id, &[])).collect());
        assert_eq!(ClusterHealth::of(&topology(), &all()).unwrap().replicas_line(), "replicas: 3 per key");
        let health =
            ClusterHealth::of(&Topology { replicas: Replicas::new(7).unwrap(), ..topology() }, &all())
                .unwrap();
        assert_eq!((health.slots.with_quorum, health.slots.fully_replicated), (16_384, 0));
        assert!(health.replicas_line().starts_with("replicas: 5 of 7 per key"));
        assert!(health.lines(0).ends_with("repair: nothing to do"));
    }

    #[test]
    fn one_node_down_costs_replicas_and_two_cost_quorums() {
        let up = |ids: &[u64], gone: &[u64]| ids.iter().map(|id| status(*id, gone)).collect::<Vec<_>>();
        let one = slots(up(&[1, 2, 3, 4], &[5]));
        assert_eq!((one.with_quorum, one.fully_replicated), (16_384, owned(&[5], 0..=0)));
        let two = slots(up(&[1, 2, 3], &[4, 5]));
        assert_eq!((two.with_quorum, two.fully_replicated), (owned(&[4, 5], 0..=1), owned(&[4, 5], 0..=0)));
        assert!(two.with_quorum < 16_384 && two.fully_replicated > 0);
    }

    #[test]
    fn partition_costs_quorums_where_no_side_has_a_majority() {
        // Partitioned as n1 | n2 | n3,n4,n5. This client can reach all of them.
        let cut =
            [(1, vec![2, 3, 4, 5]), (2, vec![1, 3, 4, 5]), (3, vec![1, 2]), (4, vec![1, 2]), (5, vec![1, 2])];
        let cut = slots(cut.iter().map(|(id, gone)| status(*id, gone)).collect());
        assert_eq!(cut.with_quorum, owned(&[3, 4, 5], 2..=3));
        assert!(cut.with_quorum < 16_384);
        // There were no writes since the partition.
        assert_eq!((cut.fully_replicated, cut.dirty), (16_384, 0));
    }

    #[test]
    fn unresponsive_node_may_still_be_reachable_from_its_peers() {
        let unconfirmed = slots((1..=3).map(|id| status(id, &[])).collect());
        assert_eq!(unconfirmed.with_quorum, owned(&[1, 2, 3], 1..=3));
        let starting = Status { waiting_for: Some("its disk".to_owned()), ..status(4, &[]) };
        let mut all: Vec<Status> = [1, 2, 3, 5].map(|id| status(id, &[])).into();
        all.push(starting);
        assert_eq!(slots(all).fully_replicated, owned(&[4], 0..=0));
    }

    #[test]
    fn dirty_slot_reported_by_several_nodes_counts_once() {
        let mut all: Vec<Status> = (1..=5).map(|id| status(id, &[])).collect();
        all[0].add_dirty([5, 6, 7, 100].map(|slot| Slot::new(slot).unwrap()));
        all[1].add_dirty([7, 8].map(|slot| Slot::new(slot).unwrap()));
        assert_eq!(
            (all[0].dirty.as_slice(), all[1].dirty.as_slice()),
            (&[(5, 7), (100, 100)][..], &[(7, 8)][..])
        );
        all[1].add_dirty([6, 9].map(|slot| Slot::new(slot).unwrap()));
        assert_eq!(all[1].dirty, [(6, 9)]);
        let slots = slots(all);
        assert_eq!((slots.dirty, slots.fully_replicated, slots.with_quorum), (6, 16_378, 16_384));
    }

    #[test]
    fn repair_text_shows_backlog_rate_and_time_left() {
        let mut all: Vec<Status> = (1..=5).map(|id| status(id, &[])).collect();
        let counts = |debt: u64, rate: u64| {
            [
                ("repair_bytes_per_second", 1 << 20),
                ("repair_debt_bytes", debt * 100),
                ("repair_debt_keys", debt),
                ("repair_keys_per_second", rate),
            ]
            .map(|(name, count)| (name.to_owned(), count))
            .to_vec()
        };
        all[0].counts = counts(20_000, 1_000);
        all[1].counts = vec![("hint_bytes".to_owned(), 3 << 20), ("hints".to_owned(), 70)];
        all[3].counts = counts(10_000, 500);
        all[2].counts = vec![("slots_refilling".to_owned(), 5), ("slots_to_reap".to_owned(), 2)];
        // An idle node's rate must not count towards the total.
        all[4].counts = counts(0, 1_000);
        let health = ClusterHealth::of(&topology(), &answers(all)).unwrap();
        assert_eq!(health.repair.millis_left(), 20_000);
        let text = health.lines(40_000);
        assert!(text.contains("[#####...............] 25 % done, about 30000 records (2.9 MiB)"), "{text}");
        assert!(text.contains("hints: 70 (3.0 MiB) kept for other nodes"), "{text}");
        assert!(
            text.ends_with("at 1500/s, at least 20.0s left; 5 slots to rebuild, 2 awaiting routine GC"),
            "{text}"
        );
        let json = serde_json::to_value(health.json()).unwrap();
        assert_eq!(json["node"], serde_json::Value::Null);
        assert_eq!((&json["slots_with_quorum"], &json["repair_debt_keys"]), (&16_384.into(), &30_000.into()));
        assert_eq!((&json["nodes_answering"], &json["repair_left_ms"]), (&5.into(), &20_000.into()));
        assert_eq!((&json["repair_debt_slots"], &json["nodes_refusing_writes"]), (&7.into(), &0.into()));
        let mut quiet: Vec<Status> = (1..=5).map(|id| status(id, &[])).collect();
        quiet[2].counts = vec![("slots_to_reap".to_owned(), 1)];
        let text = ClusterHealth::of(&topology(), &answers(quiet)).unwrap().lines(0);
        assert!(text.ends_with("repair: 1 slot awaiting routine GC"), "{text}");
    }

    #[test]
    fn blocked_tombstones_are_added_up() {
        let mut all: Vec<Status> = (1..=4).map(|id| status(id, &[5])).collect();
        all.iter_mut().for_each(|status| status.counts = vec![("tombstones_blocked".to_owned(), 30)]);
        let health = ClusterHealth::of(&topology(), &answers(all)).unwrap();
        assert_eq!(serde_json::to_value(health.json()).unwrap()["tombstones_blocked"], 120);
        assert!(health.lines(0).contains("\ntombstones: about 120 "), "{}", health.lines(0));
    }

    #[test]
    fn nodes_without_disk_space_are_reported() {
        let mut all: Vec<Status> = (1..=5).map(|id| status(id, &[])).collect();
        for status in &mut all[..2] {
            status.counts = vec![("disk_refuses_writes".to_owned(), 1)];
        }
        let health = ClusterHealth::of(&topology(), &answers(all)).unwrap();
        assert_eq!(serde_json::to_value(health.json()).unwrap()["nodes_refusing_writes"], 2);
        assert!(health.lines(0).contains("disks: 2 of 5 nodes refuse writes"), "{}", health.lines(0));
    }

    #[test]
    fn health_is_unavailable_before_bootstrap() {
        let not_bootstrapped = Topology { cluster: None, ..topology() };
        assert_eq!(ClusterHealth::of(&not_bootstrapped, &answers(vec![])), None);
    }
}
