//! Keeps a peer's certificate current.

use starling_transport::authority::Issued;

use super::{Access, files};
use crate::driver::Driver;

impl Access {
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
}
