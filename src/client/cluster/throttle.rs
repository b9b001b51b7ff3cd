//! Limits a client's in-flight operations while the cluster is overloaded.
//!
//! A node spends time even on a request that it rejects, so unlimited retries would crowd out useful work.
//! The limit follows AIMD (additive increase, multiplicative decrease): it shrinks by a fraction when nodes
//! reject requests, and grows in small steps as requests succeed. Operations over the limit wait in a FIFO
//! queue. Once that queue is both long and slow, new operations are rejected.
//!
//! Large writes have a throttle of their own, whose limit counts bytes and never rises. They would otherwise fill
//! the connections, and small requests would wait behind them.

use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;

use futures_lite::future;
use starling_core::time::Moment;

use crate::platform::Platform;

/// The limit for an idle client. Keeps a large burst from flooding the nodes before the first response
/// arrives.
const LIMIT_INITIAL: usize = 1_024;

const LIMIT_MIN: usize = 64;

/// The most data that the large writes of a client have in flight.
const LARGE_WRITES_BYTES: usize = 4 << 20;

/// The queue may always grow to this length, so that a batch or a worker pool can ride out a short stall.
const QUEUE_MIN: usize = 1_024;

/// The limit grows by one after this many successes. It grows beyond [`LIMIT_INITIAL`] only while operations
/// are queued.
const SUCCESSES_PER_STEP: u32 = 64;

/// The limit shrinks at most once per interval, because the rejections of one burst arrive together.
const DECREASE_INTERVAL: Duration = Duration::from_millis(200);

/// When the throttle rejects an operation, it first waits up to this long, so that a caller that retries in a
/// tight loop yields to other tasks.
const REFUSAL_PAUSE: Duration = Duration::from_millis(10);

/// Limits the number of operations in flight; see the [module documentation](self).
#[derive(Debug)]
pub(crate) struct Throttle(Mutex<State>);

#[derive(Debug)]
struct State {
    limit: usize,
    /// Whether the limit follows the cluster's capacity.
    adapts: bool,
    /// The total weight of the admitted operations.
    running: usize,
    /// Successes since the limit last rose.
    successes: u32,
    decreased_at: Option<Moment>,
    last_number: u64,
    /// Queued operations by number, with the time each was queued, its weight and its waker. Empty while
    /// `running` is below `limit`.
    waiting: BTreeMap<u64, (Moment, usize, Waker)>,
}

/// An operation's place in the queue or among the running operations. Released on drop.
#[derive(Debug)]
pub(crate) struct Permit<'a> {
    throttle: &'a Throttle,
    number: u64,
    weight: usize,
    has_succeeded: bool,
}

impl Throttle {
    /// A throttle for operations of weight 1.
    pub(crate) fn new() -> Throttle {
        Throttle::with_limit(LIMIT_INITIAL, true)
    }

    /// A throttle for writes whose weight is their size in bytes.
    pub(crate) fn for_large_writes() -> Throttle {
        Throttle::with_limit(LARGE_WRITES_BYTES, false)
    }

    fn with_limit(limit: usize, adapts: bool) -> Throttle {
        let waiting = BTreeMap::new();
        Throttle(Mutex::new(State {
            limit,
            adapts,
            running: 0,
            successes: 0,
            decreased_at: None,
            last_number: 0,
            waiting,
        }))
    }

