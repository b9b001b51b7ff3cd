//! The number of keys in each database, for `INFO`. Counting walks all keys, so it runs in the background.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::keyspace;
use crate::session::Session;

const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The pause after a count, as a multiple of its duration.
const PAUSE_FACTOR: u32 = 100;

#[derive(Default)]
pub(crate) struct KeyCounts(Mutex<State>);

#[derive(Default)]
struct State {
    by_database: BTreeMap<u8, usize>,
    is_counting: bool,
    paused_until: Option<Instant>,
}

impl KeyCounts {
    pub(crate) fn latest(&self) -> BTreeMap<u8, usize> {
        self.lock().by_database.clone()
    }

    /// Starts a count of the session's keys, unless one is running or has just ended.
    pub(crate) fn refresh(session: &Session) {
        let (mut state, started) = (session.application.key_counts.lock(), Instant::now());
        if state.is_counting || state.paused_until.is_some_and(|until| started < until) {
            return;
        }
        state.is_counting = true;
        let session = session.clone();
        Arc::clone(&session.gateway).spawn(async move {
            let counts = keyspace::count_by_database(&session).await;
            let mut state = session.application.key_counts.lock();
            let pause = if counts.is_ok() { started.elapsed() * PAUSE_FACTOR } else { Duration::ZERO };
            (state.is_counting, state.paused_until) = (false, Some(Instant::now() + pause.max(PAUSE_MIN)));
            if let Ok(counts) = counts {
                state.by_database = counts;
            }
        });
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
