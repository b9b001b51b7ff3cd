//! Reads the due records of a slot from the local store, a page at a time.

use std::collections::VecDeque;

use bytes::Bytes;
use starling_core::causality::START_ERROR_MAX;
use starling_core::ring::slot::Slot;
use starling_core::time::WallTime;

use starling_storage::op::{DiskRequest, DueQuery, Page, Stored};

/// Soft limit on the record bytes per disk request.
pub(super) const READ_BYTES: u64 = 1 << 20;

/// The position in a slot.
#[derive(Debug)]
pub(super) struct SlotReader {
    /// The listed keys whose records have not been read yet.
    unread: VecDeque<Bytes>,
    /// The query for the next page, if there is one.
    query: Option<DueQuery>,
}

impl SlotReader {
    /// Reads the records that are due by `due_by`, or whose marks are ahead of `node_time`.
    pub(super) fn new(slot: Slot, keys_max: usize, due_by: WallTime, node_time: WallTime) -> SlotReader {
        let query = DueQuery {
            slot,
            after: None,
            keys_max,
            due_by,
            marks_after: node_time.plus(START_ERROR_MAX),
            skips_tombstones: false,
        };
        SlotReader { unread: VecDeque::new(), query: Some(query) }
    }

    pub(super) fn without_tombstones(self) -> SlotReader {
        SlotReader { query: self.query.map(|query| DueQuery { skips_tombstones: true, ..query }), ..self }
    }

    /// Reads only these keys.
    pub(super) fn of_keys(keys: Vec<Bytes>) -> SlotReader {
        SlotReader { unread: keys.into(), query: None }
    }

    /// The next disk request, or `None` at the end of the slot.
    pub(super) fn request(&self) -> Option<DiskRequest> {
        if !self.unread.is_empty() {
            // A scan only finds candidates, which are checked again before anything is removed.
            let keys = self.unread.iter().cloned().collect();
            return Some(DiskRequest::ReadMany { keys, bytes_max: READ_BYTES, may_wait: true });
        }
        self.query.clone().map(DiskRequest::ListDue)
    }

    pub(super) fn on_page(&mut self, page: Page) {
        self.query =
            self.query.take().zip(page.next).map(|(query, last)| DueQuery { after: Some(last), ..query });
        self.unread.extend(page.entries.into_iter().map(|(key, _)| key));
    }

    /// Reports that the first of the requested records have been read.
    pub(super) fn on_read(&mut self, found: &[(Bytes, Stored)]) {
        self.unread.drain(..found.len().min(self.unread.len()));
    }
}