    /// Waits to admit an operation whose time limit is `time`. Returns `None` if the queue is long and its
    /// oldest operation has already waited a tenth of `time`, or if this operation is not admitted within
    /// four fifths of `time`.
    pub(crate) async fn admit(
        &self,
        platform: &dyn Platform,
        weight: usize,
        time: Duration,
    ) -> Option<Permit<'_>> {
        let now = platform.now();
        let Some((permit, is_running)) = self.enter(now, weight, time / 10) else {
            platform.sleep(REFUSAL_PAUSE.min(time)).await;
            return None;
        };
        if is_running {
            return Some(permit);
        }
        let admitted = poll_fn(|context| {
            let mut state = self.state();
            let Some((.., waker)) = state.waiting.get_mut(&permit.number) else { return Poll::Ready(true) };
            waker.clone_from(context.waker());
            Poll::Pending
        });
        let too_late = async {
            platform.sleep_until(now + time / 5 * 4).await;
            false
        };
        future::or(admitted, too_late).await.then_some(permit)
    }

    /// Takes a permit, and returns whether the operation may run now or was queued.
    fn enter(&self, now: Moment, weight: usize, wait_max: Duration) -> Option<(Permit<'_>, bool)> {
        let mut state = self.state();
        if state.waiting.len() >= QUEUE_MIN
            && state.waiting.values().next().is_some_and(|(since, ..)| now > *since + wait_max)
        {
            return None;
        }
        state.last_number += 1;
        let (number, is_running) = (state.last_number, state.running < state.limit);
        if is_running {
            state.running += weight;
        } else {
            state.waiting.insert(number, (now, weight, Waker::noop().clone()));
        }
        Some((Permit { throttle: self, number, weight, has_succeeded: false }, is_running))
    }

    /// The number of operations that were admitted and have not ended.
    pub(crate) fn running(&self) -> usize {
        self.state().running
    }

    /// Shrinks the limit after nodes have rejected an operation as overloaded.
    pub(crate) fn on_overload(&self, now: Moment) {
        let mut state = self.state();
        if state.adapts && state.decreased_at.is_none_or(|at| now >= at + DECREASE_INTERVAL) {
            state.decreased_at = Some(now);
            state.limit = (state.limit.min(state.running) * 3 / 4).max(LIMIT_MIN);
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        // Nothing in this file panics with the lock held.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Permit<'_> {
    /// Releases the part of the weight that exceeds `weight`.
    pub(crate) fn shrink(&mut self, weight: usize) {
        let excess = self.weight.saturating_sub(weight);
        self.weight -= excess;
        drop(Permit { throttle: self.throttle, number: self.number, weight: excess, has_succeeded: false });
    }

    /// Releases the permit and counts a success.
    pub(crate) fn succeed(mut self) {
        self.has_succeeded = true;
    }
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        let mut state = self.throttle.state();
        if state.waiting.remove(&self.number).is_some() {
            return;
        }
        state.running -= self.weight;
        if state.adapts && self.has_succeeded && (!state.waiting.is_empty() || state.limit < LIMIT_INITIAL) {
            state.successes = (state.successes + 1) % SUCCESSES_PER_STEP;
            state.limit += usize::from(state.successes == 0);
        }
        if state.adapts && state.running == 0 {
            state.limit = LIMIT_INITIAL;
        }
        let mut admitted = Vec::new();
        while state.running < state.limit
            && let Some((_, (_, weight, waker))) = state.waiting.pop_first()
        {
            state.running += weight;
            admitted.push(waker);
        }
        drop(state);
        admitted.into_iter().for_each(Waker::wake);
    }
}

#[cfg(test)]
mod tests {
    use futures_lite::future::{block_on, poll_once};

    use super::*;
    use crate::system::System;

    const TIME: Duration = Duration::from_secs(600);

    static SYSTEM: std::sync::LazyLock<System> = std::sync::LazyLock::new(System::for_tests);

    /// Takes every free permit.
    fn fill(throttle: &Throttle) -> Vec<Permit<'_>> {
        std::iter::from_fn(|| block_on(poll_once(throttle.admit(&*SYSTEM, 1, TIME)))?).collect()
    }

    #[test]
    fn shrunk_permit_leaves_room_for_others() {
        let throttle = Throttle::new();
        let mut large = block_on(throttle.admit(&*SYSTEM, LIMIT_INITIAL, TIME)).unwrap();
        assert!(fill(&throttle).is_empty());
        large.shrink(3);
        assert_eq!(fill(&throttle).len(), LIMIT_INITIAL - 3);
    }

    #[test]
    fn limit_falls_with_overload_and_rises_with_successes() {
        let throttle = Throttle::new();
        let mut running = fill(&throttle);
        running.truncate(256);
        throttle.on_overload(Moment(0));
        running.truncate(1);
        assert_eq!(fill(&throttle).len(), 192 - 1);
        fill(&throttle).into_iter().for_each(Permit::succeed);
        assert_eq!(fill(&throttle).len(), 194 - 1);
        drop(running);
        assert_eq!(fill(&throttle).len(), LIMIT_INITIAL);
    }

    #[test]
    fn large_writes_are_limited_by_bytes_however_many_succeed() {
        let throttle = Throttle::for_large_writes();
        let admit = || block_on(poll_once(throttle.admit(&*SYSTEM, 1 << 20, TIME)))?;
        for _ in 0..100 {
            let permits = Vec::from_iter(std::iter::from_fn(admit));
            assert_eq!(permits.len(), 4);
            permits.into_iter().for_each(Permit::succeed);
        }
    }

    #[test]
    fn operations_start_in_order_and_cancellation_admits_the_next() {
        let throttle = Throttle::new();
        let mut running = fill(&throttle);
        let [first, mut second, mut third] = [(); 3].map(|()| {
            let mut waiting = Box::pin(throttle.admit(&*SYSTEM, 1, TIME));
            assert!(block_on(poll_once(&mut waiting)).is_none());
            waiting
        });
        running.pop();
        assert!(block_on(poll_once(&mut second)).is_none());
        drop(first);
        assert!(block_on(poll_once(&mut third)).is_none());
        assert!(block_on(second).is_some());
    }

    #[test]
    fn operation_is_rejected_if_the_queue_is_slow_or_its_deadline_is_near() {
        let (throttle, now) = (Throttle::new(), Moment(0));
        let _running = fill(&throttle);
        assert!(block_on(throttle.admit(&*SYSTEM, 1, Duration::from_millis(5))).is_none());
        let _first = throttle.enter(now, 1, TIME / 10);
        let _others: Vec<_> =
            (1..QUEUE_MIN).map(|_| throttle.enter(now + TIME / 9, 1, TIME / 10).unwrap()).collect();
        assert!(throttle.enter(now + TIME / 9, 1, TIME / 10).is_none());
    }
}
