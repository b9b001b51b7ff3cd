//! Timers shared between operations. A separate timer for each operation would be wasteful: each reactor
//! timer costs a thread wake-up and several system calls, and almost no operation ever reaches its deadline.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::pin::Pin;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

use async_io::Timer;
use event_listener::{Event, EventListener};

use super::clock;

/// Time is divided into intervals of this length. All deadlines in one interval share a timer that fires at
/// the start of the interval. An operation gets a timer of its own only if it is still waiting at that point.
const DEADLINE_INTERVAL: Duration = Duration::from_millis(50);

/// A deadline whose [`DEADLINE_INTERVAL`] has already started, as is usual for hedging, is rounded up to a
/// multiple of this duration. Deadlines that round to the same instant share a timer.
const TICK: Duration = Duration::from_millis(1);

/// A shared deadline timer fires within this time, which bounds the number of timers.
const SHARED_MAX: Duration = Duration::from_secs(5);

/// Sleeps until `deadline`, or up to [`TICK`] longer. Cheap if the future is dropped early.
pub(super) async fn deadline(now: Instant, deadline: Instant) {
    let soon = round_down(deadline.min(now + SHARED_MAX), DEADLINE_INTERVAL);
    if soon > now {
        at(soon).await;
        Timer::at(deadline).await;
    } else {
        at(round_down(deadline + TICK, TICK)).await;
    }
}

/// Sleeps until `moment`. All tasks that wait for the same instant share one timer.
pub async fn at(moment: Instant) {
    if let Some(listener) = listen(moment) {
        listener.await;
    }
}

/// Returns `None` if `moment` has passed.
fn listen(moment: Instant) -> Option<EventListener> {
    if moment <= clock::now() {
        return None;
    }
    match timers().entry(moment) {
        Entry::Occupied(shared) => Some(shared.get().1.listen()),
        Entry::Vacant(place) => {
            // The reactor calls this waker directly, so the timer needs no task, and fires even while
            // executors are blocked.
            let (mut timer, waker) = (Timer::at(moment), Waker::from(Arc::new(Expiry(moment))));
            let is_pending = Pin::new(&mut timer).poll(&mut Context::from_waker(&waker)).is_pending();
            is_pending.then(|| place.insert((timer, Event::new())).1.listen())
        }
    }
}

/// Pending timers. Each stays here until it fires, even if it has no waiters left.
fn timers() -> MutexGuard<'static, BTreeMap<Instant, (Timer, Event)>> {
    static TIMERS: Mutex<BTreeMap<Instant, (Timer, Event)>> = Mutex::new(BTreeMap::new());
    TIMERS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Wakes every task that is waiting for this instant.
struct Expiry(Instant);

impl Wake for Expiry {
    fn wake(self: Arc<Expiry>) {
        let shared = timers().remove(&self.0);
        if let Some((_, event)) = shared {
            event.notify(usize::MAX);
        }
    }
}

fn round_down(moment: Instant, interval: Duration) -> Instant {
    static ORIGIN: LazyLock<Instant> = LazyLock::new(clock::now);
    let excess = moment.saturating_duration_since(*ORIGIN).as_nanos() % interval.as_nanos().max(1);
    moment - Duration::from_nanos(excess as u64)
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, poll_once, zip};

    use super::*;

    #[test]
    fn timer_outlives_its_first_waiter_and_wakes_all_others() {
        let moment = clock::now() + Duration::from_millis(30);
        block_on(poll_once(at(moment)));
        block_on(zip(at(moment), at(moment)));
        assert!(clock::now() >= moment);
    }

    #[test]
    fn timer_never_fires_early() {
        for millis in [0, 1, 70] {
            let moment = clock::now() + Duration::from_millis(millis);
            block_on(deadline(clock::now(), moment));
            assert!(clock::now() >= moment);
        }
    }
}
