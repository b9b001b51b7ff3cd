//! Runs the simulator for the page, one run at a time.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use starling_sim::replay::Progress;

/// The progress of the latest run.
#[derive(Default)]
pub(super) struct Simulator(Mutex<Arc<Progress>>);

/// Cancels a run when dropped. hyper drops the request's future if the client disconnects.
struct CancelOnDrop(Arc<Progress>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.is_cancelled.store(true, Ordering::Relaxed);
    }
}

impl Simulator {
    /// Cancels the previous run, starts a new one, and returns its result.
    pub(super) async fn run(
        &self,
        simulate: impl FnOnce(Arc<Progress>) -> Result<String, String> + Send + 'static,
    ) -> Result<String, String> {
        let progress = Arc::<Progress>::default();
        let previous = std::mem::replace(&mut *self.latest(), Arc::clone(&progress));
        previous.is_cancelled.store(true, Ordering::Relaxed);
        let _cancel = CancelOnDrop(Arc::clone(&progress));
        async_std::task::spawn_blocking(move || simulate(progress)).await
    }

    /// The virtual time that the latest run has reached.
    pub(super) fn simulated_ms(&self) -> u64 {
        self.latest().simulated_ms.load(Ordering::Relaxed)
    }

    fn latest(&self) -> MutexGuard<'_, Arc<Progress>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
