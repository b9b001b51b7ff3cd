//! Timers that many operations share. Each timer of the reactor costs a wake-up of its thread and several system calls,
//! and nearly all deadlines of operations are never reached.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::pin::Pin;
use std::sync::{Arc, LazyLock, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Wake, Waker};
use std::time::{Duration, Instant};

use async_io::Timer;
use event_listener::{Event, EventListener};

use super::clock;

/// Deadlines within one such interval share a timer until it begins.
const DEADLINE_INTERVAL: Duration = Duration::from_millis(50);

/// Deadlines that are nearer than that, such as those of hedges, share a timer at the next multiple of this.
const TICK: Duration = Duration::from_millis(1);

/// A shared timer of a deadline fires after this time at the latest, which bounds their number.
const SHARED_MAX: Duration = Duration::from_secs(5);

/// Waits until `deadline`, or up to [`TICK`] longer. It is cheap if it is dropped before.
pub(super) async fn deadline(now: Instant, deadline: Instant) {
    let soon = round_down(deadline.min(now + SHARED_MAX), DEADLINE_INTERVAL);
    if soon > now {
        at(soon).await;
        Timer::at(deadline).await;
    } else {
        at(round_down(deadline + TICK, TICK)).await;
    }
}

/// Waits for more than half of `span`, and for `span` at most.
pub(super) async fn pause(span: Duration) {
    at(round_down(clock::now() + span, span / 2)).await;
}

/// Waits until `moment`, with one timer for all who wait for the same one.
pub(crate) async fn at(moment: Instant) {
    if let Some(listener) = listen(moment) {
        listener.await;
    }
}

/// `None` if the moment has passed.
fn listen(moment: Instant) -> Option<EventListener> {
    if moment <= clock::now() {
        return None;
    }
    match timers().entry(moment) {
        Entry::Occupied(shared) => Some(shared.get().1.listen()),
        Entry::Vacant(place) => {
            // The reactor calls this waker itself, so the timer needs no task, and fires while executors are blocked.
            let (mut timer, waker) = (Timer::at(moment), Waker::from(Arc::new(Expiry(moment))));
            let is_pending = Pin::new(&mut timer).poll(&mut Context::from_waker(&waker)).is_pending();
            is_pending.then(|| place.insert((timer, Event::new())).1.listen())
        }
    }
}

/// The timers that have not fired. Each stays until then, even if nobody waits any more.
fn timers() -> MutexGuard<'static, BTreeMap<Instant, (Timer, Event)>> {
    static TIMERS: Mutex<BTreeMap<Instant, (Timer, Event)>> = Mutex::new(BTreeMap::new());
    TIMERS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Wakes all who wait for this moment.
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
    fn timer_outlasts_its_first_waiter_and_wakes_all_others() {
        let moment = clock::now() + Duration::from_millis(30);
        block_on(poll_once(at(moment)));
        block_on(zip(at(moment), at(moment)));
        assert!(clock::now() >= moment);
    }

    #[test]
    fn no_deadline_comes_early() {
        for millis in [0, 1, 70] {
            let moment = clock::now() + Duration::from_millis(millis);
            block_on(deadline(clock::now(), moment));
            assert!(clock::now() >= moment);
        }
    }
}
