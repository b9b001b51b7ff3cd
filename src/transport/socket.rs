//! The UDP socket underneath quinn, with fault injection.
//!
//! ```text
//!  quinn ── try_send ──▶ [ faults? ] ──▶ sendmsg (GSO: up to ten datagrams in one call)
//!  quinn ◀─ poll_recv ── [ faults? ] ◀── recvmmsg (GRO: up to 32 batches of datagrams in one call)
//! ```
//!
//! It differs from quinn's own async-std socket in two ways, both backed by measurements:
//!
//! * **Optimistic sends.** Before each send, quinn asks whether the socket is writable. Asking the reactor
//!   costs several system calls, and the answer is nearly always yes, so this socket says yes until a send
//!   fails with `WouldBlock`.
//! * **A receive hint.** If a receive does not fill all buffers, the kernel's queue is empty. The next
//!   receive then waits for the reactor first, saving a system call that would return nothing.

use std::future::Future;
use std::io::{self, IoSliceMut};
use std::net::{SocketAddr, UdpSocket};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError, RwLock, RwLockReadGuard};
use std::task::{Context, Poll, ready};

use async_io::{Async, WritableOwned};
use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use socket2::{Domain, Protocol, Type};

use super::delay::DelayLine;
use super::faults::Faults;

/// The requested size of the kernel's receive and send buffers. With 1 KiB values and 256 concurrent
/// requests, the default of 208 KiB drops packets and 2 MiB does not.
const BUFFER_BYTES: usize = 2 << 20;

/// The maximum number of datagrams that quinn sends per call. Ten datagrams of 6,500 bytes still fit in one
/// UDP payload.
const SEGMENTS_MAX: usize = 10;

/// Linux coalesces received UDP datagrams up to this size (`GRO_LEGACY_MAX_SIZE`). Without this cap, quinn
/// would size each of its 32 buffers for 64 maximum-length datagrams: 13 MB per endpoint.
const GRO_BYTES_MAX: usize = 64 << 10;

/// The sysctl that limits the size of a socket's receive buffer. Windows has no such limit.
const BUFFER_SYSCTL: &str =
    if cfg!(target_os = "macos") { "kern.ipc.maxsockbuf" } else { "net.core.rmem_max" };

/// After this many consecutive receive errors the socket counts as dead.
const RECEIVE_ERRORS_MAX: usize = 100;

/// Opens a UDP socket with large buffers. An IPv6 wildcard address also serves IPv4.
pub(super) fn open(listen: SocketAddr) -> io::Result<UdpSocket> {
    let socket = socket2::Socket::new(Domain::for_address(listen), Type::DGRAM, Some(Protocol::UDP))?;
    if listen.is_ipv6() {
        // Some systems have no dual-stack sockets; there the socket serves IPv6 only.
        if let Err(error) = socket.set_only_v6(false) {
            tracing::debug!(%error, "cannot enable dual-stack mode; the socket is IPv6 only");
        }
    }
    for (name, result) in [
        ("receive", socket.set_recv_buffer_size(BUFFER_BYTES)),
        ("send", socket.set_send_buffer_size(BUFFER_BYTES)),
    ] {
        if let Err(error) = result {
            tracing::debug!(%error, "cannot resize the {name} buffer");
        }
    }
    // Linux silently caps the size, and reports twice what it granted.
    let granted = socket.recv_buffer_size()?;
    if granted < BUFFER_BYTES {
        tracing::warn!(
            granted,
            wanted = BUFFER_BYTES,
            "small receive buffer: packets will be lost under load; raise {BUFFER_SYSCTL}"
        );
    }
    socket.set_reuse_address(super::reservation::is_reserved(listen))?;
    socket.bind(&listen.into())?;
    Ok(socket.into())
}

/// Implements quinn's socket interface.
#[derive(Debug)]
pub(super) struct Socket {
    raw: Arc<RawSocket>,
    /// Whether the last send found the kernel's buffer full.
    is_blocked: AtomicBool,
    /// Whether the last receive emptied the kernel's queue.
    is_drained: AtomicBool,
    faults: Option<FaultInjector>,
    datagram_bytes_max: u16,
}

/// The operating system's socket, shared by [`Socket`] and the delay line.
#[derive(Debug)]
pub(super) struct RawSocket {
    io: Arc<Async<UdpSocket>>,
    /// Replaced only to switch segmentation offload back on.
    state: RwLock<UdpSocketState>,
}

impl RawSocket {
    pub(super) fn new(socket: UdpSocket) -> io::Result<RawSocket> {
        // `UdpSocketState::new` also enables GRO, ECN and "do not fragment", and makes the socket
        // non-blocking.
        let state = UdpSocketState::new((&socket).into())?;
        Ok(RawSocket { io: Arc::new(Async::new_nonblocking(socket)?), state: RwLock::new(state) })
    }

