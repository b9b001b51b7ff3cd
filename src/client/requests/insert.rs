//! [Bulk inserts](starling_core::wire::insert), which imports, restores and prefix deletions use.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::OperationId;
use starling_core::id::NodeId;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Code, Level, Mutation, Request};
use starling_core::wire::insert::{Insert, Insertion};

use crate::batch;
use crate::client::Client;
use crate::cluster::Cluster;
use crate::cluster::latency::RequestKind;
use crate::cluster::routing::{self, Preference};
use crate::operation::outcome::OperationOutcome;
use crate::operation::topology_refresh::resynchronise;
use crate::operation::{self, Interpretation, Operation, Policy, Target};
use crate::options::CommonOptions;
use crate::results::reading::Reading;
use crate::retry;

/// Shorter than the usual deadline, since a timeout only means falling back to individual puts.
const DEADLINE: Duration = Duration::from_secs(2);

impl Reading {
    /// The entry of a [bulk write](Client::write_in_bulk) that replaces what this read has returned with `value`, or
    /// deletes it. Returns `None` for a map or counter, which needs a write of its own.
    #[doc(hidden)]
    #[must_use]
    pub fn bulk_entry(&self, value: Option<Bytes>) -> Option<(Bytes, Mutation)> {
        let token = self.context().token().filter(|token| !token.is_read_only() && !self.is_map())?;
        Some((self.key().clone(), Mutation::plain(value, Some(token.clone()))))
    }
}

impl Client {
    /// Bulk insert. Skips keys that already have a record, and sends one request to each of a few replicas.
    /// The keys must be distinct, and `entries` must fit in one request.
    ///
    /// Returns one outcome per entry, in order, and the operation id with which a put can
    /// [retry](crate::Put::repeating) an entry.
    #[doc(hidden)]
    pub async fn insert(&self, entries: &[(Bytes, Bytes)], w: Level) -> (Vec<Insertion>, OperationId) {
        let put = |(key, value): &(Bytes, Bytes)| (key.clone(), Mutation::plain(Some(value.clone()), None));
        self.write_in_bulk(&Vec::from_iter(entries.iter().map(put)), w, DEADLINE).await
    }

    /// Like [`insert`](Client::insert), but an entry may have a context, and then replaces the values that it covers. The
    /// retry of such an entry must have the same context, or it could replace a later write.
    #[doc(hidden)]
    pub async fn write_in_bulk(
        &self,
        entries: &[(Bytes, Mutation)],
        w: Level,
        deadline: Duration,
    ) -> (Vec<Insertion>, OperationId) {
        let until = self.cluster.now() + deadline.min(DEADLINE);
        let nonce = self.cluster.with_rng(|rng| rng.bits());
        let operation = OperationId { started: self.cluster.time().at(self.cluster.now()), nonce };
        let groups = group_by_replica(&self.cluster, entries);
        let requests = groups.iter().map(|(node, places)| {
            let entries = places.iter().map(|place| entries[*place].clone()).collect();
            run(&self.cluster, *node, Insert { entries, operation, w }, until)
        });
        let answers = batch::run(&self.cluster, Vec::from_iter(requests)).await;
        let mut outcomes = vec![Insertion::NotApplied; entries.len()];
        for (place, outcome) in groups.into_iter().flat_map(|(_, places)| places).zip(answers.concat()) {
            outcomes[place] = outcome;
        }
        (outcomes, operation)
    }
}

/// Groups the entries by the node that they are sent to, and returns each node with the indices of its
/// entries. The grouping is greedy: an entry joins the first group whose node is a replica of its key. If
/// there is no such group, it starts a new one on the key's least busy replica, or on the `via` node.
fn group_by_replica(cluster: &Cluster, entries: &[(Bytes, Mutation)]) -> Vec<(NodeId, Vec<usize>)> {
    let (view, via) = (cluster.view(), cluster.via());
    let mut groups: Vec<(NodeId, Vec<usize>)> = Vec::new();
    for (place, (key, _)) in entries.iter().enumerate() {
        let replicas = view.replicas_of(key);
        if let Some((_, places)) = groups.iter_mut().find(|(node, _)| replicas.contains(node)) {
            places.push(place);
            continue;
        }
        let best = || {
            let candidates = cluster.candidates(Some(key), RequestKind::Other, &[], cluster.now());
            cluster.with_rng(|rng| routing::choose(&candidates, Preference::LeastBusy, rng))
        };
        let chosen = || cluster.platform.coordinator(1).filter(|node| replicas.contains(node));
        groups.extend(
            via.or_else(chosen)
                .or_else(best)
                .filter(|node| replicas.contains(node))
                .map(|node| (node, vec![place])),
        );
    }
    groups
}

/// Sends the insert, and never resends it after an attempt that may have taken effect. If the node refuses it
/// as overloaded, backs off and resends, because falling back to individual puts would add even more load.
async fn run(cluster: &Arc<Cluster>, node: NodeId, insert: Insert, until: Moment) -> Vec<Insertion> {
    let (count, mut refusals) = (insert.entries.len(), 0);
    loop {
        let deadline = until.since(cluster.now());
        let options = CommonOptions { deadline, attempts: 1, wait_for_owners: Duration::MAX };
        match operation::run(cluster, Policy::new(Target::Node(node), options, DEADLINE), &insert).await {
            Ok(success) => return success.value,
            Err(failure) if failure.outcome != OperationOutcome::NotApplied => {
                return vec![Insertion::Unknown; count];
            }
            Err(failure) if failure.problem.code == Code::Overloaded && cluster.now() < until => {
                refusals += 1
            }
            Err(failure) => {
                // The caller falls back to single writes, but its next bulk insert should succeed.
                if let Some(node) = failure.time_refused_by {
                    resynchronise(cluster, node).await;
                }
                return vec![Insertion::NotApplied; count];
            }
        }
        cluster.platform.sleep(cluster.with_rng(|rng| retry::backoff(refusals, rng))).await;
    }
}

impl Operation for &Insert {
    type Output = Vec<Insertion>;

    fn request(&self, _attempt: u32) -> Request {
        Request::from(Insert::clone(self))
    }

    fn interpret(&mut self, answer: Answer) -> Interpretation<Vec<Insertion>> {
        match answer {
            Answer::Inserted(inserted) if inserted.outcomes.len() == self.entries.len() => {
                Interpretation::Success(inserted.outcomes)
            }
            Answer::Refused(problem) => Interpretation::refused_write(problem),
            _ => Interpretation::wrong_kind(),
        }
    }
}
