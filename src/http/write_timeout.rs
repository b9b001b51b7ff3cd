//! Drops a connection whose client has stopped reading.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use futures_lite::future::Boxed;
use futures_lite::{AsyncRead, AsyncWrite, FutureExt};

use super::budget::{BUDGET, stalled};

/// A stream whose writes fail once its client has [stalled].
pub(super) struct WriteTimeout<S> {
    stream: S,
    written: Arc<AtomicU64>,
    /// Runs from a blocked write until the next flush. Its timer also retries the write, which reveals progress that
    /// is too small for the socket to be reported as writable.
    stall: Option<Boxed<()>>,
}

impl<S> WriteTimeout<S> {
    pub(super) fn new(stream: S) -> WriteTimeout<S> {
        WriteTimeout { stream, written: Arc::default(), stall: None }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WriteTimeout<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let WriteTimeout { stream, written, stall } = &mut *self;
        if let Poll::Ready(count) = Pin::new(stream).poll_write(cx, bytes)? {
            written.fetch_add(count as u64, Ordering::Relaxed);
            return Poll::Ready(Ok(count));
        }
        let start = || {
            let written = Arc::clone(written);
            stalled(&BUDGET, move || written.load(Ordering::Relaxed)).boxed()
        };
        ready!(stall.get_or_insert_with(start).poll(cx));
        *stall = None;
        Poll::Ready(Err(io::ErrorKind::TimedOut.into()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.stall = None;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_close(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_close(cx)
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WriteTimeout<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &mut [u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_read(cx, bytes)
    }
}
