//! A link is one QUIC connection with a long-lived stream of frames in each direction.
//!
//! ```text
//!  any thread ── push ──────▶ outbox ──▶ writer task ══ QUIC stream ══▶ next_batch ──▶ a single reader
//!             ── push_bulk ─▶ outbox ──▶ writer task ══ QUIC stream ══▶ next_batch ──▶ a second reader
//! ```
//!
//! Links between nodes have a second stream in each direction for bulk transfers, such as pages of records.
//! Frames on a stream arrive in order, so a long frame or a lost packet delays everything after it
//! (head-of-line blocking), but does not affect the other stream. The bulk stream is opened on first use.
//!
//! The dialler opens the main stream with a greeting, and the acceptor sends one back after
//! checking the dialler's certificate. With TLS 1.3 alone, a dialler could start sending before it knew
//! whether it had been accepted. After the greetings, frames flow independently in both directions. Matching
//! responses to requests is left to the layers above.

use std::fmt;
use std::future::{Future, poll_fn};
use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use quinn::{ConnectionError, ReadError, RecvStream, SendStream, VarInt, WriteError};
use starling_core::wire::frame::{
    CLIENT_FRAME_BYTES_MAX, FrameReader, FrameTooLong, PEER_FRAME_BYTES_MAX, RESPONSE_BYTES_MAX,
};
use thiserror::Error;

use super::certificate::Credentials;
use super::identity::Identity;
pub use super::outbox::PushError;
use super::outbox::{Batch, Outbox, WriterStep};
use super::tls::{Protocol, peer_certificate};
use super::validity::Lifetime;

/// QUIC stream priority of the bulk stream. The default is 0, so data of the main stream is sent first.
const BULK_PRIORITY: i32 = -1;

/// The maximum number of chunks read per call. A chunk is the stream data from one datagram.
const CHUNKS_MAX: usize = 32;

/// A machine-readable reason for closing a link. Codes below 256 are reserved for the transport; the rest are
/// for the layers above.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct CloseCode(pub u32);

impl CloseCode {
    /// Closed normally.
    pub const DONE: CloseCode = CloseCode(0);
    /// The certificate does not permit the request.
    pub const FORBIDDEN: CloseCode = CloseCode(1);
    /// The two nodes belong to different clusters.
    pub const WRONG_CLUSTER: CloseCode = CloseCode(2);
    /// The other side violated the protocol, for example by an over-long frame.
    pub const VIOLATION: CloseCode = CloseCode(3);
    /// The link was not opened in time.
    pub const TOO_SLOW: CloseCode = CloseCode(4);
    /// The endpoint has reached its limit of links.
    pub const BUSY: CloseCode = CloseCode(5);
    /// The other side's key is in the access list, but is no longer valid.
    pub const REVOKED: CloseCode = CloseCode(6);
}

/// Why a link ended.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum LinkError {
    /// This side closed the link.
    #[error("connection closed locally: {reason}")]
    ClosedHere {
        /// The code that we sent.
        code: CloseCode,
        /// The reason that we sent.
        reason: String,
    },
    /// The other side closed the link.
    #[error("connection closed by peer: {reason}")]
    ClosedThere {
        /// The code that we received.
        code: CloseCode,
        /// The reason that we received.
        reason: String,
    },
    /// The other side has finished sending. Frames may still flow in the other direction.
    #[error("the peer has finished sending")]
    Finished,
    /// Nothing was received during the idle timeout: the other side or the network is down.
    #[error("connection timed out: the peer stopped responding")]
    TimedOut,
    /// The other side sent an over-long frame, so this side closed the link.
    #[error(transparent)]
    FrameTooLong(#[from] FrameTooLong),
    /// A stateless reset: the other side restarted, or it closed the link and the close message was lost.
    #[error("connection reset by peer, which has restarted or already closed it")]
    Forgotten,
    /// Anything else that ends a connection.
    #[error("connection failed: {0}")]
    Broken(String),
}

/// A link. Its sending and receiving halves can be used separately.
#[derive(Debug)]
pub struct Link {
    /// The sending half. Cheap to clone; any number of threads may push.
    pub sender: LinkSender,
    /// The receiving half, for one reader. Dropping it closes the link, since unread frames would only fill the
    /// receive window.
    pub receiver: LinkReceiver,
}

