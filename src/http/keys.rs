//! Reads, writes and counters.

mod atomic;
mod leases;
mod maps;
mod ranges;

use std::time::Duration;

use async_std::future::timeout;
use bytes::Bytes;
use hyper::StatusCode;
use serde::Serialize;
use starling_client::{
    Client, Code, Condition, Context, ContextToken, Decided, Found, Get, Level, NodeId, OperationId, Put,
    Reading, Reason, Receipt, When, WriteError,
};
use starling_core::clauses::Clauses;
use starling_core::wire::client::Mutation;

use super::deadline::Deadline;
use super::error::HttpError;
use super::message::{Request, Response, TEXT, json, response, set_header};
use super::namespace::Namespace;
use super::query::Query;
use super::{Gateway, not_ready};
use crate::json::expires_at_ms;
use crate::text::{self, Text};

/// How far a client's clock may be ahead. Nodes have the same limit, but a less helpful error.
const IDEMPOTENCY_KEY_AHEAD_MAX: Duration = Duration::from_secs(10);

const CONTEXT_HEADER: &str = "starling-context";

/// A key-value request that has been authorised.
pub(super) struct KeyRequest<'a> {
    gateway: &'a Gateway,
    client: Client,
    key: Bytes,
    query: &'a Query,
    deadline: Deadline,
    /// The operation that the request's `Idempotency-Key` names.
    operation: Option<OperationId>,
}

/// The values that a write replaces.
enum Basis {
    /// The key's current values.
    Current,
    /// The values that this context covers.
    Context(Option<ContextToken>),
    /// The current value, provided that the condition holds.
    Condition(Condition),
    /// The current value, provided that there is one (`If-Match: *`).
    Present,
}

#[derive(Serialize)]
struct WrittenJson {
    outcome: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    context: Option<String>,
    version: Option<String>,
    siblings: u32,
    /// The replicas that have the write on disk.
    acks: Vec<String>,
    /// The nodes that store it as a hint.
    hinted: Vec<String>,
}

#[derive(Serialize)]
struct NotDoneJson {
    #[serde(flatten)]
    error: HttpError,
    values: Vec<Text>,
    version: Option<String>,
}

