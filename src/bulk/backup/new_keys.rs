//! Restores keys that the cluster does not have with [bulk inserts](starling_core::wire::insert). Like a restore
//! of a single key, an insert first checks that the key is absent on a majority of its replicas. A deleted key fails that
//! check, so it is read, and written with the context of that read.

use std::cell::RefCell;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::StreamExt;
use futures_lite::future::block_on;
use starling_client::{Client, Context};
use starling_core::causality::{Item, OperationId};
use starling_core::wire::client::Level;
use starling_core::wire::insert::Insertion;

use super::comparison::Pair;
use crate::inserts::{INSERT_BYTES_MAX, INSERTS_IN_FLIGHT, is_insertable};

const INSERT_KEYS_MAX: usize = 512;

/// Whether a bulk insert wrote the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Inserted {
    Yes,
    No,
    /// A write of the key must repeat this operation, or it may become a sibling of the insert.
    Maybe(OperationId),
    /// Like `Maybe`, for a write of this value with a context. A newer context could replace a later write.
    MaybeReplaced(OperationId, Context, Bytes),
}

/// Inserts the keys that were not listed and have one plain value. Returns an outcome for each pair.
pub(super) fn insert(client: &Client, pairs: &[Pair]) -> Vec<Inserted> {
    let entries = pairs.iter().enumerate().filter_map(|(index, pair)| Some((index, entry_of(pair)?)));
    let (entries, outcomes) = (&RefCell::new(entries), RefCell::new(vec![Inserted::No; pairs.len()]));
    let worker = |_| async {
        loop {
            let (indices, batch) = next_insert(&mut *entries.borrow_mut());
            if batch.is_empty() {
                return;
            }
            for (index, outcome) in indices.into_iter().zip(write(client, &batch).await) {
                outcomes.borrow_mut()[index] = outcome;
            }
        }
    };
    block_on(client.batch((0..INSERTS_IN_FLIGHT).map(worker)));
    outcomes.into_inner()
}

async fn write(client: &Client, batch: &[(Bytes, Bytes)]) -> Vec<Inserted> {
    let (results, operation) = client.insert(batch, Level::Majority).await;
    let mut outcomes = Vec::from_iter(results.into_iter().map(|result| match result {
        Insertion::Committed(_) => Inserted::Yes,
        Insertion::NotApplied => Inserted::No,
        Insertion::Unknown => Inserted::Maybe(operation),
    }));
    let skipped = Vec::from_iter((0..batch.len()).filter(|index| outcomes[*index] == Inserted::No));
    let get = client.get_many(skipped.iter().map(|index| &batch[*index].0)).wait_for_owners(Duration::ZERO);
    let (mut readings, mut entries, mut deleted) = (get.stream(), Vec::new(), Vec::new());
    for index in skipped {
        // The restore of a single key will wait for the cluster, or report the error.
        let Some(Ok(reading)) = readings.next().await else { break };
        if let Some(entry) = reading.bulk_entry(Some(batch[index].1.clone())).filter(|_| reading.is_absent())
        {
            entries.push(entry);
            deleted.push((index, reading.context().clone()));
        }
    }
    let (results, operation) = client.write_in_bulk(&entries, Level::Majority, Duration::MAX).await;
    for ((index, context), result) in deleted.into_iter().zip(results) {
        outcomes[index] = match result {
            Insertion::Committed(_) => Inserted::Yes,
            Insertion::NotApplied => Inserted::No,
            Insertion::Unknown => Inserted::MaybeReplaced(operation, context, batch[index].1.clone()),
        };
    }
    outcomes
}

fn entry_of(pair: &Pair) -> Option<(Bytes, Bytes)> {
    let [Item { field: None, value, expires: None }] = &pair.saved.as_ref()?.values[..] else { return None };
    (!pair.is_listed && is_insertable(&pair.key, value)).then(|| (pair.key.clone(), value.clone()))
}

/// Takes the entries of one request, and their indices.
fn next_insert(entries: impl Iterator<Item = (usize, (Bytes, Bytes))>) -> (Vec<usize>, Vec<(Bytes, Bytes)>) {
    let (mut indices, mut batch, mut bytes) = (Vec::new(), Vec::new(), 0);
    for (index, (key, value)) in entries.take(INSERT_KEYS_MAX) {
        bytes += key.len() + value.len();
        indices.push(index);
        batch.push((key, value));
        if bytes >= INSERT_BYTES_MAX {
            break;
        }
    }
    (indices, batch)
}