/// The sending half of a link. When the last clone is dropped, all queued frames are still sent, and then the
/// other side's reader gets [`LinkError::Finished`].
#[derive(Clone)]
pub struct LinkSender {
    shared: Arc<Shared>,
    /// Shared by all clones of the sender; finishes the link when the last one is dropped.
    _finish_on_drop: Arc<FinishOnDrop>,
}

/// The receiving half of a link.
pub struct LinkReceiver {
    shared: Arc<Shared>,
    stream: RecvStream,
    reader: FrameReader,
    chunks: [Bytes; CHUNKS_MAX],
    /// An error that followed some complete frames. It is returned once those frames have been delivered.
    pending_error: Option<LinkError>,
}

struct Shared {
    connection: quinn::Connection,
    identity: Identity,
    protocol: Protocol,
    /// Frames queued for the main stream.
    outbox: Outbox,
    /// Frames queued for the bulk stream.
    bulk: Outbox,
    /// The code and reason if this side closed the link; quinn does not keep them.
    closed_here: OnceLock<(CloseCode, String)>,
}

struct FinishOnDrop(Arc<Shared>);

impl Drop for FinishOnDrop {
    fn drop(&mut self) {
        self.0.outbox.begin_finish();
        self.0.bulk.begin_finish();
    }
}

/// The side of a link. Together with the protocol it determines the maximum frame lengths.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LinkSide {
    Dialler,
    Acceptor,
}

/// Maximum payload lengths in bytes that this side sends and receives.
fn payload_bytes_max(protocol: Protocol, side: LinkSide) -> (usize, usize) {
    match (protocol, side) {
        (Protocol::Peer, _) => (PEER_FRAME_BYTES_MAX, PEER_FRAME_BYTES_MAX),
        (Protocol::Client, LinkSide::Dialler) => (CLIENT_FRAME_BYTES_MAX, RESPONSE_BYTES_MAX),
        (Protocol::Client, LinkSide::Acceptor) => (RESPONSE_BYTES_MAX, CLIENT_FRAME_BYTES_MAX),
    }
}

/// Everything needed to start a link once the greetings have been exchanged.
pub(super) struct LinkParts<P> {
    pub(super) connection: quinn::Connection,
    pub(super) streams: (SendStream, RecvStream),
    pub(super) identity: Identity,
    pub(super) protocol: Protocol,
    pub(super) side: LinkSide,
    /// See [`EndpointOptions::queued_bytes_max`](super::endpoint::EndpointOptions::queued_bytes_max).
    pub(super) queued_bytes_max: usize,
    /// Counts the link against a limit. Dropped when the connection has ended, even if the link's sender or
    /// receiver still exists.
    pub(super) permit: P,
}

impl Link {
    /// Creates a link and spawns its tasks: the writers, and one that waits for the connection to close.
    pub(super) fn start<P: Send + 'static>(parts: LinkParts<P>) -> Link {
        let (send_max, receive_max) = payload_bytes_max(parts.protocol, parts.side);
        let shared = Arc::new(Shared {
            connection: parts.connection,
            identity: parts.identity,
            protocol: parts.protocol,
            outbox: Outbox::new(send_max, parts.queued_bytes_max),
            bulk: Outbox::new(send_max, parts.queued_bytes_max),
            closed_here: OnceLock::new(),
        });
        let (send, stream) = parts.streams;
        async_std::task::spawn(write_batches(Arc::clone(&shared), send));
        match parts.protocol {
            Protocol::Peer => {
                shared.connection.set_max_concurrent_uni_streams(1_u32.into());
                async_std::task::spawn(write_bulk(Arc::clone(&shared)));
            }
            Protocol::Client => shared.bulk.close(),
        }
        let (watched, permit) = (Arc::clone(&shared), parts.permit);
        async_std::task::spawn(async move {
            let error = watched.connection.closed().await;
            tracing::debug!(other = %watched.identity, address = %watched.connection.remote_address(), %error,
                "connection closed");
            watched.outbox.close();
            watched.bulk.close();
            drop(permit);
        });
        Link {
            sender: LinkSender {
                _finish_on_drop: Arc::new(FinishOnDrop(Arc::clone(&shared))),
                shared: Arc::clone(&shared),
            },
            receiver: LinkReceiver::new(shared, stream, receive_max),
        }
    }

    /// The other side's identity: from the access list if there is one, or else from its certificate.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        self.sender.identity()
    }

    /// The address of the other side.
    #[must_use]
    pub fn remote_address(&self) -> SocketAddr {
        self.sender.remote_address()
    }

    /// The protocol that the link was opened for.
    #[must_use]
    pub fn protocol(&self) -> Protocol {
        self.sender.protocol()
    }

    /// Closes the link; see [`LinkSender::close`].
    pub fn close(&self, code: CloseCode, reason: &str) {
        self.sender.close(code, reason);
    }
}

