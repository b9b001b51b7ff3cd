//! The clients of a run, and the delivery of their requests and responses.

use bytes::Bytes;
use starling_check::history::History;
use starling_core::id::SessionId;
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Code, Problem, Request};

use super::cluster::Cluster;
use super::duplicates::Duplicates;
use super::event_queue::Event;
use super::scenario::Calls;
use crate::trace::About;
use crate::workload::{ClientAction, ClusterView, Profile, Task, Workload};

/// The delay between a client and a node.
const DELAY_MICROS: (u64, u64) = (50, 1_000);

/// The clients. Their methods only queue actions, which [`flush`](Clients::flush) executes.
pub(super) struct Clients {
    pub(super) workload: Workload,
    /// The requests of a scenario. If set, they replace the workload.
    pub(super) calls: Option<Calls>,
    pub(super) actions: Vec<ClientAction>,
    /// The number of ordinary clients in the safety phase.
    pub(super) count: u32,
    /// The number of keys that they use.
    pub(super) keys: u32,
}

impl Clients {
    pub(super) fn new(profile: Profile, count: u32, history: History, rng: &mut Rng) -> Clients {
        let keys = profile.keys;
        let workload = Workload::new(profile, count, history, rng);
        Clients { workload, calls: None, actions: Vec::new(), count, keys }
    }

    /// Makes a directed client (one that only executes tasks) execute a task, with one attempt on each host
    /// of `route`.
    pub(super) fn run_task(
        &mut self,
        cluster: &Cluster,
        client: usize,
        key: &Bytes,
        task: Task,
        route: Vec<usize>,
    ) {
        self.workload.run_task(client, key, task, route, &view(cluster), &mut self.actions);
    }

    /// A client's timer fires.
    pub(super) fn wake(&mut self, cluster: &mut Cluster, client: usize) {
        match &mut self.calls {
            Some(calls) => calls.wake(cluster, client, &mut self.actions),
            None => self.workload.wake(client, &view(cluster), &mut self.actions),
        }
    }

    /// A client receives a response.
    pub(super) fn receive(&mut self, cluster: &mut Cluster, client: usize, id: u64, answer: Answer) {
        if let Some(calls) = &mut self.calls {
            return calls.receive(cluster.now(), client, id, answer, &mut self.actions);
        }
        cluster.hash_event(b'a', client, id);
        cluster.trace.content(|out| answer.encode_payload(out));
        self.workload.answer(client, id, answer, &view(cluster), &mut self.actions);
    }

    /// Sends the requests and sets the timers that the clients have asked for.
    pub(super) fn flush(&mut self, cluster: &mut Cluster, duplicates: &Duplicates) {
        for action in self.actions.drain(..) {
            match action {
                ClientAction::Wake { at: Moment::NEVER, .. } => {}
                ClientAction::Wake { client, at } => cluster.queue.push(at, Event::ClientWake { client }),
                ClientAction::Ask { client, host, id, deadline_ms, request } => {
                    #[cfg(test)]
                    let request = cluster.planted.alter_request(request);
                    cluster.hash_event(b'c', client, id);
                    cluster.trace.content(|out| request.encode_payload(out));
                    cluster.trace.asked(cluster.now(), client, host, &request);
                    match duplicates.zombie_of_client(client) {
                        Some(zombie) => zombie.ask(cluster, client, id, deadline_ms, request),
                        None => send(cluster, client, host, id, deadline_ms, request),
                    }
                }
            }
        }
    }

    /// Sends a node's response to its client.
    pub(super) fn respond(
        &self,
        cluster: &mut Cluster,
        from: usize,
        session: SessionId,
        id: u64,
        answer: Answer,
    ) {
        #[cfg(test)]
        let answer = cluster.planted.alter_answer(answer);
        let (now, client) = (cluster.now(), session.0 as usize);
        cluster.checkers.responded(&cluster.hosts, from, (session, id), now, &answer);
        if let Answer::Explained(explanation) = &answer {
            cluster.trace.line(now, About::Chatter, || format!("slot {}", explanation.slot));
        }
        cluster.trace.answered(now, from, client, self.workload.key_of(client, id), &answer);
        if !is_lost(cluster) {
            let delay = cluster.random_micros(DELAY_MICROS);
            cluster.queue.push_after(delay, Event::Answered { client, id, answer: Box::new(answer) });
        }
    }
}

fn view(cluster: &Cluster) -> ClusterView<'_> {
    ClusterView { now: cluster.now(), hosts: &cluster.hosts }
}

fn send(cluster: &mut Cluster, client: usize, host: usize, id: u64, deadline_ms: u32, request: Request) {
    let delay = cluster.random_micros(DELAY_MICROS);
    if cluster.hosts[host].process.is_none() {
        let answer = Box::new(Answer::Refused(Problem::new(Code::Connection, "nobody listens there")));
        cluster.queue.push_after(delay, Event::Answered { client, id, answer });
    } else if !is_lost(cluster) {
        let (boot, request) = (cluster.hosts[host].boot, Box::new(request));
        cluster.queue.push_after(delay, Event::Asked { host, boot, client, id, deadline_ms, request });
    }
}

/// Decides whether a request or response is lost.
fn is_lost(cluster: &mut Cluster) -> bool {
    cluster.in_safety_phase && cluster.rng.chance(cluster.swarm.client_loss_per_mille)
}
