//! The lab's web page: an HTTP server on loopback.
//!
//! ```text
//! page/ ──▶ access ──▶ api ─┬─▶ Monitor, Load     snapshots and messages of the real nodes
//!                           ├─▶ Queue             the lab's own commands, as lines of text
//!                           └─▶ starling_course   lessons, tours and seeds, run in the simulator
//! ```

mod access;
mod api;
mod assets;
mod simulator;

use std::convert::Infallible;
use std::net::{Ipv4Addr, TcpListener};
use std::sync::Arc;
use std::time::Duration;

use self::access::Token;
use self::api::Api;
use crate::events::Queue;
use crate::load::Load;
use crate::monitor::Monitor;
use async_io::Async;
use bytes::Bytes;
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{self, HeaderValue};
use hyper::server::conn::http1;
use hyper::{Method, Request, Response, StatusCode};
use smol_hyper::rt::{FuturesIo, SmolTimer};

/// The maximum request body, which is enough for a put of the largest value or for a scenario.
const BODY_BYTES_MAX: usize = 2 << 20;

/// The maximum number of open connections. Further ones wait until a connection closes. A browser opens six.
const CONNECTIONS_MAX: usize = 128;

/// The timeout for reading a request's headers, and again for its body.
const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// The page may load only its own files, cannot turn strings into markup, and cannot be framed.
const CONTENT_SECURITY_POLICY: &str = "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

/// The status and message for a rejected request.
type Refusal = (StatusCode, String);

/// Parses a seed, given as a number or as a command line of `starling sim`.
pub type SeedParser = fn(&str) -> Result<starling_sim::Options, String>;

struct Server {
    token: Token,
    api: Api,
}

/// Binds this port on loopback, or any free port if it is 0.
pub fn listen(port: u16) -> Result<TcpListener, String> {
    TcpListener::bind((Ipv4Addr::LOCALHOST, port)).map_err(|error| {
        format!(
            "cannot serve the web page on port {port}: {error}; choose another port, or omit it to use any \
             free port"
        )
    })
}

/// Serves the page until the process exits. Returns its URL, which contains the token.
pub fn serve(
    listener: TcpListener,
    monitor: Monitor,
    load: Load,
    queue: Queue,
    parse_seed: SeedParser,
) -> Result<String, String> {
    let failed = |error: std::io::Error| format!("cannot serve the web page: {error}");
    let token = Token::random()?;
    // Browsers never send the URL fragment to a server. The lab does not launch a browser itself, because other users
    // could read the token from the browser's command line.
    let address = format!("http://{}/#{}", listener.local_addr().map_err(failed)?, token.as_str());
    let server = Arc::new(Server { token, api: Api::new(monitor, load, queue, parse_seed) });
    async_std::task::spawn(server.accept(Async::new(listener).map_err(failed)?));
    Ok(address)
}

impl Server {
    async fn accept(self: Arc<Server>, listener: Async<TcpListener>) {
        // The channel holds one item for each open connection.
        let (opened, closed) = async_std::channel::bounded(CONNECTIONS_MAX);
        loop {
            let Ok((stream, _)) = listener.accept().await else {
                // The process may be out of file descriptors for a while.
                async_std::task::sleep(Duration::from_millis(100)).await;
                continue;
            };
            let _ = opened.send(()).await;
            let _ = stream.get_ref().set_nodelay(true);
            let (server, closed) = (Arc::clone(&self), closed.clone());
            async_std::task::spawn(async move {
                let service = hyper::service::service_fn(|request| Arc::clone(&server).respond(request));
                let mut http = http1::Builder::new();
                // The idle connections of a few browsers must not keep the others waiting.
                http.keep_alive(closed.len() <= CONNECTIONS_MAX / 2);
                http.timer(SmolTimer::new()).header_read_timeout(READ_TIMEOUT);
                // An error affects only this client.
                let _ = http.serve_connection(FuturesIo::new(stream), service).await;
                let _ = closed.try_recv();
            });
        }
    }

    async fn respond(
        self: Arc<Server>,
        request: Request<Incoming>,
    ) -> Result<Response<Full<Bytes>>, Infallible> {
        let (status, (content_type, body)) = match self.route(request).await {
            Ok(content) => (StatusCode::OK, content),
            Err((status, why)) => (status, ("text/plain; charset=utf-8", why.into())),
        };
        let mut response = Response::new(Full::new(body));
        *response.status_mut() = status;
        for (name, value) in [
            (header::CONTENT_TYPE, content_type),
            (header::CONTENT_SECURITY_POLICY, CONTENT_SECURITY_POLICY),
            (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
            (header::CACHE_CONTROL, "no-store"),
        ] {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        Ok(response)
    }

    /// Routes a request, and returns the content type and body of the response.
    async fn route(&self, request: Request<Incoming>) -> Result<(&'static str, Bytes), Refusal> {
        let (head, body) = request.into_parts();
        access::check_site(&head.headers)?;
        let not_found = || (StatusCode::NOT_FOUND, "the lab has no such page".to_owned());
        match (head.method, head.uri.path().strip_prefix("/api/")) {
            (Method::GET | Method::HEAD, None) => assets::find(head.uri.path()).ok_or_else(not_found),
            (Method::POST, Some(name)) => {
                self.token.check(&head.headers)?;
                let answer = self.api.call(name, read_body(body).await?).await;
                Ok(("application/json", answer.map_err(|why| (StatusCode::BAD_REQUEST, why))?.into()))
            }
            _ => Err(not_found()),
        }
    }
}

async fn read_body(body: Incoming) -> Result<Bytes, Refusal> {
    match async_std::future::timeout(READ_TIMEOUT, Limited::new(body, BODY_BYTES_MAX).collect()).await {
        Ok(Ok(body)) => Ok(body.to_bytes()),
        Ok(Err(_)) => Err((
            StatusCode::PAYLOAD_TOO_LARGE,
            format!("requests from the web page are limited to {} MiB", BODY_BYTES_MAX >> 20),
        )),
        Err(_) => Err((StatusCode::REQUEST_TIMEOUT, "timed out reading the request".to_owned())),
    }
}