impl LinkSender {
    /// Whether `credentials` currently trust the other side's certificate.
    #[must_use]
    pub fn is_trusted_by(&self, credentials: &Credentials) -> bool {
        peer_certificate(&self.shared.connection).is_some_and(|peer| credentials.identify(&peer).is_some())
    }

    /// How long `credentials` will trust the other side's certificate; `None` if they do not trust it now.
    #[must_use]
    pub fn peer_lifetime(&self, credentials: &Credentials) -> Option<Lifetime> {
        credentials.lifetime_of(&peer_certificate(&self.shared.connection)?)
    }

    /// Closes the link unless this version of the access list allows the other side's key. Returns whether it does.
    pub fn close_unless_in(&self, list: &starling_core::access::Snapshot) -> bool {
        let certificate = self.peer_certificate().unwrap_or(super::certificate::PeerCertificate(Vec::new()));
        super::access::admit(list, &certificate)
            .inspect_err(|(code, reason)| self.close(*code, reason))
            .is_ok()
    }

    /// The other side's certificate.
    #[must_use]
    pub fn peer_certificate(&self) -> Option<super::certificate::PeerCertificate> {
        peer_certificate(&self.shared.connection)
    }

    /// Queues a frame. `encode` must append the payload to the buffer without touching its existing contents.
    ///
    /// Never blocks, so it can be called from any thread and while holding a lock. `encode` itself runs under
    /// the link's lock. Frames arrive in the order they were pushed. On error, nothing is queued. A queued
    /// frame can still be lost if the link fails; only a response proves that it arrived.
    pub fn push(&self, encode: impl FnOnce(&mut Vec<u8>)) -> Result<(), PushError> {
        self.shared.outbox.push(encode)
    }

    /// Like [`push`](LinkSender::push), and drops `guard` once the frame has been acknowledged or discarded. That can
    /// happen under the link's locks.
    pub fn push_guarded(
        &self,
        encode: impl FnOnce(&mut Vec<u8>),
        guard: impl Send + 'static,
    ) -> Result<(), PushError> {
        self.shared.outbox.push_guarded(encode, Some(guard))
    }

    /// Like [`push`](LinkSender::push), but on the lower-priority bulk stream. Only links between nodes have
    /// one; on other links this fails as if the link were closed. Frames still unsent when the link is
    /// finished are lost.
    pub fn push_bulk(&self, encode: impl FnOnce(&mut Vec<u8>)) -> Result<(), PushError> {
        self.shared.bulk.push(encode)
    }

    /// The number of queued bytes not yet handed to QUIC. QUIC itself holds up to 4 MiB more of
    /// unacknowledged data.
    #[must_use]
    pub fn queued_bytes(&self) -> usize {
        self.shared.outbox.queued_bytes()
    }

    /// Stops accepting frames, and waits until the other side's QUIC stack has acknowledged every frame
    /// pushed so far. The receiving half stays open. Fails if the link ends first.
    pub async fn finish(&self) -> Result<(), LinkError> {
        self.shared.outbox.begin_finish();
        self.shared.bulk.begin_finish();
        if self.shared.outbox.ended().await { Ok(()) } else { Err(self.closed().await) }
    }

    /// Closes both directions of the link immediately, discarding unsent frames. The human-readable `reason`
    /// is sent to the other side, truncated to fit in a packet. Only the first call has an effect.
    pub fn close(&self, code: CloseCode, reason: &str) {
        self.shared.close(code, reason);
    }

    /// Waits until the link ends. Returns why it ended.
    pub async fn closed(&self) -> LinkError {
        let error = self.shared.connection.closed().await;
        self.shared.to_link_error(error)
    }

