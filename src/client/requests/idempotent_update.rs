//! Updates with an idempotency key. Each needs its own mark in the register, so they are not batched.

use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::{OperationId, number_in};
use starling_core::wire::client::{Mutation, Replace};

use super::atomic_key::{AtomicKey, add};
use crate::atomic::entry::AtomicEntry;
use crate::atomic::updater::Updater;
use crate::error::WriteError;

impl AtomicKey {
    /// Like [`increment`](AtomicKey::increment), but counts at most once however many clients send it with
    /// this operation id. The id needs a random nonce, and a recent start in [node time](crate::Client::node_time).
    ///
    /// A register does not store results, so a repetition returns the key's *current* value, or `None` if it
    /// no longer has a number. After 60 s, or 64 other such operations on the key, a repetition changes
    /// nothing and fails with [`WriteError::Unknown`].
    ///
    /// [`WriteError::NotApplied`] for a value that is not a number, or for an overflow, means that no earlier
    /// attempt has counted either. If the replicas are unavailable, it describes only this attempt.
    pub async fn increment_once(
        &self,
        operation: OperationId,
        amount: i64,
        ttl: Option<Duration>,
    ) -> Result<Option<i64>, WriteError> {
        let value = self.update_once(operation, |entry| add(entry, amount, ttl).map(drop)).await??;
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
        Ok(self.update_once(operation, change).await?.is_ok())
    }

    /// Returns the key's current value if any attempt was applied, and otherwise the error of `function`.
    async fn update_once<E>(
        &self,
        operation: OperationId,
        function: impl Fn(&mut AtomicEntry) -> Result<(), E>,
    ) -> Result<Result<Option<Bytes>, E>, WriteError> {
        let deadline = self.client.cluster.now() + self.deadline;
        let put = |request| {
            let put = self.client.write(self.key.clone(), Mutation::Replace(request));
            put.deadline(deadline.since(self.client.cluster.now())).wait_for_owners(self.wait_for_owners)
        };
        let mut updater = Updater::default();
        loop {
            let Some(snapshot) = updater.snapshot() else {
                let fetched = put(Replace::FETCH).final_response().await;
                let fetched =
                    fetched.map_err(|error| WriteError::NotApplied { problem: error.problem().clone() })?;
                updater.on_response(Replace::FETCH, &fetched);
                continue;
            };
            let (cluster, time) = (&self.client.cluster, self.client.cluster.time());
            let mut entry = AtomicEntry::of(snapshot, time.at(cluster.now()));
            let result = function(&mut entry);
            let request = match result {
                Ok(()) => updater.replace(entry.value().cloned(), entry.expires()).repeatable(),
                // An earlier attempt may have counted before the key got this value.
                Err(_) => Replace::PROBE,
            };
            let response =
                match put(request.clone()).repeating(operation).computed_at(time).final_response().await {
                    Err(WriteError::NotApplied { .. }) if !time.agrees_with(cluster.time()) => continue,
                    response => response?,
                };
            if updater.on_response(request, &response) {
                return Ok(Ok(updater.snapshot().and_then(|snapshot| snapshot.value.clone())));
            }
            if let Err(error) = result {
                return Ok(Err(error));
            }
        }
    }
}
