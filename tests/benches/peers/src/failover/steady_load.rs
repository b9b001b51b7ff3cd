//! An open-loop load of 1,000 requests a second. Latency counts from when a request was due, so a stall delays all
//! the requests that fall into it.

use std::time::Duration;

use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep_until, timeout};

use crate::Error;
use crate::stores::{Connection, Dataset, Operation};

/// One key per worker.
pub(super) const DATA: Dataset = Dataset { keys: 100, value_size: 100 };

/// The time between two requests of one worker.
const PERIOD: Duration = Duration::from_millis(DATA.keys as u64);

/// How long the load runs before and after the fault.
pub(super) const BEFORE: Duration = Duration::from_secs(1);
pub(super) const AFTER: Duration = Duration::from_secs(5);

/// etcd drops a put that was forwarded to a dead leader, and reports that only after 7 s. Repeating it this often
/// gives etcd its best result.
const ETCD_RETRY: Duration = Duration::from_millis(100);

pub(super) enum Worker {
    Store(Connection, Operation),
    /// A Redis connection, and the inline command that it repeats.
    Redis(BufReader<TcpStream>, String),
}

pub(super) struct Sample {
    /// When the request was due, from the start of the load.
    pub(super) due: Duration,
    pub(super) latency: Duration,
    pub(super) error: Option<String>,
}

impl Worker {
    /// Connects to `redis://USER:PASSWORD@ADDRESS`.
    pub(super) async fn redis(url: &str, command: String) -> Result<Worker, Error> {
        let (login, address) = url.split_once('@').ok_or("the Redis URL has no password")?;
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let mut stream = BufReader::new(stream);
        call(&mut stream, &format!("AUTH {}", login.rsplit(':').next().unwrap_or_default())).await?;
        Ok(Worker::Redis(stream, command))
    }

    async fn request(&mut self, key: u32) -> Result<(), Error> {
        match self {
            Worker::Store(etcd @ Connection::Etcd(_), operation) => {
                let start = Instant::now();
                while start.elapsed() < AFTER * 4 {
                    let next = Instant::now() + ETCD_RETRY;
                    if let Ok(Ok(())) = timeout(ETCD_RETRY, etcd.run(*operation, &[key])).await {
                        return Ok(());
                    }
                    sleep_until(next).await;
                }
                Err("etcd did not recover".into())
            }
            Worker::Store(store, operation) => store.run(*operation, &[key]).await,
            Worker::Redis(stream, command) => call(stream, command).await,
        }
    }
}

/// Sends a command whose reply is one line.
async fn call(stream: &mut BufReader<TcpStream>, command: &str) -> Result<(), Error> {
    stream.write_all(format!("{command}\r\n").as_bytes()).await?;
    let mut reply = String::new();
    stream.read_line(&mut reply).await?;
    if reply.starts_with(['+', ':']) { Ok(()) } else { Err(format!("{command}: {}", reply.trim()).into()) }
}

/// Runs one worker per key for `span` after the fault, which `inject` starts after [`BEFORE`].
pub(super) async fn run(
    workers: Vec<Worker>,
    span: Duration,
    inject: impl AsyncFnOnce() -> Result<(), Error>,
) -> Result<Vec<Sample>, Error> {
    let start = Instant::now();
    let spawn = |(mut worker, key): (Worker, u32)| {
        tokio::spawn(async move {
            let mut samples = Vec::new();
            let schedule = (0..).map(|number| PERIOD * key / DATA.keys + PERIOD * number);
            for due in schedule.take_while(|due| *due < BEFORE + span) {
                sleep_until(start + due).await;
                let error = worker.request(key).await.err().map(|error| error.to_string());
                samples.push(Sample { due, latency: start.elapsed() - due, error });
            }
            samples
        })
    };
    let tasks: Vec<_> = workers.into_iter().zip(0..).map(spawn).collect();
    sleep_until(start + BEFORE).await;
    inject().await?;
    let mut samples = Vec::new();
    for task in tasks {
        samples.extend(task.await?);
    }
    Ok(samples)
}
