//! Leases: a name that one client holds for a limited time (Lease, *Patterns of Distributed Systems*).

use std::time::{Duration, Instant};

use bytes::Bytes;

use super::clock;
use super::conditional_put::{Decided, Found};
use super::error::WriteError;
use super::{Client, bytes_of};
use crate::protocol::causality::Condition;
use crate::protocol::wire::client::{Code, Problem};

/// How much sooner its holder takes a lease for ended than others do: the clocks of nodes may differ by half a second.
const MARGIN: Duration = Duration::from_secs(1);

/// The shortest time of a lease, so that there is some left to renew it.
const TTL_MIN: Duration = Duration::from_secs(3);

/// A name that this client holds; see [`Client::acquire`].
///
/// It ends by itself if it is not [renewed](Lease::renew) in time. Dropping it does not end it: use
/// [`release`](Lease::release).
#[derive(Clone, Debug)]
pub struct Lease {
    client: Client,
    name: Bytes,
    holder: Bytes,
    ttl: Duration,
    token: u64,
    /// The version of the newest renewal.
    version: u64,
    /// When the newest renewal was asked for; `None` if the lease has ended.
    held_since: Option<Asked>,
}

/// The time from which a lease counts: before it is asked for.
#[derive(Clone, Copy, Debug)]
struct Asked {
    at: Instant,
    /// [`clock::asleep`] at that time.
    asleep: Duration,
    /// By how much the expiry that the nodes are told is too early.
    lag: Duration,
}

impl Asked {
    fn now(client: &Client) -> Asked {
        Asked { at: clock::now(), asleep: clock::asleep(), lag: client.cluster.view().time_lag() }
    }

    /// How much is left of a lease for `ttl`.
    fn remaining(&self, ttl: Duration) -> Duration {
        let passed =
            clock::now().saturating_duration_since(self.at) + clock::asleep().saturating_sub(self.asleep);
        ttl.saturating_sub(passed + self.lag + MARGIN)
    }
}

/// The result of an attempt to acquire a lease.
#[derive(Clone, Debug)]
pub enum Acquired {
    /// This client holds it.
    Held(Lease),
    /// Somebody else holds it; the value is that holder.
    Taken(Found),
}

/// Tries once to acquire a lease.
pub(super) async fn acquire(
    client: &Client,
    name: Bytes,
    holder: &[u8],
    ttl: Duration,
) -> Result<Acquired, WriteError> {
    if ttl < TTL_MIN {
        let message =
            "a lease takes at least 3 s: there has to be time to renew it, and the clocks of nodes differ";
        return Err(WriteError::NotApplied { problem: Problem::new(Code::BadRequest, message) });
    }
    let asked = Asked::now(client);
    // Distinguishes this lease from an earlier one of the same holder. Clients of 0.2.0 expect it at the end.
    let nonce = client.cluster.with_rng(|rng| rng.bits());
    let holder =
        Bytes::from([holder, Lease::MARKER.as_bytes(), format!(" {nonce:016x}").as_bytes()].concat());
    let version = match client.put_if(&name, Condition::Absent, holder.clone()).ttl(ttl).await {
        Ok(Decided::Done(receipt)) => receipt.version().unwrap_or_default(),
        Ok(Decided::NotDone(found)) => return Ok(Acquired::Taken(found)),
        Err(error @ WriteError::NotApplied { .. }) => return Err(error),
        Err(error @ WriteError::Unknown(_)) => match client.get(&name).await {
            Ok(reading) if reading.values() == [holder.clone()] => reading.version().unwrap_or_default(),
            _ => return Err(error),
        },
    };
    let (client, held_since) = (client.clone(), Some(asked));
    Ok(Acquired::Held(Lease { client, name, holder, ttl, token: version, version, held_since }))
}

impl Lease {
    /// Follows the holder in the stored value, so that backups can tell leases from data.
    pub(crate) const MARKER: &str = " (starling-lease)";

    /// The fencing token: higher than that of every earlier lease of this name. A resource that remembers the highest one
    /// it has seen can refuse a holder that does not know yet that its lease has ended.
    #[must_use]
    pub fn token(&self) -> u64 {
        self.token
    }

    /// How long this client surely holds it, if it is not renewed. A second less than until others can acquire it.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        self.held_since.map(|asked| asked.remaining(self.ttl)).unwrap_or_default()
    }

    /// Holds it for the whole time again. Returns false if it has ended. After an error it is still held for
    /// [`remaining`](Lease::remaining).
    pub async fn renew(&mut self) -> Result<bool, WriteError> {
        let asked = Asked::now(&self.client);
        loop {
            let condition = Condition::Version(self.version);
            let write = self.client.put_if(&self.name, condition, self.holder.clone()).ttl(self.ttl);
            match write.await? {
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

    /// Ends it, so that others can acquire it at once.
    pub async fn release(mut self) -> Result<(), WriteError> {
        loop {
            match self.client.delete_if(&self.name, Condition::Version(self.version)).await? {
                Decided::NotDone(found) if self.adopt(&found) => {}
                Decided::Done(_) | Decided::NotDone(_) => return Ok(()),
            }
        }
    }

    /// A renewal of unknown outcome was done after all.
    fn adopt(&mut self, found: &Found) -> bool {
        let is_newer = found.version > Some(self.version) && found.values == [self.holder.clone()];
        if is_newer {
            self.version = found.version.unwrap_or_default();
        }
        is_newer
    }
}

impl Client {
    /// Acquires a lease for `ttl`, at least 3 s, unless somebody holds it. The key `name` holds it, with a value that begins with
    /// `holder`; it is written on conditions, so of several clients one gets it, on the side of a partition with a majority
    /// of the key's owners.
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
        acquire(self, bytes_of(name), holder.as_ref(), ttl).await
    }
}
