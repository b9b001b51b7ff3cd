//! Leases. The client keeps the lease's id, so it can renew or release the lease through any node.

use hyper::StatusCode;
use serde_json::json;
use starling_client::{Acquired, Lease};

use super::{KeyRequest, not_done};
use crate::error::HttpError;
use crate::message::{Response, json};

/// The holder's name becomes part of the lease's id, which has to fit in a URL.
const HOLDER_BYTES_MAX: usize = 1_024;

impl KeyRequest<'_> {
    pub(crate) async fn acquire_lease(self) -> Result<Response, HttpError> {
        let ttl = self.query.parsed("ttl", starling_text::parse_ttl)?;
        let ttl = ttl.ok_or_else(|| HttpError::bad_request("the TTL is missing: add ?ttl=30s"))?;
        let holder = self.query.bytes("holder").unwrap_or("http".into());
        if holder.len() > HOLDER_BYTES_MAX {
            return Err(HttpError::bad_request(format!(
                "holder: at most {HOLDER_BYTES_MAX} bytes are allowed"
            )));
        }
        let acquired =
            self.client.acquire_within(self.time_left(), self.operation, &self.key, &holder, ttl).await?;
        Ok(match acquired {
            Acquired::Held(lease) if self.operation.is_some() => renew(lease).await.map_err(|error| {
                // The lease has been written, and only 504 admits that something may have changed.
                let message = "the lease was acquired, but could not be confirmed: repeat the request";
                if error.status.is_server_error() {
                    HttpError::new(StatusCode::GATEWAY_TIMEOUT, "unknown_outcome", message)
                } else {
                    error
                }
            })?,
            Acquired::Held(lease) => held(&lease),
            Acquired::Taken(found) => not_done(
                HttpError::new(StatusCode::CONFLICT, "lease_taken", "another client holds the lease"),
                &found,
            ),
        })
    }

    pub(crate) async fn renew_lease(self) -> Result<Response, HttpError> {
        renew(self.lease()?).await
    }

    pub(crate) async fn release_lease(self) -> Result<Response, HttpError> {
        self.lease()?.release().await?;
        Ok(json(StatusCode::OK, &json!({"outcome": "committed"})))
    }

    fn lease(&self) -> Result<Lease, HttpError> {
        let lease = self.query.parsed("id", |id| Ok(self.client.resume_lease(&self.key, id)))?.flatten();
        let lease = lease.map(|lease| lease.within(self.time_left()));
        lease.ok_or_else(|| HttpError::bad_request("id must be the id that acquiring the lease returned"))
    }
}

async fn renew(mut lease: Lease) -> Result<Response, HttpError> {
    if !lease.renew().await? {
        let message = "the lease has expired or was released: stop the work that it protects";
        return Err(HttpError::new(StatusCode::CONFLICT, "lease_lost", message));
    }
    Ok(held(&lease))
}

fn held(lease: &Lease) -> Response {
    let valid_ms = u64::try_from(lease.remaining().as_millis()).unwrap_or(u64::MAX);
    json(StatusCode::OK, &json!({"id": lease.id(), "token": lease.token().to_string(), "valid_ms": valid_ms}))
}
