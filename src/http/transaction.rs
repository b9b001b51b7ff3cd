//! `POST /v1/transaction`.

use hyper::StatusCode;
use starling_client::{Code, Concluded, Problem, Reason, WriteError};
use starling_text::transaction::ClausesJson;
use starling_transport::Role;

use super::access::Caller;
use super::budget::Room;
use super::error::HttpError;
use super::keys::{KeyRequest, conflict_if_bad};
use super::message::{Request, Response, json};
use super::{Gateway, batch};
use crate::json::TransactedJson;

pub(super) async fn run(
    gateway: &Gateway,
    caller: Caller,
    keys: KeyRequest<'_>,
    request: &mut Request,
    room: &Room,
) -> Result<Response, HttpError> {
    let (body, _) = batch::read_body_in_room(request, room).await?;
    let parsed: ClausesJson = serde_json::from_slice(batch::without_bom(&body)).map_err(|error| {
        HttpError::bad_request(format!(r#"expected {{"if":[..],"then":[..]}} as JSON in UTF-8: {error}"#))
    })?;
    drop(body);
    let named = parsed.into_clauses().map_err(HttpError::bad_request)?;
    let mut clauses = named.clone();
    for key in clauses.keys_mut() {
        if key.is_empty() {
            return Err(Problem::new(Code::BadKey, "a key must not be empty").into());
        }
        *key = gateway.namespace.key(std::mem::take(key));
        caller.authorize(Role::Writer, Some(key), gateway, &mut None).await?;
    }
    let concluded = keys.transaction(clauses).conclude().await.map_err(|error| match error {
        WriteError::NotApplied { problem } if problem.is(&Reason::TooMuchAtOnce) => {
            HttpError::new(StatusCode::PAYLOAD_TOO_LARGE, "transaction_too_large", problem.message)
        }
        error => conflict_if_bad(error),
    })?;
    let status =
        if let Concluded::NotDone(_) = concluded { StatusCode::PRECONDITION_FAILED } else { StatusCode::OK };
    Ok(json(status, &TransactedJson::of(&named, &Ok(concluded), |key| gateway.namespace.name(key), false)))
}
