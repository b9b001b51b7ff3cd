//! Injects the lab's client faults into HTTP writes.

use std::sync::Arc;
use std::time::Duration;

use async_io::Timer;
use hyper::Method;
use starling_client::ClientFault;

use super::access::Peer;
use super::message::{Request, Response};
use super::{Gateway, routes};

/// Like [`routes::respond`]. `None` means that the client must get no response, so the caller aborts the
/// connection or stream.
pub(super) async fn respond(
    gateway: &Arc<Gateway>,
    peer: &Arc<Peer>,
    request: &mut Request,
    is_overflow: bool,
) -> Option<Response> {
    let is_write = matches!(request.head.method, Method::PUT | Method::POST | Method::DELETE);
    let fault = match is_write.then(|| gateway.config().node.clone()).flatten() {
        Some(node) => node.next_client_fault().await,
        None => None,
    };
    if fault == Some(ClientFault::LoseRequest) {
        return None;
    }
    let response = routes::respond(gateway, peer, request, is_overflow).await;
    if let Some(ClientFault::DelayReply { millis }) = fault {
        Timer::after(Duration::from_millis(millis.into())).await;
    }
    (fault != Some(ClientFault::LoseReply)).then_some(response)
}
