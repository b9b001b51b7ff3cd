//! Limits the memory of responses, from when they are encoded until they are sent.
//!
//! The size of a response is unknown until its values have been read. A request therefore reads first, and then asks
//! for room. If there is none, it drops the values, waits for room, and reads again. It holds no room while it waits,
//! so requests cannot deadlock. A client that holds room and has [stalled] is disconnected while others wait.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use async_io::Timer;
use async_std::future::timeout;
use async_std::sync::Mutex;
use bytes::Bytes;
use event_listener::Event;

use super::error::HttpError;
use super::limits::{BODY_TIMEOUT, BUDGET_BYTES, Limiter, SMALL_RESPONSES, STALLED};

/// Shared by all listeners and protocols of the process.
pub(super) static BUDGET: LazyLock<Budget> = LazyLock::new(Budget::default);

#[derive(Default)]
pub(super) struct Budget {
    used: AtomicUsize,
    waiting: Limiter,
    /// Held by the waiting request that goes next.
    turn: Mutex<()>,
    freed: Event,
}

/// The part of the budget that one request holds. Released on drop.
pub(super) struct Room {
    budget: &'static Budget,
    /// Atomic only so that the concurrent parts of a request, which run in one task, can share a reference.
    bytes: AtomicUsize,
}

/// A response that holds room for as long as any slice of it exists.
struct Counted {
    content: Bytes,
    _room: Room,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.content
    }
}

impl Budget {
    /// Returns an empty room.
    pub(super) fn room(&'static self) -> Room {
        Room { budget: self, bytes: AtomicUsize::new(0) }
    }
}

impl Room {
    /// Grows to at least `bytes`, if that needs no waiting. Only small responses overtake the requests that wait.
    pub(super) fn try_hold(&self, bytes: usize) -> Result<(), HttpError> {
        let may_grow = bytes <= SMALL_RESPONSES.0 || self.budget.waiting.is_idle();
        let fits = bytes <= self.bytes.load(Ordering::Relaxed) || (may_grow && self.grow(bytes));
        if fits { Ok(()) } else { Err(HttpError::no_room(bytes)) }
    }

    fn grow(&self, bytes: usize) -> bool {
        let held = self.bytes.load(Ordering::Relaxed);
        let max = if bytes <= SMALL_RESPONSES.0 { BUDGET_BYTES } else { BUDGET_BYTES - SMALL_RESPONSES.1 };
        // With raised limits, one response can be larger than the budget. It must still get its turn.
        let grow = |used: usize| (used - held + bytes.min(max / 2) <= max).then_some(used - held + bytes);
        let has_grown = self.budget.used.try_update(Ordering::SeqCst, Ordering::SeqCst, grow).is_ok();
        if has_grown {
            self.bytes.store(bytes, Ordering::Relaxed);
        }
        has_grown
    }

    /// Holds exactly `bytes`, even if that exceeds the budget.
    pub(super) fn hold(&self, bytes: usize) {
        let held = self.bytes.swap(bytes, Ordering::Relaxed);
        if bytes > held {
            self.budget.used.fetch_add(bytes - held, Ordering::SeqCst);
        } else if bytes < held {
            self.budget.used.fetch_sub(held - bytes, Ordering::SeqCst);
            self.budget.freed.notify(1);
        }
    }

    /// Releases everything, and then waits in line for `bytes`.
    pub(super) async fn wait_for(&self, bytes: usize) {
        self.hold(0);
        if self.try_hold(bytes).is_ok() {
            return;
        }
        let _waiting = self.budget.waiting.take(usize::MAX);
        let _turn = self.budget.turn.lock().await;
        loop {
            let freed = self.budget.freed.listen();
            if self.grow(bytes) {
                return;
            }
            freed.await;
        }
    }

    /// Like [`wait_for`](Room::wait_for), but fails after `time`.
    pub(super) async fn wait_within(&self, time: Duration, bytes: usize) -> Result<(), HttpError> {
        timeout(time, self.wait_for(bytes)).await.map_err(|_| HttpError::no_room(bytes))
    }

    /// Counts `content` until the result and all its slices have been dropped.
    pub(super) fn attach(self, content: Bytes) -> Bytes {
        self.hold(content.len());
        Bytes::from_owner(Counted { content, _room: self })
    }
}

impl Drop for Room {
    fn drop(&mut self) {
        self.hold(0);
    }
}

/// Completes when a client has transferred almost nothing for too long: [`STALLED`] while requests wait for room, and
/// otherwise [`BODY_TIMEOUT`]. `transferred` returns its total so far.
pub(super) async fn stalled(budget: &Budget, transferred: impl Fn() -> u64) {
    let (mut total, mut since) = (transferred(), Instant::now());
    while since.elapsed() < if budget.waiting.is_idle() { BODY_TIMEOUT } else { STALLED.0 } {
        Timer::after(STALLED.0 / 8).await;
        if transferred() >= total + STALLED.1 {
            (total, since) = (transferred(), Instant::now());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures_lite::future::{block_on, poll_once};

    use super::*;

    const LARGE_MAX: usize = BUDGET_BYTES - SMALL_RESPONSES.1;

    fn budget() -> &'static Budget {
        Box::leak(Box::default())
    }

    fn is_ready(future: impl Future) -> bool {
        block_on(poll_once(future)).is_some()
    }

    #[test]
    fn waiting_request_holds_nothing_and_only_small_responses_overtake_it() {
        let budget = budget();
        let [first, second, third, small] = [(); 4].map(|()| budget.room());
        first.hold(LARGE_MAX - 1_000_000);
        second.try_hold(500_000).unwrap();
        assert_eq!(second.try_hold(2_000_000).unwrap_err().room_needed, Some(2_000_000));
        let mut waiting = pin!(second.wait_for(2_000_000));
        assert!(!is_ready(&mut waiting));
        assert_eq!(budget.used.load(Ordering::SeqCst), LARGE_MAX - 1_000_000);
        assert!(third.try_hold(500_000).is_err() && small.try_hold(SMALL_RESPONSES.0).is_ok());
        assert!(block_on(third.wait_within(Duration::from_millis(1), 500_000)).is_err());
        first.hold(BUDGET_BYTES);
        assert!(third.try_hold(1).is_err(), "small responses are limited too");
        drop(first);
        assert!(is_ready(waiting) && third.try_hold(500_000).is_ok());
    }

    #[test]
    fn response_counts_until_its_last_slice_is_dropped() {
        let budget = budget();
        let room = budget.room();
        assert!(is_ready(room.wait_for(2 * BUDGET_BYTES)), "larger than the budget");
        let slice = room.attach(vec![0; 100].into()).slice(90..);
        assert_eq!(budget.used.load(Ordering::SeqCst), 100);
        drop(slice);
        assert_eq!(budget.used.load(Ordering::SeqCst), 0);
    }

    #[test]
    fn only_a_client_without_progress_stalls_and_only_while_others_wait() {
        let (busy, idle, started) = (budget(), budget(), Instant::now());
        let _waiting = busy.waiting.take(1);
        let at_rate = |bytes: u64| move || (started.elapsed().as_secs_f64() * bytes as f64) as u64;
        let mut reading = pin!(stalled(busy, at_rate(4 * STALLED.1)));
        let mut unhurried = pin!(stalled(idle, || 0));
        assert!(!is_ready(&mut reading) && !is_ready(&mut unhurried));
        block_on(stalled(busy, at_rate(100)));
        assert!(started.elapsed() >= STALLED.0 && started.elapsed() < BODY_TIMEOUT);
        assert!(!is_ready(reading) && !is_ready(unhurried));
    }
}
