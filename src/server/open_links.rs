//! Every open link to another node, including redundant ones, and what the two processes have told each other on it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use starling_core::access::{Grant, ListHash, ListPart};
use starling_core::codec;
use starling_core::id::NodeId;
use starling_core::wire::link::LinkMessage;
use starling_core::wire::peer::PeerMessage;
use starling_protocol::access::Exchange;
use starling_transport::link::{CloseCode, LinkSender};

use super::access::Access;

#[derive(Clone, Default)]
pub(crate) struct OpenLinks(Arc<Mutex<Table>>);

#[derive(Default)]
struct Table {
    links: BTreeMap<u64, OpenLink>,
    last_id: u64,
}

struct OpenLink {
    sender: LinkSender,
    node: NodeId,
    /// Whether the other side has its own CA, and so can never have an access list.
    has_own_ca: bool,
    exchange: Exchange,
    /// The address that the other side was last told.
    seen_as: Option<SocketAddr>,
}

/// One of the [`OpenLinks`], until it is dropped.
pub(crate) struct Registration {
    links: OpenLinks,
    id: u64,
}

pub(crate) fn send(link: &LinkSender, message: LinkMessage) -> bool {
    link.push(|out| codec::encode_into(&PeerMessage::Link(message), out)).is_ok()
}

impl OpenLinks {
    /// Adds a link. If the exchange has a part of the access list to send, that is the next message on the link.
    pub(crate) fn register(
        &self,
        sender: &LinkSender,
        node: NodeId,
        has_own_ca: bool,
        exchange: Exchange,
        access: Option<&Access>,
    ) -> Registration {
        let (mut table, mut link) =
            (self.lock(), OpenLink { sender: sender.clone(), node, has_own_ca, exchange, seen_as: None });
        link.catch_up(access);
        table.last_id += 1;
        let id = table.last_id;
        table.links.insert(id, link);
        Registration { links: self.clone(), id }
    }

    pub(crate) fn senders(&self) -> Vec<LinkSender> {
        self.lock().links.values().map(|link| link.sender.clone()).collect()
    }

    pub(crate) fn has_any(&self) -> bool {
        self.lock().links.values().any(|link| link.sender.close_reason().is_none())
    }

    /// Sends the changes of the access list on every link.
    pub(crate) fn spread(&self, access: &Access) {
        self.lock().links.values_mut().for_each(|link| link.catch_up(Some(access)));
    }

    /// Whether all connected nodes have said that they have this version of the list.
    pub(crate) fn all_have(&self, hash: ListHash) -> bool {
        let has = |link: &OpenLink| link.exchange.has(hash) || link.sender.close_reason().is_some();
        self.lock().links.values().all(has)
    }

    /// Grants for the keys of the connected nodes, or the name of one that cannot have a list.
    pub(crate) fn convertible_peers(&self) -> Result<Vec<(Grant, NodeId)>, String> {
        let peer = |link: &OpenLink| {
            let (key, name) = (
                link.sender.peer_certificate().and_then(|peer| peer.key_id()),
                link.sender.identity().name(),
            );
            let key = key.filter(|_| !link.has_own_ca);
            key.map(|key| (Grant::peer(key, name), link.node)).ok_or_else(|| name.to_owned())
        };
        self.lock().links.values().map(peer).collect()
    }

    /// Tells each node the address that its packets come from: if that has changed, or in any case.
    pub(crate) fn report_addresses(&self, even_unchanged: bool) {
        for link in self.lock().links.values_mut() {
            let address = link.sender.remote_address();
            if link.seen_as.replace(address) != Some(address) || even_unchanged {
                send(&link.sender, LinkMessage::SeenAs(address));
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl OpenLink {
    /// Closes the link unless the current access list admits it, and otherwise sends what has changed.
    fn catch_up(&mut self, access: Option<&Access>) {
        if let Some(current) = access.and_then(|access| access.shared.list())
            && self.sender.close_unless_in(&current)
            && let Some(part) = self.exchange.next_part(&current)
            && !send(&self.sender, LinkMessage::List(Box::new(part)))
        {
            self.sender.close(CloseCode::BUSY, "cannot queue the access list");
        }
    }
}

impl Registration {
    pub(crate) fn on_part(&self, part: &ListPart) {
        self.links.lock().links.entry(self.id).and_modify(|link| link.exchange.on_part(part));
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        self.links.lock().links.remove(&self.id);
    }
}
