//! The locks of one attempt of a transaction, and the requests that take, commit and release them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::{Basis, Dot, LockId, OperationId, Settlement, Staged, Step};
use starling_core::id::NodeId;
use starling_core::wire::client::{Code, Mutation, Problem};
use starling_core::wire::transaction::Stepped;

use crate::batch;
use crate::cluster::Cluster;
use crate::cluster::node_time::NodeTime;
use crate::error::WriteError;
use crate::lock::lock;
use crate::operation::Success;
use crate::options::CommonOptions;
use crate::results::reading::Reading;
use crate::write::plan::Plan;
use crate::write::send::send_for;

pub(super) struct Locks<'a> {
    cluster: &'a Arc<Cluster>,
    owner: OperationId,
    patience: Duration,
    /// The estimate of node time with which the attempt computes its writes.
    pub(super) time: NodeTime,
    held: Mutex<Held>,
    stage: Stage,
    /// How long the commit has taken.
    pub(super) ballot_time: Option<Duration>,
}

#[derive(Default)]
struct Held {
    /// The key that was locked first.
    primary: Option<LockId>,
    /// Each lock with the node that has granted it, where the writes that wait for it are most likely to be.
    locks: BTreeMap<Bytes, (Dot, NodeId)>,
}

/// The client's knowledge of the decision.
enum Stage {
    /// No commit has been sent, so there will never be one.
    Locking,
    /// The primary may have a decision with these secondaries.
    InDoubt(Vec<LockId>),
    Decided(Vec<LockId>),
    /// The primary has neither the lock nor a decision.
    Unlocked,
}

/// The result of a request for a lock.
pub(super) enum Locked {
    /// With the key's state, if the request has asked for that.
    Yes(Option<Box<Reading>>),
    /// The key is locked, or has changed.
    No,
}

/// The result of a commit.
pub(super) enum Committed {
    Yes,
    /// Another transaction with the same idempotency key has committed. So has this one, if a node has settled it already.
    Earlier,
    /// A node has lost patience, and aborted the transaction.
    No,
}

