//! Invariant 12: membership views agree. Within a bounded time after healing, all nodes have the same view of
//! all members. At all times, nodes with the same view have the same ring.

use starling_check::invariants::{Invariant, Violation};
use starling_core::id::NodeId;
use starling_core::ring::entry::{Entry, Phase};
use starling_core::ring::version::RingVersion;
use starling_core::ring::view::RingView;
use starling_core::wire::client::Health;
use starling_protocol::node::Node;

/// The view of one node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    pub name: String,
    pub version: Option<RingVersion>,
    /// The member entries that the ring is computed from, sorted by id.
    pub ring_members: Vec<Entry>,
    /// The amnesia generation that the node uses for each ring member: a number that increases whenever the
    /// member loses records.
    pub generations: Vec<(NodeId, u32)>,
    /// A hash of all slot digests, and therefore of the replica sets. `None` if the node has no ring yet.
    pub ring: Option<u64>,
    /// All nodes that this node knows of and that have not retired, with their health according to gossip.
    pub members: Vec<(Entry, Health)>,
}

impl View {
    /// The view of `node`.
    #[must_use]
    pub fn of(name: String, node: &Node) -> View {
        let membership = node.membership();
        View {
            name,
            version: node.ring_view().map(RingView::version),
            ring_members: membership.ring_entries().active().cloned().collect(),
            generations: node
                .ring_view()
                .into_iter()
                .flat_map(RingView::members)
                .map(|id| (id, membership.ring_entries().amnesia_of(id)))
                .collect(),
            ring: node.ring_view().map(|view| view.digest().0),
            members: membership
                .members()
                .into_iter()
                .filter(|member| member.entry.phase < Phase::RETIRED)
                .map(|member| (member.entry, member.health))
                .collect(),
        }
    }

    /// The parts of the view that affect placement and slot digests. Excludes incarnations, entry versions
    /// and addresses.
    fn status(&self) -> (Option<RingVersion>, Vec<Entry>, &[(NodeId, u32)]) {
        let bare = |entry: &Entry| Entry {
            incarnation: Default::default(),
            version: 0,
            addresses: Vec::new(),
            ..entry.clone()
        };
        (self.version, self.ring_members.iter().map(bare).collect(), &self.generations)
    }
}

/// At any time: nodes with equal views of the ring's members have equal rings. Nodes without a ring are ignored.
#[must_use]
pub fn check(views: &[View]) -> Option<Violation> {
    let pairs =
        views.iter().enumerate().flat_map(|(at, one)| views[at + 1..].iter().map(move |other| (one, other)));
    let mut served = pairs.filter(|(one, other)| one.ring.is_some() && other.ring.is_some());
    let (one, other) =
        served.find(|(one, other)| one.ring != other.ring && one.status() == other.status())?;
    let evidence = format!(
        "{} and {} have the same entries for {} members, but their rings differ ({:016x?} and {:016x?})",
        one.name,
        other.name,
        one.ring_members.len(),
        one.ring,
        other.ring
    );
    Some(Violation::general(Invariant::ViewsAgree, evidence))
}

/// After healing: all views and all rings are equal, and all members are alive in them.
#[must_use]
pub fn check_healed(views: &[View]) -> Option<Violation> {
    let first = views.first()?;
    let evidence = views.iter().find_map(|view| {
        if let Some((entry, health)) = view.members.iter().find(|(_, health)| *health != Health::Alive) {
            return Some(format!("{} believes that {} is {health:?}", view.name, entry.name));
        }
        if view.members != first.members {
            let differing = view.members.iter().zip(&first.members).find(|(one, other)| one != other);
            let detail = match differing {
                Some(((one, _), (other, _))) => format!(
                    "the entry of {} has (incarnation, version) {:?} and {:?}",
                    one.name,
                    one.age(),
                    other.age()
                ),
                None => format!("{} and {} members", view.members.len(), first.members.len()),
            };
            return Some(format!("{} and {} have different views: {detail}", view.name, first.name));
        }
        (view.ring.is_none() || view.ring != first.ring)
            .then(|| format!("{} and {} have different rings, or none", view.name, first.name))
    })?;
    Some(Violation::general(Invariant::ViewsAgree, evidence))
}

#[cfg(test)]
mod tests {
    use starling_core::id::Incarnation;
    use starling_core::ring::entry::{Phase, Stage};
    use starling_protocol::membership::testing::active_entry;

    use super::*;

    fn entry(id: u64) -> Entry {
        Entry { phase: Phase { generation: 1, stage: Stage::Active }, ..active_entry(NodeId(id)) }
    }

    fn views() -> [View; 2] {
        ["n1", "n2"].map(|name| View {
            name: name.to_owned(),
            version: Some(RingVersion::FIRST),
            ring_members: vec![entry(1), entry(2)],
            generations: Vec::new(),
            ring: Some(7),
            members: vec![(entry(1), Health::Alive), (entry(2), Health::Alive)],
        })
    }

    #[test]
    fn reports_different_rings_from_equal_views() {
        let mut views = views();
        assert_eq!(check(&views), None);
        views[1].ring = Some(8);
        assert!(check(&views).is_some());
        views[1].ring_members[0].incarnation = Incarnation(9);
        assert!(check(&views).is_some(), "a restart must not change the ring");
        views[1].ring_members[0].phase.generation = 2;
        assert_eq!(check(&views), None, "different entries may give different rings");
        let mut views = self::views();
        views[1].ring = None;
        assert_eq!(check(&views), None);
    }

    #[test]
    fn reports_views_that_differ_after_healing() {
        let spoilt = |spoil: &dyn Fn(&mut View)| {
            let mut views = views();
            spoil(&mut views[1]);
            check_healed(&views).map(|violation| violation.evidence).unwrap_or_default()
        };
        assert_eq!(spoilt(&|_| {}), "");
        assert!(spoilt(&|view| view.members[0].1 = Health::Suspect).contains("n1 is Suspect"));
        assert!(spoilt(&|view| view.members[0].0.version = 3).contains("have different views"));
        assert!(spoilt(&|view| drop(view.members.pop())).contains("1 and 2 members"));
        assert!(spoilt(&|view| view.ring = None).contains("different rings"));
    }
}
