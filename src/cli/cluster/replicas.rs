//! Health checks of the replicas: the members that store slots. Other members are ignored,
//! because they hold no data and may be gone for good.

use futures_lite::future::block_on;
use starling_client::{Client, MemberView, Name, NodeId, Stage, Status, Topology};
use starling_core::wire::count::Count;
use starling_core::wire::link::Relay;

use super::status::{Answers, ask_nodes, is_well, state};
use crate::output::duration_text;
use crate::output::node_names::natural_order;

/// The members that own slots, sorted by name.
pub(crate) struct ReplicaStates(pub(crate) Vec<ReplicaState>);

pub(crate) struct ReplicaState {
    pub(crate) id: NodeId,
    pub(crate) name: Name,
    /// `None` if the node did not reply.
    pub(crate) status: Option<Status>,
    /// Whether it replied through a peer that it should be reachable directly.
    pub(crate) is_reached_only_by_peers: bool,
    /// Why the node could not start again, if it was asked.
    reload_error: Option<String>,
}

fn replicas_in(topology: &Topology) -> impl Iterator<Item = &MemberView> {
    topology.members.iter().filter(|member| member.entry.phase.stage == Stage::Active)
}

impl ReplicaStates {
    /// Queries every replica for its status, and for files that it has rejected.
    pub(crate) fn ask(client: &Client, topology: &Topology) -> ReplicaStates {
        let names = replicas_in(topology).map(|member| member.entry.name.clone()).collect();
        let mut replicas = ReplicaStates::of(topology, &ask_nodes(client, names));
        let responding = Vec::from_iter(replicas.0.iter_mut().filter(|replica| replica.status.is_some()));
        let replies = block_on(client.batch(responding.iter().map(|replica| client.settings(&replica.name))));
        for (replica, reply) in responding.into_iter().zip(replies) {
            replica.reload_error = reply.ok().and_then(|mut settings| settings.reload_errors.pop());
        }
        replicas
    }

    pub(crate) fn of(topology: &Topology, answers: &Answers) -> ReplicaStates {
        let statuses = || answers.iter().filter_map(|(_, answer)| answer.as_ref().ok());
        let replicas = replicas_in(topology).map(|MemberView { entry, .. }| ReplicaState {
            id: entry.id,
            reload_error: None,
            name: entry.name.clone(),
            is_reached_only_by_peers: answers.iter().any(|(name, answer)| {
                *name == entry.name
                    && answer.as_ref().is_err_and(|problem| problem.message.contains(Relay::NOT_ADVERTISED))
            }),
            status: statuses().find(|status| status.node == entry.id).cloned(),
        });
        let mut replicas: Vec<ReplicaState> = replicas.collect();
        replicas.sort_by_key(|replica| natural_order(replica.name.as_str()));
        ReplicaStates(replicas)
    }

    /// Checks that all replicas are ready, reach each other, have caught up, and could be restarted.
    pub(crate) fn check_caught_up(&self) -> Result<(), String> {
        if self.0.is_empty() {
            return Err("the cluster has not been bootstrapped".to_owned());
        }
        first(
            self.outages(&[])
                .into_iter()
                .chain(self.0.iter().filter_map(restart_problem))
                .chain(self.pending_work(&[])),
        )
    }

    /// Checks that the other replicas are ready to serve without these nodes. Nodes that are down or isolated
    /// count towards no quorum, so they may always be stopped: a restart may be just what they need.
    pub(crate) fn check_ok_to_stop(&self, nodes: &[NodeId]) -> Result<(), String> {
        let stopping = Vec::from_iter(self.0.iter().filter(|replica| nodes.contains(&replica.id)));
        let others = Vec::from_iter(self.statuses().filter(|status| !nodes.contains(&status.node)));
        let reached_by = |replica: &ReplicaState| {
            others.iter().filter(|status| !status.unreachable.contains(&replica.id)).count()
        };
        let is_out_of_service = |replica: &&ReplicaState| match &replica.status {
            Some(status) => {
                let is_isolated = self
                    .0
                    .iter()
                    .all(|other| nodes.contains(&other.id) || status.unreachable.contains(&other.id));
                status.waiting_for.is_some() || is_isolated
            }
            None => !others.is_empty() && reached_by(replica) == 0,
        };
        if stopping.iter().all(is_out_of_service) {
            return Ok(());
        }
        first(stopping.iter().copied().filter_map(restart_problem))?;
        first(self.outages(nodes))?;
        // If the nodes to stop are themselves faulty, do not wait for anti-entropy, which may never finish with
        // them.
        let is_faulty = |replica: &&ReplicaState| {
            reached_by(replica) < others.len() || self.outage(replica, &[]).is_some()
        };
        let faulty = Vec::from_iter(stopping.iter().copied().filter(is_faulty).map(|replica| replica.id));
        if faulty.len() == stopping.len() { Ok(()) } else { first(self.pending_work(&faulty)) }
    }

    pub(crate) fn statuses(&self) -> impl Iterator<Item = &Status> {
        self.0.iter().filter_map(|replica| replica.status.as_ref())
    }

    /// Lists the problems that keep replicas out of quorums, leaving out those in `ignored`. Nodes that are
    /// down come first.
    pub(crate) fn outages(&self, ignored: &[NodeId]) -> Vec<String> {
        let mut replicas: Vec<&ReplicaState> =
            self.0.iter().filter(|replica| !ignored.contains(&replica.id)).collect();
        replicas.sort_by_key(|replica| replica.status.is_some());
        replicas.into_iter().filter_map(|replica| self.outage(replica, ignored)).collect()
    }

