//! Reads all records of a slot from the local store, a page at a time.

use std::collections::VecDeque;

use bytes::Bytes;
use starling_core::ring::slot::Slot;

use super::READ_BYTES;
use crate::storage::op::{DiskRequest, Page};

/// The position in a slot.
#[derive(Debug)]
pub(super) struct SlotReader {
    slot: Slot,
    page_keys: usize,
    /// The listed keys whose records have not been read yet.
    unread: VecDeque<Bytes>,
    /// The next page starts after this key, or at the beginning. `None` once the last page has been requested.
    next_page: Option<Option<Bytes>>,
}

impl SlotReader {
    pub(super) fn new(slot: Slot, page_keys: usize) -> SlotReader {
        SlotReader { slot, page_keys, unread: VecDeque::new(), next_page: Some(None) }
    }

    /// The next disk request, or `None` at the end of the slot.
    pub(super) fn request(&mut self) -> Option<DiskRequest> {
        if !self.unread.is_empty() {
            // A scan only finds candidates, which are checked again before anything is removed.
            let keys = self.unread.iter().cloned().collect();
            return Some(DiskRequest::ReadMany { keys, bytes_max: READ_BYTES, may_wait: true });
        }
        Some(DiskRequest::List { slot: self.slot, after: self.next_page.take()?, keys_max: self.page_keys })
    }

    pub(super) fn on_page(&mut self, page: Page) {
        self.next_page = page.next.map(Some);
        self.unread.extend(page.entries.into_iter().map(|(key, _)| key));
    }

    /// Reports that the first `count` of the requested records have been read.
    pub(super) fn on_read(&mut self, count: usize) {
        self.unread.drain(..count.min(self.unread.len()));
    }
}
