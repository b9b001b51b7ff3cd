//! Request routing, and the headers common to all responses.

use std::sync::Arc;

use bytes::Bytes;
use hyper::{Method, StatusCode};
use percent_encoding::percent_decode_str;
use starling_client::{ClientFault, Code, Problem};
use starling_transport::Role;

use super::access::{Caller, Carrier, Peer, check_origin, refuse_web_pages};
use super::budget::{BUDGET, Room};
use super::deadline::Deadline;
use super::error::HttpError;
use super::keys::KeyRequest;
use super::message::{Body, JSON, Request, Response, TEXT, json, response, set_header};
use super::query::Query;
use super::{Gateway, batch, faults, idempotency, monitoring, transaction, watch};

const OPENAPI: &str = include_str!("openapi.json");

/// The headers that cross-origin pages may send, and the headers that they may read.
const CORS_HEADERS: (&str, &str) = (
    "authorization, content-type, idempotency-key, if-match, if-none-match, last-event-id, starling-context",
    "etag, retry-after, starling-context, starling-expires-at-ms, starling-siblings",
);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    GetValue,
    GetEntry,
    Get,
    Put,
    Delete,
    Increment,
    Expire,
    GetMap,
    PutField,
    RemoveField,
    AcquireLease,
    RenewLease,
    ReleaseLease,
    Batch,
    Transaction,
    List,
    DeletePrefix,
    Watch,
    Status,
    Metrics,
    Health,
    Ready,
    OpenApi,
}

impl Action {
    /// Whether the request counts towards the limits. Probes and metrics must work under any load.
    fn is_limited(self) -> bool {
        use Action::{Health, Metrics, OpenApi, Ready, Status, Watch};
        !matches!(self, Watch | Status | Metrics | Health | Ready | OpenApi)
    }
}

struct Route {
    action: Action,
    method: &'static str,
    /// A trailing `{key}` matches the rest of the path, slashes included. Other routes take the key as the
    /// parameter `key`.
    path: &'static str,
    role: Option<Role>,
    parameters: &'static [&'static str],
}

const ROUTES: &[Route] = {
    const fn route(
        action: Action,
        method: &'static str,
        path: &'static str,
        role: Option<Role>,
        parameters: &'static [&'static str],
    ) -> Route {
        Route { action, method, path, role, parameters }
    }
    const READER: Option<Role> = Some(Role::Reader);
    const WRITER: Option<Role> = Some(Role::Writer);
    &[
        route(Action::GetValue, "GET", "/v1/value", READER, &["key", "latest", "r", "atomic", "deadline"]),
        route(Action::Put, "PUT", "/v1/value", WRITER, &["key", "ttl", "blind", "w", "sloppy", "deadline"]),
        route(Action::Delete, "DELETE", "/v1/value", WRITER, &["key", "w", "sloppy", "deadline"]),
        route(Action::GetEntry, "GET", "/v1/entry", READER, &["key", "r", "atomic", "deadline"]),
        route(
            Action::Increment,
            "POST",
            "/v1/counter",
            WRITER,
            &["key", "by", "w", "sloppy", "deadline", "atomic", "ttl"],
        ),
        route(Action::Expire, "PUT", "/v1/ttl", WRITER, &["key", "ttl", "deadline"]),
        route(Action::GetMap, "GET", "/v1/map", READER, &["key", "r", "atomic", "deadline"]),
        route(
            Action::PutField,
            "PUT",
            "/v1/map",
            WRITER,
            &["key", "field", "ttl", "w", "sloppy", "deadline"],
        ),
        route(Action::RemoveField, "DELETE", "/v1/map", WRITER, &["key", "field", "w", "sloppy", "deadline"]),
        route(Action::AcquireLease, "POST", "/v1/lease", WRITER, &["key", "ttl", "holder"]),
        route(Action::RenewLease, "PUT", "/v1/lease", WRITER, &["key", "id"]),
        route(Action::ReleaseLease, "DELETE", "/v1/lease", WRITER, &["key", "id"]),
        route(Action::Batch, "POST", "/v1/batch", READER, &["consistent"]),
        route(Action::Transaction, "POST", "/v1/transaction", WRITER, &["deadline"]),
        route(Action::Get, "GET", "/v1/keys/{key}", READER, &["json", "latest", "r", "atomic", "deadline"]),
        route(Action::Put, "PUT", "/v1/keys/{key}", WRITER, &["ttl", "blind", "w", "sloppy", "deadline"]),
        route(Action::Delete, "DELETE", "/v1/keys/{key}", WRITER, &["w", "sloppy", "deadline"]),
        route(
            Action::Increment,
            "POST",
            "/v1/counters/{key}",
            WRITER,
            &["by", "w", "sloppy", "deadline", "atomic", "ttl"],
        ),
        route(
            Action::List,
            "GET",
            "/v1/keys",
            READER,
            &["prefix", "from", "to", "after", "reverse", "limit", "values", "consistent", "r", "deadline"],
        ),
        route(
            Action::DeletePrefix,
            "DELETE",
            "/v1/keys",
            WRITER,
            &["prefix", "confirm", "dry_run", "after", "limit", "w", "deadline"],
        ),
        route(Action::Watch, "GET", "/v1/watch", READER, &["prefix", "after", "existing", "access_token"]),
        route(Action::Status, "GET", "/v1/status", READER, &[]),
        route(Action::Metrics, "GET", "/metrics", READER, &[]),
        route(Action::Health, "GET", "/health", None, &[]),
        route(Action::Ready, "GET", "/ready", None, &[]),
        route(Action::OpenApi, "GET", "/v1/openapi.json", None, &[]),
    ]
};