impl<'a> Locks<'a> {
    pub(super) fn new(cluster: &'a Arc<Cluster>, patience: Duration) -> Locks<'a> {
        let time = cluster.time();
        let owner = cluster.next_transaction_operation(time.at(cluster.now()));
        Locks {
            cluster,
            owner,
            patience,
            time,
            held: Mutex::default(),
            stage: Stage::Locking,
            ballot_time: None,
        }
    }

    pub(super) fn primary(&self) -> Option<Bytes> {
        lock(&self.held).primary.as_ref().map(|primary| primary.key.clone())
    }

    pub(super) fn has(&self, key: &Bytes) -> bool {
        lock(&self.held).locks.contains_key(key)
    }

    /// Locks a key. The first one becomes the primary, so its response must arrive before any other lock is requested.
    pub(super) async fn take(
        &self,
        key: &Bytes,
        (basis, staged): (Basis, Option<Staged>),
        waits: bool,
        options: CommonOptions,
    ) -> Result<Locked, WriteError> {
        let (Locks { owner, patience, .. }, primary) = (self, lock(&self.held).primary.clone());
        starling_core::planted!(AllLocksWait => let waits = true);
        let step = Step::Lock { owner: *owner, patience: *patience, primary, staged, basis, waits };
        let plan = Plan { computed_at: Some(self.time), ..self.plan(key, step, options) };
        // A lock changes no value, even if its outcome is unknown.
        let not_applied = |error: WriteError| WriteError::NotApplied { problem: error.problem().clone() };
        match self.send(plan).await.map_err(not_applied)? {
            Success { value: Stepped::Locked { dot, found }, node, .. } => {
                let mut held = lock(&self.held);
                held.primary.get_or_insert_with(|| LockId { key: key.clone(), dot });
                held.locks.insert(key.clone(), (dot, node));
                Ok(Locked::Yes(found.map(|found| Box::new(Reading::new(key.clone(), *found, node)))))
            }
            _ => Ok(Locked::No),
        }
    }

    /// Commits `writes`, whose keys must all be locked. Those of the secondaries must be staged.
    pub(super) async fn commit(
        &mut self,
        mut writes: BTreeMap<Bytes, Staged>,
        keyed_operation: Option<OperationId>,
        options: CommonOptions,
    ) -> Result<Committed, WriteError> {
        let Some(LockId { key, dot }) = lock(&self.held).primary.clone() else { return Ok(Committed::Yes) };
        let write = writes.remove(&key);
        let secondaries =
            Vec::from_iter(self.all().into_iter().filter(|held| writes.contains_key(&held.key)));
        let step = Step::Commit { dot, write, secondaries: secondaries.clone() };
        let (repeats, is_keyed) = (keyed_operation, keyed_operation.is_some());
        let plan = Plan { repeats, is_keyed, computed_at: Some(self.time), ..self.plan(&key, step, options) };
        self.stage = Stage::InDoubt(secondaries.clone());
        let Success { value, latency, .. } = self.send(plan).await?;
        self.ballot_time = Some(latency);
        let committed;
        (self.stage, committed) = match value {
            Stepped::Committed { has_decision: true } => (Stage::Decided(secondaries), Committed::Yes),
            Stepped::Committed { .. } if is_keyed => (Stage::InDoubt(secondaries), Committed::Earlier),
            Stepped::Committed { .. } => (Stage::Unlocked, Committed::Yes),
            Stepped::Refused => (Stage::Unlocked, Committed::No),
            Stepped::Locked { .. } | Stepped::Released { .. } => {
                let problem =
                    Problem::new(Code::Connection, "the node's response has the wrong type for the request");
                return Err(WriteError::unknown(problem));
            }
        };
        starling_core::planted!(RepetitionsApplied => if let Stage::InDoubt(own) = &self.stage { self.stage = Stage::Decided(own.clone()) });
        Ok(committed)
    }

    /// Applies or discards the staged writes, and removes the locks. After a failure, the nodes do the rest.
    pub(super) async fn settle(self) {
        let Some(primary) = lock(&self.held).primary.clone() else { return };
        let mut settlement = Settlement::new(primary.clone());
        self.all().into_iter().filter(|held| *held != primary).for_each(|held| settlement.add(held));
        let mut listed = &[][..];
        match &self.stage {
            Stage::Locking => {
                settlement.conclude(None);
                settlement.add(primary);
            }
            Stage::InDoubt(secondaries) => listed = secondaries,
            Stage::Decided(secondaries) => settlement.conclude(Some(secondaries)),
            Stage::Unlocked => settlement.conclude(None),
        }
        starling_core::planted!(UnknownCommitsDiscarded if matches!(self.stage, Stage::InDoubt(_)) => settlement.conclude(None));
        let options = CommonOptions {
            wait_for_owners: Duration::ZERO,
            ..CommonOptions::new(&self.cluster.options.deadlines)
        };
        loop {
            let releases = Vec::from_iter(std::iter::from_fn(|| settlement.next_release()));
            if releases.is_empty() {
                return;
            }
            let release = |(LockId { key, dot }, apply)| {
                self.send(self.plan(&key, Step::Release { dot, apply }, options))
            };
            for result in batch::run(self.cluster, releases.into_iter().map(release)).await {
                match result.map(|success| success.value) {
                    Ok(Stepped::Released { decision }) => settlement.on_released(decision.map(|_| listed)),
                    _ => settlement.on_failed(),
                }
            }
        }
    }

    fn all(&self) -> Vec<LockId> {
        lock(&self.held).locks.iter().map(|(key, (dot, _))| LockId { key: key.clone(), dot: *dot }).collect()
    }

    fn plan(&self, key: &Bytes, step: Step, options: CommonOptions) -> Plan {
        let granted_by = lock(&self.held).locks.get(key).map(|(_, node)| *node);
        let first_node = granted_by.filter(|node| self.cluster.may_reach(*node));
        Plan { options, first_node, ..Plan::new(self.cluster, key.clone(), Mutation::Step(Box::new(step))) }
    }

    async fn send(&self, plan: Plan) -> Result<Success<Stepped>, WriteError> {
        send_for(self.cluster, plan).await.map_err(|failed| failed.into_error())
    }
}
