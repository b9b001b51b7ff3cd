//! Holds back the reads of a background scan until their records are loaded.
//!
//! On a slow disk, reading a slot's due records in order with the other requests would stall the node for as long as
//! all of those reads take.

use bytes::Bytes;
use starling_core::ring::slot::Slot;
use starling_protocol::storage::op::{DiskReply, DiskRequest, Ticket};

use super::{Load, LoadJob};
use crate::Disk;
use crate::records::loading::Wanted;

/// A [`DiskRequest::ReadMany`] that may wait.
pub(super) struct Scan {
    ticket: Ticket,
    keys: Vec<Bytes>,
    bytes_max: u64,
}

impl Disk {
    /// Returns the request unless it now waits for a load.
    pub(crate) fn defer_scan(&mut self, ticket: Ticket, request: DiskRequest) -> Option<DiskRequest> {
        let DiskRequest::ReadMany { keys, bytes_max, may_wait: true } = &request else {
            return Some(request);
        };
        let Disk { loader, engine, .. } = self;
        let missing = keys.iter().filter(|key| engine.needs_store(Slot::of_key(key), key));
        let loads =
            Vec::from_iter(missing.map(|key| Load { key: key.clone(), generation: loader.generation }));
        if loads.is_empty() || !loader.has_threads() {
            return Some(request);
        }
        let scan = Scan { ticket, keys: keys.clone(), bytes_max: *bytes_max };
        loader.scans.push_back(LoadJob { wanted: Wanted::Record, loads, scan: Some(scan) });
        None
    }

    /// Executes the request for the keys before `first_unread`.
    pub(super) fn finish_scan(
        &mut self,
        scan: Scan,
        first_unread: Option<&Bytes>,
        replies: &mut Vec<DiskReply>,
    ) {
        let Scan { ticket, keys, bytes_max } = scan;
        let keys = keys.into_iter().take_while(|key| Some(key) != first_unread).collect();
        // A failure poisons the disk, which the caller checks next.
        let _ = self.submit(ticket, DiskRequest::ReadMany { keys, bytes_max, may_wait: false }, replies);
    }
}
