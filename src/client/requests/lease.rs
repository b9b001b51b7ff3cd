//! Leases: named locks that expire (Lease, *Patterns of Distributed Systems*).

use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use starling_core::causality::{Condition, OperationId, lease_value};
use starling_core::codec;
use starling_core::time::Moment;
use starling_core::wire::client::{Code, Problem};

use crate::client::Client;
use crate::client::bytes_of;
use crate::error::WriteError;
use crate::platform::Platform;
use crate::results::decided::{Decided, Found};

/// The holder considers its lease expired this much earlier than other clients do, because node clocks may
/// differ by half a second.
const MARGIN: Duration = Duration::from_secs(1);

/// The minimum TTL, which leaves some time to renew the lease.
const TTL_MIN: Duration = Duration::from_secs(3);

/// A lease held by this client. Created by [`Client::acquire`].
///
/// The lease expires unless it is [renewed](Lease::renew) in time. Dropping this value does not release it;
/// call [`release`](Lease::release).
#[derive(Clone, Debug)]
pub struct Lease {
    client: Client,
    name: Bytes,
    holder: Bytes,
    ttl: Duration,
    token: u64,
    /// The version written by the latest renewal.
    version: u64,
    /// When the latest renewal was requested; `None` once the lease is lost.
    held_since: Option<Asked>,
    /// No request runs beyond this time.
    ends_at: Moment,
}

/// The start of a lease term. It is recorded before the request to acquire or renew the lease is sent.
#[derive(Clone, Copy, Debug)]
struct Asked {
    at: Moment,
    /// The value of [`Platform::asleep`] at that time.
    asleep: Duration,
    /// How far the client's estimate of the nodes' clock has fallen behind while this machine was suspended.
    /// The expiry time is computed from that estimate, so the lease expires this much earlier.
    lag: Duration,
}

impl Asked {
    fn now(client: &Client) -> Asked {
        let platform = &*client.cluster.platform;
        let asleep = platform.asleep();
        Asked { at: platform.now(), asleep, lag: asleep.saturating_sub(client.cluster.time().asleep) }
    }

    /// The time left in a term of length `ttl`.
    fn remaining(&self, platform: &dyn Platform, ttl: Duration) -> Duration {
        let passed = platform.now().since(self.at) + platform.asleep().saturating_sub(self.asleep);
        ttl.saturating_sub(passed + self.lag + MARGIN)
    }
}

/// The result of an attempt to acquire a lease.
#[derive(Clone, Debug)]
pub enum Acquired {
    /// This client now holds the lease.
    Held(Lease),
    /// Another client holds the lease. The value starts with that client's `holder` string.
    Taken(Found),
}

/// The time limit for one of several requests that must end by `ends_at`.
fn deadline(client: &Client, ends_at: Moment) -> Duration {
    ends_at.since(client.cluster.now()).min(client.cluster.options.deadlines.request)
}

/// Tries once to acquire a lease.
pub(crate) async fn acquire(
    client: &Client,
    name: Bytes,
    holder: &[u8],
    ttl: Duration,
    operation: Option<OperationId>,
    ends_at: Moment,
) -> Result<Acquired, WriteError> {
    if ttl < TTL_MIN {
        let message =
            "a lease's TTL must be at least 3 s, to allow for renewal and for clock skew between nodes";
        return Err(WriteError::NotApplied { problem: Problem::new(Code::BadRequest, message) });
    }
    let asked = Asked::now(client);
    let nonce =
        operation.map_or_else(|| client.cluster.with_rng(|rng| rng.bits()), |operation| operation.nonce);
    let holder = lease_value(holder, nonce);
    let put =
        client.put_lease_if(&name, Condition::Absent, &holder).ttl(ttl).deadline(deadline(client, ends_at));
    let put = if let Some(operation) = operation { put.idempotency_key(operation) } else { put };
    let version = match put.await {
        Ok(Decided::Done(receipt)) => receipt.version().unwrap_or_default(),
        Ok(Decided::NotDone(found)) => return Ok(Acquired::Taken(found)),
        Err(error @ WriteError::NotApplied { .. }) => return Err(error),
        Err(error @ WriteError::Unknown(_)) => {
            match client.get(&name).deadline(deadline(client, ends_at)).await {
                Ok(reading) if reading.values() == [holder.clone()] => reading.version().unwrap_or_default(),
                _ => return Err(error),
            }
        }
    };
    let (client, held_since) = (client.clone(), operation.is_none().then_some(asked));
    Ok(Acquired::Held(Lease { client, name, holder, ttl, token: version, version, held_since, ends_at }))
}

impl Lease {
    /// Returns the fencing token, which is higher than that of any earlier lease with this name. A holder may
    /// keep working without noticing that its lease has expired. The protected resource can guard against
    /// that by rejecting any token lower than the highest one it has seen.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns a URL-safe id with which another client can [resume](Client::resume_lease) the lease. It stays
    /// the same when the lease is renewed.
    #[must_use]
    pub fn id(&self) -> String {
        URL_SAFE_NO_PAD.encode(codec::encode(&(self.token, self.ttl, &self.holder)))
    }

