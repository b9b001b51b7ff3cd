//! Updates with an idempotency key. Each needs its own mark in the register, so they are not batched.

use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::{OperationId, number_in};
use starling_core::wire::client::{Mutation, Replace};

use super::atomic_key::AtomicKey;
use crate::atomic::entry::AtomicEntry;
use crate::atomic::updater::Updater;
use crate::error::WriteError;
use crate::write::outcome::final_response;
use crate::write::plan::Plan;
use crate::write::send::{send, send_for};

impl AtomicKey {
    /// Like [`increment`](AtomicKey::increment), but counts at most once however many clients send it with
    /// this operation id. The id needs a random nonce, and a recent start in [node time](crate::Client::node_time).
    ///
    /// A register does not store results, so a repetition returns `None` once the key has changed again. After 60 s,
    /// or 64 other such operations on the key, a repetition changes nothing and fails with [`WriteError::Unknown`]. Another
    /// amount or TTL with the same operation id is refused.
    ///
    /// [`WriteError::NotApplied`] for a value that is not a number, or for an overflow, means that no earlier
    /// attempt has counted either. If the replicas are unavailable, it describes only this attempt.
    pub async fn increment_once(
        &self,
        operation: OperationId,
        amount: i64,
        ttl: Option<Duration>,
    ) -> Result<Option<i64>, WriteError> {
        let value = self
            .update_once(operation.of_request(&(amount, ttl)), |entry| entry.add(amount, ttl).map(drop))
            .await??;
        Ok(value.as_ref().and_then(number_in))
    }

    /// Like [`set_ttl`](AtomicKey::set_ttl), but takes effect at most once, like [`increment_once`](AtomicKey::increment_once).
    #[doc(hidden)]
    pub async fn set_ttl_once(
        &self,
        operation: OperationId,
        ttl: Option<Duration>,
    ) -> Result<bool, WriteError> {
        let change = |entry: &mut AtomicEntry| entry.value().is_some().then(|| entry.set_ttl(ttl)).ok_or(());
        Ok(self.update_once(operation.of_request(&ttl), change).await?.is_ok())
    }

    /// If any attempt was applied, returns its value, unless that has been replaced. Otherwise returns the error of `function`.
    async fn update_once<E>(
        &self,
        operation: OperationId,
        function: impl Fn(&mut AtomicEntry) -> Result<(), E>,
    ) -> Result<Result<Option<Bytes>, E>, WriteError> {
        let cluster = &self.client.cluster;
        let until = cluster.now() + self.deadline;
        let plan = |mutation| {
            let mut plan = Plan::new(cluster, self.key.clone(), mutation);
            plan.must_end_by(until, cluster);
            plan.options.wait_for_owners = self.wait_for_owners;
            plan
        };
        let mut updater = Updater::default();
        loop {
            let Some(snapshot) = updater.snapshot() else {
                let fetched = send_for(cluster, plan(Mutation::Fetch)).await;
                let fetched =
                    fetched.map_err(|failed| WriteError::NotApplied { problem: failed.failure.problem })?;
                updater.on_fetched(&fetched.value);
                continue;
            };
            let time = cluster.time();
            let mut entry = AtomicEntry::of(snapshot, time.at(cluster.now()));
            let result = function(&mut entry);
            let is_allowed = entry.check_siblings();
            let request = match (&result, &is_allowed) {
                (Ok(()), Ok(())) => updater.replace(entry.value().cloned(), entry.expires()).repeatable(),
                // An earlier attempt may have counted before the key got this value.
                _ => Replace::PROBE,
            };
            let repetition = Plan {
                repeats: Some(operation),
                is_keyed: true,
                computed_at: Some(time),
                ..plan(Mutation::Replace(request.clone()))
            };
            let response = match final_response(send(cluster, repetition).await) {
                Err(WriteError::NotApplied { .. }) if !time.agrees_with(cluster.time()) => continue,
                response => response?,
            };
            if updater.on_response(request, &response) {
                let mut values = response.found.into_iter().flat_map(|found| found.values);
                return Ok(Ok(values
                    .find(|value| Some(value.dot) == response.dot)
                    .and_then(|own| own.value)));
            }
            is_allowed?;
            if let Err(error) = result {
                return Ok(Err(error));
            }
        }
    }
}
