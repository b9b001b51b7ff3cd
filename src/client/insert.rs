//! [Bulk inserts](crate::protocol::wire::insert), with which `starling import` writes new keys.

use std::sync::Arc;
use std::time::Duration;

use async_io::Timer;
use bytes::Bytes;

use super::cluster::Cluster;
use super::operation::{self, Interpretation, Operation, Target};
use super::options::CommonOptions;
use super::outcome::{AttemptOutcome, OperationOutcome};
use super::routing::{self, Preference};
use super::{Client, batch, clock, retry};
use crate::protocol::causality::OperationId;
use crate::protocol::id::NodeId;
use crate::protocol::wire::client::{Answer, Code, Level, Request};
use crate::protocol::wire::insert::{Insert, Insertion};

/// Shorter than that of other requests: what is late is only written in another way.
const DEADLINE: Duration = Duration::from_secs(2);

impl Client {
    /// Writes those of these distinct keys that have no record yet, with one request to each of a few owners. Returns the
    /// outcomes in the order of the entries, which have to fit into one request, and the operation for a put that
    /// [repeats](super::Put::repeating) one.
    pub(crate) async fn insert(&self, entries: &[(Bytes, Bytes)], w: Level) -> (Vec<Insertion>, OperationId) {
        let nonce = self.cluster.with_rng(|rng| rng.bits());
        let operation = OperationId { started: self.cluster.view().time_at(clock::now()), nonce };
        let groups = group_by_owner(&self.cluster, entries);
        let requests = groups.iter().map(|(node, places)| {
            let entries = places.iter().map(|place| entries[*place].clone()).collect();
            run(&self.cluster, *node, Insert { entries, operation, w })
        });
        let answers = batch::run(Vec::from_iter(requests)).await;
        let mut outcomes = vec![Insertion::NotApplied; entries.len()];
        for (place, outcome) in groups.into_iter().flat_map(|(_, places)| places).zip(answers.concat()) {
            outcomes[place] = outcome;
        }
        (outcomes, operation)
    }
}

/// Few nodes, each with the places of entries that it owns: the best owner of the first key gets all that it owns, and so on.
fn group_by_owner(cluster: &Cluster, entries: &[(Bytes, Bytes)]) -> Vec<(NodeId, Vec<usize>)> {
    let (view, via) = (cluster.view(), cluster.via());
    let mut groups: Vec<(NodeId, Vec<usize>)> = Vec::new();
    for (place, (key, _)) in entries.iter().enumerate() {
        let owners = view.owners(key);
        if let Some((_, places)) = groups.iter_mut().find(|(node, _)| owners.contains(node)) {
            places.push(place);
            continue;
        }
        let best = || {
            let candidates = cluster.candidates(Some(key), &[], clock::now());
            cluster.with_rng(|rng| routing::choose(&candidates, Preference::LeastBusy { running: 0 }, rng))
        };
        groups.extend(via.or_else(best).filter(|node| owners.contains(node)).map(|node| (node, vec![place])));
    }
    groups
}

/// Makes one attempt that may have an effect. It waits for an overloaded node, to which single puts would be more work.
async fn run(cluster: &Arc<Cluster>, node: NodeId, insert: Insert) -> Vec<Insertion> {
    let (count, until, mut refusals) = (insert.entries.len(), clock::now() + DEADLINE, 0);
    let options = CommonOptions { deadline: DEADLINE, attempts: 1, wait_for_owners: Duration::MAX };
    loop {
        match operation::run(cluster, Target::Node(node), options, None, &insert).await {
            Ok(success) => return success.value,
            Err(failure) if failure.outcome != OperationOutcome::NotApplied => {
                return vec![Insertion::Unknown; count];
            }
            Err(failure) if failure.problem.code == Code::Overloaded && clock::now() < until => refusals += 1,
            Err(_) => return vec![Insertion::NotApplied; count],
        }
        Timer::after(cluster.with_rng(|rng| retry::backoff(refusals, rng))).await;
    }
}

impl Operation for &Insert {
    type Output = Vec<Insertion>;

    fn request(&self, _attempt: u32) -> Request {
        Request::Insert(Insert::clone(self))
    }

    fn interpret(&mut self, answer: Answer) -> Interpretation<Vec<Insertion>> {
        match answer {
            Answer::Inserted(inserted) if inserted.outcomes.len() == self.entries.len() => {
                Interpretation::Success(inserted.outcomes)
            }
            Answer::Refused(problem) => Interpretation::Failure(AttemptOutcome::NotApplied, problem),
            _ => Interpretation::wrong_kind(),
        }
    }

    fn patience(&self, _attempt: u32) -> Duration {
        DEADLINE
    }
}