impl KeyRequest<'_> {
    pub(super) async fn new<'a>(
        gateway: &'a Gateway,
        key: Bytes,
        query: &'a Query,
        deadline: Deadline,
        operation: Option<OperationId>,
    ) -> Result<KeyRequest<'a>, HttpError> {
        let client = timeout(deadline.left(), gateway.client()).await;
        let client = client.map_err(|_| not_ready("the node is not responding"))??;
        if operation
            .is_some_and(|operation| operation.started > client.node_time().plus(IDEMPOTENCY_KEY_AHEAD_MAX))
        {
            return Err(HttpError::bad_request(
                "the Idempotency-Key's timestamp is in the future: check your clock",
            ));
        }
        Ok(KeyRequest { gateway, client, key, query, deadline, operation })
    }

    fn time_left(&self) -> Duration {
        self.deadline.left()
    }

    fn wait_for_owners(&self) -> Duration {
        self.deadline.wait_for_owners
    }

    fn level(&self, name: &str) -> Result<Level, HttpError> {
        Ok(self.query.parsed(name, text::parse_level)?.unwrap_or_default())
    }

    fn read(&self) -> Get {
        self.read_key(&self.key)
    }

    fn read_key(&self, key: &[u8]) -> Get {
        self.client.get(key).deadline(self.time_left()).wait_for_owners(self.wait_for_owners())
    }

    async fn reading(&self, get: Get) -> Result<Reading, HttpError> {
        let get = get.r(self.level("r")?);
        Ok(get.atomic_if_set(self.query.boolean("atomic")?).await?)
    }

    /// Returns the value as the body, unless `json` is set.
    pub(super) async fn get(self) -> Result<Response, HttpError> {
        let (is_json, takes_latest) = (self.query.flag("json")?, self.query.flag("latest")?);
        if is_json && takes_latest {
            return Err(HttpError::bad_request(
                "`json` and `latest` cannot be combined: `json` returns all values, with the newest last",
            ));
        }
        let reading = self.reading(self.read()).await?;
        let conflict = |code, message: String| {
            let found = Found { values: reading.values().to_vec(), version: reading.version() };
            not_done(HttpError::new(StatusCode::CONFLICT, code, message), &found)
        };
        let response = match reading.values() {
            [] => not_found().into_response(),
            _ if is_json => json(StatusCode::OK, &self.gateway.namespace.reading_json(&reading)),
            _ if reading.is_map() => {
                conflict("conflict", "the key is a map: read it at /v1/map?key=KEY".to_owned())
            }
            [_, _, ..] if !takes_latest => {
                let message = format!(
                    "the key has {} concurrent values: merge them and write the result with their context, \
                     or add `latest` to read the newest",
                    reading.values().len()
                );
                conflict("concurrent_values", message)
            }
            [.., value] if str::from_utf8(value).is_ok() => response(StatusCode::OK, TEXT, value.clone()),
            [.., value] => response(StatusCode::OK, "application/octet-stream", value.clone()),
        };
        Ok(with_metadata(response, &reading))
    }

    /// Returns the same JSON shape whether the key has zero, one or several values.
    pub(super) async fn get_entry(self) -> Result<Response, HttpError> {
        let reading = self.reading(self.read()).await?;
        Ok(with_metadata(json(StatusCode::OK, &entry_json(&self.gateway.namespace, &reading)), &reading))
    }

    /// A transaction with this request's time limits and `Idempotency-Key`. The default deadline grows with the keys.
    pub(super) fn transaction(self, clauses: Clauses) -> When {
        let when = self.client.with_clauses(clauses).wait_for_owners(self.wait_for_owners());
        let has_deadline = self.query.bytes("deadline").is_some();
        let when = if has_deadline { when.deadline(self.deadline.restart().left()) } else { when };
        if let Some(operation) = self.operation { when.idempotency_key(operation) } else { when }
    }

    pub(super) async fn put(self, request: &mut Request, bytes_max: usize) -> Result<Response, HttpError> {
        let value = request.read_body(bytes_max).await?;
        KeyRequest { deadline: self.deadline.restart(), ..self }.write(request, Some(value)).await
    }

    /// Puts `value`, or deletes the key if it is `None`.
    pub(super) async fn write(
        self,
        request: &mut Request,
        value: Option<Bytes>,
    ) -> Result<Response, HttpError> {
        let (ttl, w) = (self.query.parsed("ttl", text::parse_ttl)?, self.level("w")?);
        let is_majority = w == Level::Majority && !self.query.flag("sloppy")?;
        let put = match self.basis(request)? {
            Basis::Condition(_) | Basis::Present if !is_majority => {
                return Err(HttpError::bad_request(
                    "conditional writes always use a majority: omit `w` and `sloppy`",
                ));
            }
            Basis::Present if self.operation.is_some() => {
                return Err(HttpError::bad_request(
                    "with an Idempotency-Key, If-Match must be an ETag, not *",
                ));
            }
            Basis::Condition(condition) => return self.write_if(Some(condition), value, ttl).await,
            Basis::Present => return self.write_if(None, value, ttl).await,
            Basis::Context(None) if value.is_none() => return Err(not_found()),
            Basis::Context(token) => self.client.write(self.key.clone(), Mutation::plain(value, token)),
            Basis::Current => {
                self.client.write(self.key.clone(), Mutation::plain(value, None)).replacing_current()
            }
        };
        self.commit(if let Some(ttl) = ttl { put.ttl(ttl) } else { put }).await
    }

    async fn commit(&self, put: Put) -> Result<Response, HttpError> {
        let put = put.w(self.level("w")?).deadline(self.time_left()).wait_for_owners(self.wait_for_owners());
        let put = if self.query.flag("sloppy")? { put.sloppy() } else { put };
        let put = if let Some(operation) = self.operation { put.idempotency_key(operation) } else { put };
        Ok(match put.decide().await? {
            Decided::Done(receipt) => self.committed(&receipt),
            Decided::NotDone(found) => {
                let message = "the key uses conditional writes, and this write is not based on its current \
                               value; read it again";
                not_done(HttpError::new(StatusCode::CONFLICT, "conflict", message), &found)
            }
        })
    }

    fn committed(&self, receipt: &Receipt) -> Response {
        // A client that passed on the empty context of a map edit would remove nothing with its next edit.
        let context = self.query.bytes("field").is_none().then(|| context_text(&receipt.context));
        let version = receipt.version().map(|version| version.to_string());
        let name = |node: &NodeId| {
            self.client.name_of(*node).map_or_else(|| node.to_string(), |name| name.to_string())
        };
        let [acks, hinted] = [&receipt.acks, &receipt.hinted].map(|nodes| nodes.iter().map(name).collect());
        let written =
            WrittenJson { outcome: "committed", context, version, siblings: receipt.siblings, acks, hinted };
        let mut response = json(StatusCode::OK, &written);
        set_header(&mut response, "etag", receipt.version().map(entity_tag));
        set_header(&mut response, CONTEXT_HEADER, written.context);
        response
    }

    /// Runs a conditional write. A `condition` of `None` requires only that the key has a value.
    async fn write_if(
        &self,
        condition: Option<Condition>,
        value: Option<Bytes>,
        ttl: Option<Duration>,
    ) -> Result<Response, HttpError> {
        let mut found = Found { values: Vec::new(), version: None };
        let mut next = match &condition {
            Some(condition) => Some(condition.clone()),
            None => self.read().await?.version().map(Condition::Version),
        };
        while let Some(tried) = next {
            let put = match &value {
                Some(value) => self.client.put_if(&self.key, tried.clone(), value.clone()),
                None => self.client.delete_if(&self.key, tried.clone()),
            };
            let put = if let Some(ttl) = ttl { put.ttl(ttl) } else { put };
            let put = put.deadline(self.time_left()).wait_for_owners(self.wait_for_owners());
            let put = if let Some(operation) = self.operation { put.idempotency_key(operation) } else { put };
            found = match put.await.map_err(conflict_if_bad)? {
                Decided::Done(receipt) => return Ok(self.committed(&receipt)),
                Decided::NotDone(found) => found,
            };
            next = found.version.map(Condition::Version).filter(|next| condition.is_none() && *next != tried);
        }
        Ok(not_done(
            HttpError::new(StatusCode::PRECONDITION_FAILED, "condition_failed", "the precondition failed"),
            &found,
        ))
    }

    fn basis(&self, request: &Request) -> Result<Basis, HttpError> {
        let headers =
            (request.header("if-match")?, request.header("if-none-match")?, request.header(CONTEXT_HEADER)?);
        let basis = match (headers, self.query.flag("blind")?) {
            ((None, None, None), false) => Ok(Basis::Current),
            ((None, None, None), true) | ((None, None, Some(NO_CONTEXT)), false) => Ok(Basis::Context(None)),
            ((None, None, Some(text)), false) => {
                text::parse_context(text).map(|token| Basis::Context(Some(token)))
            }
            ((Some("*"), None, None), false) => Ok(Basis::Present),
            ((Some(tag), None, None), false) if tag.starts_with("W/") => {
                Err("If-Match requires a single strong ETag, but this one is weak, probably because of a \
                     compressing proxy: turn off the proxy's compression, or remove the W/"
                    .to_owned())
            }
            ((Some(tag), None, None), false) => match tag.trim_matches('"').parse() {
                Ok(version) => Ok(Basis::Condition(Condition::Version(version))),
                Err(_) => Err("If-Match must be * or a single ETag returned by a GET or PUT".to_owned()),
            },
            ((None, Some("*"), None), false) => Ok(Basis::Condition(Condition::Absent)),
            ((None, Some(_), None), false) => Err("If-None-Match must be *".to_owned()),
            _ => {
                Err("If-Match, If-None-Match, Starling-Context and `blind` are mutually exclusive".to_owned())
            }
        };
        basis.map_err(HttpError::bad_request)
    }

    pub(super) async fn increment(self, request: &mut Request) -> Result<Response, HttpError> {
        if !matches!(self.basis(request)?, Basis::Current) || request.read_body(0).await.is_err() {
            return Err(HttpError::bad_request(
                "an increment cannot have a body, condition or context: pass the amount as ?by=NUMBER",
            ));
        }
        let number = self.query.parsed("by", text::parse_number)?.unwrap_or(1);
        let ttl = self.query.parsed("ttl", text::parse_ttl)?;
        match (self.query.boolean("atomic")?, ttl.is_some() || self.operation.is_some()) {
            (None | Some(false), false) => self.commit(self.client.increment(&self.key, number)).await,
            (Some(false), true) => {
                Err(HttpError::bad_request("only an atomic increment can have a TTL or an Idempotency-Key"))
            }
            (Some(true), _) | (None, true) => self.increment_atomically(number, ttl).await,
        }
    }
}

