//! quinn's `Runtime` (tasks, timers and sockets), implemented on async-std.
//!
//! quinn ships its own async-std runtime, but this one is measurably faster in two ways: its timer is lazy,
//! and its socket sends without first checking for writability. It never looks up a current runtime, and
//! async-std spawns its own threads, so links also work in programs that use another runtime.

use std::future::Future;
use std::io;
use std::net::UdpSocket;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use async_io::Timer;
use quinn::{AsyncTimer, AsyncUdpSocket, Runtime};

use super::socket::Socket;

/// The datagram size that every QUIC endpoint must support (RFC 9000, 14).
const QUIC_DATAGRAM_BYTES_MIN: u16 = 1_200;

/// Implements quinn's runtime on async-std. Public for programs and tests that need a raw QUIC endpoint as
/// well as links.
#[derive(Debug)]
pub struct AsyncStd;

impl Runtime for AsyncStd {
    fn new_timer(&self, deadline: Instant) -> Pin<Box<dyn AsyncTimer>> {
        Box::pin(LazyTimer { deadline, armed: None, timer: Timer::never() })
    }

    fn spawn(&self, future: Pin<Box<dyn Future<Output = ()> + Send>>) {
        async_std::task::spawn(future);
    }

    fn wrap_udp_socket(&self, socket: UdpSocket) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        Ok(Arc::new(Socket::new(socket, QUIC_DATAGRAM_BYTES_MIN, None)?))
    }
}

/// A timer that is cheap to postpone. quinn moves its deadline with every packet, nearly always to a later
/// time. Updating the reactor each time costs more than waking up too early once and sleeping again.
#[derive(Debug)]
struct LazyTimer {
    deadline: Instant,
    /// When `timer` fires. Never later than the deadline; `None` after it has fired.
    armed: Option<Instant>,
    timer: Timer,
}

impl LazyTimer {
    fn arm(&mut self) {
        self.timer.set_at(self.deadline);
        self.armed = Some(self.deadline);
    }
}

impl AsyncTimer for LazyTimer {
    fn reset(mut self: Pin<&mut Self>, deadline: Instant) {
        self.deadline = deadline;
        if self.armed.is_some_and(|armed| deadline < armed) {
            self.arm();
        }
    }

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            if self.armed.is_none() {
                self.arm();
            }
            // Fully qualified, since both `Future` and `AsyncTimer` have a `poll`.
            if Future::poll(Pin::new(&mut self.timer), cx).is_pending() {
                return Poll::Pending;
            }
            // The reactor no longer has a deadline for this timer, so it must be armed again.
            self.armed = None;
            if Instant::now() >= self.deadline {
                return Poll::Ready(());
            }
        }
    }
}

/// Awaits `future` for at most `limit`. Returns `None` when the time is up.
pub async fn within<T>(limit: Duration, future: impl Future<Output = T>) -> Option<T> {
    futures_lite::future::or(async { Some(future.await) }, async {
        Timer::after(limit).await;
        None
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::future::poll_fn;

    use super::*;

    async fn fires(timer: &mut Pin<Box<dyn AsyncTimer>>) -> Instant {
        poll_fn(|cx| timer.as_mut().poll(cx)).await;
        Instant::now()
    }

    #[test]
    fn timer_fires_at_its_last_deadline_after_moves_in_either_direction() {
        async_std::task::block_on(async {
            let start = Instant::now();
            let at = |millis| start + Duration::from_millis(millis);
            let mut timer = AsyncStd.new_timer(at(60_000));
            // Moved to an earlier deadline: the timer must fire at that one.
            assert!(futures_lite::future::poll_once(poll_fn(|cx| timer.as_mut().poll(cx))).await.is_none());
            timer.as_mut().reset(at(20));
            let fired = fires(&mut timer).await;
            assert!(fired >= at(20) && fired < at(30_000));
            // Moved to a later deadline: the timer must not fire early.
            timer.as_mut().reset(at(40));
            assert!(futures_lite::future::poll_once(poll_fn(|cx| timer.as_mut().poll(cx))).await.is_none());
            timer.as_mut().reset(at(120));
            assert!(fires(&mut timer).await >= at(120));
        });
    }
}