    /// Why the link ended; `None` while it is open.
    #[must_use]
    pub fn close_reason(&self) -> Option<LinkError> {
        self.shared.connection.close_reason().map(|error| self.shared.to_link_error(error))
    }

    /// The other side's identity: from the access list if there is one, or else from its certificate.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.shared.identity
    }

    /// The address of the other side.
    #[must_use]
    pub fn remote_address(&self) -> SocketAddr {
        let address = self.shared.connection.remote_address();
        SocketAddr::new(address.ip().to_canonical(), address.port())
    }

    /// The protocol that the link was opened for.
    #[must_use]
    pub fn protocol(&self) -> Protocol {
        self.shared.protocol
    }

    /// The number of datagrams received from the other side, including bare ACKs. It keeps growing while the
    /// other side is alive, even if no frames arrive.
    #[must_use]
    pub fn datagrams_received(&self) -> u64 {
        self.shared.connection.stats().udp_rx.datagrams
    }

    /// QUIC's estimate of the round-trip time.
    #[must_use]
    pub fn round_trip(&self) -> std::time::Duration {
        self.shared.connection.rtt()
    }

    /// The shortest round trip so far. It measures distance, and does not grow when either side is busy.
    #[must_use]
    pub fn shortest_round_trip(&self) -> std::time::Duration {
        self.shared.connection.min_rtt()
    }
}

impl LinkReceiver {
    fn new(shared: Arc<Shared>, stream: RecvStream, payload_bytes_max: usize) -> LinkReceiver {
        LinkReceiver {
            shared,
            stream,
            reader: FrameReader::new(payload_bytes_max),
            chunks: std::array::from_fn(|_| Bytes::new()),
            pending_error: None,
        }
    }

    /// Waits until the other side opens its bulk stream, and returns the receiver for it. Call this once per
    /// link between nodes. Dropping either receiver closes the link.
    pub fn bulk(&self) -> impl Future<Output = Result<LinkReceiver, LinkError>> + use<> {
        let (shared, payload_bytes_max) = (Arc::clone(&self.shared), self.reader.payload_bytes_max());
        async move {
            match shared.connection.accept_uni().await {
                Ok(stream) => Ok(LinkReceiver::new(shared, stream, payload_bytes_max)),
                Err(error) => Err(shared.to_link_error(error)),
            }
        }
    }

    /// Waits for at least one complete frame, then appends the payloads of all complete frames to `out`, in
    /// order. Reads up to 32 datagrams' worth of data at a time. Cancel-safe.
    ///
    /// Payloads are slices of the receive buffers, so copy any that you keep for long. For high throughput,
    /// handle a batch inline and push its responses together. After an error, every later call fails too.
    pub async fn next_batch(&mut self, out: &mut Vec<Bytes>) -> Result<(), LinkError> {
        if let Some(error) = &self.pending_error {
            return Err(error.clone());
        }
        let before = out.len();
        while out.len() == before {
            let failed = match self.stream.read_chunks(&mut self.chunks).await {
                Ok(Some(count)) => self.feed(count, out).err(),
                Ok(None) if self.reader.is_between_frames() => Some(LinkError::Finished),
                Ok(None) => Some(self.violation("the stream ended in the middle of a frame")),
                Err(ReadError::ConnectionLost(error)) => Some(self.shared.to_link_error(error)),
                Err(error) => Some(LinkError::Broken(error.to_string())),
            };
            if let Some(error) = failed {
                self.pending_error = Some(error.clone());
                return if out.len() == before { Err(error) } else { Ok(()) };
            }
        }
        Ok(())
    }

    fn feed(&mut self, count: usize, out: &mut Vec<Bytes>) -> Result<(), LinkError> {
        for chunk in &mut self.chunks[..count] {
            if let Err(error) = self.reader.feed(std::mem::take(chunk), out) {
                self.shared.close(CloseCode::VIOLATION, &error.to_string());
                return Err(error.into());
            }
        }
        Ok(())
    }

    fn violation(&self, reason: &str) -> LinkError {
        self.shared.close(CloseCode::VIOLATION, reason);
        LinkError::Broken(reason.to_owned())
    }
}

impl Drop for LinkReceiver {
    fn drop(&mut self) {
        self.shared.close(CloseCode::DONE, "the receiver was dropped");
    }
}

