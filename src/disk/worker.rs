//! A thread with a job queue: the log writer, the store thread or a load thread.
//!
//! Each thread runs its jobs in order and reports each result. A failure or panic is reported and stops the
//! thread. Nothing is retried, because the state after a failed write or sync is unknown.

use std::cell::OnceCell;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use crate::panics::{lock, panic_message};

/// Receives a thread's reports, or the reason for its failure.
pub(super) type Reporter<R> = Arc<dyn Fn(Result<R, String>) + Send + Sync>;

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
    pub(super) fn spawn<R: 'static>(
        name: &str,
        report: Reporter<R>,
        run: impl FnOnce(&Receiver<J>, &Reporter<R>) -> Result<(), String> + Send + 'static,
    ) -> io::Result<Worker<J>> {
        let (jobs, inbox) = channel();
        let progressed_at = Arc::new(Mutex::new(Instant::now()));
        let shared = Arc::clone(&progressed_at);
        let thread = Builder::new().name(name.to_owned()).spawn(move || {
            let _ = PROGRESSED_AT.with(|at| at.set(shared));
            let outcome = catch_unwind(AssertUnwindSafe(|| run(&inbox, &report)));
            if let Err(reason) = outcome.unwrap_or_else(|panic| Err(panic_message(panic.as_ref()))) {
                report(Err(reason));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_job_is_hung_only_without_progress() {
        let (limit, (done, steps)) = (Duration::from_secs(60), channel());
        let run = move |jobs: &Receiver<()>, _: &Reporter<()>| {
            jobs.iter()
                .try_for_each(|()| {
                    note_progress();
                    done.send(())
                })
                .map_err(|error| error.to_string())
        };
        let worker = Worker::spawn("test", Arc::new(|_| ()), run).unwrap();
        let long_ago = Instant::now() - 2 * limit;
        *lock(&worker.progressed_at) = long_ago;
        assert!(worker.is_hung(Some(long_ago), limit));
        assert!(!worker.is_hung(None, limit) && !worker.is_hung(Some(Instant::now()), limit));
        worker.send(());
        steps.recv().unwrap();
        assert!(!worker.is_hung(Some(long_ago), limit));
    }
}