impl Route {
    /// The key or prefix that a request concerns, if any.
    fn subject(&self, key_in_path: &str, query: &Query) -> Option<Bytes> {
        if self.path.ends_with("{key}") {
            return Some(percent_decode_str(key_in_path).collect());
        }
        let prefix = self.parameters.contains(&"prefix").then(|| query.bytes("prefix").unwrap_or_default());
        prefix.or_else(|| query.bytes("key"))
    }

    /// If `path` matches this route, returns the key in it, still percent-encoded.
    fn key_in<'a>(&self, path: &'a str) -> Option<&'a str> {
        match self.path.strip_suffix("{key}") {
            Some(start) => path.strip_prefix(start),
            None => (path == self.path).then_some(""),
        }
    }
}

/// Handles a request. `is_overflow` means that its connection is over the `http.connections_max` limit.
pub(super) async fn respond(
    gateway: &Arc<Gateway>,
    peer: &Arc<Peer>,
    request: &mut Request,
    is_overflow: bool,
    fault: &mut Option<ClientFault>,
) -> Response {
    let (config, room) = (gateway.config(), BUDGET.room());
    let allowed = if peer.carrier == Carrier::Monitoring {
        Ok(None)
    } else if gateway.is_open() {
        refuse_web_pages(request, peer).map(|()| None)
    } else {
        check_origin(request, peer, &config)
    };
    let (origin, result) = match allowed {
        Ok(origin) => (origin, dispatch(gateway, peer, request, &room, is_overflow, Some(fault)).await),
        Err(error) => (None, Err(error)),
    };
    let mut response = result.unwrap_or_else(HttpError::into_response);
    monitoring::count_response(peer.carrier, response.status());
    let length = response.body().length();
    if let Some(meter) = &request.meter {
        // A missing key, a conflict and a failed precondition are normal results.
        let has_failed = !matches!(response.status().as_u16(), ..400 | 404 | 409 | 412);
        meter.count(request.body_bytes, has_failed);
        meter.count_sent(length.unwrap_or(0));
    }
    set_header(&mut response, "content-length", length);
    set_header(&mut response, "cache-control", Some("no-store"));
    // Browsers must never interpret a stored value as HTML or script.
    set_header(&mut response, "x-content-type-options", Some("nosniff"));
    set_header(&mut response, "access-control-expose-headers", origin.as_ref().map(|_| CORS_HEADERS.1));
    set_header(&mut response, "access-control-allow-origin", origin);
    let node = config.node.as_ref().filter(|_| peer.carrier.is_tls_over_tcp() && gateway.http3.is_some());
    set_header(&mut response, "alt-svc", node.map(|node| format!("h3=\":{}\"", node.address().port())));
    if request.head.method == Method::HEAD {
        *response.body_mut() = Body::Whole(Bytes::new());
    } else if let Body::Whole(content) = response.body_mut() {
        *content = room.attach(std::mem::take(content));
    }
    response
}

