//! A peer's background maintenance of its access list.

use std::sync::PoisonError;
use std::time::Duration;

use starling_core::access::{KeyId, Kind};
use starling_transport::authority::Issued;

use super::{Access, files};
use crate::RunError;
use crate::driver::Driver;

/// A peer that is refused as revoked exits once it has had no link for this long. A single refusal must not be enough,
/// or one misled peer could stop the cluster.
const EXIT_AFTER: Duration = Duration::from_secs(10);

impl Access {
    pub(crate) async fn upkeep(&self, driver: &Driver) {
        // Take the ring first. The lists that came before it are then merged before a revocation decides what to keep.
        let ring = driver.ring();
        let received = self.received.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(list) = received {
            self.merge(driver, list).await;
        }
        let Some(current) = self.shared.list() else { return };
        let is_removed = |key: &KeyId| {
            *key != self.shared.key()
                && current
                    .list
                    .nodes_of(*key)
                    .any(|node| ring.as_ref().is_some_and(|ring| ring.is_dispensable(node)))
        };
        let mut due = Vec::from_iter(current.valid.keys().copied().filter(is_removed));
        // Another node with this name cannot get ready, so it cannot displace the member's key. An invitation has only the
        // entries about peers, and a revocation would void the rest, so this also waits for the whole list, with its CA.
        if let Some(Kind::Peer { replaces }) = current.valid.get(&self.shared.key()).map(|own| &own.kind)
            && replaces.iter().any(|key| current.valid.contains_key(key))
            && current.list.ca().is_some()
            && driver.why_unready().is_none()
        {
            due.extend(replaces);
        }
        if !due.is_empty() || *self.is_unsaved.lock().await {
            self.apply(driver, |list| due.iter().for_each(|key| list.revoke(*key))).await;
        }
        self.renew_certificate(driver).await;
        self.exit_if_revoked(driver);
    }

    /// Issues and saves a new certificate if this peer's is outdated. Concurrent calls take turns.
    pub(super) async fn renew_certificate(&self, driver: &Driver) {
        let mut logged = self.certificate_error.lock().await;
        let Some(current) = self.shared.list() else { return };
        let (Some(ca), Some((_, addresses))) = (current.list.ca(), driver.clock_and_addresses()) else {
            return;
        };
        let (old, addresses) =
            (self.shared.issued(), Vec::from_iter(addresses.iter().map(|address| address.ip())));
        let is_outdated = old.is_outdated(ca, &addresses);
        if !is_outdated && logged.is_none() {
            return;
        }
        let renew = || {
            let new = Issued::by_peer(ca, old.key, driver.peers().endpoint().identity(), &addresses);
            self.shared.set_issued(new.map_err(|error| error.to_string())?).map_err(|error| error.to_string())
        };
        let renewed = if is_outdated { renew() } else { Ok(()) };
        let (data, issued) = (self.data.clone(), self.shared.issued());
        let saved = async_std::task::spawn_blocking(move || files::save_credentials(&data, &issued)).await;
        let error = renewed.and(saved).err();
        if let Some(error) = error.as_ref().filter(|_| error != *logged) {
            tracing::warn!("cannot renew this peer's certificate, and will keep trying: {error}");
        }
        *logged = error;
    }

    fn exit_if_revoked(&self, driver: &Driver) {
        let mut refused_at = self.refused_at.lock().unwrap_or_else(PoisonError::into_inner);
        refused_at.take_if(|_| driver.peers().open_links().has_any());
        if refused_at.is_some_and(|at| at.elapsed() >= EXIT_AFTER) {
            driver.fail(RunError::Revoked);
        }
    }
}
