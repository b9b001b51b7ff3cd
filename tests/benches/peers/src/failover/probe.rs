//! Measures the machine's own stalls, which delay requests whatever the store does.

use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_millis(10);

/// A thread that keeps sleeping briefly and syncing a small file.
pub(super) struct Probe {
    stop: Sender<()>,
    thread: JoinHandle<io::Result<Duration>>,
}

impl Probe {
    pub(super) fn start(folder: &Path) -> io::Result<Probe> {
        let (file, (stop, stopped)) = (tempfile::tempfile_in(folder)?, channel());
        let thread = std::thread::spawn(move || {
            let (mut longest, mut last) = (Duration::ZERO, Instant::now());
            while stopped.recv_timeout(INTERVAL) == Err(RecvTimeoutError::Timeout) {
                file.write_all_at(&[0; 100], 0)?;
                file.sync_data()?;
                longest = longest.max(last.elapsed().saturating_sub(INTERVAL));
                last = Instant::now();
            }
            Ok(longest)
        });
        Ok(Probe { stop, thread })
    }

    /// Returns the longest stall.
    pub(super) fn finish(self) -> io::Result<Duration> {
        drop(self.stop);
        self.thread.join().map_err(|_| io::Error::other("the probe panicked"))?
    }
}
