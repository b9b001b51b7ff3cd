//! Keeps a peer's [access list](starling_core::access): stores it, enforces it on open links, and spreads it.
//!
//! ```text
//! a request (edits), another peer's list, the ring (upkeep)
//!        └──▶ update ──▶ sync the file ──▶ close the links of invalid keys ──▶ send the list on the others
//! ```

mod edits;
pub mod files;
mod upkeep;

use std::path::PathBuf;
use std::sync::{Mutex, PoisonError};
use std::time::Instant;

use starling_core::access::AccessList;
use starling_core::id::NodeId;
use starling_core::wire::link::Authentication;
use starling_transport::access::SharedAccess;
use starling_transport::link::LinkSender;

pub(crate) use self::edits::handle;
use super::driver::Driver;

/// The access list of a node that has one, or can get one.
pub(crate) struct Access {
    pub(crate) shared: SharedAccess,
    data: PathBuf,
    /// Whether the file is behind the list in effect. Held during an update.
    is_unsaved: async_std::sync::Mutex<bool>,
    /// The lists that have arrived since the last update, merged.
    received: Mutex<Option<AccessList>>,
    /// When a peer first refused this one as revoked, since this one last had a link.
    refused_at: Mutex<Option<Instant>>,
    /// The last error from writing the certificate, as it was logged. `Some("")` before the first write.
    certificate_error: async_std::sync::Mutex<Option<String>>,
}

impl Access {
    pub(crate) fn new(shared: SharedAccess, data: PathBuf) -> Access {
        Access {
            shared,
            data,
            is_unsaved: false.into(),
            received: Mutex::default(),
            refused_at: Mutex::default(),
            certificate_error: Some(String::new()).into(),
        }
    }

    /// The authentication mode that this node reports to others.
    pub(crate) fn authentication(access: Option<&Access>) -> Authentication {
        access.map_or(Authentication::OwnCa, |access| {
            access
                .shared
                .list()
                .map_or(Authentication::Convertible, |current| Authentication::List(current.hash))
        })
    }

    /// Queues a list for the next [`upkeep`](Access::upkeep), so that a burst costs one write.
    pub(crate) fn receive(&self, from: &LinkSender, list: AccessList) {
        if !self.close_unless_listed(from) {
            return;
        }
        self.received.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_default().merge(list);
    }

    /// Merges another peer's list. That converts this node if it has none yet, unless its own key is missing.
    pub(crate) async fn merge(&self, driver: &Driver, theirs: AccessList) {
        if self.shared.list().is_some() || theirs.valid().contains_key(&self.shared.key()) {
            self.apply(driver, |list| list.merge(theirs)).await;
        }
    }

    /// Records the node ids at both ends of a link, so that the ring's removal of a node revokes its key.
    pub(crate) async fn add_nodes(&self, driver: &Driver, link: &LinkSender, [own, other]: [NodeId; 2]) {
        let (Some(current), Some(key)) =
            (self.shared.list(), link.peer_certificate().and_then(|peer| peer.key_id()))
        else {
            return;
        };
        let pairs = [(self.shared.key(), own), (key, other)];
        let is_known = |(key, node): &(_, NodeId)| current.list.nodes_of(*key).any(|known| known == *node);
        if current.valid.contains_key(&key) && !pairs.iter().all(is_known) {
            self.apply(driver, |list| pairs.into_iter().for_each(|(key, node)| list.add_node(key, node)))
                .await;
        }
    }

    /// Notes that a peer has refused this one's key as revoked.
    pub(crate) fn on_refused(&self) {
        self.refused_at.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert_with(Instant::now);
    }

    /// An [`update`](Access::update) for which nobody waits.
    async fn apply(&self, driver: &Driver, change: impl FnOnce(&mut AccessList)) {
        let change = |list: &mut AccessList| {
            change(list);
            Ok(())
        };
        let _ = self.update(driver, change).await;
    }

    /// Changes the list. If the file cannot be written, the change still takes effect, because a full disk must not keep
    /// a removed peer in. This peer then confirms no revocation until it has written the file.
    async fn update(
        &self,
        driver: &Driver,
        change: impl FnOnce(&mut AccessList) -> Result<(), String>,
    ) -> Result<(), String> {
        let mut is_unsaved = self.is_unsaved.lock().await;
        let before = self.shared.list();
        let mut list = before.as_ref().map(|before| before.list.clone()).unwrap_or_default();
        list.add_node(self.shared.key(), driver.node_id());
        change(&mut list)?;
        let mut confirmed = list.clone();
        confirmed.confirm(self.shared.key());
        if !*is_unsaved && before.as_ref().is_some_and(|before| before.list == confirmed) {
            return Ok(());
        }
        let (data, to_save) = (self.data.clone(), confirmed.clone());
        // The key of a node that is being converted may exist only in memory.
        let issued = before.is_none().then(|| self.shared.issued());
        let saved = async_std::task::spawn_blocking(move || {
            issued.map_or(Ok(()), |issued| files::save_credentials(&data, &issued))?;
            files::save_list(&data, &to_save)
        })
        .await;
        if let Err(error) = &saved
            && !*is_unsaved
        {
            tracing::error!("{error}; the access list's latest changes are not durable on this peer");
        }
        if before.is_none() {
            saved.clone()?;
            tracing::info!("this node now authenticates by the cluster's access list");
        }
        *is_unsaved = saved.is_err();
        let list = if saved.is_ok() { confirmed } else { list };
        if before.is_none_or(|before| before.list != list) {
            self.shared.set_list(list);
            driver.clients().iter().for_each(|client| _ = self.close_unless_listed(client));
            driver.peers().open_links().spread(self);
            driver.upkeep_due().notify(1);
        }
        saved.map_err(|error| format!("{error}. The change is in effect, but is not durable on this peer"))
    }

    /// Returns whether the link stays open.
    pub(crate) fn close_unless_listed(&self, link: &LinkSender) -> bool {
        self.shared.list().is_none_or(|current| link.close_unless_in(&current))
    }
}
