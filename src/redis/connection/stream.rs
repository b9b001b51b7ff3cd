//! Non-blocking reads and writes on a client's socket, with or without TLS.
//!
//! The TLS handshake needs no code of its own: reads consume the client's messages, and leave the responses
//! for the next flush.

use std::io::{self, ErrorKind, Read, Write};

use async_io::Async;
use rustls::ServerConnection;
use socket2::Socket;
use starling_transport::{Credentials, tls};

/// The state of the client's end of the socket, according to the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Peer {
    Open,
    /// The client will send nothing more. Over TCP, a client that has closed its socket looks the same until
    /// it is sent something.
    #[cfg_attr(not(target_os = "linux"), expect(dead_code, reason = "only Linux reports it"))]
    HalfClosed,
    Gone,
}

pub(crate) struct Stream {
    pub(super) socket: Async<Socket>,
    tls: Option<Box<ServerConnection>>,
}

impl Stream {
    pub(crate) fn plain(socket: Async<Socket>) -> Stream {
        Stream { socket, tls: None }
    }

    pub(crate) fn encrypted(socket: Async<Socket>, credentials: &Credentials) -> io::Result<Stream> {
        let config = tls::redis_server(credentials).map_err(io::Error::other)?;
        let tls = ServerConnection::new(config).map_err(io::Error::other)?;
        Ok(Stream { socket, tls: Some(Box::new(tls)) })
    }

    /// Works even if there is unread input.
    #[cfg(target_os = "linux")]
    pub(super) fn peer(&self) -> Peer {
        use rustix::event::{PollFd, PollFlags, Timespec, poll};
        let mut socket = [PollFd::new(&self.socket, PollFlags::RDHUP)];
        match poll(&mut socket, Some(&Timespec::default())) {
            Ok(1) if socket[0].revents().intersects(PollFlags::HUP | PollFlags::ERR) => Peer::Gone,
            Ok(1) => Peer::HalfClosed,
            _ => Peer::Open,
        }
    }

    #[cfg(not(target_os = "linux"))]
    pub(super) fn peer(&self) -> Peer {
        if let Ok(Some(_)) = self.socket.get_ref().take_error() { Peer::Gone } else { Peer::Open }
    }

    pub(super) fn is_encrypted(&self) -> bool {
        self.tls.is_some()
    }

    pub(super) fn needs_flush(&self) -> bool {
        self.tls.as_ref().is_some_and(|tls| tls.wants_write())
    }

    /// Queues the TLS alert that marks the end of the output.
    pub(super) fn finish(&mut self) {
        if let Some(tls) = &mut self.tls {
            tls.send_close_notify();
        }
    }
}

impl Read for Stream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let mut socket = self.socket.get_ref();
        let Some(tls) = &mut self.tls else { return socket.read(buffer) };
        while tls.wants_read() && tls.read_tls(&mut socket)? > 0 {
            if let Err(error) = tls.process_new_packets() {
                // Try to send the alert that tells the client why.
                let _ = tls.write_tls(&mut socket);
                return Err(io::Error::other(error));
            }
        }
        match tls.reader().read(buffer) {
            // Many clients close without an alert. That is safe, because a truncated command is never run.
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => Ok(0),
            result => result,
        }
    }
}

impl Write for Stream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.flush()?;
        match &mut self.tls {
            Some(tls) => tls.writer().write(bytes),
            None => self.socket.get_ref().write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        while let Some(tls) = self.tls.as_mut().filter(|tls| tls.wants_write()) {
            tls.write_tls(&mut self.socket.get_ref())?;
        }
        Ok(())
    }
}
