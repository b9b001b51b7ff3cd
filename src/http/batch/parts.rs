//! Turns the body of a batch into ordinary requests.
//!
//! Each write inherits the batch's `Idempotency-Key` unchanged, so it is recognised wherever it is repeated: in another
//! position, in another batch, or alone. A key accepts one write per `Idempotency-Key`, so its increments are summed.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use percent_encoding::{NON_ALPHANUMERIC, percent_encode};
use serde::Deserialize;
use starling_text::Text;

use crate::error::HttpError;
use crate::idempotency;
use crate::limits::BATCH_OPERATIONS_MAX;
use crate::message::Request;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Batch {
    operations: Vec<Operation>,
}

#[derive(Clone, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
struct Operation {
    op: Verb,
    key: Text,
    value: Option<Text>,
    by: Option<i64>,
    ttl: Option<String>,
    atomic: Option<bool>,
    context: Option<String>,
    if_version: Option<String>,
    if_absent: Option<bool>,
    idempotency_key: Option<String>,
}

#[derive(Clone, Copy, PartialEq, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Verb {
    Get,
    Set,
    Delete,
    Increment,
    Expire,
}

/// A request, and the operations that it carries out.
pub(super) struct Part {
    pub(super) request: hyper::Request<Option<Bytes>>,
    pub(super) key: Bytes,
    /// The index of the first operation.
    pub(super) index: usize,
    /// The indices and amounts of later increments that were added to the first.
    pub(super) absorbed: Vec<(usize, i64)>,
}

impl Operation {
    /// Adds the amount of `other`, if both are increments that differ in nothing else, and the sum fits.
    fn absorb(&mut self, other: &Operation) -> bool {
        let is_alike = self.op == Verb::Increment
            && *self == Operation { key: self.key.clone(), by: self.by, ..other.clone() };
        let sum = self.amount().checked_add(other.amount()).filter(|_| is_alike);
        self.by = sum.or(self.by);
        sum.is_some()
    }

    fn amount(&self) -> i64 {
        self.by.unwrap_or(1)
    }

    fn into_request(self, authorization: Option<&str>) -> Result<hyper::Request<Option<Bytes>>, String> {
        let (method, path) = match self.op {
            Verb::Get => ("GET", "/v1/entry"),
            Verb::Set => ("PUT", "/v1/value"),
            Verb::Delete => ("DELETE", "/v1/value"),
            Verb::Increment => ("POST", "/v1/counter"),
            Verb::Expire => ("PUT", "/v1/ttl"),
        };
        let key = self.key.into_bytes()?;
        let mut uri = format!("{path}?key={}", percent_encode(&key, NON_ALPHANUMERIC));
        let (by, atomic) = (self.by.map(|by| by.to_string()), self.atomic.map(|atomic| atomic.to_string()));
        for (name, value) in [("by", by), ("ttl", self.ttl), ("atomic", atomic)] {
            uri.extend(
                value.map(|value| format!("&{name}={}", percent_encode(value.as_bytes(), NON_ALPHANUMERIC))),
            );
        }
        let mut request = hyper::Request::builder().method(method).uri(uri);
        for (name, value) in [
            ("authorization", authorization),
            ("starling-context", self.context.as_deref()),
            ("if-match", self.if_version.as_deref()),
            ("if-none-match", (self.if_absent == Some(true)).then_some("*")),
            (idempotency::HEADER, self.idempotency_key.as_deref()),
        ] {
            if let Some(value) = value {
                request = request.header(name, value);
            }
        }
        let value = self.value.map(Text::into_bytes).transpose()?;
        request.body(value).map_err(|error| error.to_string())
    }
}

fn invalid(index: usize, why: &str) -> HttpError {
    HttpError::bad_request(format!("operations[{index}]: {why}"))
}

pub(super) fn parse(body: &[u8], request: &Request) -> Result<Vec<Part>, HttpError> {
    let Batch { operations } = serde_json::from_slice(super::without_bom(body)).map_err(|error| {
        HttpError::bad_request(format!(r#"expected {{"operations":[..]}} as JSON in UTF-8: {error}"#))
    })?;
    if operations.len() > BATCH_OPERATIONS_MAX {
        return Err(HttpError::bad_request(format!(
            "a batch can have at most {BATCH_OPERATIONS_MAX} operations"
        )));
    }
    let (authorization, inherited) = (request.header("authorization")?, request.header(idempotency::HEADER)?);
    let (mut written, mut inheritors) = (BTreeSet::new(), BTreeMap::new());
    let mut parts: Vec<(usize, Operation, Vec<_>)> = Vec::new();
    for (index, mut operation) in operations.into_iter().enumerate() {
        if operation.value.is_some() != (operation.op == Verb::Set) {
            return Err(invalid(index, "a set needs a value, and no other operation has one"));
        }
        let key = operation.key.clone().into_bytes().map_err(|why| invalid(index, &why))?;
        if !matches!(operation.op, Verb::Get | Verb::Increment) && !written.insert(key.clone()) {
            let why = "the batch already writes this key, and its operations run in no particular order";
            return Err(invalid(index, why));
        }
        if operation.op != Verb::Get && operation.idempotency_key.is_none() && inherited.is_some() {
            operation.idempotency_key = inherited.map(str::to_owned);
            let at = *inheritors.entry(key).or_insert(parts.len());
            if let Some((first_index, first, absorbed)) = parts.get_mut(at) {
                if !first.absorb(&operation) {
                    return Err(HttpError::idempotency_key_reused(format!(
                        "operations[{index}]: the Idempotency-Key already covers operations[{first_index}], a different \
                         write to this key; give one of them its own idempotency_key"
                    )));
                }
                absorbed.push((index, operation.amount()));
                continue;
            }
        }
        parts.push((index, operation, Vec::new()));
    }
    let convert = |(index, operation, absorbed): (usize, Operation, _)| {
        let key = operation.key.clone().into_bytes().map_err(|why| invalid(index, &why))?;
        let request = operation.into_request(authorization).map_err(|why| invalid(index, &why))?;
        Ok(Part { request, key, index, absorbed })
    };
    parts.into_iter().map(convert).collect()
}
