//! Keeps a peer's [access list](starling_core::access). It runs next to the [`Node`], because the list decides which
//! links carry the node's messages.
//!
//! ```text
//! a command's edit, another peer's entries, the ring, the time
//!        └──▶ Keeper::update ──▶ the caller syncs the file ──▶ Keeper::on_saved ──▶ the caller enforces the list,
//!                                                                                   and asks each Exchange what to send
//! ```

mod edits;
mod exchange;
mod upkeep;

use std::sync::Arc;
use std::time::Duration;

use starling_core::access::{AccessList, KeyId, Snapshot};
use starling_core::id::NodeId;
use starling_core::ring::version::VersionedRing;
use starling_core::time::{Moment, Now, WallTime};

pub use self::edits::Edit;
pub use self::exchange::Exchange;
use self::upkeep::Upkeep;
use crate::membership::TimeSource;
use crate::node::Node;

/// A peer that is refused as revoked exits once it has had no link for this long. A single refusal must not be enough,
/// or one misled peer could stop the cluster.
const EXIT_AFTER: Duration = Duration::from_secs(10);

/// The state of a peer's list, apart from the list in effect.
#[derive(Debug)]
pub struct Keeper {
    key: KeyId,
    /// The entries that have arrived since the last update, merged, so that a burst costs one write.
    received: Option<AccessList>,
    /// Whether the file is behind the list in effect.
    is_unsaved: bool,
    /// When a peer first refused this one as revoked, since this one last had a link.
    refused_at: Option<Moment>,
}

/// The node state that an update reads.
#[derive(Debug)]
pub struct AccessEnv {
    node: NodeId,
    ring: Option<VersionedRing>,
    /// The time, if a majority of the members' clocks confirms it.
    time: Option<WallTime>,
    is_ready: bool,
}

/// A new list, which takes effect once the caller has tried to save it. Only one may be in progress.
#[derive(Debug)]
pub struct Update {
    /// The list with this peer's confirmation.
    pub to_save: AccessList,
    unconfirmed: AccessList,
    is_first: bool,
}

impl AccessEnv {
    #[must_use]
    pub fn of(node: &Node, now: Now, is_ready: bool) -> AccessEnv {
        let time = node.membership().time(now);
        let time = (time.source == TimeSource::Majority && time.is_settled).then_some(time.now);
        planted!(HorizonFromTheLocalClock => let time = Some(now.wall));
        AccessEnv { node: node.id(), ring: node.ring().cloned(), time, is_ready }
    }
}

impl Keeper {
    #[must_use]
    pub fn new(key: KeyId) -> Keeper {
        Keeper { key, received: None, is_unsaved: false, refused_at: None }
    }

    /// Queues another peer's entries for the next update.
    pub fn on_entries(&mut self, entries: AccessList) {
        self.received.get_or_insert_default().merge(entries);
    }

    /// Notes the node at the other end of a link, so that the ring's removal of that node revokes its key. Returns
    /// whether that is new, and so needs an update before the link is used.
    pub fn on_link(&mut self, current: &Snapshot, key: KeyId, node: NodeId) -> bool {
        let is_new = current.admit(key).is_ok() && current.list.nodes_of(key).all(|known| known != node);
        if is_new {
            self.received.get_or_insert_default().add_node(key, node);
        }
        is_new
    }

    /// Merges the queued entries, applies the rules that are due, and then `edit`. Returns the update, unless nothing has
    /// changed, and the result of the edit. Call it once a second, and whenever entries or a ring version have arrived.
    ///
    /// A node without a list gets its first one from entries that list its own key.
    pub fn update(
        &mut self,
        current: Option<&Snapshot>,
        env: &AccessEnv,
        edit: Option<Edit>,
    ) -> (Option<Update>, Result<(), String>) {
        let received = self.received.take();
        let received = received.filter(|list| current.is_some() || list.valid().contains_key(&self.key));
        let is_due = |current: &Snapshot| {
            let valid = current.valid.values();
            self.is_unsaved
                || current.list.has_uncounted_revocations()
                || !Upkeep::of(&current.list, valid, self.key, env).is_empty()
        };
        if current.is_none() && received.is_none() {
            let refusal = "the cluster has no access list yet: run `starling access enable`";
            return (None, edit.map_or(Ok(()), |_| Err(refusal.to_owned())));
        } else if received.is_none() && edit.is_none() && !current.is_some_and(is_due) {
            return (None, Ok(()));
        }
        let mut list = current.map(|current| current.list.clone()).unwrap_or_default();
        if list.has_uncounted_revocations() {
            list.request_confirmations(self.key);
        }
        list.add_node(self.key, env.node);
        // The entries that came before the ring version are merged before a revocation decides what to keep.
        list.merge(received.unwrap_or_default());
        Upkeep::of(&list, list.valid().into_values(), self.key, env).apply(&mut list, self.key, env);
        let result = edit.map_or(Ok(()), |edit| edit.apply(&mut list, self.key, env));
        let mut to_save = list.clone();
        to_save.confirm(self.key);
        let has_changed = self.is_unsaved || current.is_none_or(|current| current.list != to_save);
        (has_changed.then(|| Update { to_save, unconfirmed: list, is_first: current.is_none() }), result)
    }

    /// Returns the list that now takes effect. It does so even if the file could not be written, because a full disk must
    /// not keep a removed peer in, but then without this peer's confirmation. Only a first list waits for its file.
    pub fn on_saved(&mut self, update: Update, is_durable: bool) -> Option<Arc<Snapshot>> {
        if update.is_first && !is_durable {
            self.on_entries(update.unconfirmed);
            return None;
        }
        self.is_unsaved = !is_durable;
        Some(Snapshot::of(if is_durable { update.to_save } else { update.unconfirmed }))
    }

    /// Notes that a peer has refused this one's key as revoked.
    pub fn on_refused(&mut self, now: Moment) {
        self.refused_at.get_or_insert(now);
    }

    /// Whether this peer has been removed, and its process must exit.
    pub fn must_exit(&mut self, now: Moment, has_link: bool) -> bool {
        self.refused_at.take_if(|_| has_link);
        self.refused_at.is_some_and(|at| now.since(at) >= EXIT_AFTER)
    }
}

#[cfg(test)]
mod tests;
