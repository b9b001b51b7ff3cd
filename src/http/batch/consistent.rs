//! `POST /v1/batch?consistent`: a batch of gets that all see the same instant.

use hyper::{Method, StatusCode};
use starling_client::{Code, Problem};
use starling_transport::Role;

use super::parts::Part;
use crate::Gateway;
use crate::access::Caller;
use crate::budget::Room;
use crate::error::HttpError;
use crate::keys::entry_json;
use crate::limits::BATCH_TIME_MAX;
use crate::results::Results;

/// Returns the result of each get, or fails as a whole.
pub(super) async fn read(
    gateway: &Gateway,
    caller: &Caller,
    parts: &[Part],
    room: &Room,
) -> Result<Vec<String>, HttpError> {
    let mut keys = Vec::new();
    for Part { request, key, index, .. } in parts {
        if request.method() != Method::GET {
            return Err(HttpError::bad_request(format!(
                "operations[{index}]: a consistent batch can only get; to write too, use POST /v1/transaction"
            )));
        }
        if key.is_empty() {
            return Err(Problem::new(
                Code::BadKey,
                format!("operations[{index}]: the key must not be empty"),
            )
            .into());
        }
        let key = keys.push_mut(gateway.namespace.key(key.clone()));
        caller.authorize(Role::Reader, Some(key), gateway, &mut None).await?;
    }
    let client = gateway.client().await?;
    loop {
        let (readings, results) =
            (client.get_many(&keys).consistent().await?, Results::new(room, 0, keys.len()));
        let encode = |reading| {
            let result = format!(r#"{{"status":200,"body":{}}}"#, entry_json(&gateway.namespace, &reading));
            results.admit(result.len(), false).map(|()| result)
        };
        match readings.into_iter().map(encode).collect() {
            Err(HttpError { room_needed: Some(bytes), .. }) => {
                room.wait_within(BATCH_TIME_MAX, bytes).await?
            }
            Err(HttpError { status: StatusCode::PAYLOAD_TOO_LARGE, .. }) => {
                return Err(Results::too_large_for_one_instant());
            }
            result => return result,
        }
    }
}
