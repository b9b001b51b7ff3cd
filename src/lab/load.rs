//! The lab's built-in load generator. It runs updates at a fixed rate, and checks that no acknowledged write
//! is lost.
//!
//! An update reads a key from a majority and replaces its value with a higher number. Each key has at most
//! one update in flight, so a read must return at least the last acknowledged number.

mod checker;

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use serde::Serialize;
use starling_client::Client;
use starling_scenario::snapshot::Traffic;

use checker::WriteChecker;
pub use checker::WriteCounts;

/// How often pending updates are started.
const TICK: Duration = Duration::from_millis(20);

/// The deadline of a read or a write.
const DEADLINE: Duration = Duration::from_secs(2);

/// While this many updates are in flight, new ones are dropped.
const IN_FLIGHT_MAX: usize = 128;

/// When more than this many writes have not been read back yet, each update is accompanied by an extra read
/// that checks one of them. With many keys, the updates alone could take a long time to read a key again.
const UNCHECKED_MAX: usize = 250;

/// How many seconds of traffic statistics are kept.
const SECONDS_KEPT: usize = 90;

/// The parameters of the load.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct LoadOptions {
    /// Operations per second. An update counts as two.
    pub rate: u32,
    /// The number of keys, at least one. They are named `load/0`, `load/1` and so on.
    pub keys: u32,
}

/// Statistics of the load since the lab started.
#[derive(Clone, Debug, Serialize)]
pub struct LoadReport {
    /// `None` while the load is off.
    pub options: Option<LoadOptions>,
    /// The counts of acknowledged, checked and lost writes.
    pub writes: WriteCounts,
    /// The reads and writes that failed or timed out.
    pub failed: u64,
    /// Recent per-second statistics, oldest first.
    pub traffic: VecDeque<Traffic>,
}

/// A handle to the load generator, which is initially off.
#[derive(Clone, Debug, Default)]
pub struct Load(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    options: Option<LoadOptions>,
    /// Set while the task is running. After [`Load::stop`], the task continues until every write has been
    /// checked.
    client: Option<Client>,
    checker: WriteChecker,
    failed: u64,
    this_second: Vec<Option<Duration>>,
    traffic: VecDeque<Traffic>,
}

impl Load {
    /// Starts the load, or changes its options.
    pub fn start(&self, client: Client, options: LoadOptions) {
        let mut state = self.state();
        state.options = Some(options);
        if state.client.replace(client).is_none() {
            async_std::task::spawn(self.clone().run());
        }
    }

    /// Stops writing. Writes that have not been checked yet are still read back.
    pub fn stop(&self) {
        self.state().options = None;
    }

    /// Returns the statistics so far.
    #[must_use]
    pub fn report(&self) -> LoadReport {
        let state = self.state();
        LoadReport {
            options: state.options,
            writes: state.checker.counts(),
            failed: state.failed,
            traffic: state.traffic.clone(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    async fn run(self) {
        let (mut last_tick, mut second_ends) = (Instant::now(), Instant::now() + Duration::from_secs(1));
        let (mut due, mut rate) = (0.0_f64, 100);
        loop {
            async_std::task::sleep(TICK).await;
            let (now, mut state) = (Instant::now(), self.state());
            while now >= second_ends {
                second_ends += Duration::from_secs(1);
                state.end_second();
            }
            let options = state.options;
            if options.is_none() && state.checker.is_settled() {
                state.client = None;
                state.end_second();
                // Add an empty second, so that the charts end at zero.
                state.end_second();
            }
            let Some(client) = state.client.clone() else { return };
            rate = options.map_or(rate, |options| options.rate);
            due += (now - last_tick).as_secs_f64() * f64::from(rate);
            while due > 0.0 && state.checker.in_flight() < IN_FLIGHT_MAX {
                let is_check_due = options.is_none() || state.checker.unchecked() > UNCHECKED_MAX;
                let checked = is_check_due.then(|| state.checker.begin_unchecked()).flatten();
                let updated = options.and_then(|options| state.checker.begin_next(options.keys));
                if let Some(key) = checked {
                    due -= 1.0;
                    async_std::task::spawn(self.clone().visit(client.clone(), key, false));
                }
                if let Some(key) = updated {
                    due -= 2.0;
                    async_std::task::spawn(self.clone().visit(client.clone(), key, true));
                } else if checked.is_none() {
                    break;
                }
            }
            (due, last_tick) = (due.min(0.0), now);
        }
    }

    /// Reads and checks a key, and then writes it if `is_update`.
    async fn visit(self, client: Client, key: u32, is_update: bool) {
        if let Some(reading) = self.timed(client.get(format!("load/{key}")).deadline(DEADLINE)).await {
            let numbers =
                reading.values().iter().filter_map(|value| str::from_utf8(value).ok()?.parse().ok());
            let next = self.state().checker.on_read(key, numbers.max().unwrap_or(0));
            if is_update
                && self
                    .timed(client.put_with(reading.context(), next.to_string()).deadline(DEADLINE))
                    .await
                    .is_some()
            {
                self.state().checker.on_acknowledged(key, next);
            }
        }
        self.state().checker.end(key);
    }

    /// Counts an operation, and records its latency only if it succeeds.
    async fn timed<T, E>(&self, operation: impl IntoFuture<Output = Result<T, E>>) -> Option<T> {
        let began = Instant::now();
        let result = operation.await.ok();
        let mut state = self.state();
        state.failed += u64::from(result.is_none());
        state.this_second.push(result.is_some().then(|| began.elapsed()));
        result
    }
}

impl State {
    fn end_second(&mut self) {
        if self.traffic.len() == SECONDS_KEPT {
            self.traffic.pop_front();
        }
        self.traffic.push_back(Traffic::of(&self.this_second));
        self.this_second.clear();
    }
}
