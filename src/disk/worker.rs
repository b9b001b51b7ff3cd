//! Code shared by the disk threads: the log writer, the [store thread](super::store_thread) and the
//! [loaders](super::loader). The log writer itself is also defined here.
//!
//! Each thread runs its jobs in order and reports each result. A failure or panic is reported and stops the
//! thread. Nothing is retried, because the state after a failed write or sync is unknown.

use std::cell::OnceCell;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError, channel};
use std::sync::{Arc, Mutex};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use starling_core::id::Lsn;
use starling_storage::log::Group;

use super::loader::Outcome;
use super::log::SegmentedLog;
use super::panics::{lock, panic_message};
use super::records::usage::StoreSize;
use super::store_thread::JobResult;
use super::sync_timer::SyncTimer;

/// A log that has been idle for this long deletes its surplus spare files.
const LOG_IDLE_AFTER: Duration = Duration::from_secs(30);

/// An idle log is synced this often, which shows whether the disk has hung or recovered.
const PROBE_INTERVAL: Duration = Duration::from_secs(5);

/// A job for the log writer.
pub(super) enum WriterJob {
    /// Write and sync a group.
    Write(Group),
    /// Write and sync an end marker, and delete the surplus spare files.
    WriteEndMarker(Group),
    /// Free the segments whose entries are durable in the store; see [`SegmentedLog::free`].
    Free { low_water: Lsn, history_floor: Lsn },
}

/// A report from one of the threads.
pub(super) enum Event {
    /// A group is synced.
    Synced(Lsn),
    /// An end marker is synced.
    EndMarkerSynced,
    /// The store thread has finished a job, after which the store has this size.
    StoreJobDone(JobResult, StoreSize),
    /// The store thread has been idle for a while, so a checkpoint or maintenance may be due.
    Idle,
    /// A loader has finished a job.
    Loaded { thread: usize, outcome: Outcome },
    /// A job failed, and the thread has exited.
    Failed(String),
}

/// Sends reports to the disk, and wakes the task that polls it.
#[derive(Clone)]
pub(super) struct Reporter {
    pub(super) events: Sender<Event>,
    pub(super) wake: Arc<dyn Fn() + Send + Sync>,
}

impl Reporter {
    pub(super) fn report(&self, event: Event) {
        // This fails only after the disk was dropped.
        let _ = self.events.send(event);
        (self.wake)();
    }
}

thread_local! {
    /// A worker's [`Worker::progressed_at`].
    static PROGRESSED_AT: OnceCell<Arc<Mutex<Instant>>> = const { OnceCell::new() };
}

/// Notes that the current thread has finished a step of its job. On a slow disk, a large job takes many minutes.
pub(crate) fn note_progress() {
    PROGRESSED_AT.with(|at| at.get().map(|at| *lock(at) = Instant::now()));
}

/// A thread and its job queue. The thread exits when the queue is closed.
pub(super) struct Worker<J> {
    jobs: Option<Sender<J>>,
    thread: Option<JoinHandle<()>>,
    progressed_at: Arc<Mutex<Instant>>,
}

impl<J: Send + 'static> Worker<J> {
    pub(super) fn spawn(
        name: &str,
        reporter: Reporter,
        run: impl FnOnce(&Receiver<J>, &Reporter) -> Result<(), String> + Send + 'static,
    ) -> io::Result<Worker<J>> {
        let (jobs, inbox) = channel();
        let progressed_at = Arc::new(Mutex::new(Instant::now()));
        let shared = Arc::clone(&progressed_at);
        let thread = Builder::new().name(name.to_owned()).spawn(move || {
            let _ = PROGRESSED_AT.with(|at| at.set(shared));
            let outcome = catch_unwind(AssertUnwindSafe(|| run(&inbox, &reporter)));
            match outcome {
                Ok(Ok(())) => {}
                Ok(Err(reason)) => reporter.report(Event::Failed(reason)),
                Err(panic) => reporter.report(Event::Failed(panic_message(panic.as_ref()))),
            }
        })?;
        Ok(Worker { jobs: Some(jobs), thread: Some(thread), progressed_at })
    }

    /// Whether the thread has been busy for longer than `limit` without [progress](note_progress).
    pub(super) fn is_hung(&self, busy_since: Option<Instant>, limit: Duration) -> bool {
        busy_since.is_some_and(|since| since.elapsed() > limit && lock(&self.progressed_at).elapsed() > limit)
    }

    /// Queues a job. If the thread has exited, it has already reported why.
    pub(super) fn send(&self, job: J) {
        if let Some(jobs) = &self.jobs {
            let _ = jobs.send(job);
        }
    }

    /// Detaches the thread without waiting for it, because after a failure it may hang forever.
    pub(super) fn abandon(&mut self) {
        self.jobs = None;
        self.thread = None;
    }
}

impl<J> Drop for Worker<J> {
    /// Waits until the thread has finished its queued jobs.
    fn drop(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// Starts the thread that writes and syncs the log.
pub(super) fn writer(
    mut log: SegmentedLog,
    timer: SyncTimer,
    reporter: Reporter,
) -> io::Result<Worker<WriterJob>> {
    Worker::spawn("starling-log", reporter, move |jobs, reporter| {
        let mut idle_since = Instant::now();
        loop {
            let job = match jobs.try_recv() {
                Ok(job) => job,
                Err(TryRecvError::Disconnected) => return Ok(()),
                Err(TryRecvError::Empty) => {
                    if timer.watch(|| log.fill_ahead()).map_err(log_failed)? {
                        continue;
                    }
                    match jobs.recv_timeout(PROBE_INTERVAL) {
                        Ok(job) => job,
                        Err(RecvTimeoutError::Timeout) => {
                            timer.time(|| log.probe()).map_err(log_failed)?;
                            if idle_since.elapsed() >= LOG_IDLE_AFTER {
                                log.release_spares().map_err(log_failed)?;
                            }
                            continue;
                        }
                        Err(RecvTimeoutError::Disconnected) => return Ok(()),
                    }
                }
            };
            idle_since = Instant::now();
            match job {
                WriterJob::Write(group) => {
                    let through = group.through();
                    timer.time(|| log.append(group)).map_err(log_failed)?;
                    reporter.report(Event::Synced(through));
                }
                WriterJob::WriteEndMarker(group) => {
                    log.append(group).map_err(log_failed)?;
                    log.release_spares().map_err(log_failed)?;
                    reporter.report(Event::EndMarkerSynced);
                }
                WriterJob::Free { low_water, history_floor } => {
                    timer.watch(|| log.free(low_water, history_floor)).map_err(log_failed)?
                }
            }
        }
    })
}

fn log_failed(error: io::Error) -> String {
    format!("cannot write to the log: {error}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_job_is_hung_only_without_progress() {
        let (limit, (events, _unread), (done, steps)) = (Duration::from_secs(60), channel(), channel());
        let run = move |jobs: &Receiver<()>, _: &Reporter| {
            jobs.iter()
                .try_for_each(|()| {
                    note_progress();
                    done.send(())
                })
                .map_err(|error| error.to_string())
        };
        let worker = Worker::spawn("test", Reporter { events, wake: Arc::new(|| ()) }, run).unwrap();
        let long_ago = Instant::now() - 2 * limit;
        *lock(&worker.progressed_at) = long_ago;
        assert!(worker.is_hung(Some(long_ago), limit));
        assert!(!worker.is_hung(None, limit) && !worker.is_hung(Some(Instant::now()), limit));
        worker.send(());
        steps.recv().unwrap();
        assert!(!worker.is_hung(Some(long_ago), limit));
    }
}
