//! HTTP/3, served on the node's QUIC port.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_io::Timer;
use async_std::channel::Receiver;
use async_std::future::timeout;
use bytes::{Buf, Bytes};
use futures_lite::future;
use futures_lite::stream::{self, StreamExt};
use h3::error::Code;
use h3::quic::{RecvStream, SendStream};
use h3::server::{RequestResolver, RequestStream};
use starling_transport::admission::Admission;
use starling_transport::http3::Http3Connection;
use starling_transport::http3::connection::Connection;
use starling_transport::http3::streams::ReadBudget;

use super::access::{Carrier, Peer};
use super::budget::{BUDGET, stalled};
use super::limits::{
    ANONYMOUS_MAX, BODY_TIMEOUT, CLOSE_GRACE, HEAD_BYTES_MAX, IDLE_TIMEOUT, Limiter, READ_TIMEOUT,
    STREAMS_MAX,
};
use super::message::{Body, Request, Response, set_header};
use super::{Gateway, faults};

/// How many bytes h3 may read ahead on a stream. This is larger than the header limit, so that slightly
/// oversized headers still get an error status.
const BUDGET_BYTES: usize = 2 * HEAD_BYTES_MAX;

/// The maximum number of consecutive empty DATA frames in a body.
const EMPTY_FRAMES_MAX: usize = 8;

/// Stop discarding an unread request body once it stalls for this long. When curl receives an error response
/// before it has finished uploading, it may neither send the rest nor finish the stream, yet it reports the
/// response only after the stream has closed.
const SKIP_PAUSE_MAX: Duration = Duration::from_secs(1);

/// Serves the connections that the node's endpoint hands over.
pub(super) async fn accept(gateway: Arc<Gateway>, connections: Receiver<Http3Connection>) {
    let admission = Admission::default();
    while let Ok(connection) = connections.recv().await {
        let (address, max) = (connection.remote_address().ip(), gateway.config().http.connections_max);
        let Some(slot) = admission.admit(address, max, ANONYMOUS_MAX.0) else {
            connection.refuse();
            continue;
        };
        connection.allow_requests(ANONYMOUS_MAX.1);
        let lift_limits = {
            let (connection, slot) = (connection.clone(), Arc::clone(&slot));
            move || {
                connection.allow_requests(STREAMS_MAX);
                slot.authenticate();
            }
        };
        let peer = Peer::new(Carrier::Quic, connection.certificate(), &gateway.config(), lift_limits);
        let (open, gateway) = (gateway.sockets.take(usize::MAX), Arc::clone(&gateway));
        async_std::task::spawn(async move {
            let evicted = async {
                slot.evicted().await;
                connection.clone().refuse();
                None
            };
            future::or(evicted, serve(gateway, &connection, peer)).await;
            drop(open);
        });
    }
}

/// Serves a connection until it closes. Returns `None` on an error, which affects only this client.
async fn serve(gateway: Arc<Gateway>, client: &Http3Connection, peer: Arc<Peer>) -> Option<()> {
    let (quic, budgets) = Connection::new(client, BUDGET_BYTES);
    let mut builder = h3::server::builder();
    builder.max_field_section_size(HEAD_BYTES_MAX as u64).send_grease(false);
    let mut connection = timeout(READ_TIMEOUT, builder.build(quic)).await.ok()?.ok()?;
    let (running, mut was_idle) = (Limiter::default(), false);
    loop {
        let closing = async {
            gateway.closing(&peer).await;
            None
        };
        let next = async { Some(timeout(IDLE_TIMEOUT / 2, connection.accept()).await) };
        let Some(next) = future::or(closing, next).await else { break };
        // Close the connection if it is idle at two consecutive checks.
        let Ok(accepted) = next else {
            if std::mem::replace(&mut was_idle, running.is_idle()) {
                return Some(());
            }
            continue;
        };
        was_idle = false;
        let answered = answer(
            Arc::clone(&gateway),
            Arc::clone(&peer),
            client.clone(),
            accepted.ok()??,
            budgets.try_iter().last()?,
        );
        let permit = running.take(usize::MAX);
        async_std::task::spawn(async move {
            answered.await;
            drop(permit);
        });
    }
    // GOAWAY carries the first stream that will not be processed (RFC 9114, 5.2), so clients can safely retry
    // from there. With an argument of 0, h3 would send the last stream that it has accepted instead.
    timeout(READ_TIMEOUT, connection.shutdown(1)).await.ok()?.ok()?;
    running.idle().await;
    Timer::after(CLOSE_GRACE).await;
    Some(())
}

