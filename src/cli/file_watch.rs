//! Polls files that a long-running command has loaded, so that replacing them needs no restart.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Watches some files until it is dropped.
pub(crate) struct FileWatch {
    /// Set this to reload the files even if they have not changed.
    pub(crate) request: Arc<AtomicBool>,
    is_dropped: Arc<AtomicBool>,
}

impl FileWatch {
    /// Calls `reload` when it is requested, and whenever the files have changed and then stayed the same for
    /// one poll, so that a file is not loaded while it is being copied. A failed reload is retried, because a
    /// certificate may become valid later.
    pub(crate) fn start(
        files: Vec<PathBuf>,
        reload: impl Fn() -> Result<(), String> + Send + 'static,
    ) -> FileWatch {
        let watch = FileWatch { request: Arc::default(), is_dropped: Arc::default() };
        // A pipe is consumed at startup and cannot be read again.
        if !files.iter().all(|file| file.is_file()) {
            return watch;
        }
        let read = |files: &[PathBuf]| Vec::from_iter(files.iter().map(|file| std::fs::read(file).ok()));
        let mut loaded = read(&files);
        let (request, is_dropped) = (Arc::clone(&watch.request), Arc::clone(&watch.is_dropped));
        std::thread::spawn(move || {
            let (mut seen, mut rejected) = (loaded.clone(), Vec::new());
            while !is_dropped.load(Ordering::Relaxed) {
                std::thread::sleep(POLL_INTERVAL);
                let is_requested = request.swap(false, Ordering::Relaxed);
                let previous = std::mem::replace(&mut seen, read(&files));
                if !is_requested && (seen != previous || seen == loaded) {
                    continue;
                }
                match reload() {
                    Ok(()) => {
                        tracing::info!(?files, "reloaded");
                        loaded = seen.clone();
                    }
                    Err(error) if is_requested || seen != rejected => {
                        warn(&format!("ignoring a changed file: {error}"));
                        rejected = seen.clone();
                    }
                    Err(_) => {}
                }
            }
        });
        watch
    }
}

impl Drop for FileWatch {
    fn drop(&mut self) {
        self.is_dropped.store(true, Ordering::Relaxed);
    }
}

/// Only servers have a log.
fn warn(message: &str) {
    if tracing::dispatcher::has_been_set() {
        tracing::warn!("{message}");
    } else {
        eprintln!("starling: {message}");
    }
}
