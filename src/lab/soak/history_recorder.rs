//! Records client operations and cluster events against a single monotonic clock.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use starling_check::history::{
    Action, Basis, Ending, FinalReads, History, LostDisk, Operation, RegisterAction, RegisterResult, Seen,
    WriteId,
};
use starling_client::{Client, Level, Put, Reading, Receipt, WriteError};
use starling_core::time::Moment;

/// Records the operations of all clients.
///
/// An operation's start time is taken before the client library is called, and its end time after the call
/// returns. The operation therefore took place between these two times, regardless of the nodes' clocks.
/// Retries within the library are recorded as one operation with one outcome.
#[derive(Debug)]
pub struct HistoryRecorder {
    started: Instant,
    replicas: usize,
    state: Mutex<RecorderState>,
    counts: Mutex<Counts>,
    next_write: AtomicU64,
}

#[derive(Debug, Default)]
struct RecorderState {
    operations: Vec<Operation>,
    final_reads: Vec<(Bytes, FinalReads)>,
    events: Vec<ClusterEvent>,
    lost_disks: Vec<LostDisk>,
    now: String,
}

/// A cluster event, such as a fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterEvent {
    /// When the lab finished applying it.
    pub at: Moment,
    /// Its description.
    pub what: String,
}

/// Operations by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize)]
pub struct Counts {
    /// Writes that were committed.
    pub committed: u64,
    /// Writes of unknown outcome.
    pub unknown: u64,
    /// Writes that were not applied.
    pub not_applied: u64,
    /// Reads that succeeded.
    pub answered: u64,
    /// Reads that failed.
    pub unavailable: u64,
}

impl Counts {
    /// The total number of operations.
    #[must_use]
    pub fn operations(&self) -> u64 {
        self.committed + self.unknown + self.not_applied + self.answered + self.unavailable
    }

    /// Counts the commands of the Redis workload, if it ran.
    #[must_use]
    pub fn of_redis(history: &History) -> Option<Counts> {
        let mut counts = Counts::default();
        for operation in history.registers.iter().flat_map(|register| &register.operations) {
            *match operation.result {
                RegisterResult::Shown(_) => &mut counts.answered,
                _ if operation.action == RegisterAction::Read => &mut counts.unavailable,
                RegisterResult::Done(_) => &mut counts.committed,
                RegisterResult::Unknown => &mut counts.unknown,
                RegisterResult::NotApplied => &mut counts.not_applied,
            } += 1;
        }
        (!history.registers.is_empty()).then_some(counts)
    }

    /// Counts the operations of a history.
    #[must_use]
    pub fn of(operations: &[Operation]) -> Counts {
        let mut counts = Counts::default();
        operations.iter().for_each(|operation| counts.add(&operation.ending));
        counts
    }

    fn add(&mut self, ending: &Ending) {
        *match ending {
            Ending::Committed(_) => &mut self.committed,
            Ending::Unknown => &mut self.unknown,
            Ending::NotApplied => &mut self.not_applied,
            Ending::Answered(_) => &mut self.answered,
            Ending::Unavailable => &mut self.unavailable,
            Ending::Open | Ending::Equal => return,
        } += 1;
    }
}

/// The parameters of a read.
#[derive(Clone, Copy, Debug)]
pub struct ReadRequest<'a> {
    pub key: &'a str,
    /// How many replicas must reply.
    pub r: Level,
    /// Whether the values must be on a majority before they are returned.
    pub atomic: bool,
    pub deadline: Duration,
    /// Whether failing to complete within the deadline is a liveness violation.
    pub must_succeed: bool,
}

/// The parameters of a write.
#[derive(Clone, Debug)]
pub struct WriteRequest<'a> {
    pub key: &'a str,
    /// The size of the value; `None` for a delete.
    pub value_size: Option<usize>,
    /// The writes that it may supersede.
    pub basis: Basis,
    /// How many replicas must acknowledge it.
    pub w: Level,
    pub deadline: Duration,
}

impl HistoryRecorder {
    /// Starts recording for a cluster with `replicas` replicas per key.
    #[must_use]
    pub fn begin(replicas: usize) -> Arc<HistoryRecorder> {
        Arc::new(HistoryRecorder {
            started: Instant::now(),
            replicas,
            state: Mutex::default(),
            counts: Mutex::default(),
            next_write: AtomicU64::new(1),
        })
    }

