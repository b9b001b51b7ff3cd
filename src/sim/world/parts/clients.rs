//! The network between the clients and the nodes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use starling_core::codec;
use starling_core::id::SessionId;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, AnswerFrame, ClientFrame, NodeRequest, Request};

use super::duplicates::Duplicates;
use crate::platform::{ClientAction, Connection};
use crate::trace::{About, key_of_request};
use crate::workload::Workload;
use crate::world::cluster::{Cluster, Event};

/// The delay between a client and a node.
const DELAY_MICROS: (u64, u64) = (50, 1_000);

/// The delay of a late response: long enough for other clients to make it outdated.
const LATE_RESPONSE_MICROS: (u64, u64) = (1_000, 800_000);

/// The clients and their requests in flight. Their tasks run only during [`flush`](Clients::flush).
pub(crate) struct Clients {
    pub(crate) workload: Workload,
    /// The requests without a response, by the id that the node sees. The ids are unique within a run.
    sent: BTreeMap<u64, Sent>,
    last_id: u64,
    /// The earliest [`Event::ClientTimer`] in the queue.
    wakes_at: Moment,
}

struct Sent {
    connection: Arc<Connection>,
    /// The id that the client chose.
    id: u64,
    key: Option<Bytes>,
}

impl Clients {
    pub(crate) fn new(workload: Workload) -> Clients {
        Clients { workload, sent: BTreeMap::new(), last_id: 0, wakes_at: Moment::NEVER }
    }

    /// Runs the clients until all of them wait, and sends their requests.
    pub(crate) fn flush(&mut self, cluster: &mut Cluster, duplicates: &Duplicates) {
        loop {
            let actions = self.workload.executor.run(cluster.now());
            if actions.is_empty() {
                break;
            }
            actions.into_iter().for_each(|action| self.execute(cluster, duplicates, action));
        }
        let due = self.workload.executor.next_deadline();
        if due < self.wakes_at || self.wakes_at <= cluster.now() {
            self.wakes_at = due;
            if due != Moment::NEVER {
                cluster.queue.push(due, Event::ClientTimer);
            }
        }
    }

    fn execute(&mut self, cluster: &mut Cluster, duplicates: &Duplicates, action: ClientAction) {
        match action {
            ClientAction::Dial { client, host: index, is_routed, reply } => {
                let Some(host) = cluster.hosts.get(index) else { return };
                let responds = host.process.is_some() && !(is_routed && cluster.is_paused(index));
                if responds || duplicates.zombie_of_client(client).is_some() {
                    let _ = reply.try_send(host.boot);
                }
            }
            // Connecting takes no time, so that a scripted request leaves exactly when its script says.
            ClientAction::Send { connection, frame: ClientFrame { id: 0, .. } } => {
                let topology = match duplicates.zombie_of_client(connection.client) {
                    Some(zombie) => Some(zombie.topology(cluster.now())),
                    None => cluster.hosts[connection.host].topology(cluster.now()),
                };
                match topology {
                    Some(topology) => {
                        connection.deliver(AnswerFrame { id: 0, answer: Answer::Topology(topology) })
                    }
                    None => connection.close(),
                }
            }
            ClientAction::Send { connection, frame } => self.send(cluster, duplicates, connection, frame),
        }
    }

    fn send(
        &mut self,
        cluster: &mut Cluster,
        duplicates: &Duplicates,
        connection: Arc<Connection>,
        frame: ClientFrame,
    ) {
        let ClientFrame { deadline_ms, request, .. } = frame;
        #[cfg(feature = "planted-bugs")]
        let request = cluster.planted.alter_request(request);
        self.last_id += 1;
        let (id, Connection { client, is_routed, host, boot, .. }) = (self.last_id, &*connection);
        let (client, host, boot) = (*client, *host, *boot);
        cluster.hash_event(b'c', client, id);
        cluster.trace.content(|out| codec::encode_into(&request, out));
        if !matches!(request, Request::Node(NodeRequest::Topology)) {
            cluster.trace.asked(cluster.now(), client, host, &request);
        }
        if !is_routed {
            connection.acknowledge();
        }
        let (key, delay) = (key_of_request(&request).cloned(), cluster.random_micros(DELAY_MICROS));
        if let Some(zombie) = duplicates.zombie_of_client(client) {
            zombie.ask(cluster, client, id, deadline_ms, request);
        } else if !cluster.hosts[host].runs(boot) {
            // A restarted node resets the connections of its earlier processes.
            if !is_routed || cluster.hosts[host].process.is_some() {
                cluster.queue.push_after(delay, Event::Reset(connection));
            }
            return;
        } else if is_lost(cluster) {
            return;
        } else {
            let (request, now) = (Box::new(request), cluster.now());
            let delay = delay + cluster.hosts[host].slowdown.inbound(now);
            cluster.queue.push_after(delay, Event::Asked { host, boot, client, id, deadline_ms, request });
        }
        self.sent.insert(id, Sent { connection, id: frame.id, key });
    }

    /// A node's transport acknowledges a request.
    pub(crate) fn acknowledge(&self, id: u64) {
        if let Some(sent) = self.sent.get(&id) {
            sent.connection.acknowledge();
        }
    }

    /// Sends a node's response to its client.
    pub(crate) fn respond(
        &self,
        cluster: &mut Cluster,
        from: usize,
        (session, id): (SessionId, u64),
        answer: Answer,
        queued_for: Duration,
    ) {
        #[cfg(feature = "planted-bugs")]
        let answer = cluster.planted.alter_answer(answer);
        cluster.checkers.responded(&cluster.hosts, from, (session, id), cluster.now(), &answer);
        self.trace_answer(cluster, from, id, &answer);
        if !is_lost(cluster) {
            let is_late =
                cluster.in_safety_phase && cluster.swarm.delays_responses && cluster.rng.chance(100);
            let range = if is_late { LATE_RESPONSE_MICROS } else { DELAY_MICROS };
            let delay = cluster.random_micros(range) + cluster.hosts[from].slowdown.outbound();
            cluster.queue.push_after(queued_for + delay, Event::Answered { id, answer: Box::new(answer) });
        }
    }

    pub(crate) fn trace_answer(&self, cluster: &mut Cluster, from: usize, id: u64, answer: &Answer) {
        let (Some(sent), now) = (self.sent.get(&id), cluster.now()) else { return };
        match answer {
            Answer::Topology(_) => return,
            Answer::Explained(explanation) => {
                cluster.trace.line(now, About::Chatter, || format!("slot {}", explanation.slot));
            }
            _ => {}
        }
        cluster.trace.answered(now, from, sent.connection.client, sent.key.as_ref(), answer);
    }

    /// A client receives a response.
    pub(crate) fn receive(&mut self, cluster: &mut Cluster, id: u64, answer: Answer) {
        let Some(sent) = self.sent.remove(&id) else { return };
        cluster.hash_event(b'a', sent.connection.client, id);
        cluster.trace.content(|out| codec::encode_into(&answer, out));
        sent.connection.deliver(AnswerFrame { id: sent.id, answer });
    }
}

/// Decides whether a request or response is lost.
fn is_lost(cluster: &mut Cluster) -> bool {
    cluster.in_safety_phase && cluster.rng.chance(cluster.swarm.client_loss_per_mille)
}
