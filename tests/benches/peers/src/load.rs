//! The load generator. Each worker has its own range of keys, so only transactions conflict.

use std::fmt;
use std::ops::Range;
use std::time::{Duration, Instant};

use async_io::Timer;
use hdrhistogram::Histogram;

use crate::Error;
use crate::servers::Program;
use crate::stores::{Connection, Dataset, Operation};

const PRELOAD_WORKERS: u32 = 8;
const PRELOAD_BATCH_BYTES: usize = 256 << 10;
/// etcd's default limit on the operations in a transaction.
const PRELOAD_BATCH_KEYS: usize = 128;

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Work {
    /// Overwrite a random key
    Put,
    /// Read a random key
    Get,
    /// As many puts as gets
    Half,
    /// Read-modify-write: a get followed by a put of the same key
    Modify,
    /// The same at a fixed rate
    Update,
    /// Compare-and-set on the key's version; this and the next two run last, and only on Starling and etcd
    Cas,
    /// A transaction that moves money between two of all keys
    Transfer,
    /// A consistent read of ten of all keys
    Snapshot,
}

impl Work {
    pub(crate) fn title(self) -> &'static str {
        match self {
            Work::Put => "puts",
            Work::Get => "gets",
            Work::Half => "puts and gets",
            Work::Modify => "read-modify-writes",
            Work::Update => "read-modify-writes at a fixed rate",
            Work::Cas => "compare-and-sets",
            Work::Transfer => "transfers",
            Work::Snapshot => "consistent reads of ten keys",
        }
    }

    /// Whether the workload needs linearizable operations.
    pub(crate) fn needs_consensus(self) -> bool {
        matches!(self, Work::Cas | Work::Transfer | Work::Snapshot)
    }

    /// How many keys an operation has, if it chooses them from those of all workers.
    pub(crate) fn shared_keys(self) -> Option<u32> {
        match self {
            Work::Transfer => Some(2),
            Work::Snapshot => Some(10),
            _ => None,
        }
    }

    /// The requests that make up a worker's operation number `turn`.
    fn steps(self, turn: u32) -> &'static [Operation] {
        match self {
            Work::Put => &[Operation::Put],
            Work::Half if turn.is_multiple_of(2) => &[Operation::Put],
            Work::Get | Work::Half => &[Operation::Get],
            Work::Modify | Work::Update => &[Operation::Get, Operation::Put],
            Work::Cas => &[Operation::Cas],
            Work::Transfer => &[Operation::Transfer],
            Work::Snapshot => &[Operation::Snapshot],
        }
    }
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{self:?}").to_lowercase())
    }
}

// The load, which is the same for all stores.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct Load {
    /// The duration of each workload that writes
    #[arg(long, default_value_t = 60, value_parser = clap::value_parser!(u32).range(1..))]
    seconds: u32,
    /// The duration of each workload that only reads; at most --seconds
    #[arg(long, default_value_t = 15, value_parser = clap::value_parser!(u32).range(1..))]
    read_seconds: u32,
    /// Operations per second in the update workload
    #[arg(long, default_value_t = 1500, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Operations in flight
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..=4096))]
    pub(crate) in_flight: u32,
    /// How many pipelined connections share Valkey's writes in flight
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..))]
    valkey_writers: u32,
    /// The same for Kvrocks, which syncs the commands of a connection one by one
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u32).range(1..))]
    kvrocks_writers: u32,
    /// How many pipelined connections share Valkey's or Kvrocks' reads in flight
    #[arg(long, default_value_t = 2, value_parser = clap::value_parser!(u32).range(1..))]
    valkey_readers: u32,
}

/// The generator's measurements of one workload.
pub(crate) struct Window {
    pub(crate) elapsed: Duration,
    /// In microseconds.
    pub(crate) latencies: Histogram<u64>,
    pub(crate) writes: u64,
}

impl Window {
    fn empty() -> Result<Window, Error> {
        Ok(Window { elapsed: Duration::ZERO, latencies: Histogram::new(3)?, writes: 0 })
    }
}

impl Load {
    pub(crate) async fn run(self, work: Work, store: &Connection, data: Dataset) -> Result<Window, Error> {
        let workers = match (store, work) {
            (Connection::Valkey(_), Work::Get) => self.valkey_readers.min(self.in_flight),
            (Connection::Valkey(client), Work::Put | Work::Half | Work::Modify) => {
                let writers = if client.program == Program::Kvrocks {
                    self.kvrocks_writers
                } else {
                    self.valkey_writers
                };
                writers.min(self.in_flight)
            }
            _ => self.in_flight,
        };
        let mut total = Window::empty()?;
        for window in run_workers(store, workers, |worker| self.generate(work, data, worker)).await? {
            total.elapsed = total.elapsed.max(window.elapsed);
            total.latencies.add(window.latencies)?;
            total.writes += window.writes;
        }
        Ok(total)
    }