impl Shared {
    fn close(&self, code: CloseCode, reason: &str) {
        // If the connection has already ended, do not record `reason`: the connection ended for a different
        // one.
        if self.connection.close_reason().is_none() {
            let _ = self.closed_here.set((code, reason.to_owned()));
            self.connection.close(VarInt::from_u32(code.0), reason.as_bytes());
        }
        // Close the outboxes here, not only in the task that waits for the connection to end: a push right
        // after `close` must fail.
        self.outbox.close();
        self.bulk.close();
    }

    fn to_link_error(&self, error: ConnectionError) -> LinkError {
        match (error, self.closed_here.get()) {
            (ConnectionError::LocallyClosed, Some((code, reason))) => {
                LinkError::ClosedHere { code: *code, reason: reason.clone() }
            }
            (ConnectionError::LocallyClosed, None) => {
                LinkError::ClosedHere { code: CloseCode::DONE, reason: "the endpoint was closed".to_owned() }
            }
            (error, _) => to_link_error(error),
        }
    }
}

/// Converts quinn's error. For a link that this side closed, [`Shared::to_link_error`] adds the code and
/// reason.
pub(super) fn to_link_error(error: ConnectionError) -> LinkError {
    match error {
        ConnectionError::ApplicationClosed(close) => LinkError::ClosedThere {
            code: CloseCode(u32::try_from(close.error_code.into_inner()).unwrap_or(u32::MAX)),
            reason: String::from_utf8_lossy(&close.reason).into_owned(),
        },
        ConnectionError::TimedOut => LinkError::TimedOut,
        // The other side restarted, or it received nothing during its idle timeout, for example while this
        // process was paused.
        ConnectionError::Reset => LinkError::Forgotten,
        other => LinkError::Broken(other.to_string()),
    }
}

/// The writer task of the main stream: repeatedly takes all queued frames and writes them as one batch.
async fn write_batches(shared: Arc<Shared>, mut stream: SendStream) {
    let mut buffer = Vec::new();
    loop {
        match poll_fn(|cx| shared.outbox.poll_take(cx, &mut buffer)).await {
            WriterStep::Write(batch) => match write(&mut stream, batch, &buffer).await {
                Ok(()) => {}
                Err(WriteError::ConnectionLost(_)) => return,
                Err(error) => return shared.close(CloseCode::VIOLATION, &error.to_string()),
            },
            WriterStep::Finish => {
                // `finish` fails only if the stream was stopped or the connection was lost, and `stopped` reports
                // both.
                let _ = stream.finish();
                match stream.stopped().await {
                    Ok(None) => shared.outbox.set_finished(),
                    Ok(Some(_)) => shared.close(CloseCode::VIOLATION, "the peer stopped reading"),
                    Err(_) => {}
                }
                return;
            }
            WriterStep::Stop => return,
        }
    }
}

/// The writer task of the bulk stream. Frames that are still unwritten when the link is finished are lost;
/// the other side can request their contents again.
async fn write_bulk(shared: Arc<Shared>) {
    let mut buffer = Vec::new();
    let mut stream: Option<SendStream> = None;
    while let WriterStep::Write(batch) = poll_fn(|cx| shared.bulk.poll_take(cx, &mut buffer)).await {
        let opened = match &mut stream {
            Some(opened) => opened,
            none => {
                let Ok(opened) = shared.connection.open_uni().await else { return };
                let _ = opened.set_priority(BULK_PRIORITY);
                none.insert(opened)
            }
        };
        match write(opened, batch, &buffer).await {
            Ok(()) => {}
            Err(WriteError::ConnectionLost(_)) => return,
            Err(error) => return shared.close(CloseCode::VIOLATION, &error.to_string()),
        }
    }
}

async fn write(stream: &mut SendStream, batch: Batch, buffer: &[u8]) -> Result<(), WriteError> {
    match batch {
        Batch::InBuffer => stream.write_all(buffer).await,
        Batch::Large(frames) => stream.write_chunk(frames).await,
    }
}

impl fmt::Debug for LinkSender {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LinkSender")
            .field("identity", self.identity())
            .field("remote_address", &self.remote_address())
            .field("protocol", &self.protocol())
            .field("queued_bytes", &self.queued_bytes())
            .finish_non_exhaustive()
    }
}

impl fmt::Debug for LinkReceiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LinkReceiver").field("identity", &self.shared.identity).finish_non_exhaustive()
    }
}
