//! The faults currently injected on the links between nodes.

use std::collections::BTreeMap;

use starling_core::wire::client::Fault;

use super::command::{FaultChange, Links};

/// The faults on each directed link (sender, receiver). The lab has to remember them, because a node forgets
/// its faults when it restarts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LinkFaults {
    links: BTreeMap<(String, String), Fault>,
    /// The faults that were applied to all links. Nodes added later inherit them.
    of_all: Fault,
}

impl LinkFaults {
    /// Cuts all links between different groups, in both directions. Nodes that are in no group keep their
    /// links.
    pub fn partition(&mut self, groups: &[Vec<String>]) {
        for (index, group) in groups.iter().enumerate() {
            for other in &groups[index + 1..] {
                let links = Links::Between { from: group.clone(), to: other.clone(), both: true };
                self.change(&links, FaultChange::Cut, &[]);
            }
        }
    }

    /// Changes the faults on some links. `nodes` lists every node, for `Links::All`.
    pub fn change(&mut self, links: &Links, change: FaultChange, nodes: &[String]) {
        let (from, to, both) = match links {
            Links::All => {
                apply(&mut self.of_all, change);
                (nodes, nodes, false)
            }
            Links::Between { from, to, both } => (from.as_slice(), to.as_slice(), *both),
        };
        for sender in from {
            for receiver in to.iter().filter(|receiver| *receiver != sender) {
                self.change_one(sender, receiver, change);
                if both {
                    self.change_one(receiver, sender, change);
                }
            }
        }
    }

    fn change_one(&mut self, sender: &str, receiver: &str, change: FaultChange) {
        let link = (sender.to_owned(), receiver.to_owned());
        let fault = self.links.entry(link.clone()).or_default();
        apply(fault, change);
        if fault.is_none() {
            self.links.remove(&link);
        }
    }

    /// Applies the cluster-wide faults to the links between a new node and the other `nodes`.
    pub fn add_node(&mut self, node: &str, nodes: &[String]) {
        for other in nodes.iter().filter(|other| *other != node && !self.of_all.is_none()) {
            self.links.insert((node.to_owned(), other.clone()), self.of_all);
            self.links.insert((other.clone(), node.to_owned()), self.of_all);
        }
    }

    pub fn heal(&mut self) {
        *self = LinkFaults::default();
    }

    /// The outbound and inbound faults that `node` must apply to its traffic with `peer`.
    ///
    /// A dropped link is enforced at both ends, so it also holds for a sender that has just restarted and has
    /// not been given its faults yet. All other faults are applied only by the sender, because they would
    /// happen twice if the receiver applied them too.
    #[must_use]
    pub fn at(&self, node: &str, peer: &str) -> (Fault, Fault) {
        let outbound = self.of(node, peer);
        let inbound = Fault { cut: self.of(peer, node).cut, ..Fault::default() };
        (outbound, inbound)
    }

    /// The faults on the link from `sender` to `receiver`.
    #[must_use]
    pub fn of(&self, sender: &str, receiver: &str) -> Fault {
        self.links.get(&(sender.to_owned(), receiver.to_owned())).copied().unwrap_or_default()
    }

    /// Whether no link has a fault.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.links.is_empty()
    }

    /// Describes the faults on `node`'s outbound links, with one entry per distinct fault.
    #[must_use]
    pub fn described(&self, node: &str) -> Vec<String> {
        let mut by_fault: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for ((sender, receiver), fault) in &self.links {
            if sender == node {
                by_fault.entry(words(fault)).or_default().push(receiver);
            }
        }
        by_fault.into_iter().map(|(fault, receivers)| format!("{fault} > {}", receivers.join(","))).collect()
    }
}

fn apply(fault: &mut Fault, change: FaultChange) {
    match change {
        FaultChange::Cut => fault.cut = true,
        FaultChange::Delay { mean_ms, jitter_ms } => {
            (fault.delay_ms, fault.jitter_ms) = (mean_ms, jitter_ms);
        }
        FaultChange::Loss(share) => fault.loss_per_mille = share,
        FaultChange::Duplicate(share) => fault.duplicate_per_mille = share,
        FaultChange::Reorder(share) => fault.reorder_per_mille = share,
    }
}

/// A fault as text, such as `delay 50±0 ms loss 5.0%`.
pub(crate) fn words(fault: &Fault) -> String {
    let mut words = Vec::new();
    if fault.cut {
        words.push("cut".to_owned());
    }
    if fault.delay_ms > 0 || fault.jitter_ms > 0 {
        words.push(format!("delay {}±{} ms", fault.delay_ms, fault.jitter_ms));
    }
    for (name, share) in [
        ("loss", fault.loss_per_mille),
        ("duplicate", fault.duplicate_per_mille),
        ("reorder", fault.reorder_per_mille),
    ] {
        if share > 0 {
            words.push(format!("{name} {}.{}%", share / 10, share % 10));
        }
    }
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(text: &str) -> Vec<String> {
        text.split(' ').map(str::to_owned).collect()
    }

    const CUT: Fault = Fault::CUT;

    #[test]
    fn partition_cuts_both_directions_between_groups_only() {
        let mut faults = LinkFaults::default();
        faults.partition(&[names("n1 n2"), names("n3 n4")]);
        let none = (Fault::default(), Fault::default());
        for (a, b) in [("n1", "n3"), ("n3", "n1"), ("n2", "n4"), ("n4", "n2")] {
            assert_eq!(faults.at(a, b), (CUT, CUT), "{a} {b}");
        }
        for (a, b) in [("n1", "n2"), ("n3", "n4"), ("n1", "n5"), ("n5", "n3")] {
            assert_eq!(faults.at(a, b), none, "{a} {b}");
        }
        assert_eq!(faults.described("n1"), ["cut > n3,n4"]);
        faults.heal();
        assert!(faults.is_empty());
    }

    #[test]
    fn one_way_cut_is_applied_at_both_ends() {
        let mut faults = LinkFaults::default();
        let links = Links::Between { from: names("n1"), to: names("n2"), both: false };
        faults.change(&links, FaultChange::Cut, &[]);
        assert_eq!(faults.at("n1", "n2"), (CUT, Fault::default()));
        assert_eq!(faults.at("n2", "n1"), (Fault::default(), CUT));
    }

    #[test]
    fn link_faults_combine_and_zero_clears_them() {
        let nodes = names("n1 n2 n3");
        let mut faults = LinkFaults::default();
        faults.change(&Links::All, FaultChange::Delay { mean_ms: 50, jitter_ms: 5 }, &nodes);
        faults.change(&Links::All, FaultChange::Loss(15), &nodes);
        let (outbound, inbound) = faults.at("n3", "n1");
        assert_eq!((outbound.delay_ms, outbound.loss_per_mille, inbound), (50, 15, Fault::default()));
        assert_eq!(faults.described("n1"), ["delay 50±5 ms loss 1.5% > n2,n3"]);
        faults.add_node("n4", &names("n1 n2 n3 n4"));
        assert_eq!(faults.described("n4"), ["delay 50±5 ms loss 1.5% > n1,n2,n3"]);
        assert_eq!(faults.of("n2", "n4"), faults.of("n2", "n1"));
        let nodes = names("n1 n2 n3 n4");
        faults.change(&Links::All, FaultChange::Loss(0), &nodes);
        faults.change(&Links::All, FaultChange::Delay { mean_ms: 0, jitter_ms: 0 }, &nodes);
        assert!(faults.is_empty());
    }
}