    /// Operations by outcome, so far.
    #[must_use]
    pub fn counts(&self) -> Counts {
        *self.counts.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The time since the start, in microseconds.
    #[must_use]
    pub fn now(&self) -> Moment {
        Moment(u64::try_from(self.started.elapsed().as_micros()).unwrap_or(u64::MAX))
    }

    /// Records a cluster event.
    pub fn event(&self, what: impl Into<String>) {
        let event = ClusterEvent { at: self.now(), what: what.into() };
        self.state().events.push(event);
    }

    /// Records that the machine with this number has lost its disk, at some time since `from`.
    pub fn record_lost_disk(&self, machine: Option<usize>, from: Moment) {
        let lost = machine.map(|machine| LostDisk { from, ..LostDisk::at(self.now(), machine) });
        self.state().lost_disks.extend(lost);
    }

    /// Sets the status text that the progress bar shows.
    pub fn set_status(&self, what: &str) {
        what.clone_into(&mut self.state().now);
    }

    /// The status text for the progress bar.
    #[must_use]
    pub fn status(&self) -> String {
        self.state().now.clone()
    }

    /// Reads through the client library. Also returns the operation's index, for
    /// [`record_final_reads`](HistoryRecorder::record_final_reads).
    pub async fn read(
        &self,
        client: u32,
        store: &Client,
        request: ReadRequest<'_>,
    ) -> (usize, Option<Reading>) {
        let ReadRequest { key, r, atomic, deadline, must_succeed } = request;
        let invoked = self.now();
        let get = store.get(key).r(r).deadline(deadline);
        let result = if atomic { get.atomic().await } else { get.await };
        let ending = match &result {
            Ok(reading) => Ending::Answered(Seen::of(reading.siblings(), reading.is_deleted())),
            Err(_) => Ending::Unavailable,
        };
        // Allow an extra second, because the client needs a moment to report a timeout.
        let must_succeed_by = must_succeed.then(|| invoked + deadline + Duration::from_secs(1));
        (
            self.record(client, key, Action::Read { r, atomic }, (invoked, must_succeed_by), ending, 1),
            result.ok(),
        )
    }

    /// Writes through the client library. `put` builds the request from the value, which is `None` for a
    /// delete.
    pub async fn write(
        &self,
        client: u32,
        request: WriteRequest<'_>,
        put: impl FnOnce(Option<Bytes>) -> Put,
    ) -> (WriteId, Option<Receipt>) {
        let WriteRequest { key, value_size, basis, w, deadline } = request;
        let id = WriteId(self.next_write.fetch_add(1, Ordering::Relaxed));
        let invoked = self.now();
        let result = put(value_size.map(|size| id.to_sized_value(size))).w(w).deadline(deadline).await;
        let (ending, attempts) = match &result {
            Ok(receipt) => (Ending::Committed(receipt.dot), receipt.attempt),
            Err(WriteError::Unknown(unsettled)) => (Ending::Unknown, unsettled.attempts),
            Err(WriteError::NotApplied { .. }) => (Ending::NotApplied, 1),
        };
        let action = Action::Write { id, deletes: value_size.is_none(), basis, w, sloppy: false };
        self.record(client, key, action, (invoked, None), ending, attempts);
        (id, result.ok())
    }

    fn record(
        &self,
        client: u32,
        key: &str,
        action: Action,
        (invoked, must_succeed_by): (Moment, Option<Moment>),
        ending: Ending,
        attempts: u32,
    ) -> usize {
        let ended = self.now();
        self.counts.lock().unwrap_or_else(PoisonError::into_inner).add(&ending);
        let key = Bytes::copy_from_slice(key.as_bytes());
        let mut state = self.state();
        state.operations.push(Operation {
            client,
            key,
            action,
            invoked,
            ended,
            ending,
            attempts,
            must_succeed_by,
        });
        state.operations.len() - 1
    }

    /// Records the final reads of a key. `read` is the index that [`read`](HistoryRecorder::read) returned.
    pub fn record_final_reads(&self, key: &str, final_reads: FinalReads) {
        self.state().final_reads.push((Bytes::copy_from_slice(key.as_bytes()), final_reads));
    }

    /// All keys that were read or written.
    #[must_use]
    pub fn keys(&self) -> Vec<String> {
        let state = self.state();
        let mut keys: Vec<&Bytes> = state.operations.iter().map(|operation| &operation.key).collect();
        keys.sort_unstable();
        keys.dedup();
        keys.into_iter().map(|key| String::from_utf8_lossy(key).into_owned()).collect()
    }

    /// Stops recording. Returns the history, ordered by start time, and the cluster events.
    #[must_use]
    pub fn close(&self) -> (History, Vec<ClusterEvent>) {
        let RecorderState { operations, final_reads, events, lost_disks, .. } =
            std::mem::take(&mut *self.state());
        // Operations were recorded in order of completion, but the checkers need them in order of their
        // start. The indices of the final reads must be remapped to match.
        let mut order: Vec<(usize, Operation)> = operations.into_iter().enumerate().collect();
        order.sort_by_key(|(_, operation)| operation.invoked);
        let mut place = vec![0; order.len()];
        for (now, (before, _)) in order.iter().enumerate() {
            place[*before] = now;
        }
        let moved = |(key, final_reads): (Bytes, FinalReads)| {
            (key, FinalReads { read: place[final_reads.read], ..final_reads })
        };
        let history = History {
            replicas: self.replicas,
            lost_disks,
            // Retries are deduplicated exactly, because all nodes run on one machine and share a clock. The
            // caller sets `replicas_change`.
            replicas_change: false,
            retries_are_exact: true,
            final_reads: final_reads.into_iter().map(moved).collect(),
            operations: order.into_iter().map(|(_, operation)| operation).collect(),
            ..History::default()
        };
        (history, events)
    }

    fn state(&self) -> MutexGuard<'_, RecorderState> {
        // The state is consistent even if a thread panicked with the lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
