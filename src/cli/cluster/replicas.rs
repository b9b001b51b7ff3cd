//! Health checks of the replicas: the members that store slots. Other members are ignored,
//! because they hold no data and may be gone for good.

use starling_client::{Client, MemberView, Name, NodeId, Stage, Status, Topology};

use super::status::{Answers, ask_nodes, counter, is_well, state};
use crate::output::node_names::natural_order;

/// The members that own slots, sorted by name.
pub(crate) struct ReplicaStates(pub(crate) Vec<ReplicaState>);

pub(crate) struct ReplicaState {
    pub(crate) id: NodeId,
    pub(crate) name: Name,
    /// `None` if the node did not reply.
    pub(crate) status: Option<Status>,
}

fn replicas_in(topology: &Topology) -> impl Iterator<Item = &MemberView> {
    topology.members.iter().filter(|member| member.entry.phase.stage == Stage::Active)
}

impl ReplicaStates {
    /// Queries every replica for its status.
    pub(crate) fn ask(client: &Client, topology: &Topology) -> ReplicaStates {
        let names = replicas_in(topology).map(|member| member.entry.name.clone()).collect();
        ReplicaStates::of(topology, &ask_nodes(client, names))
    }

    pub(crate) fn of(topology: &Topology, answers: &Answers) -> ReplicaStates {
        let statuses = || answers.iter().filter_map(|(_, answer)| answer.as_ref().ok());
        let replicas = replicas_in(topology).map(|MemberView { entry, .. }| ReplicaState {
            id: entry.id,
            name: entry.name.clone(),
            status: statuses().find(|status| status.node == entry.id).cloned(),
        });
        let mut replicas: Vec<ReplicaState> = replicas.collect();
        replicas.sort_by_key(|replica| natural_order(replica.name.as_str()));
        ReplicaStates(replicas)
    }

    /// Checks that all replicas are ready, reach each other, and have caught up.
    pub(crate) fn check_caught_up(&self) -> Result<(), String> {
        if self.0.is_empty() {
            return Err("the cluster has not been bootstrapped".to_owned());
        }
        first(self.outages(None).into_iter().chain(self.pending_work()))
    }

    /// Checks that no slot would lose its quorum if `node` stopped. A node that is down or isolated counts
    /// towards no quorum, so it may always be stopped: a restart may be just what it needs.
    pub(crate) fn check_ok_to_stop(&self, node: &Name) -> Result<(), String> {
        let Some(replica) = self.0.iter().find(|replica| replica.name == *node) else { return Ok(()) };
        let others = self.statuses().filter(|status| status.node != replica.id);
        let is_reached: Vec<bool> = others.map(|status| !status.unreachable.contains(&replica.id)).collect();
        let is_out_of_service = match &replica.status {
            Some(status) => status.waiting_for.is_some() || status.unreachable.len() + 1 >= self.0.len(),
            None => !is_reached.is_empty() && !is_reached.contains(&true),
        };
        if is_out_of_service {
            return Ok(());
        }
        first(self.outages(Some(replica.id)))?;
        // If the node to stop is itself faulty, do not wait for anti-entropy, which may never finish with
        // that node.
        let is_faulty = is_reached.contains(&false) || self.outage(replica, None).is_some();
        if is_faulty { Ok(()) } else { first(self.pending_work()) }
    }

    pub(crate) fn statuses(&self) -> impl Iterator<Item = &Status> {
        self.0.iter().filter_map(|replica| replica.status.as_ref())
    }

    /// Lists the problems that keep replicas out of quorums, leaving out the replica `ignored`. Nodes that are
    /// down come first.
    pub(crate) fn outages(&self, ignored: Option<NodeId>) -> Vec<String> {
        let mut replicas: Vec<&ReplicaState> =
            self.0.iter().filter(|replica| Some(replica.id) != ignored).collect();
        replicas.sort_by_key(|replica| replica.status.is_some());
        replicas.into_iter().filter_map(|replica| self.outage(replica, ignored)).collect()
    }

    fn outage(
        &self,
        ReplicaState { name, status, .. }: &ReplicaState,
        ignored: Option<NodeId>,
    ) -> Option<String> {
        let Some(status) = status else { return Some(format!("{name} is not responding")) };
        // A replica that does not reply is reported once, not once for every node that cannot reach it.
        let mut others = self.0.iter().filter(|other| Some(other.id) != ignored && other.status.is_some());
        if !is_well(status) {
            Some(format!("{name} is not ready: {}", state(status)))
        } else if let Some(other) = others.find(|other| status.unreachable.contains(&other.id)) {
            Some(format!("{name} cannot reach {}", other.name))
        } else {
            // A node also reports that it is not ready while it cannot reach a majority. In that case, report
            // only the unreachable nodes, since they are the cause.
            let has_majority = 2 * status.unreachable.len() < self.0.len();
            (has_majority && counter(status, "ready") == Some(0))
                .then(|| format!("{name} is still checking its data"))
        }
    }

