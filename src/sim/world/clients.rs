//! Client requests and responses.

use std::time::Duration;

use starling_core::id::{NodeId, SessionId};
use starling_core::ring::slot::Slot;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Code, Problem, Request, Written};

use super::super::host::Process;
use super::super::invariants::honest_answers::Named;
use super::super::observer::Origin;
use super::super::trace::About;
use super::super::workload::{ClientAction, ClusterView, Workload};
use super::{Event, World};

impl World {
    /// Lets the clients act on the current state of the cluster.
    pub(super) fn with_workload(
        &mut self,
        act: impl FnOnce(&mut Workload, &ClusterView<'_>, &mut Vec<ClientAction>),
    ) {
        act(&mut self.workload, &ClusterView { now: self.now, hosts: &self.hosts }, &mut self.actions);
        self.run_client_actions();
    }

    pub(super) fn run_client_actions(&mut self) {
        for action in std::mem::take(&mut self.actions) {
            match action {
                ClientAction::Wake { at: Moment::NEVER, .. } => {}
                ClientAction::Wake { client, at } => self.enqueue(at, Event::ClientWake { client }),
                ClientAction::Ask { client, host, id, deadline_ms, request } => {
                    self.asked(client, host, id, deadline_ms, request);
                }
            }
        }
    }

    pub(super) fn asked(&mut self, client: usize, host: usize, id: u64, deadline_ms: u32, request: Request) {
        #[cfg(test)]
        let request = self.planted.alter_request(request);
        self.trace.event(self.now, b'c', client, id);
        match &request {
            Request::PollChanges(ask) => self.trace.named_content(ask),
            Request::Insert(ask) => self.trace.named_content(ask),
            Request::ListKeys(ask) => self.trace.named_content(ask),
            Request::DirectRead(read) => {
                self.trace.content(read);
            }
            request => {
                self.trace.content(request);
            }
        }
        self.trace.asked(self.now, client, host, &request);
        let Some(request) = self.divert_to_zombie(client, id, deadline_ms, request) else { return };
        let delay = Duration::from_micros(self.rng.between(50, 1_000));
        if self.hosts[host].process.is_none() {
            let problem = Problem::new(Code::Connection, "nobody listens there");
            let answer = Box::new(Answer::Refused(problem));
            return self.enqueue(self.now + delay, Event::Answered { client, id, answer });
        }
        if self.in_safety_phase && self.rng.chance(self.swarm.client_loss_per_mille) {
            return;
        }
        let boot = self.hosts[host].boot;
        let event = Event::Asked { host, boot, client, id, deadline_ms, request: Box::new(request) };
        self.enqueue(self.now + delay, event);
    }

    /// Checks that every node named in a response has the write on disk.
    fn check_named_nodes(&mut self, from: usize, written: &Written) {
        let Written { dot: Some(dot), acks, hinted, .. } = written else { return };
        let Some(slot) = self.observer.key_of_write(*dot).map(|key| Slot::of_key(key)) else { return };
        let Some(view) = self.hosts[from].process.as_ref().and_then(|process| process.node.ring_view())
        else {
            return;
        };
        let hosts = |nodes: &[NodeId]| -> Vec<usize> {
            nodes.iter().filter_map(|node| self.ids.get(node).copied()).collect()
        };
        let owners = hosts(self.newest_view().unwrap_or(view).slot(slot).read_set());
        // A node that has since given up the slot may have handed the write over and removed it.
        let still_owns =
            |node: &NodeId| self.newest_view().is_some_and(|newest| newest.slot(slot).is_owner(*node));
        let acks: Vec<NodeId> = acks.iter().copied().filter(still_owns).collect();
        let acks = hosts(&acks).into_iter().map(|host| (host, Named::Ack));
        let hinted = hosts(hinted).into_iter().map(|host| (host, Named::Hinted));
        self.observer.named(self.now, *dot, acks.chain(hinted), &owners);
    }

    pub(super) fn respond(&mut self, from: usize, session: SessionId, id: u64, answer: Answer) {
        #[cfg(test)]
        let answer = self.planted.alter_answer(answer);
        let secret = self.hosts[from].process.as_ref().and_then(Process::secret);
        self.observer.answered(from, Origin::Client(session, id), self.now, &answer, secret);
        if let Answer::Written(written) = &answer {
            self.check_named_nodes(from, written);
        }
        if let Answer::Inserted(inserted) = &answer {
            self.observer.inserted(from, (session, id), self.now, inserted);
        }
        let client = session.0 as usize;
        if let Answer::Explained(explanation) = &answer {
            self.trace.line(self.now, About::Chatter, || format!("slot {}", explanation.slot));
        }
        let key = self.workload.key_of(client, id).cloned();
        self.trace.answered(self.now, from, client, key.as_ref(), &answer);
        if self.in_safety_phase && self.rng.chance(self.swarm.client_loss_per_mille) {
            return;
        }
        let delay = Duration::from_micros(self.rng.between(50, 1_000));
        self.enqueue(self.now + delay, Event::Answered { client, id, answer: Box::new(answer) });
    }
}
