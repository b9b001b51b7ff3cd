//! Clients that run atomic updates on the registers of the [CAS clients](super::swaps), which also do the
//! final reads. Each client has two tasks, so that its queue forms batches.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future;
use starling_check::history::{RegisterAction, RegisterResult};
use starling_client::platform::Platform;
use starling_client::{AtomicEntry, WriteError};

use super::SimClient;
use super::swaps::{OPERATIONS, begin, draw_ttl, end, rests, unique_value};
use crate::platform::lock;

/// Each client's patience and deadline. The second client's retries race with attempts that have met no fault.
pub(super) const TIMEOUTS: [(Duration, Duration); 2] = [
    (Duration::from_millis(900), Duration::from_secs(4)),
    (Duration::from_millis(5), Duration::from_millis(150)),
];

pub(super) async fn run(mut sim: SimClient, uses_expiry: bool, mostly_reads: bool) {
    future::zip(run_task(sim.fork(), uses_expiry, mostly_reads), run_task(sim, uses_expiry, mostly_reads))
        .await;
}

async fn run_task(mut sim: SimClient, uses_expiry: bool, mostly_reads: bool) {
    loop {
        // A short pause meets the other task's batch, or a reservation.
        let pause_max = Duration::from_millis(if sim.rng.chance(500) { 5 } else { 1_000 });
        if !sim.pause(pause_max).await {
            return;
        }
        let Some(register) = open_register(&sim) else { continue };
        let value = sim.rng.chance(800).then(|| unique_value(&mut sim.rng));
        let ttl = draw_ttl(&mut sim.rng).filter(|_| value.is_some() && uses_expiry);
        match (sim.rng.index(10), value) {
            (0, _) => get(&sim, register).await,
            (3.., _) if mostly_reads => inspect(&sim, register).await,
            // The TTL of an overwrite counts from the start of its batch, which the caller cannot see.
            (1 | 2, Some(value)) => set(&sim, register, value).await,
            (_, value) => update(&sim, register, value, ttl).await,
        }
    }
}

/// The newest register, unless it is full or is being left idle.
fn open_register(sim: &SimClient) -> Option<usize> {
    let history = sim.history();
    let newest = history.registers.len().checked_sub(1)?;
    (!rests(&history, sim.now()) && history.registers[newest].operations.len() < OPERATIONS).then_some(newest)
}

async fn get(sim: &SimClient, register: usize) {
    let (key, place) = begin(sim, register, RegisterAction::Read);
    if let Ok(entry) = sim.client.atomic(key).get().await {
        end(sim, place, shown(&entry));
    }
}

/// Reads with an update that changes nothing. Unlike a get, that always goes through the client's queue.
async fn inspect(sim: &SimClient, register: usize) {
    let (key, place) = begin(sim, register, RegisterAction::Read);
    if let Ok(result) = sim.client.atomic(key).update(|entry| shown(entry)).await {
        end(sim, place, result);
    }
}

fn shown(entry: &AtomicEntry) -> RegisterResult {
    RegisterResult::Shown(Vec::from_iter(entry.value().map(|value| (value.clone(), 0))))
}

async fn set(sim: &SimClient, register: usize, value: Bytes) {
    let action = RegisterAction::Write { expects: None, value: Some(value.clone()), expires: None };
    let (key, place) = begin(sim, register, action);
    end(sim, place, result_of(sim.client.atomic(key).set(value, None).await));
}

/// Records an update as a CAS on the value that the last run of its function saw.
async fn update(sim: &SimClient, register: usize, value: Option<Bytes>, ttl: Option<Duration>) {
    let (key, place) =
        begin(sim, register, RegisterAction::Write { expects: None, value: value.clone(), expires: None });
    let last_run = Arc::new(Mutex::new(None));
    let (record, platform) = (Arc::clone(&last_run), Arc::clone(&sim.platform));
    let function = move |entry: &mut AtomicEntry| {
        let (expects, expires) = (Some(entry.value().cloned()), ttl.map(|ttl| platform.now() + ttl));
        *lock(&record) = Some(RegisterAction::Write { expects, value: value.clone(), expires });
        match &value {
            Some(value) => entry.set(value.clone()),
            None => entry.delete(),
        }
        entry.set_ttl(ttl);
    };
    let result = sim.client.atomic(key).update(function).await;
    if let Some(action) = lock(&last_run).take() {
        sim.history().registers[place.0].operations[place.1].action = action;
    }
    end(sim, place, result_of(result));
}

fn result_of(result: Result<(), WriteError>) -> RegisterResult {
    match result {
        Ok(()) => RegisterResult::Done(0),
        Err(WriteError::NotApplied { .. }) => RegisterResult::NotApplied,
        Err(WriteError::Unknown(_)) => RegisterResult::Unknown,
    }
}
