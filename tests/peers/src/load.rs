//! A closed-loop load generator: each worker sends its next operation when the previous one completes.

use std::fmt;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use crate::Error;
use crate::stores::Connection;

/// The workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Work {
    /// Write every key once.
    #[value(skip)]
    Preload,
    Put,
    Get,
    /// As many puts as gets.
    Half,
}

impl fmt::Display for Work {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Work::Preload => "preload",
            Work::Put => "put",
            Work::Get => "get",
            Work::Half => "half and half",
        })
    }
}

/// The load, which is the same for all stores.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) in_flight: u32,
    pub(crate) keys: u32,
    pub(crate) value_size: usize,
    pub(crate) window: Duration,
}

/// The measurements of one window, or of several combined.
#[derive(Debug)]
pub(crate) struct Window {
    pub(crate) seconds: f64,
    /// In microseconds.
    pub(crate) latencies: Histogram<u64>,
}

impl Window {
    pub(crate) fn empty() -> Result<Window, Error> {
        Ok(Window { seconds: 0.0, latencies: Histogram::new(3)? })
    }

    pub(crate) fn add(&mut self, other: Window) -> Result<(), Error> {
        self.seconds += other.seconds;
        Ok(self.latencies.add(other.latencies)?)
    }
}

impl Load {
    /// Runs one window. Worker N uses the keys N, N + workers, and so on.
    pub(crate) async fn run(&self, work: Work, connections: &mut Vec<Connection>) -> Result<Window, Error> {
        let begun = Instant::now();
        let workers = std::mem::take(connections).into_iter().zip(0..);
        // Run each worker on its client library's executor. Otherwise every request and response would wake
        // another thread.
        let spawn = |(connection, number)| match connection {
            Connection::Starling { .. } => {
                tokio::spawn(async_global_executor::spawn(self.work(work, connection, number)))
            }
            _ => tokio::spawn(self.work(work, connection, number)),
        };
        let workers: Vec<_> = workers.map(spawn).collect();
        let mut measured = Vec::new();
        for worker in workers {
            let (connection, latencies) = worker.await??;
            connections.push(connection);
            measured.push(latencies);
        }
        let mut window = Window { seconds: begun.elapsed().as_secs_f64(), ..Window::empty()? };
        measured.iter().flatten().try_for_each(|micros| window.latencies.record(*micros))?;
        Ok(window)
    }

    fn work(
        &self,
        work: Work,
        mut connection: Connection,
        number: u32,
    ) -> impl Future<Output = Result<(Connection, Vec<u64>), Error>> + Send + 'static {
        let load = *self;
        async move {
            let own: Vec<u32> = (number..load.keys).step_by(load.in_flight as usize).collect();
            let mut latencies = Vec::new();
            let mut value = vec![0; load.value_size];
            if work == Work::Preload {
                for key in own {
                    fastrand::fill(&mut value);
                    connection.put(key, &value).await?;
                }
                return Ok((connection, latencies));
            }
            let until = Instant::now() + load.window;
            for turn in 0_u64.. {
                let begun = Instant::now();
                let Some(key) = fastrand::choice(&own).filter(|_| begun < until) else { break };
                if work == Work::Put || work == Work::Half && turn.is_multiple_of(2) {
                    fastrand::fill(&mut value);
                    connection.put(*key, &value).await?;
                } else {
                    connection.get(*key).await?;
                }
                latencies.push(begun.elapsed().as_micros().max(1) as u64);
            }
            Ok((connection, latencies))
        }
    }
}
