//! Records cluster events on the clients' clock, and shares a soak's progress with other threads.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use starling_check::history::LostDisk;
use starling_client::Client;
use starling_client::platform::Platform;
use starling_core::time::Moment;

use super::counts::Counts;

pub struct EventRecorder {
    clock: Arc<dyn Platform>,
    state: Mutex<RecorderState>,
}

#[derive(Debug, Default)]
struct RecorderState {
    events: Vec<ClusterEvent>,
    lost_disks: Vec<LostDisk>,
    counts: Counts,
    status: String,
}

/// A cluster event, such as a fault.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClusterEvent {
    /// When the lab finished applying it.
    pub at: Moment,
    /// Its description.
    pub what: String,
}

impl EventRecorder {
    /// Starts recording on the monotonic clock of `client`.
    #[must_use]
    pub fn begin(client: &Client) -> Arc<EventRecorder> {
        Arc::new(EventRecorder { clock: client.platform(), state: Mutex::default() })
    }

    #[must_use]
    pub fn now(&self) -> Moment {
        self.clock.now()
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

    pub(super) fn set_counts(&self, counts: Counts) {
        self.state().counts = counts;
    }

    /// Operations by outcome, so far.
    #[must_use]
    pub fn counts(&self) -> Counts {
        self.state().counts
    }

    /// Sets the status text that the progress bar shows.
    pub fn set_status(&self, what: &str) {
        what.clone_into(&mut self.state().status);
    }

    /// The status text for the progress bar.
    #[must_use]
    pub fn status(&self) -> String {
        self.state().status.clone()
    }

    /// The cluster events and lost disks so far.
    pub(super) fn recorded(&self) -> (Vec<ClusterEvent>, Vec<LostDisk>) {
        let state = self.state();
        (state.events.clone(), state.lost_disks.clone())
    }

    fn state(&self) -> MutexGuard<'_, RecorderState> {
        // The state is consistent even if a thread panicked with the lock.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for EventRecorder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.state.fmt(f)
    }
}