/// The header value for an empty context. Omitting the header instead would make the write replace any values
/// written since the read.
const NO_CONTEXT: &str = "none";

fn context_text(context: &Context) -> String {
    context.token().map_or(NO_CONTEXT.to_owned(), text::context_text)
}

pub(super) fn entry_json(namespace: &Namespace, reading: &Reading) -> serde_json::Value {
    let mut entry = serde_json::json!(namespace.reading_json(reading));
    // Never return null here. A client that passed a null context on to a write would omit the header,
    // and the write would then replace values that the client has not read.
    entry["context"] = context_text(reading.context()).into();
    entry
}

fn with_metadata(mut response: Response, reading: &Reading) -> Response {
    set_header(&mut response, "etag", reading.version().map(entity_tag));
    set_header(&mut response, CONTEXT_HEADER, Some(context_text(reading.context())));
    set_header(&mut response, "starling-siblings", Some(reading.values().len()));
    set_header(&mut response, "starling-expires-at-ms", expires_at_ms(reading));
    response
}

fn not_found() -> HttpError {
    HttpError::new(StatusCode::NOT_FOUND, "not_found", "the key has no value")
}

/// Maps `BadRequest` from a conditional write to 409. We have already validated the request, so the node must
/// be objecting to the key's state: for example, it is a counter or has concurrent values.
pub(super) fn conflict_if_bad(error: WriteError) -> HttpError {
    match error {
        WriteError::NotApplied { problem }
            if problem.code == Code::BadRequest && !problem.is(&Reason::ReusedIdempotencyKey) =>
        {
            HttpError::new(StatusCode::CONFLICT, "conflict", problem.message)
        }
        error => error.into(),
    }
}

fn entity_tag(version: u64) -> String {
    format!("\"{version}\"")
}

fn not_done(error: HttpError, found: &Found) -> Response {
    let values = found.values.iter().map(|value| Text::of(value, false)).collect();
    let version = found.version.map(|version| version.to_string());
    let mut response = json(error.status, &NotDoneJson { error, values, version });
    set_header(&mut response, "etag", found.version.map(entity_tag));
    response
}
