//! The final phase of a soak, which reads every key from all of its replicas.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use async_std::task::{sleep, spawn};
use starling_check::history::FinalReads;
use starling_client::{Client, Level};

use super::history_recorder::{HistoryRecorder, ReadRequest};

/// The number of keys read concurrently.
const READERS: usize = 16;

/// The deadline of each read, which a healed cluster has to meet.
pub const FINAL_READ_DEADLINE: Duration = Duration::from_secs(60);

/// How long the replicas may take to converge after the reads.
const CONVERGENCE_MAX: Duration = Duration::from_secs(30);

/// The client number of these reads in the history.
const READER: u32 = 0;

/// Reads every key twice from all of its replicas, and then fetches each replica's record. Read repair after
/// the first read makes the replicas converge, so the second read and the records show the final state.
///
/// A read that takes longer than `deadline` is reported by the liveness checker.
pub async fn read_all(recorder: &Arc<HistoryRecorder>, store: &Client, deadline: Duration) {
    let keys = Arc::new(recorder.keys());
    let next = Arc::new(AtomicUsize::new(0));
    let reader = |_| {
        let (recorder, store) = (Arc::clone(recorder), store.clone());
        let (keys, next) = (Arc::clone(&keys), Arc::clone(&next));
        spawn(async move {
            while let Some(key) = keys.get(next.fetch_add(1, Ordering::Relaxed)) {
                read_one(&recorder, &store, key, deadline).await;
            }
        })
    };
    let readers: Vec<_> = (0..READERS).map(reader).collect();
    for reader in readers {
        reader.await;
    }
}

async fn read_one(recorder: &HistoryRecorder, store: &Client, key: &str, deadline: Duration) {
    let request = ReadRequest { key, r: Level::All, atomic: false, deadline, must_succeed: true };
    if recorder.read(READER, store, request).await.1.is_none() {
        return;
    }
    let (read, Some(_)) = recorder.read(READER, store, request).await else { return };
    // Read repair runs after the reply is sent, so the replicas converge slightly later.
    let deadline = Instant::now() + CONVERGENCE_MAX;
    let replicas = loop {
        let held: Vec<_> = match store.explain(key).await {
            Ok(held) => held.replicas.into_iter().map(|r| (r.node, r.record.ok())).collect(),
            Err(_) => Vec::new(),
        };
        let is_equal = held.iter().all(|(_, record)| record.is_some() && *record == held[0].1);
        if is_equal && !held.is_empty() || Instant::now() > deadline {
            break held;
        }
        sleep(Duration::from_millis(20)).await;
    };
    recorder.record_final_reads(key, FinalReads { read, replicas });
}
