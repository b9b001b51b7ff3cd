//! Runs the simulator for the page. Each request has a run of its own, so several people can use one lab.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use async_std::channel::{Receiver, Sender, bounded};

/// Further runs wait until one of these has ended.
const RUNS_MAX: usize = 8;

/// The channel holds one item for each run in progress.
pub(super) struct Simulator(Sender<()>, Receiver<()>);

/// Ends a run when dropped. hyper drops the request's future if the client disconnects.
struct Run<'a> {
    simulator: &'a Simulator,
    is_cancelled: Arc<AtomicBool>,
}

impl Drop for Run<'_> {
    fn drop(&mut self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
        let _ = self.simulator.1.try_recv();
    }
}

impl Simulator {
    pub(super) fn new() -> Simulator {
        let (started, ended) = bounded(RUNS_MAX);
        Simulator(started, ended)
    }

    /// `simulate` gets a flag that is set if the run is cancelled.
    pub(super) async fn run(
        &self,
        simulate: impl FnOnce(Arc<AtomicBool>) -> Result<String, String> + Send + 'static,
    ) -> Result<String, String> {
        let _ = self.0.send(()).await;
        let run = Run { simulator: self, is_cancelled: Arc::default() };
        let is_cancelled = Arc::clone(&run.is_cancelled);
        async_std::task::spawn_blocking(move || simulate(is_cancelled)).await
    }
}
