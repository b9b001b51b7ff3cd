//! Holds back the requests that [may wait](DiskRequest::may_wait) until a thread has read their part of the store.

use bytes::Bytes;
use starling_core::id::Lsn;
use starling_storage::op::{DiskReply, DiskRequest, Ticket};

use super::{Job, Load, Outcome, Queue, Waiter};
use crate::Disk;
use crate::records::loaded::Wanted;

/// Further scans of the key index are refused, and their coordinators ask again.
const WAITING_LISTINGS_MAX: usize = 256;

impl Disk {
    /// Returns the request unless it now waits for a thread, or has been refused.
    pub(crate) fn defer_scan(
        &mut self,
        ticket: Ticket,
        request: DiskRequest,
        replies: &mut Vec<DiskReply>,
    ) -> Option<DiskRequest> {
        if !request.may_wait() || self.suspect_slots.answer(ticket, &request).is_some() {
            return Some(request);
        }
        let (queue, loads) = match &request {
            DiskRequest::ListKeys { .. } => {
                if !self.is_verified()
                    || self.loader.queues[Queue::Index as usize].len() >= WAITING_LISTINGS_MAX
                {
                    replies.push(DiskReply::KeysListed { ticket, lsn: Lsn(0), page: None });
                    return None;
                }
                (Queue::Index, Vec::new())
            }
            DiskRequest::ReadMany { keys, .. } => {
                match self.keys_to_load(keys.iter().collect(), Wanted::Record) {
                    keys if keys.is_empty() => return Some(request),
                    keys => (Queue::Background, keys.into_iter().map(Load::of).collect()),
                }
            }
            _ => (Queue::Background, Vec::new()),
        };
        if !self.loader.has_threads() {
            return Some(request);
        }
        let job = Job { waiter: Waiter::Scan(ticket, request), wanted: Wanted::Record, loads };
        self.loader.queues[queue as usize].push_back(job);
        None
    }

    /// Executes a `ReadMany` for the keys before `first_unread`.
    pub(super) fn finish_read(
        &mut self,
        ticket: Ticket,
        mut request: DiskRequest,
        first_unread: Option<&Bytes>,
        replies: &mut Vec<DiskReply>,
    ) {
        if let DiskRequest::ReadMany { keys, .. } = &mut request {
            keys.truncate(keys.iter().take_while(|key| Some(*key) != first_unread).count().max(1));
        }
        // A failure poisons the disk, which the caller checks next.
        let _ = self.execute(ticket, request, replies);
    }

    pub(super) fn finish_listing(&mut self, job: Job, outcome: Outcome, replies: &mut Vec<DiskReply>) {
        match (outcome, job) {
            // Keys may have moved from the memtable to the store since the thread read it.
            (Outcome::Slot((_, version)), job) if !self.engine.store().headers.is_current(&version) => {
                self.loader.queues[Queue::Background as usize].push_back(job);
            }
            (Outcome::Slot((loaded, _)), Job { waiter: Waiter::Scan(ticket, request), .. }) => {
                self.engine.store_mut().loaded_slot = Some(loaded);
                let _ = self.execute(ticket, request, replies);
                self.engine.store_mut().loaded_slot = None;
            }
            (Outcome::Keys((lsn, page)), Job { waiter: Waiter::Scan(ticket, _), .. }) => {
                replies.push(DiskReply::KeysListed { ticket, lsn, page: Some(page) });
            }
            _ => {}
        }
    }
}
