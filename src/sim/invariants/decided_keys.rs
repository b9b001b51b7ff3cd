//! Part of invariant 36: a majority listing decides that a key exists, or that it is deleted, only if a majority of the
//! key's replicas have reported that. It must mark any other key as undecided.
//!
//! A key that a minority reports usually does exist, so clients hardly ever see a difference. This checker compares each
//! response with the pages that its coordinator has received.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_core::causality::KeyState;
use starling_core::id::{NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::ring::view::SlotDigest;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Level, RangeRequest, Request};
use starling_core::wire::keys::{KeyPage, KeysMessage};
use starling_core::wire::peer::PeerMessage;
use starling_protocol::input::Input;
use starling_protocol::node::Node;
use starling_storage::op::DiskReply;

use super::preconditions::Unmet;
use crate::observer::Origin;

/// The listings that one process coordinates.
#[derive(Default)]
pub(crate) struct DecidedKeys {
    listings: BTreeMap<Origin, Listing>,
    /// The listing that the current input starts.
    starting: Option<Origin>,
    /// The pages that have arrived since the oldest of the listings did, in order.
    pages: Vec<Page>,
}

struct Listing {
    since: Moment,
    /// The request id and the digest with which it first asked the replicas. A ring change replaces both.
    asked: Option<(RequestId, SlotDigest)>,
}

struct Page {
    at: Moment,
    from: NodeId,
    /// `None` for a page from the local disk.
    request: Option<RequestId>,
    page: KeyPage,
}

impl DecidedKeys {
    /// Called before the node handles an input.
    pub(crate) fn input(&mut self, own: NodeId, now: Moment, input: &Input) {
        self.starting = None;
        let (from, request, page) = match input {
            Input::Client { session, id, request: Request::Range(RangeRequest::ListKeys(ask)), .. }
                if ask.r == Level::Majority =>
            {
                let origin = *self.starting.insert(Origin::Client(*session, *id));
                self.listings.insert(origin, Listing { since: now, asked: None });
                return;
            }
            Input::Peer { from, message: PeerMessage::Keys(KeysMessage::Page { request, page, .. }) } => {
                (*from, Some(*request), page)
            }
            Input::Disk(DiskReply::KeysListed { page: Some(page), .. }) => (own, None, page),
            _ => return,
        };
        if let Some(oldest) = self.listings.values().map(|listing| listing.since).min() {
            self.pages.retain(|page| page.at >= oldest);
            self.pages.push(Page { at: now, from, request, page: page.clone() });
        }
    }

    pub(crate) fn sent(&mut self, message: &PeerMessage) {
        if let PeerMessage::Keys(KeysMessage::Ask { request, digest, .. }) = message
            && let Some(listing) = self.starting.and_then(|origin| self.listings.get_mut(&origin))
        {
            listing.asked = Some((*request, *digest));
        }
    }

    pub(crate) fn check_answer(
        &mut self,
        node: &Node,
        origin: Origin,
        ask: &Request,
        answer: &Answer,
    ) -> Unmet {
        let Listing { since, asked } = self.listings.remove(&origin)?;
        let (Request::Range(RangeRequest::ListKeys(ask)), Answer::Keys(listed)) = (ask, answer) else {
            return None;
        };
        let view = node.ring_view()?;
        // The pages of concurrent listings count too, because local pages and restarts cannot be told apart.
        let mut reports: BTreeMap<&Bytes, Vec<(NodeId, KeyState)>> = BTreeMap::new();
        for Page { from, page, .. } in self.pages.iter().filter(|page| page.at >= since) {
            page.keys.iter().for_each(|(key, state)| reports.entry(key).or_default().push((*from, *state)));
        }
        let has_quorum = |key: &Bytes, state: KeyState| {
            let has_reported =
                |id: &&NodeId| reports.get(key).is_some_and(|reports| reports.contains(&(**id, state)));
            view.slot(Slot::of_key(key))
                .quorum_sets()
                .all(|set| 2 * set.iter().filter(has_reported).count() > set.len())
        };
        let mut decided =
            (0..).zip(&listed.keys).filter(|(place, _)| listed.undecided.binary_search(place).is_err());
        if decided.any(|(_, key)| !has_quorum(key, KeyState::Values) && !has_quorum(key, KeyState::Unexpired))
        {
            return Some("lists a key as existing that no quorum has reported");
        }
        // A listing uses the first page without gaps that each replica sends it.
        let (request, _) = asked.filter(|(_, digest)| *digest == view.digest())?;
        let whole =
            self.pages.iter().filter(|page| page.request == Some(request) && page.page.gaps.is_empty());
        let used = BTreeMap::from_iter(whole.rev().map(|page| (page.from, &page.page)));
        let mut omitted = used.values().flat_map(|page| &page.keys).filter(|(key, _)| {
            ask.range.reaches(listed.through.as_ref(), key)
                && listed.keys.binary_search_by(|other| ask.range.compare(other, key)).is_err()
        });
        omitted
            .any(|(key, _)| !has_quorum(key, KeyState::Deleted))
            .then_some("omits a key that no quorum has reported as deleted")
    }
}