    fn outage(&self, replica: &ReplicaState, ignored: &[NodeId]) -> Option<String> {
        let ReplicaState { name, status, .. } = replica;
        if replica.is_reached_only_by_peers {
            return Some(format!("the state of {name} is unknown: {}", Relay::NOT_ADVERTISED));
        }
        let Some(status) = status else {
            let down = self.statuses().filter_map(|status| status.down_seconds.get(&replica.id)).max();
            return Some(
                match down.map(|seconds| (*seconds, duration_text(seconds.saturating_mul(1_000)))) {
                    None | Some((..60, _)) => format!("{name} is not responding"),
                    Some((..86_400, time)) => {
                        format!("{name} is not responding, and has been down for {time}")
                    }
                    Some((_, time)) => format!(
                        "{name} is not responding, and has been down for {time}; if it is gone for good, run `starling members remove {name}`"
                    ),
                },
            );
        };
        // A replica that does not reply is reported once, not once for every node that cannot reach it.
        let mut others = self.0.iter().filter(|other| !ignored.contains(&other.id) && other.status.is_some());
        if !is_well(status) {
            Some(format!("{name} is not ready: {}", state(status)))
        } else if let Some(other) = others.find(|other| status.unreachable.contains(&other.id)) {
            Some(format!("{name} cannot reach {}", other.name))
        } else {
            // A node also reports that it is not ready while it cannot reach a majority. In that case, report
            // only the unreachable nodes, since they are the cause.
            let has_majority = 2 * status.unreachable.len() < self.0.len();
            (has_majority && status.count(Count::Ready) == Some(0))
                .then(|| format!("{name} is still checking its data"))
        }
    }

    /// Describes a ring change or anti-entropy work that must finish before the replicas are in sync.
    /// Nodes report only how many peers they wait for, so one is discounted for each node in `ignored`.
    pub(crate) fn pending_work(&self, ignored: &[NodeId]) -> Option<String> {
        if let Some(status) = self.statuses().find(|status| status.count(Count::RingCopyingPaused) > Some(0))
        {
            return Some(format!("the ring change is waiting for disk space on {}", status.name));
        }
        if self.statuses().any(|status| status.count(Count::RingChanging) > Some(0)) {
            return Some("the ring is changing".to_owned());
        }
        // The number of dirty slots (slots whose replicas may differ) is a poor signal, because under write
        // load some keys differ at any given moment.
        let pending = |status: &Status| status.count(Count::ExchangePeersPending).unwrap_or_default();
        let mut others = self.statuses().filter(|status| !ignored.contains(&status.node));
        let behind = others.find(|status| pending(status) > ignored.len() as u64)?;
        Some(format!("{} is still comparing its data with other replicas", behind.name))
    }
}

fn restart_problem(replica: &ReplicaState) -> Option<String> {
    Some(format!("{} would fail to restart: {}", replica.name, replica.reload_error.as_ref()?.trim_end()))
}

fn first(problems: impl IntoIterator<Item = String>) -> Result<(), String> {
    problems.into_iter().next().map_or(Ok(()), Err)
}

#[cfg(test)]
pub(crate) mod tests {
    use starling_client::{Health, Incarnation, Phase};
    use starling_core::id::Place;
    use starling_core::ring::entry::Entry;
    use starling_core::ring::member::{Weight, Zone};

    use super::*;

    pub(crate) fn name(id: u64) -> Name {
        Name::new(format!("n{id}")).unwrap()
    }

    /// A healthy member of the ring.
    pub(crate) fn member(id: u64) -> MemberView {
        let entry = Entry {
            id: NodeId(id),
            place: Place(id),
            name: name(id),
            addresses: vec![([127, 0, 0, 1], 7_000).into()],
            zone: Zone::default(),
            weight: Weight::default(),
            incarnation: Incarnation(3),
            version: 0,
            amnesia: 0,
            phase: Phase { generation: 1, stage: Stage::Active },
        };
        MemberView { entry, health: Health::Alive, reachable: true }
    }

    /// The status of a healthy node.
    pub(crate) fn status(id: u64) -> Status {
        Status {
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
            down_seconds: [].into(),
        }
    }

    /// Healthy replicas n1, n2 and so on.
    pub(crate) fn healthy(count: u64) -> ReplicaStates {
        ReplicaStates(
            (1..=count)
                .map(|id| ReplicaState {
                    is_reached_only_by_peers: false,
                    id: NodeId(id),
                    name: name(id),
                    status: Some(status(id)),
                    reload_error: None,
                })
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
            self.check_ok_to_stop(&[NodeId(id)]).err().unwrap_or_default()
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
    fn removal_is_suggested_after_a_day() {
        let after = |seconds| {
            healthy(3)
                .silent(3)
                .with(2, |status| status.down_seconds = [(NodeId(3), seconds)].into())
                .outages(&[])
                .remove(0)
        };
        assert_eq!(after(59), "n3 is not responding");
        assert!(after(86_399).contains("has been down for 23") && !after(86_399).contains("remove"));
        assert!(after(86_400).ends_with("run `starling members remove n3`"));
    }

    #[test]
    fn nodes_that_stop_together_do_not_wait_for_each_other() {
        let host = [NodeId(1), NodeId(2)];
        assert_eq!(healthy(6).silent(2).check_ok_to_stop(&host), Ok(()));
        let waiting_for = |peers| healthy(6).silent(2).with_count(3, "exchange_peers_pending", peers);
        assert_eq!(waiting_for(1).check_ok_to_stop(&host), Ok(()));
        assert!(waiting_for(2).check_ok_to_stop(&host).is_err());
        assert!(healthy(6).silent(2).with_count(3, "ring_changing", 1).check_ok_to_stop(&host).is_err());
        assert_eq!(healthy(6).silent(3).check_ok_to_stop(&host), Err("n3 is not responding".to_owned()));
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
