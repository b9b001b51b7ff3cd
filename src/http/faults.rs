//! Injects the lab's client faults into HTTP writes.

use std::sync::Arc;
use std::time::Duration;

use async_io::Timer;
use hyper::Method;
use starling_client::{ClientFault, Code, Problem};

use super::access::Peer;
use super::error::HttpError;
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
    let mut fault = None;
    let response = routes::respond(gateway, peer, request, is_overflow, &mut fault).await;
    match fault {
        Some(ClientFault::LoseRequest | ClientFault::LoseReply) => return None,
        Some(ClientFault::DelayReply { millis }) => {
            Timer::after(Duration::from_millis(millis.into())).await;
        }
        Some(ClientFault::KillTransaction { .. }) | None => {}
    }
    Some(response)
}

/// Chooses the fault for a request that is authorised and about to be executed, so that a rejected request
/// does not use one up. Fails if the request must not be executed.
pub(super) async fn choose(
    gateway: &Gateway,
    method: &Method,
    fault: &mut Option<ClientFault>,
) -> Result<(), HttpError> {
    let is_write = matches!(*method, Method::PUT | Method::POST | Method::DELETE);
    if let Some(node) = is_write.then(|| gateway.config().node.clone()).flatten() {
        *fault = node.next_client_fault().await;
    }
    match fault {
        Some(ClientFault::LoseRequest) => {
            Err(Problem::new(Code::Unavailable, "the lab dropped the request").into())
        }
        _ => Ok(()),
    }
}
