//! A client that reads directly from replicas. Enabled for some seeds. It never falls back to a coordinator,
//! because the other clients cover that path.

use std::time::Duration;

use bytes::Bytes;
use starling_check::history::{Action, Ending, History, Operation, Seen};
use starling_core::ring::slot::Slot;
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, DirectRead, Level, Request};
use starling_core::wire::direct_read::agreed;

use super::probe::Probe;
use super::{ClientAction, ClusterView};

/// Selects this client's independent random stream.
pub(super) const STREAM: u64 = 0x6469_7265_6374;

/// How long the client waits for the replies.
const TIMEOUT: Duration = Duration::from_millis(300);

/// Keys are chosen from this many of the most recent writes, because some replica may still be missing those.
const LATEST: usize = 10;

/// The fraction of reads that go to arbitrary nodes, as if the client had a stale topology.
const MISDIRECTED_PER_MILLE: u32 = 200;

/// Each read is recorded in the history as a majority read, so all read checkers see it.
pub(super) struct DirectReader {
    rng: Rng,
    requests: u64,
    pending: Option<PendingRead>,
    is_stopped: bool,
}

struct PendingRead {
    /// Its index in the history.
    index: usize,
    /// The id of its first request.
    first: u64,
    asked: usize,
    answers: Vec<Answer>,
}

impl DirectReader {
    pub(super) fn new(seed: u64) -> DirectReader {
        DirectReader { rng: Rng::from_number(seed), requests: 0, pending: None, is_stopped: false }
    }

    fn draw_key(&mut self, history: &History) -> Option<Bytes> {
        let is_write = |operation: &&Operation| matches!(operation.action, Action::Write { .. });
        let latest = Vec::from_iter(history.operations.iter().rev().filter(is_write).take(LATEST));
        self.rng.pick(&latest).map(|operation| operation.key.clone())
    }

    fn end(&mut self, now: Moment, history: &mut History) {
        let Some(PendingRead { index, answers, .. }) = self.pending.take() else { return };
        let operation = &mut history.operations[index];
        operation.ended = now;
        operation.ending = agreed(answers)
            .map_or(Ending::Unavailable, |read| Ending::Answered(Seen::of(&read.values, read.deleted)));
    }
}

/// Picks a majority of the key's replicas, using a random node's view of the ring. A misdirected read gets
/// the same number of arbitrary hosts, possibly with duplicates.
pub(super) fn draw_majority(key: &[u8], cluster: &ClusterView<'_>, rng: &mut Rng) -> Option<Vec<usize>> {
    let view = rng.pick(cluster.hosts)?.process.as_ref()?.node.ring_view()?;
    let owners = view.ring().owners(Slot::of_key(key));
    let host_of = |owner: &_| cluster.hosts.iter().position(|host| host.id == Some(*owner));
    let mut hosts = Vec::from_iter(owners.iter().filter_map(host_of));
    let is_misdirected = rng.chance(MISDIRECTED_PER_MILLE);
    let draw = |_| match hosts.len() {
        left if left > 0 && !is_misdirected => hosts.swap_remove(rng.index(left)),
        _ => rng.index(cluster.hosts.len()),
    };
    Some((0..Level::Majority.of(owners.len())).map(draw).collect())
}

impl Probe for DirectReader {
    fn wake(
        &mut self,
        client: usize,
        cluster: &ClusterView<'_>,
        history: &mut History,
        actions: &mut Vec<ClientAction>,
    ) -> Option<Moment> {
        self.end(cluster.now, history);
        if self.is_stopped {
            return None;
        }
        let again_at = Some(cluster.now + TIMEOUT);
        let Some(key) = self.draw_key(history) else { return again_at };
        let Some(hosts) = draw_majority(&key, cluster, &mut self.rng) else { return again_at };
        let (index, first) = (history.operations.len(), self.requests + 1);
        self.pending = Some(PendingRead { index, first, asked: hosts.len(), answers: Vec::new() });
        for (host, id) in hosts.into_iter().zip(first..) {
            let request = Request::DirectRead(DirectRead { key: key.clone(), wants_values: id == first });
            actions.push(ClientAction::Ask { client, host, id, deadline_ms: u32::MAX, request });
            self.requests = id;
        }
        history.operations.push(Operation {
            client: client as u32 + 1,
            key,
            action: Action::Read { r: Level::Majority, atomic: false },
            invoked: cluster.now,
            ended: Moment::NEVER,
            ending: Ending::Open,
            attempts: 1,
            must_succeed_by: None,
        });
        again_at
    }

    fn answer(&mut self, id: u64, answer: Answer, now: Moment, history: &mut History) -> Option<Moment> {
        let pending = self.pending.as_mut().filter(|pending| id >= pending.first)?;
        pending.answers.push(answer);
        if pending.answers.len() < pending.asked {
            return None;
        }
        self.end(now, history);
        Some(now + Duration::from_millis(self.rng.between(1, 100)))
    }

    fn begin_final_phase(&mut self, _history: &mut History) {}

    fn stop(&mut self) {
        self.is_stopped = true;
    }

    fn is_idle(&self) -> bool {
        self.pending.is_none()
    }
}
