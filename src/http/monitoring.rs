//! The health, readiness, status and metrics endpoints. On a node, none of them waits for another node.

use std::sync::LazyLock;
use std::time::Duration;

use async_std::future::timeout;
use hyper::StatusCode;
use prometheus::{IntCounterVec, TEXT_FORMAT, TextEncoder, register_int_counter_vec};
use serde_json::json;
use starling_client::Client;

use super::access::Carrier;
use super::backend::Backend;
use super::error::HttpError;
use super::message::{Response, json, response};
use super::{Gateway, OPENING, not_ready};
use crate::json::StatusJson;

/// How long a sidecar's readiness check waits for a node. Long enough to fail over from a silent one.
const READY_TIMEOUT: Duration = Duration::from_secs(2);

/// In the process's default registry, as are the Redis gateway's metrics, so that every listener serves it.
static RESPONSES: LazyLock<IntCounterVec> = LazyLock::new(|| {
    let (name, help) = ("starling_http_responses_total", "Responses to HTTP requests.");
    let counts =
        register_int_counter_vec!(name, help, &["protocol", "code"]).expect("the metric is valid and unique");
    // A metric without a series is not exported.
    counts.with_label_values(&["http/1.1", "200"]).reset();
    counts
});

pub(super) fn count_response(carrier: Carrier, status: StatusCode) {
    let protocol = if carrier == Carrier::Quic { "h3" } else { "http/1.1" };
    RESPONSES.with_label_values(&[protocol, status.as_str()]).inc();
}

/// Liveness: any response shows that the node's executor is running. A node whose disk has failed exits by
/// itself.
pub(super) fn health() -> Response {
    json(StatusCode::OK, &json!({"alive": true}))
}

pub(super) async fn ready(gateway: &Gateway) -> Response {
    let reason = match &gateway.backend {
        Backend::Node { .. } => gateway.node().map_or(Some(OPENING.to_owned()), |node| node.why_unready()),
        Backend::Cluster { client, .. } => why_unreachable(client).await,
    };
    let status = if reason.is_none() { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    json(status, &json!({"ready": reason.is_none(), "reason": reason}))
}

async fn why_unreachable(client: &Client) -> Option<String> {
    match timeout(READY_TIMEOUT, client.topology()).await {
        Ok(Ok(topology)) => topology.cluster.is_none().then(|| "the cluster has not formed yet".to_owned()),
        Ok(Err(error)) => Some(error.to_string()),
        Err(_) => Some("no node is responding".to_owned()),
    }
}

pub(super) fn status(gateway: &Gateway) -> Result<Response, HttpError> {
    let Backend::Node { name, .. } = &gateway.backend else {
        let message = "/v1/status describes a node, and this is a gateway: use /ready, or `starling status`";
        return Err(HttpError::new(StatusCode::NOT_FOUND, "no_such_path", message));
    };
    let status = gateway.node()?.status().ok_or_else(|| not_ready("the node has stopped"))?;
    Ok(json(StatusCode::OK, &StatusJson::of(name, &Ok(status))))
}

pub(super) fn metrics(gateway: &Gateway) -> Result<Response, HttpError> {
    let mut families = match gateway.backend {
        Backend::Node { .. } => gateway.node()?.metrics(),
        Backend::Cluster { .. } => Vec::new(),
    };
    LazyLock::force(&RESPONSES);
    families.extend(prometheus::gather());
    families.sort_by(|one, other| one.name().cmp(other.name()));
    Ok(response(
        StatusCode::OK,
        TEXT_FORMAT,
        TextEncoder::new().encode_to_string(&families).map_err(not_ready)?,
    ))
}
