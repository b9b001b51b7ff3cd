//! Drops a connection whose client has stopped reading, where `TCP_USER_TIMEOUT` is not available.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use async_io::Timer;
use futures_lite::{AsyncRead, AsyncWrite, FutureExt};

/// A stream whose writes fail once they have made no progress for `limit`.
pub(super) struct WriteTimeout<S> {
    stream: S,
    limit: Duration,
    /// Runs while a write is blocked.
    timer: Option<Timer>,
}

impl<S> WriteTimeout<S> {
    pub(super) fn new(stream: S, limit: Duration) -> WriteTimeout<S> {
        WriteTimeout { stream, limit, timer: None }
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WriteTimeout<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let WriteTimeout { stream, limit, timer } = &mut *self;
        let written = Pin::new(stream).poll_write(cx, bytes);
        if written.is_ready() {
            *timer = None;
            return written;
        }
        timer
            .get_or_insert_with(|| Timer::after(*limit))
            .poll(cx)
            .map(|_| Err(io::ErrorKind::TimedOut.into()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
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

#[cfg(test)]
mod tests {
    use std::os::unix::net::UnixStream;

    use async_io::Async;
    use futures_lite::{AsyncReadExt, AsyncWriteExt, future};

    use super::*;

    #[test]
    fn write_fails_only_if_the_peer_stops_reading() {
        let (stream, mut peer) = Async::<UnixStream>::pair().unwrap();
        let mut stream = WriteTimeout::new(stream, Duration::from_millis(20));
        let (sent, mut received) = (vec![1; 4 << 20], vec![0; 4 << 20]);
        future::block_on(async {
            future::try_zip(stream.write_all(&sent), peer.read_exact(&mut received)).await.unwrap();
            assert!(stream.timer.is_none());
            assert_eq!(stream.write_all(&sent).await.unwrap_err().kind(), io::ErrorKind::TimedOut);
        });
    }
}