async fn answer(
    gateway: Arc<Gateway>,
    peer: Arc<Peer>,
    client: Http3Connection,
    resolver: RequestResolver<Connection, Bytes>,
    budget: ReadBudget,
) -> Option<()> {
    let (head, stream) = timeout(READ_TIMEOUT, resolver.resolve_request()).await.ok()?.ok()?;
    let (mut sending, receiving) = stream.split();
    let body = stream::try_unfold((receiving, budget), next_chunk).fuse().boxed();
    let mut request = Request::new(head.into_parts().0, body);
    let response = faults::respond(&gateway, &peer, &mut request, false).await;
    let Some(mut response) = response else {
        sending.stop_stream(Code::H3_REQUEST_CANCELLED);
        return None;
    };
    // hyper does this for HTTP/1.1.
    set_header(&mut response, "date", Some(httpdate::fmt_http_date(SystemTime::now())));
    let (sent, ()) =
        future::zip(send(&mut sending, response, &client), request.skip_body(SKIP_PAUSE_MAX)).await;
    if sent.is_none() {
        // Simply dropping the stream would make the response look complete.
        sending.stop_stream(Code::H3_REQUEST_CANCELLED);
    }
    sent
}

type Receiving<S> = (RequestStream<S, Bytes>, ReadBudget);

async fn next_chunk<S: RecvStream>(
    (mut stream, budget): Receiving<S>,
) -> Result<Option<(Bytes, Receiving<S>)>, String> {
    // h3 reports an empty DATA frame the same way as the end of the body, so trust only the end of the
    // stream.
    for _ in 0..EMPTY_FRAMES_MAX {
        let chunk = stream.recv_data().await.map_err(|error| error.to_string())?;
        if let Some(chunk) = chunk.map(|mut chunk| chunk.copy_to_bytes(chunk.remaining())) {
            budget.refund(chunk.len());
            return Ok(Some((chunk, (stream, budget))));
        }
    }
    // Fails unless the stream has ended.
    stream.recv_trailers().await.map(|_| None).map_err(|error| error.to_string())
}

async fn send(
    stream: &mut RequestStream<impl SendStream<Bytes>, Bytes>,
    response: Response,
    client: &Http3Connection,
) -> Option<()> {
    let (head, body) = response.into_parts();
    unless_stalled(client, stream.send_response(hyper::Response::from_parts(head, ()))).await?;
    // QUIC copies the data, so keep a whole body in the budget until the client has acknowledged it.
    let (_whole, mut chunks) = match body {
        Body::Whole(content) => {
            (Some(content.clone()), stream::once(content).filter(|content| !content.is_empty()).boxed())
        }
        Body::Stream(chunks) => (None, chunks),
    };
    while let Some(chunk) = chunks.next().await {
        unless_stalled(client, stream.send_data(chunk)).await?;
    }
    unless_stalled(client, stream.finish()).await
}

/// Progress is measured on the connection, because its streams share its bandwidth.
async fn unless_stalled<E>(
    client: &Http3Connection,
    sent: impl Future<Output = Result<(), E>>,
) -> Option<()> {
    let give_up = async {
        stalled(&BUDGET, || client.bytes_sent()).await;
        None
    };
    future::or(async { timeout(BODY_TIMEOUT, sent).await.ok()?.ok() }, give_up).await
}
