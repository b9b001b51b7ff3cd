//! Restores keys that the cluster does not have with [bulk inserts](starling_core::wire::insert). Like a restore
//! of a single key, an insert first checks that the key is absent on a majority of its replicas.

use std::cell::RefCell;

use bytes::Bytes;
use futures_lite::future::block_on;
use starling_client::Client;
use starling_core::causality::{Item, OperationId};
use starling_core::wire::client::Level;
use starling_core::wire::insert::Insertion;

use super::comparison::Pair;
use crate::inserts::{INSERT_BYTES_MAX, INSERTS_IN_FLIGHT, is_insertable};

const INSERT_KEYS_MAX: usize = 512;

/// Whether a bulk insert wrote the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Inserted {
    Yes,
    No,
    /// A write of the key must repeat this operation, or it may become a sibling of the insert.
    Maybe(OperationId),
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
            let (results, operation) = client.insert(&batch, Level::Majority).await;
            for (index, result) in indices.into_iter().zip(results) {
                outcomes.borrow_mut()[index] = match result {
                    Insertion::Committed(_) => Inserted::Yes,
                    Insertion::NotApplied => Inserted::No,
                    Insertion::Unknown => Inserted::Maybe(operation),
                };
            }
        }
    };
    block_on(client.batch((0..INSERTS_IN_FLIGHT).map(worker)));
    outcomes.into_inner()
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