    /// Sends immediately or fails with `WouldBlock`. quinn-udp logs and swallows all other errors, which QUIC
    /// sees as packet loss.
    pub(super) fn send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        let state = self.state();
        let was_batching = state.max_gso_segments() > 1;
        let sent = state.send((&*self.io).into(), transmit);
        // quinn-udp takes any `EINVAL` to mean that the driver cannot segment, and stops batching for good. But Linux
        // also reports that for a source address that the machine no longer has.
        let is_gone = |source| {
            UdpSocket::bind((source, 0)).is_err_and(|error| error.kind() == io::ErrorKind::AddrNotAvailable)
        };
        if was_batching && state.max_gso_segments() == 1 && transmit.src_ip.is_some_and(is_gone) {
            drop(state);
            if let Ok(fresh) = UdpSocketState::new((&*self.io).into()) {
                *self.state.write().unwrap_or_else(PoisonError::into_inner) = fresh;
            }
        }
        sent
    }

    fn state(&self) -> RwLockReadGuard<'_, UdpSocketState> {
        self.state.read().unwrap_or_else(PoisonError::into_inner)
    }
}

#[derive(Debug)]
struct FaultInjector {
    faults: Arc<Faults>,
    line: DelayLine,
}

impl Socket {
    /// `datagram_bytes_max` must not exceed the endpoint's `max_udp_payload_size`.
    pub(super) fn new(
        socket: UdpSocket,
        datagram_bytes_max: u16,
        faults: Option<Arc<Faults>>,
    ) -> io::Result<Socket> {
        let raw = Arc::new(RawSocket::new(socket)?);
        let faults =
            faults.map(|faults| FaultInjector { line: DelayLine::start(Arc::clone(&raw), &faults), faults });
        Ok(Socket { raw, is_blocked: false.into(), is_drained: false.into(), faults, datagram_bytes_max })
    }

    /// The fault injector, if there are any rules. Without rules this costs one relaxed load.
    fn injector(&self) -> Option<&FaultInjector> {
        self.faults.as_ref().filter(|injector| injector.faults.is_active())
    }

    fn receive(&self, bufs: &mut [IoSliceMut<'_>], meta: &mut [RecvMeta]) -> io::Result<usize> {
        let received = self.raw.state().recv((&*self.raw.io).into(), bufs, meta)?;
        if let Some(injector) = self.injector() {
            for (meta, buf) in meta.iter_mut().zip(bufs).take(received) {
                // quinn skips a batch of length zero.
                meta.len = injector.faults.filter_inbound(meta.addr, &mut buf[..meta.len], meta.stride);
            }
        }
        Ok(received)
    }
}

impl FaultInjector {
    /// Applies the fault rule to each datagram of `transmit`. Never blocks: datagrams that do not fit in the
    /// kernel's buffer are queued in the [`DelayLine`], because returning an error would make quinn resend
    /// the whole batch.
    fn send(&self, raw: &RawSocket, transmit: &Transmit<'_>) {
        let segment = transmit.segment_size.unwrap_or(transmit.contents.len()).max(1);
        for contents in transmit.contents.chunks(segment) {
            let datagram = Transmit { contents, segment_size: None, ..transmit.clone() };
            for delay in self.faults.fate_outbound(transmit.destination).deliveries() {
                if !delay.is_zero() || raw.send(&datagram).is_err() {
                    self.line.push(delay, &datagram);
                }
            }
        }
    }
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(WritePoller { socket: self, writable: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        if let Some(injector) = self.injector() {
            injector.send(&self.raw, transmit);
            return Ok(());
        }
        let sent = self.raw.send(transmit);
        if sent.is_err() {
            self.is_blocked.store(true, Ordering::Release);
        }
        sent
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        let batch = bufs.len().min(meta.len());
        let mut errors = 0;
        loop {
            if self.is_drained.load(Ordering::Relaxed) {
                ready!(self.raw.io.poll_readable(cx))?;
                self.is_drained.store(false, Ordering::Relaxed);
            }
            match self.receive(bufs, meta) {
                Ok(received) => {
                    self.is_drained.store(received < batch, Ordering::Relaxed);
                    return Poll::Ready(Ok(received));
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                // Windows reports this once for each datagram that was sent to a closed port.
                Err(error) if error.kind() == io::ErrorKind::ConnectionReset => {}
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.is_drained.store(true, Ordering::Relaxed);
                }
                // quinn closes the whole endpoint on an error. A temporary error (no memory for a packet, an
                // unexpected ICMP message) must not stop a node.
                Err(error) => {
                    errors += 1;
                    if errors >= RECEIVE_ERRORS_MAX {
                        return Poll::Ready(Err(error));
                    }
                    tracing::debug!(%error, "cannot receive from the socket");
                }
            }
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.raw.io.get_ref().local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.raw.state().max_gso_segments().min(SEGMENTS_MAX)
    }

    fn max_receive_segments(&self) -> usize {
        self.raw.state().gro_segments().min(GRO_BYTES_MAX.div_ceil(self.datagram_bytes_max.into()))
    }

    fn may_fragment(&self) -> bool {
        self.raw.state().may_fragment()
    }
}

/// Waits on behalf of one connection until the socket is writable.
struct WritePoller {
    socket: Arc<Socket>,
    writable: Option<WritableOwned<UdpSocket>>,
}

impl UdpPoller for WritePoller {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.socket.is_blocked.load(Ordering::Acquire) {
            self.writable = None;
            return Poll::Ready(Ok(()));
        }
        let WritePoller { socket, writable } = &mut *self;
        let wait = writable.get_or_insert_with(|| Arc::clone(&socket.raw.io).writable_owned());
        let result = ready!(Pin::new(wait).poll(cx));
        *writable = None;
        socket.is_blocked.store(false, Ordering::Release);
        Poll::Ready(result)
    }
}

impl std::fmt::Debug for WritePoller {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WritePoller").finish_non_exhaustive()
    }
}
