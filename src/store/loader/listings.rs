//! Reads the key index on the load threads. A scan may wait for the disk, or for a lock that the index holds across
//! several syncs.

use starling_core::id::Lsn;
use starling_protocol::storage::op::{DiskReply, DiskRequest, Ticket};

use super::Job;
use crate::Disk;

/// At most this many threads read the index, which leaves the others for records.
const THREADS_MAX: usize = 8;

/// Further listings are refused, and their coordinators ask again.
const WAITING_MAX: usize = 256;

impl Disk {
    /// Returns the request unless it is a listing that now waits for a thread, or has been refused.
    pub(crate) fn defer_listing(
        &mut self,
        ticket: Ticket,
        request: DiskRequest,
        replies: &mut Vec<DiskReply>,
    ) -> Option<DiskRequest> {
        let DiskRequest::ListKeys { range, keys_max, now } = &request else { return Some(request) };
        if !self.is_verified() || self.loader.listings.len() >= WAITING_MAX {
            replies.push(DiskReply::KeysListed { ticket, lsn: Lsn(0), page: None });
        } else if self.loader.has_threads() {
            self.loader.listings.push_back((ticket, range.clone(), *keys_max, *now));
        } else {
            return Some(request);
        }
        None
    }

    pub(crate) fn dispatch_listings(&mut self) {
        let Disk { loader, engine, .. } = self;
        while !loader.listings.is_empty()
            && loader.running_listings < THREADS_MAX
            && let Some(thread) = loader.idle_thread()
            && let Some((ticket, range, keys_max, now)) = loader.listings.pop_front()
        {
            loader.running_listings += 1;
            loader.start_job(
                thread,
                engine.store(),
                Job::List(ticket, engine.scan_keys(range, keys_max, now)),
            );
        }
    }

    pub(crate) fn on_listed(&mut self, thread: usize) {
        self.loader.threads[thread].busy_since = None;
        self.loader.running_listings -= 1;
    }
}
