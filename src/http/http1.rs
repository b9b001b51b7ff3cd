//! HTTP/1.1 over TCP, with or without TLS, and over Unix sockets.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_io::{Async, Timer};
use async_std::future::timeout;
use bytes::Bytes;
use futures_lite::{AsyncRead, AsyncWrite, Stream, StreamExt, future, stream};
use futures_rustls::TlsAcceptor;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Body as _, Frame, Incoming};
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use smol_hyper::rt::{FuturesIo, SmolTimer};
use socket2::Socket;
use starling_transport::admission::{Admission, Slot};
use starling_transport::certificate::PeerCertificate;
use starling_transport::listener::{self, Address};
use starling_transport::tls;

use super::access::{Carrier, Peer};
use super::limits::{BODY_TIMEOUT, CLOSE_GRACE, HEAD_BYTES_MAX, IDLE_TIMEOUT, READ_TIMEOUT};
use super::message::{Body, Request, set_header};
use super::write_timeout::WriteTimeout;
use super::{Gateway, faults};

/// When authenticated clients hold every connection slot, a few extra connections are accepted for a single
/// response each. This is their maximum number, and the time limit for each.
const OVERFLOW: (usize, Duration) = (32, Duration::from_secs(2));

const MONITORING_CONNECTIONS_MAX: usize = 16;

/// hyper copies what it is given into its own buffer, outside the budget. It therefore gets a body in slices of this
/// size, and asks for the next one when it has sent most of the last.
const SLICE_BYTES: usize = 64 << 10;

/// A listening socket.
pub(super) struct Listener {
    socket: listener::Listener,
    pub(super) carrier: Carrier,
    pub(super) url: String,
}

/// An accepted connection.
struct Connection {
    gateway: Arc<Gateway>,
    slot: Arc<Slot>,
    /// Whether the connection is over the limit.
    is_overflow: bool,
}

impl Listener {
    pub(super) fn bind(address: SocketAddr, carrier: Carrier, flag: &str) -> Result<Listener, String> {
        let failed =
            |error| format!("cannot listen on TCP {address}: {error}; choose another address with --{flag}");
        Ok(Listener::new(listener::Listener::bind(&Address::Tcp(address)).map_err(failed)?, carrier))
    }

    pub(super) fn new(socket: listener::Listener, carrier: Carrier) -> Listener {
        let url = socket.address().url(if carrier.is_tls_over_tcp() { "https" } else { "http" });
        Listener { socket, carrier, url }
    }

    /// Accepts connections until the node begins to stop, and then closes the socket.
    pub(super) async fn accept(self, gateway: Arc<Gateway>) {
        let (admission, overflow, carrier) = (Admission::default(), Admission::default(), self.carrier);
        let _listening = gateway.sockets.take(usize::MAX);
        loop {
            let draining = async {
                gateway.draining.wait().await;
                None
            };
            // Poll `accept` before `draining`, so that the listen backlog is emptied first. Closing the
            // socket would reset any connections that are still in the backlog.
            let Some(accepted) = future::or(async { Some(self.socket.accept().await) }, draining).await
            else {
                // Remove the file of a Unix socket before the drain can complete.
                drop(self);
                return;
            };
            let Ok((stream, source)) = accepted else {
                // The process may be out of file descriptors for a while.
                Timer::after(Duration::from_millis(100)).await;
                continue;
            };
            let max = match carrier {
                Carrier::Monitoring => MONITORING_CONNECTIONS_MAX,
                _ => gateway.config().http.connections_max,
            };
            let slot = admission.admit(source, max, usize::MAX);
            let is_overflow = slot.is_none();
            if let Some(slot) = slot.or_else(|| overflow.admit(source, OVERFLOW.0, usize::MAX)) {
                let open = gateway.sockets.take(usize::MAX);
                let connection = Connection { gateway: Arc::clone(&gateway), slot, is_overflow };
                async_std::task::spawn(async move {
                    future::or(connection.aborted(), connection.open(&stream, carrier)).await;
                    drop(open);
                });
            }
            // Yield, because the node runs on this thread too.
            future::yield_now().await;
        }
    }
}