    /// Returns how long this client is guaranteed to hold the lease without renewing it. That period ends one
    /// second before other clients can acquire the lease.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.held_since
            .map(|asked| asked.remaining(&*self.client.cluster.platform, self.ttl))
            .unwrap_or_default()
    }

    /// Extends the lease by its full TTL, counted from the start of the call. Returns `false` if the lease has
    /// been lost. Otherwise, and after an error, the lease is held for [`remaining`](Lease::remaining), which
    /// is zero if the call took about as long as the TTL.
    pub async fn renew(&mut self) -> Result<bool, WriteError> {
        let asked = Asked::now(&self.client);
        loop {
            let condition = Condition::Version(self.version);
            let write = self.client.put_lease_if(&self.name, condition, &self.holder).ttl(self.ttl);
            match write.deadline(deadline(&self.client, self.ends_at)).await? {
                Decided::Done(receipt) => {
                    self.version = receipt.version().unwrap_or_default();
                    self.held_since = Some(asked);
                    return Ok(true);
                }
                Decided::NotDone(found) if self.adopt(&found) => {}
                Decided::NotDone(_) => {
                    self.held_since = None;
                    return Ok(false);
                }
            }
        }
    }

    /// Releases the lease, so that other clients can acquire it immediately.
    pub async fn release(mut self) -> Result<(), WriteError> {
        loop {
            let delete = self.client.delete_if(&self.name, Condition::Version(self.version));
            match delete.deadline(deadline(&self.client, self.ends_at)).await? {
                Decided::NotDone(found) if self.adopt(&found) => {}
                Decided::Done(_) | Decided::NotDone(_) => return Ok(()),
            }
        }
    }

    /// Limits the total time of all later requests through this handle.
    #[doc(hidden)]
    #[must_use]
    pub fn within(self, time: Duration) -> Lease {
        Lease { ends_at: self.client.cluster.now() + time, ..self }
    }

    /// Handles a renewal that took effect even though its outcome was reported as unknown: if `found` is a
    /// newer version of our own lease, adopts that version. Returns whether it did.
    fn adopt(&mut self, found: &Found) -> bool {
        let is_newer = found.version > Some(self.version) && found.values == [self.holder.clone()];
        if is_newer {
            self.version = found.version.unwrap_or_default();
        }
        is_newer
    }
}

impl Client {
    /// Tries to acquire the lease `name` for `ttl`, which must be at least 3 s. Does not wait if another
    /// client holds it.
    ///
    /// The lease is stored under the key `name`, in a value that starts with `holder`. It uses conditional
    /// writes, so only one of several competing clients gets it. During a partition, it can be acquired only
    /// on the side that has a majority of the key's replicas.
    ///
    /// ```no_run
    /// # use starling::client::{Acquired, Client, WriteError};
    /// # async fn example(client: &Client) -> Result<(), WriteError> {
    /// if let Acquired::Held(lease) = client.acquire("reports", "n1", std::time::Duration::from_secs(30)).await? {
    ///     println!("token {}", lease.token());
    ///     lease.release().await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn acquire(
        &self,
        name: impl AsRef<[u8]>,
        holder: impl AsRef<[u8]>,
        ttl: Duration,
    ) -> Result<Acquired, WriteError> {
        acquire(self, bytes_of(name), holder.as_ref(), ttl, None, Moment::NEVER).await
    }

    /// Like [`acquire`](Client::acquire), but [`within`](Lease::within) a time limit. With an `operation`, a repetition
    /// returns the same lease. An earlier attempt may have begun its term, so it then has no
    /// [remaining](Lease::remaining) time until it is [renewed](Lease::renew).
    #[doc(hidden)]
    pub async fn acquire_within(
        &self,
        time: Duration,
        operation: Option<OperationId>,
        name: &[u8],
        holder: &[u8],
        ttl: Duration,
    ) -> Result<Acquired, WriteError> {
        acquire(self, bytes_of(name), holder, ttl, operation, self.cluster.now() + time).await
    }

    /// Returns a handle to the lease `name` from its [id](Lease::id), or `None` if the id is malformed. Sends
    /// no request: the handle has no [remaining](Lease::remaining) time until it is [renewed](Lease::renew).
    #[must_use]
    pub fn resume_lease(&self, name: impl AsRef<[u8]>, id: &str) -> Option<Lease> {
        let (token, ttl, holder) = codec::decode(&URL_SAFE_NO_PAD.decode(id).ok()?).ok()?;
        let (client, name) = (self.clone(), bytes_of(name));
        Some(Lease {
            client,
            name,
            holder,
            ttl,
            token,
            version: token,
            held_since: None,
            ends_at: Moment::NEVER,
        })
    }
}
