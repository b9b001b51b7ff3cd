//! Zombies: old processes that keep running after their node has been recovered on another machine.
//!
//! ```text
//!  n3 (old)  ┊ partition ┊  n1, n2      keeps running, and serves the client on its side
//!                           n1, n2 ◀──▶ n3, recovered on another disk
//!  n3 (old) ────────────▶   n1, n2      after healing, n3 (old) learns of the recovered process and exits
//! ```
//!
//! The other nodes send all messages for this node to the recovered process. This mirrors the transport,
//! which prefers the connection with the higher incarnation when two have the same identity. To the old
//! process they send only
//! [`Membership::later_process`](starling_protocol::membership::Membership::later_process), except while the
//! recovered process is down.
//!
//! When the old process exits, its disk counts as lost. Writes that only the old process acknowledged during
//! the partition are lost with it.

use std::collections::BTreeMap;
use std::time::Duration;

use starling_core::time::Moment;
use starling_core::wire::client::Level;
use starling_core::wire::peer::PeerMessage;
use starling_protocol::input::Input;
use starling_protocol::node::Node;

use super::clients::Clients;
use crate::host::{self, CopyState};
use crate::invariants::one_process;
use crate::workload::Task;
use crate::world::cluster::Cluster;

/// The time between two operations of the zombie's client.
pub(crate) const THINK_MS: (u64, u64) = (50, 1_000);

/// How often a host tells a zombie about the recovered process.
const NOTIFY_EVERY: Duration = Duration::from_secs(1);

/// A zombie's partition, its client, and its contacts with the other nodes.
pub(crate) struct Zombie {
    /// The host on which its node is recovered.
    original: usize,
    /// When its node was declared lost.
    pub(crate) since: Moment,
    /// The client that can reach only this process.
    pub(crate) client: usize,
    /// The earliest end of the partition. `None` once it has healed.
    partitioned_until: Option<Moment>,
    /// When each host last told it about the recovered process.
    notified_at: BTreeMap<usize, Moment>,
    /// The zombie's first contact, after the partition, with a host that knows of the recovery: (host, boot
    /// number, time).
    met: Option<(usize, u64, Moment)>,
}

/// Whether a host is healthy, and can safely be declared lost.
pub(crate) fn is_candidate(cluster: &Cluster, index: usize) -> bool {
    let host = &cluster.hosts[index];
    let runs = host.process.as_ref().is_some_and(|process| process.has_started && !process.is_stopping);
    let is_intact = host.copied == CopyState::Original && !host.needs_rebuild && !host.disk.is_rotten();
    runs && is_intact && !cluster.is_paused(index) && cluster.may_lose_disk(index)
}

impl Zombie {
    pub(crate) fn new(original: usize, client: usize, since: Moment, partition: Duration) -> Zombie {
        let partitioned_until = Some(since + partition);
        Zombie { original, since, client, partitioned_until, notified_at: BTreeMap::new(), met: None }
    }

    /// Starts an operation of the zombie's client, usually a write at consistency level one.
    pub(crate) fn start_operation(&self, cluster: &mut Cluster, clients: &mut Clients) {
        let keys = Vec::from_iter(clients.workload.keys());
        let Some(key) = cluster.rng.pick(&keys) else { return };
        let tasks = [
            Task::PutBlind(Level::One),
            Task::PutBlind(Level::One),
            Task::Put(Level::One),
            Task::Delete(Level::One),
            Task::PutBlind(Level::Majority),
            Task::Read(Level::Majority),
        ];
        let task = tasks[cluster.rng.index(tasks.len())];
        clients.workload.run_task(self.client, key, task, &[self.original], &cluster.hosts, cluster.now());
    }

    /// Whether the partition still holds. It heals once its time is up and the node has been recovered.
    pub(crate) fn is_partitioned(&mut self, cluster: &mut Cluster) -> bool {
        let is_recovered = cluster.hosts[self.original].is_listening();
        if self.partitioned_until.take_if(|until| *until <= cluster.now() && is_recovered).is_some() {
            cluster.note(|| {
                format!("the old process of {} reaches the others again", host::name(self.original))
            });
        }
        self.partitioned_until.is_some()
    }

    /// Called when the zombie, whose state is `node`, reaches a host. If it is time for that host to tell the
    /// zombie about the recovered process, returns that message.
    pub(crate) fn reach(&mut self, cluster: &Cluster, node: &Node, to: usize) -> Option<Input> {
        let peer = cluster.hosts[to].node().filter(|_| !cluster.is_paused(to))?;
        let (now, own) = (cluster.now(), node.membership().own());
        let known = peer.membership().entry(node.id());
        if self.met.is_none() && known.is_some_and(|known| one_process::is_later(known, own)) {
            self.met = Some((to, cluster.hosts[to].boot, now));
        }
        let is_due = self.notified_at.get(&to).is_none_or(|at| now.since(*at) >= NOTIFY_EVERY);
        let message = peer.membership().later_process(node.id(), own.incarnation);
        let message = message.filter(|_| is_due && cluster.hosts[self.original].is_listening())?;
        self.notified_at.insert(to, now);
        Some(Input::Peer { from: peer.id(), message: PeerMessage::Gossip(message) })
    }

    /// Checks that the zombie exits soon after it reaches a node that knows of the recovery.
    pub(crate) fn check_exits_in_time(&mut self, cluster: &mut Cluster) {
        let Some((by, boot, since)) = self.met else { return };
        let could_tell = cluster.hosts[by].runs(boot)
            && cluster.hosts[by].paused_until <= since
            && cluster.hosts[self.original].process.is_some()
            && cluster.network.is_prompt_since(by, self.original, since);
        if could_tell {
            let span = cluster.now().since(since);
            cluster.checkers.report(one_process::check(&host::name(self.original), &host::name(by), span));
        } else {
            self.met = None;
        }
    }
}
