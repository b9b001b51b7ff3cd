//! Lists the keys of one slot with the hashes of their records, page by page.

use bytes::Bytes;
use starling_core::causality::{Record, RecordHash};
use starling_core::id::GcEpoch;
use starling_core::ring::slot::Slot;
use starling_core::wire::antientropy::Item;
use starling_storage::op::{Page, Stored};

use super::env::{AntiEntropyEnv, Token};

/// A listing in progress.
#[derive(Debug)]
pub(in crate::repair) struct Listing {
    slot: Slot,
    entries: Vec<(Bytes, RecordHash)>,
    after: Option<Bytes>,
    token: Option<Token>,
}

/// The state of a listing after a page.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::repair) enum ListingProgress {
    /// The page belongs to another listing.
    Foreign,
    /// There are more pages: call [`Listing::ask`].
    More,
    /// The listing is complete; `None` if the slot is marked as corrupt.
    All(Option<Vec<(Bytes, RecordHash)>>),
}

impl Listing {
    /// Creates a listing without requesting anything yet.
    pub(crate) fn new(slot: Slot) -> Listing {
        Listing { slot, entries: Vec::new(), after: None, token: None }
    }

    /// Requests the next page, unless a request is in flight.
    pub(crate) fn ask(&mut self, env: &mut AntiEntropyEnv<'_>) {
        if self.token.is_none() {
            self.token = Some(env.list(self.slot, self.after.clone()));
        }
    }

    /// Whether the reply with this token belongs to this listing.
    pub(crate) fn awaits(&self, token: Token) -> bool {
        self.token == Some(token)
    }

    pub(crate) fn on_page(
        &mut self,
        token: Token,
        page: Option<Page>,
        env: &mut AntiEntropyEnv<'_>,
    ) -> ListingProgress {
        if self.token != Some(token) {
            return ListingProgress::Foreign;
        }
        self.token = None;
        let Some(page) = page else { return ListingProgress::All(None) };
        env.budget.charge_listing(env.now, page.entries.len() as u64 + 1);
        self.entries.extend(page.entries);
        self.after = page.next;
        planted!(SessionOfOnePage => self.after = None);
        if self.after.is_some() {
            return ListingProgress::More;
        }
        ListingProgress::All(Some(std::mem::take(&mut self.entries)))
    }

    pub(crate) fn slot(&self) -> Slot {
        self.slot
    }
}

/// Converts read results to message items, omitting corrupt records and absent keys. The node fills in the GC
/// epoch when it sends them.
pub(in crate::repair) fn items(found: Vec<(Bytes, Stored)>) -> Vec<Item> {
    let item = |key: Bytes, record: Record| Item { key, epoch: GcEpoch::default(), record };
    let present = found.into_iter().filter_map(|(key, stored)| match stored {
        Stored::Present(record) => Some(item(key, record)),
        Stored::Absent | Stored::Lost => None,
    });
    present.collect()
}