impl Connection {
    /// Completes when the connection must close immediately.
    async fn aborted(&self) -> Option<()> {
        if self.is_overflow {
            let _ = timeout(OVERFLOW.1, self.slot.evicted()).await;
        } else {
            self.slot.evicted().await;
        }
        None
    }

    /// Serves the connection until it closes. Returns `None` on an error, which affects only this client.
    async fn open(&self, stream: &Async<Socket>, carrier: Carrier) -> Option<()> {
        // `TCP_USER_TIMEOUT` limits how long sent data may stay unacknowledged, even if no write is blocked; see tcp(7).
        #[cfg(target_os = "linux")]
        if carrier != Carrier::Unix {
            let _ = stream.get_ref().set_tcp_user_timeout(Some(BODY_TIMEOUT));
        }
        let stream = WriteTimeout::new(stream);
        if !carrier.is_tls_over_tcp() {
            return self.serve(stream, carrier, None).await;
        }
        let acceptor =
            TlsAcceptor::from(tls::https_server(self.gateway.config().credentials.as_ref()?).ok()?);
        let stream = timeout(READ_TIMEOUT, acceptor.accept(stream)).await.ok()?.ok()?;
        let certificate = stream.get_ref().1.peer_certificates().map(|chain| PeerCertificate(chain.to_vec()));
        self.serve(stream, carrier, certificate).await
    }

    async fn serve(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin,
        carrier: Carrier,
        certificate: Option<PeerCertificate>,
    ) -> Option<()> {
        let slot = Arc::clone(&self.slot);
        let peer = Peer::new(carrier, certificate, &self.gateway.config(), move || slot.authenticate());
        let mut http = Builder::new();
        http.timer(SmolTimer::new()).header_read_timeout(IDLE_TIMEOUT).max_buf_size(HEAD_BYTES_MAX);
        http.keep_alive(!self.is_overflow);
        let service = service_fn(|request| self.respond(&peer, request));
        let mut connection = pin!(http.serve_connection(FuturesIo::new(stream), service));
        // Wait before shutting down, so that a busy client gets `Connection: close` with its next response
        // and none of its requests hits a closed socket.
        let closing = async {
            self.gateway.closing(&peer).await;
            Timer::after(CLOSE_GRACE).await;
            None
        };
        if let Some(ended) = future::or(async { Some(connection.as_mut().await) }, closing).await {
            return ended.ok();
        }
        connection.as_mut().graceful_shutdown();
        connection.await.ok()
    }

    async fn respond(
        &self,
        peer: &Arc<Peer>,
        request: hyper::Request<Incoming>,
    ) -> io::Result<hyper::Response<UnsyncBoxBody<Bytes, Infallible>>> {
        let (head, body) = request.into_parts();
        let has_body = !body.is_end_stream();
        let body = StreamExt::map(body.into_data_stream(), |chunk| chunk.map_err(|error| error.to_string()));
        let mut request = Request::new(head, body.fuse().boxed());
        let response = faults::respond(&self.gateway, peer, &mut request, self.is_overflow).await;
        // An error makes hyper close the connection.
        let mut response = response.ok_or(io::ErrorKind::ConnectionAborted)?;
        let is_closing = self.gateway.draining.is_set() || peer.closing.is_set();
        set_header(&mut response, "connection", is_closing.then_some("close"));
        if has_body && !response.status().is_success() {
            async_std::task::spawn(request.skip_body(BODY_TIMEOUT));
        }
        Ok(response.map(|body| {
            let chunks = match body {
                Body::Whole(content) if content.len() <= SLICE_BYTES => {
                    return Full::new(content).boxed_unsync();
                }
                Body::Whole(content) => stream::once(content).boxed(),
                Body::Stream(chunks) => chunks,
            };
            StreamBody::new(chunks.flat_map(slices).map(|slice| Ok(Frame::data(slice)))).boxed_unsync()
        }))
    }
}

fn slices(chunk: Bytes) -> impl Stream<Item = Bytes> {
    let starts = (0..chunk.len()).step_by(SLICE_BYTES);
    stream::iter(starts.map(move |start| chunk.slice(start..chunk.len().min(start + SLICE_BYTES))))
}
