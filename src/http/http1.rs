//! HTTP/1.1 over TCP, with or without TLS.

use std::convert::Infallible;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use async_io::{Async, Timer};
use async_std::future::timeout;
use bytes::Bytes;
use futures_lite::{AsyncRead, AsyncWrite, StreamExt};
use futures_rustls::TlsAcceptor;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Body as _, Frame, Incoming};
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use smol_hyper::rt::{FuturesIo, SmolTimer};
use socket2::SockRef;

use super::access::{Carrier, Peer};
use super::error::HttpError;
use super::limits::{BODY_TIMEOUT, HEAD_BYTES_MAX, IDLE_TIMEOUT, Limiter, READ_TIMEOUT};
use super::message::{Body, Request};
use super::{Gateway, routes};
use crate::transport::certificate::PeerCertificate;
use crate::transport::tls;

/// Connections beyond the limit that get one response, and how long they may take. Further ones are closed at once.
const OVERFLOW: (usize, Duration) = (32, Duration::from_secs(2));

/// A TCP address of the node.
pub(super) struct Listener {
    socket: Async<TcpListener>,
    has_tls: bool,
    pub(super) url: String,
}

/// An accepted connection.
struct Connection {
    gateway: Arc<Gateway>,
    /// Whether it is beyond the limit.
    is_overflow: bool,
}

impl Listener {
    pub(super) fn bind(address: SocketAddr, has_tls: bool) -> Result<Listener, String> {
        let scheme = if has_tls { "https" } else { "http" };
        let failed =
            |error| format!("cannot listen on TCP {address}: {error}; give --{scheme} another address");
        let socket = Async::<TcpListener>::bind(address).map_err(failed)?;
        let url = format!("{scheme}://{}", socket.get_ref().local_addr().map_err(failed)?);
        Ok(Listener { socket, has_tls, url })
    }

    pub(super) async fn accept(self, gateway: Arc<Gateway>) {
        let (open, overflow, has_tls) = (Limiter::default(), Limiter::default(), self.has_tls);
        loop {
            let Ok((stream, _)) = self.socket.accept().await else {
                // The process may be out of file descriptors for a while.
                Timer::after(Duration::from_millis(100)).await;
                continue;
            };
            let permit = open.take(gateway.config().http.connections_max);
            let is_overflow = permit.is_none();
            if let Some(permit) = permit.or_else(|| overflow.take(OVERFLOW.0)) {
                let served = Connection { gateway: Arc::clone(&gateway), is_overflow }.open(stream, has_tls);
                async_std::task::spawn(async move {
                    if is_overflow {
                        timeout(OVERFLOW.1, served).await.ok().flatten()
                    } else {
                        served.await
                    };
                    drop(permit);
                });
            }
            // The node runs on this thread, too.
            futures_lite::future::yield_now().await;
        }
    }
}

impl Connection {
    /// Serves the connection to its end. `None` after an error, which concerns this client only.
    async fn open(self, stream: Async<TcpStream>, has_tls: bool) -> Option<()> {
        stream.get_ref().set_nodelay(true).ok()?;
        // Also ends a connection whose client stops reading: see tcp(7).
        let _ = SockRef::from(stream.get_ref()).set_tcp_user_timeout(Some(BODY_TIMEOUT));
        if !has_tls {
            return self.serve(stream, Peer::new(Carrier::Tcp, None, None)).await;
        }
        let acceptor = TlsAcceptor::from(tls::https_server(&self.gateway.config().credentials).ok()?);
        let stream = timeout(READ_TIMEOUT, acceptor.accept(stream)).await.ok()?.ok()?;
        let certificate = stream.get_ref().1.peer_certificates().map(|chain| PeerCertificate(chain.to_vec()));
        self.serve(stream, Peer::new(Carrier::Tls, certificate, None)).await
    }

    async fn serve(&self, stream: impl AsyncRead + AsyncWrite + Unpin, peer: Arc<Peer>) -> Option<()> {
        let mut http = Builder::new();
        http.timer(SmolTimer::new()).header_read_timeout(IDLE_TIMEOUT).max_buf_size(HEAD_BYTES_MAX);
        http.keep_alive(!self.is_overflow);
        http.serve_connection(FuturesIo::new(stream), service_fn(|request| self.respond(&peer, request)))
            .await
            .ok()
    }

    async fn respond(
        &self,
        peer: &Arc<Peer>,
        request: hyper::Request<Incoming>,
    ) -> Result<hyper::Response<UnsyncBoxBody<Bytes, Infallible>>, Infallible> {
        let (head, body) = request.into_parts();
        let has_body = !body.is_end_stream();
        let body = StreamExt::map(body.into_data_stream(), |chunk| chunk.map_err(|error| error.to_string()));
        let mut request = Request { head, body: body.fuse().boxed() };
        // Probes are answered all the same: a node must not be restarted for having many clients.
        let response = if self.is_overflow && request.head.uri.path().starts_with("/v1/") {
            HttpError::too_many("connections", self.gateway.config().http.connections_max).into_response()
        } else {
            routes::respond(&self.gateway, peer, &mut request).await
        };
        if has_body && !response.status().is_success() {
            async_std::task::spawn(request.skip_body(BODY_TIMEOUT));
        }
        Ok(response.map(|body| match body {
            Body::Whole(content) => Full::new(content).boxed_unsync(),
            Body::Stream(chunks) => {
                StreamBody::new(chunks.map(|chunk| Ok(Frame::data(chunk)))).boxed_unsync()
            }
        }))
    }
}
