//! Atomic increments and TTL changes.

use std::time::Duration;

use hyper::StatusCode;
use starling_client::{AtomicKey, Level};

use super::{Basis, KeyRequest, conflict_if_bad, not_found};
use crate::error::HttpError;
use crate::message::{Request, Response, json};

impl KeyRequest<'_> {
    fn atomic(&self) -> AtomicKey {
        self.client.atomic(&self.key).deadline(self.time_left()).wait_for_owners(self.wait_for_owners())
    }

    pub(super) async fn increment_atomically(
        self,
        amount: i64,
        ttl: Option<Duration>,
    ) -> Result<Response, HttpError> {
        if self.level("w")? != Level::Majority || self.query.flag("sloppy")? {
            return Err(HttpError::bad_request(
                "atomic increments always use a majority: omit `w` and `sloppy`",
            ));
        }
        let result = match self.operation {
            Some(operation) => self.atomic().increment_once(operation, amount, ttl).await,
            None => self.atomic().increment(amount, ttl).await.map(Some),
        };
        let value = result.map_err(conflict_if_bad)?;
        Ok(json(StatusCode::OK, &serde_json::json!({"outcome": "committed", "value": value})))
    }

    pub(crate) async fn expire(self, request: &mut Request) -> Result<Response, HttpError> {
        let usage = "pass the TTL as ?ttl=10m or ?ttl=never, without a body, condition or context";
        let is_bare = matches!(self.basis(request)?, Basis::Current) && request.read_body(0).await.is_ok();
        let ttl = self.query.parsed("ttl", starling_text::parse_ttl_or_never)?.filter(|_| is_bare);
        let ttl = ttl.ok_or_else(|| HttpError::bad_request(usage))?;
        let has_value = match self.operation {
            Some(operation) => self.atomic().set_ttl_once(operation, ttl).await,
            None => self.atomic().set_ttl(ttl).await,
        };
        match has_value.map_err(conflict_if_bad)? {
            true => Ok(json(StatusCode::OK, &serde_json::json!({"outcome": "committed"}))),
            false => Err(not_found()),
        }
    }
}
