//! Features for operators, on real nodes: watches, monitoring, backups, scopes and live reloads.
#![allow(clippy::disallowed_types, reason = "these tests do not depend on the order of a map")]

mod backup;
mod backup_transactions;
mod delete_prefix;
mod extreme_settings;
mod health;
mod last_survivor;
mod monitoring;
mod reload;
mod scopes;
mod top;
mod watch;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;

use crate::program::eventually;

/// Calls a function with 1, 2, 3 and so on in the background, about 50 times a second.
struct Writer {
    done: Arc<AtomicU64>,
    stops: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Writer {
    fn start(mut write: impl FnMut(u64) + Send + 'static) -> Writer {
        let (done, stops) = (Arc::<AtomicU64>::default(), Arc::<AtomicBool>::default());
        let shared = (Arc::clone(&done), Arc::clone(&stops));
        let thread = std::thread::spawn(move || {
            for number in (1..).take_while(|_| !shared.1.load(Ordering::SeqCst)) {
                write(number);
                shared.0.store(number, Ordering::SeqCst);
                std::thread::park_timeout(std::time::Duration::from_millis(20));
            }
        });
        Writer { done, stops, thread }
    }

    /// Waits for a few more writes, and returns the number of the last one.
    fn goes_on(&self) -> u64 {
        let wanted = self.done.load(Ordering::SeqCst) + 10;
        eventually("the writer makes progress", || {
            assert!(!self.thread.is_finished(), "a write has failed");
            self.done.load(Ordering::SeqCst) >= wanted
        });
        wanted
    }

    /// Stops the writer and returns the number of its last write.
    fn stop(self) -> u64 {
        self.stops.store(true, Ordering::SeqCst);
        self.thread.join().unwrap();
        self.done.load(Ordering::SeqCst)
    }
}