    /// Describes a ring change or anti-entropy work that must finish before the replicas are in sync.
    pub(crate) fn pending_work(&self) -> Option<String> {
        if self.statuses().any(|status| counter(status, "ring_changing") > Some(0)) {
            return Some("the ring is changing".to_owned());
        }
        // The number of dirty slots (slots whose replicas may differ) is a poor signal, because under write
        // load some keys differ at any given moment. It is used only for 0.1.0 nodes, which report nothing
        // better.
        let pending =
            |status: &Status| counter(status, "exchange_peers_pending").unwrap_or(status.dirty.len() as u64);
        let behind = self.statuses().find(|status| pending(status) > 0)?;
        Some(format!("{} is still comparing its data with other replicas", behind.name))
    }
}

fn first(problems: impl IntoIterator<Item = String>) -> Result<(), String> {
    problems.into_iter().next().map_or(Ok(()), Err)
}

#[cfg(test)]
pub(crate) mod tests {
    use starling_client::Incarnation;

    use super::*;

    fn name(id: u64) -> Name {
        Name::new(format!("n{id}")).unwrap()
    }

    /// Healthy replicas n1, n2 and so on.
    pub(crate) fn healthy(count: u64) -> ReplicaStates {
        let status = |id| Status {
            node: NodeId(id),
            name: name(id),
            address: None,
            cluster: None,
            waiting_for: None,
            incarnation: Incarnation(1),
            uptime_ms: 1,
            slots_owned: 1,
            requests: 0,
            clock_offset_ms: 0,
            counts: Vec::new(),
            dirty: Vec::new(),
            unreachable: Vec::new(),
        };
        ReplicaStates(
            (1..=count)
                .map(|id| ReplicaState { id: NodeId(id), name: name(id), status: Some(status(id)) })
                .collect(),
        )
    }

    impl ReplicaStates {
        pub(crate) fn with(mut self, id: usize, change: impl FnOnce(&mut Status)) -> ReplicaStates {
            change(self.0[id - 1].status.as_mut().unwrap());
            self
        }

        pub(crate) fn with_count(self, id: usize, count: &str, value: u64) -> ReplicaStates {
            self.with(id, |status| status.counts.push((count.to_owned(), value)))
        }

        pub(crate) fn silent(mut self, id: usize) -> ReplicaStates {
            self.0[id - 1].status = None;
            self
        }

        fn cut(self, one: usize, other: usize) -> ReplicaStates {
            let missing = |id: usize| move |status: &mut Status| status.unreachable.push(NodeId(id as u64));
            self.with(one, missing(other)).with(other, missing(one))
        }

        fn why_not_stop(&self, id: u64) -> String {
            self.check_ok_to_stop(&name(id)).err().unwrap_or_default()
        }
    }

    #[test]
    fn node_may_not_stop_while_the_others_need_it() {
        assert_eq!(healthy(3).why_not_stop(1), "");
        assert_eq!(healthy(3).silent(3).why_not_stop(1), "n3 is not responding");
        assert_eq!(healthy(3).cut(2, 3).why_not_stop(1), "n2 cannot reach n3");
        assert_eq!(healthy(3).with_count(2, "ready", 0).why_not_stop(1), "n2 is still checking its data");
        assert!(healthy(3).with_count(2, "slots_refilling", 1).why_not_stop(1).contains("n2 is not ready"));
        assert_eq!(
            healthy(3).with_count(2, "ring_vote_lost", 1).why_not_stop(1),
            "n2 is not ready: restoring its ring vote"
        );
        assert!(healthy(3).with_count(1, "exchange_peers_pending", 1).why_not_stop(1).contains("comparing"));
        // This client cannot reach n1, but n2 can.
        assert_eq!(healthy(3).silent(1).silent(3).why_not_stop(1), "n3 is not responding");
        assert_eq!(healthy(3).silent(1).silent(2).silent(3).why_not_stop(1), "n2 is not responding");
    }

    #[test]
    fn faults_of_the_node_itself_do_not_block_its_stop() {
        let behind = || healthy(3).with_count(2, "exchange_peers_pending", 1);
        assert_eq!(behind().cut(1, 2).why_not_stop(1), "");
        assert_eq!(behind().with_count(1, "slots_refilling", 1).why_not_stop(1), "");
        assert_eq!(healthy(3).cut(1, 2).cut(1, 3).silent(2).silent(3).why_not_stop(1), "");
        assert_eq!(healthy(3).cut(1, 2).silent(1).silent(3).why_not_stop(1), "");
        assert_eq!(healthy(1).why_not_stop(1), "");
        assert_eq!(healthy(3).silent(3).why_not_stop(4), "", "n4 owns no slots");
    }
}