/// `fault` receives the lab's client fault. It is `None` for the parts of a batch, which counts as one write,
/// and as one request towards the limits.
pub(super) async fn dispatch(
    gateway: &Arc<Gateway>,
    peer: &Arc<Peer>,
    request: &mut Request,
    room: &Room,
    is_overflow: bool,
    fault: Option<&mut Option<ClientFault>>,
) -> Result<Response, HttpError> {
    let (method, path) = (&request.head.method, request.head.uri.path());
    let is_monitoring = peer.carrier == Carrier::Monitoring;
    if is_monitoring && !["/metrics", "/health", "/ready"].contains(&path) {
        let message = "this port serves only /metrics, /health and /ready";
        return Err(HttpError::new(StatusCode::NOT_FOUND, "no_such_path", message));
    }
    let has_method =
        |route: &&Route| method == route.method || (method == Method::HEAD && route.method == "GET");
    let Some((route, key)) =
        ROUTES.iter().filter(has_method).find_map(|route| Some((route, route.key_in(path)?)))
    else {
        return Ok(without_route(method, path));
    };
    // Keep serving health probes: a node must not be restarted just because it has many clients.
    if is_overflow && path.starts_with("/v1/") {
        let error = HttpError::too_many("connections", gateway.config().http.connections_max);
        return if route.action == Action::Watch { Ok(watch::retry_later(&error, None)) } else { Err(error) };
    }
    let query = &Query::parse(request.head.uri.query().unwrap_or_default(), route.parameters)?;
    let key = route.subject(key, query).map(|name| gateway.namespace.key(name));
    let is_public = route.action == Action::Metrics
        && (is_monitoring
            || (!matches!(peer.carrier, Carrier::Quic | Carrier::NodePortTls)
                && gateway.config().http.public_metrics));
    if let Some(role) = route.role.filter(|_| !is_public) {
        Caller::of(peer, request, query)?
            .authorize(role, key.as_deref(), gateway, &mut request.meter)
            .await?;
    }
    if key.is_none() && route.parameters.contains(&"key") {
        return Err(HttpError::bad_request("the key is missing: add ?key=KEY"));
    }
    let may_be_empty = matches!(route.action, Action::List | Action::Watch);
    if !may_be_empty && key.as_ref().is_some_and(|key| gateway.namespace.is_bare_prefix(key)) {
        return Err(Problem::new(Code::BadKey, "the key or prefix must not be empty").into());
    }
    let key = key.unwrap_or_default();
    let operation = if route.method == "GET" { None } else { idempotency::operation_of(request, &key)? };
    if operation.is_some()
        && matches!(route.action, Action::DeletePrefix | Action::RenewLease | Action::ReleaseLease)
    {
        return Err(HttpError::bad_request(format!(
            "{} {} cannot recognise a repetition: omit the Idempotency-Key",
            route.method, route.path
        )));
    }
    let is_limited = route.action.is_limited() && fault.is_some();
    if let Some(fault) = fault {
        faults::choose(gateway, &request.head.method, fault).await?;
    }
    let deadline = Deadline::start(query, gateway.default_deadline())?;
    let is_read = route.method == "GET";
    loop {
        let permit = is_limited.then(|| gateway.admit_request()).transpose()?;
        let keys = KeyRequest::new(gateway, key.clone(), query, deadline, operation);
        let result =
            execute(route.action, gateway, peer, request, query, room, keys).await.and_then(|response| {
                // The response to a write that may have changed something must be sent, even over the budget.
                if is_limited && (is_read || response.status().is_client_error()) {
                    room.try_hold(response.body().length().unwrap_or(0))?;
                }
                Ok(response)
            });
        let Err(HttpError { room_needed: Some(bytes), .. }) = result else { return result };
        if !is_read {
            return result;
        }
        drop((permit, result));
        room.wait_within(deadline.left(), bytes).await?;
    }
}