    /// Sends each operation when the previous one completes. Updates also wait for their scheduled time, and
    /// their latency counts from that time, which avoids coordinated omission.
    async fn generate(self, work: Work, data: Dataset, mut worker: Worker) -> Result<Window, Error> {
        let seconds = if matches!(work, Work::Get | Work::Snapshot) {
            self.read_seconds.min(self.seconds)
        } else {
            self.seconds
        };
        let length = Duration::from_secs(seconds.into());
        let (keys, mut pipeline) = (worker.share(data.keys), vec![0; worker.share(self.in_flight).len()]);
        let mut window = Window::empty()?;
        for turn in 0.. {
            let due = match work {
                Work::Update => Duration::from_secs(1) * (turn * worker.count + worker.number) / self.rate,
                _ => worker.start.elapsed(),
            };
            // The second limit ends the run of a store that falls far behind the schedule.
            if due >= length || window.elapsed >= 2 * length {
                break;
            }
            if work == Work::Update {
                // Tokio's timer would round up to a millisecond, and so inflate the median.
                Timer::at(worker.start + due).await;
            }
            let operations = pipeline.len() as u64;
            let shared = work.shared_keys().map(|count| distinct_keys(count, data));
            if shared.is_none() {
                pipeline.fill_with(|| fastrand::u32(keys.clone()));
            }
            for &step in work.steps(turn) {
                let keys = shared.as_ref().unwrap_or(&pipeline);
                worker.connection.run(step, keys).await?;
                let only_reads = matches!(step, Operation::Get | Operation::Snapshot);
                window.writes += if only_reads { 0 } else { keys.len() as u64 };
            }
            window.elapsed = worker.start.elapsed();
            let latency = window.elapsed.saturating_sub(due);
            window.latencies.record_n(latency.as_micros() as u64, operations)?;
        }
        Ok(window)
    }
}

fn distinct_keys(count: u32, data: Dataset) -> Vec<u32> {
    let mut keys = Vec::new();
    while keys.len() < count as usize {
        let key = fastrand::u32(..data.keys);
        keys.extend((!keys.contains(&key)).then_some(key));
    }
    keys
}

/// Writes every key once, in batches.
pub(crate) async fn preload(store: &Connection, data: Dataset) -> Result<(), Error> {
    let batch_size = (PRELOAD_BATCH_BYTES / data.value_size.max(1)).clamp(1, PRELOAD_BATCH_KEYS);
    let insert = |mut worker: Worker| async move {
        for batch in Vec::from_iter(worker.share(data.keys)).chunks(batch_size) {
            worker.connection.run(Operation::Insert, batch).await?;
        }
        Ok(())
    };
    run_workers(store, PRELOAD_WORKERS, insert).await.map(drop)
}

/// One of `count` workers that start at the same time.
struct Worker {
    connection: Connection,
    number: u32,
    count: u32,
    start: Instant,
}

impl Worker {
    /// This worker's part of `0..total`.
    fn share(&self, total: u32) -> Range<u32> {
        let bound = |number| (u64::from(total) * u64::from(number) / u64::from(self.count)) as u32;
        bound(self.number)..bound(self.number + 1)
    }
}

/// Runs `count` workers to completion. The first error cancels the other workers.
async fn run_workers<T, F>(store: &Connection, count: u32, job: impl Fn(Worker) -> F) -> Result<Vec<T>, Error>
where
    T: Send + 'static,
    F: Future<Output = Result<T, Error>> + Send + 'static,
{
    let mut connections = Vec::new();
    for _ in 0..count {
        connections.push(store.for_worker().await?);
    }
    let (start, mut tasks) = (Instant::now(), tokio::task::JoinSet::new());
    for (connection, number) in connections.into_iter().zip(0..) {
        let task = job(Worker { connection, number, count, start });
        // Run each worker on its client library's executor. Otherwise every request and response would wake
        // another thread.
        match store {
            Connection::Starling(_) => tasks.spawn(async_global_executor::spawn(task)),
            _ => tasks.spawn(task),
        };
    }
    let mut results = Vec::new();
    while let Some(result) = tasks.join_next().await {
        results.push(result??);
    }
    Ok(results)
}
