//! Runs a peer's [`Keeper`]: stores its access list, enforces it on open links, and spreads it.

mod certificate;
pub mod files;
mod requests;

use std::path::PathBuf;
use std::sync::{Mutex, MutexGuard, PoisonError};

use starling_core::access::AccessList;
use starling_core::id::NodeId;
use starling_core::time::Moment;
use starling_core::wire::link::Authentication;
use starling_protocol::access::{Edit, Keeper};
use starling_transport::access::SharedAccess;
use starling_transport::link::LinkSender;

pub(crate) use self::requests::handle;
use super::RunError;
use super::driver::Driver;

/// The access list of a node that has one, or can get one.
pub(crate) struct Access {
    pub(crate) shared: SharedAccess,
    data: PathBuf,
    keeper: Mutex<Keeper>,
    /// Whether the last write of the file has failed. Held during an update.
    has_failed: async_std::sync::Mutex<bool>,
    /// The last error from writing the certificate, as it was logged. `Some("")` before the first write.
    certificate_error: async_std::sync::Mutex<Option<String>>,
}

impl Access {
    pub(crate) fn new(shared: SharedAccess, data: PathBuf) -> Access {
        Access {
            keeper: Keeper::new(shared.key()).into(),
            shared,
            data,
            has_failed: false.into(),
            certificate_error: Some(String::new()).into(),
        }
    }

    /// The authentication mode that this node reports to others.
    pub(crate) fn authentication(access: Option<&Access>) -> Authentication {
        access.map_or(Authentication::OwnCa, |access| {
            let list = access.shared.list();
            list.map_or(Authentication::Convertible, |current| Authentication::List(current.digest.clone()))
        })
    }

    /// Queues another peer's entries for the next update. Its key may have been revoked since the handshake.
    pub(crate) fn receive(&self, from: &LinkSender, entries: AccessList) {
        if self.close_unless_listed(from) {
            self.keeper().on_entries(entries);
        }
    }

    /// Records the node at the other end of a new link.
    pub(crate) async fn on_link(&self, driver: &Driver, link: &LinkSender, node: NodeId) {
        let key = link.peer_certificate().and_then(|peer| peer.key_id());
        if self.shared.list().zip(key).is_some_and(|(list, key)| self.keeper().on_link(&list, key, node)) {
            let _ = self.update(driver, None).await;
        }
    }

    /// Notes that a peer has refused this one's key as revoked.
    pub(crate) fn on_refused(&self, now: Moment) {
        self.keeper().on_refused(now);
    }

    pub(crate) async fn upkeep(&self, driver: &Driver) {
        let _ = self.update(driver, None).await;
        self.renew_certificate(driver).await;
        if self.keeper().must_exit(driver.now(), driver.peers().open_links().has_any()) {
            driver.fail(RunError::Revoked);
        }
    }

    /// Runs one [`Keeper::update`] to its end. Concurrent calls take turns.
    pub(crate) async fn update(&self, driver: &Driver, edit: Option<Edit>) -> Result<(), String> {
        let mut has_failed = self.has_failed.lock().await;
        let before = self.shared.list();
        let is_ready = before.is_some() && driver.why_unready().is_none();
        let env = driver.access_env(is_ready).ok_or("the node has failed")?;
        let (update, result) = self.keeper().update(before.as_deref(), &env, edit);
        let Some(update) = update else { return result };
        // The key of a node that is being converted may exist only in memory.
        let (data, issued) = (self.data.clone(), before.is_none().then(|| self.shared.issued()));
        let (saved, update) = async_std::task::spawn_blocking(move || {
            let saved = issued.map_or(Ok(()), |issued| files::save_credentials(&data, &issued));
            (saved.and_then(|()| files::save_list(&data, &update.to_save)), update)
        })
        .await;
        if !std::mem::replace(&mut *has_failed, saved.is_err())
            && let Err(error) = &saved
        {
            tracing::error!("{error}; the access list's latest changes are not durable on this peer");
        }
        let Some(list) = self.keeper().on_saved(update, saved.is_ok()) else { return saved };
        if before.is_none() {
            tracing::info!("this node now authenticates by the cluster's access list");
        }
        if before.is_none_or(|before| before.digest != list.digest) {
            self.shared.set_list(list.clone());
            driver.set_access_list(list);
            driver.clients().iter().for_each(|client| _ = self.close_unless_listed(client));
            driver.peers().open_links().spread(self);
            driver.upkeep_due().notify(1);
        }
        result?;
        saved.map_err(|error| format!("{error}. The change is in effect, but is not durable on this peer"))
    }

    /// Returns whether the link stays open.
    pub(crate) fn close_unless_listed(&self, link: &LinkSender) -> bool {
        self.shared.list().is_none_or(|current| link.close_unless_in(&current))
    }

    fn keeper(&self) -> MutexGuard<'_, Keeper> {
        self.keeper.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