async fn execute<'a>(
    action: Action,
    gateway: &Arc<Gateway>,
    peer: &Arc<Peer>,
    request: &mut Request,
    query: &Query,
    room: &Room,
    keys: impl Future<Output = Result<KeyRequest<'a>, HttpError>>,
) -> Result<Response, HttpError> {
    match action {
        Action::GetValue | Action::Get => keys.await?.get().await,
        Action::GetEntry => keys.await?.get_entry().await,
        Action::Put => keys.await?.put(request, gateway.config().value_bytes_max).await,
        Action::Delete => keys.await?.write(request, None).await,
        Action::Increment => keys.await?.increment(request).await,
        Action::Expire => keys.await?.expire(request).await,
        Action::GetMap => keys.await?.get_map().await,
        Action::PutField => keys.await?.put_field(request, gateway.config().value_bytes_max).await,
        Action::RemoveField => keys.await?.remove_field(request).await,
        Action::AcquireLease => keys.await?.acquire_lease().await,
        Action::RenewLease => keys.await?.renew_lease().await,
        Action::ReleaseLease => keys.await?.release_lease().await,
        Action::Batch => batch::run(gateway, peer, request, query, room).await,
        Action::Transaction => {
            transaction::run(gateway, Caller::of(peer, request, query)?, keys.await?, request, room).await
        }
        Action::List => keys.await?.list(room).await,
        Action::DeletePrefix => keys.await?.delete_prefix(request).await,
        Action::Watch => {
            watch::open(gateway, Caller::of(peer, request, query)?, request.header("last-event-id")?, query)
                .await
        }
        Action::Status => monitoring::status(gateway),
        Action::Metrics => monitoring::metrics(gateway),
        Action::Health => Ok(monitoring::health()),
        Action::Ready if gateway.draining.is_set() => Ok(json(
            StatusCode::SERVICE_UNAVAILABLE,
            &serde_json::json!({"ready": false, "reason": gateway.stopping_reason()}),
        )),
        Action::Ready => Ok(monitoring::ready(gateway).await),
        Action::OpenApi => Ok(response(StatusCode::OK, JSON, OPENAPI)),
    }
}

/// Handles an unknown path, an unsupported method, or a CORS preflight request.
fn without_route(method: &Method, path: &str) -> Response {
    let methods = ROUTES.iter().filter(|route| route.key_in(path).is_some()).map(|route| route.method);
    let methods = Vec::from_iter(methods).join(", ");
    if methods.is_empty() {
        let message = "no such path; values are at /v1/value?key=KEY or /v1/keys/KEY, and /v1/openapi.json lists all routes";
        return HttpError::new(StatusCode::NOT_FOUND, "no_such_path", message).into_response();
    }
    let mut response = if method == Method::OPTIONS {
        let mut response = response(StatusCode::OK, TEXT, "");
        set_header(&mut response, "access-control-allow-methods", Some(&methods));
        set_header(&mut response, "access-control-allow-headers", Some(CORS_HEADERS.0));
        set_header(&mut response, "access-control-max-age", Some(600));
        response
    } else {
        let hint = if path.starts_with("/v1/counter") { "; read a counter at /v1/value?key=KEY" } else { "" };
        let message = format!("method not allowed; this path supports {methods}{hint}");
        HttpError::new(StatusCode::METHOD_NOT_ALLOWED, "no_such_method", message).into_response()
    };
    set_header(&mut response, "allow", Some(methods));
    response
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn openapi_document_has_exactly_these_routes_parameters_and_roles() {
        let document: Value = serde_json::from_str(OPENAPI).unwrap();
        let paths = document["paths"].as_object().unwrap();
        assert_eq!(
            paths.values().map(|methods| methods.as_object().unwrap().len()).sum::<usize>(),
            ROUTES.len()
        );
        for route in ROUTES {
            let operation = &paths[route.path][route.method.to_lowercase()];
            let references = operation["parameters"].as_array().unwrap().iter();
            let parameters =
                references.map(|one| document.pointer(&one["$ref"].as_str().unwrap()[1..]).unwrap());
            let names: Vec<_> =
                parameters.filter(|one| one["in"] == "query").map(|one| &one["name"]).collect();
            assert_eq!(json!(names), json!(route.parameters), "{:?}", route.action);
            assert_eq!(operation["security"][0]["token"][0], json!(route.role), "{:?}", route.action);
        }
    }
}
