//! Part of invariant 36: a replica that holds plain values refuses a key's first fast ballot. The proposer has computed
//! that state from its own empty record, so the state would replace values that no client has seen.
//!
//! Clients lose a write only if a majority had acknowledged it. This checker looks at every such vote.

use std::collections::{BTreeMap, BTreeSet};

use starling_core::causality::{Applied, Change};
use starling_core::id::{NodeId, RequestId};
use starling_core::wire::digest_read;
use starling_core::wire::peer::PeerMessage::{self, Equal, Fetched, Replicate};
use starling_core::wire::peer::Purpose;
use starling_protocol::input::Input;
use starling_storage::op::{DiskReply, DiskRequest, Ticket};

use super::preconditions::Unmet;
use crate::disk::Disk;

/// A proposer, and the id of its request.
type FastAccept = (NodeId, RequestId);

/// The first fast ballots that one process has received.
#[derive(Default)]
pub(crate) struct FirstFastBallots {
    /// The current input, if it is one.
    current: Option<FastAccept>,
    on_disk: BTreeMap<Ticket, FastAccept>,
    /// The ballots whose state has replaced plain values.
    destructive: BTreeSet<FastAccept>,
}

impl FirstFastBallots {
    /// Called before the node handles an input.
    pub(crate) fn input(&mut self, disk: &Disk, input: &Input) {
        self.current = None;
        match input {
            Input::Peer {
                from,
                message: Replicate { request, purpose: Purpose::FastAccept { base: None, .. }, .. },
            } => {
                self.current = Some((*from, *request));
            }
            Input::Disk(DiskReply::Applied { ticket, lsn, applied, .. }) => {
                if let Some(accept) = self.on_disk.remove(ticket)
                    && matches!(applied, Applied::Changed { .. })
                    && disk
                        .replaced_at(*lsn)
                        .is_some_and(|old| old.accepted().is_none() && !old.context().is_empty())
                {
                    self.destructive.insert(accept);
                }
            }
            _ => {}
        }
    }

    pub(crate) fn disk_requested(&mut self, ticket: Ticket, request: &DiskRequest) {
        if let DiskRequest::Update { change: Change::Merge { .. }, .. } = request {
            self.on_disk.extend(self.current.take().map(|accept| (ticket, accept)));
        }
    }

    pub(crate) fn check_message(&self, to: NodeId, message: &PeerMessage) -> Unmet {
        let (Equal(digest_read::Equal { request, .. }) | Fetched { request, .. }) = message else {
            return None;
        };
        self.destructive
            .contains(&(to, *request))
            .then_some("votes for a key's first fast ballot although it held plain values")
    }
}
