//! Signals as futures.

use std::io;
use std::os::unix::net::UnixStream;

use async_io::Async;
use futures_lite::AsyncReadExt;
use signal_hook::SigId;
use signal_hook::low_level::{pipe, unregister};

/// Receives signals until it is dropped.
#[derive(Debug)]
pub struct Signals {
    /// Receives one byte per signal.
    received: Async<UnixStream>,
    handlers: Vec<SigId>,
}

impl Signals {
    pub fn listen(numbers: &[i32]) -> io::Result<Signals> {
        let (received, sender) = UnixStream::pair()?;
        let mut signals = Signals { received: Async::new(received)?, handlers: Vec::new() };
        for &signal in numbers {
            signals.handlers.push(pipe::register(signal, sender.try_clone()?)?);
        }
        Ok(signals)
    }

    /// Waits for the next signal.
    pub async fn next(&mut self) {
        // Signals that arrive together count as one, because some programs signal a process and then its
        // whole group. The pipe's sending end stays open while the handlers are installed, so a read that
        // returns no bytes means a permanent error.
        if !matches!(self.received.read(&mut [0; 64]).await, Ok(1..)) {
            std::future::pending().await
        }
    }
}

impl Drop for Signals {
    fn drop(&mut self) {
        for handler in self.handlers.drain(..) {
            unregister(handler);
        }
    }
}
