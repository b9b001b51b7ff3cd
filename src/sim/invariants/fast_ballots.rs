//! Part of invariants 35 and 36: the rules of a fast ballot, whose state rests on one promise until a replica has voted.
//!
//! A broken rule loses a write only together with a crash or a rival at the right moment, so this checker looks at the
//! outputs of each process instead.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_core::causality::{Change, Record, RecordHash};
use starling_core::consensus::Ballot;
use starling_core::stored_value::StoredValue;
use starling_core::wire::antientropy::AntiEntropyMessage::{PulledRecords, Records};
use starling_core::wire::peer::PeerMessage::{self, *};
use starling_core::wire::peer::Purpose;
use starling_protocol::input::Input;
use starling_storage::op::DiskRequest;

use super::preconditions::Unmet;
use crate::disk::Disk;

/// The fast ballots of one process.
#[derive(Default)]
pub(crate) struct FastBallots {
    /// All of them, so that a resent fast accept is recognised.
    started: BTreeSet<(Bytes, Ballot)>,
    /// The hash of each state that it has proposed, until another node has shown it that state.
    unconfirmed: BTreeMap<(Bytes, Ballot), RecordHash>,
}

impl FastBallots {
    /// Called before the node handles an input.
    pub(crate) fn input(&mut self, input: &Input) {
        let Input::Peer { message, .. } = input else { return };
        if let Equal(equal) = message {
            self.unconfirmed.retain(|_, hash| *hash != equal.hash);
        }
        let shown = match message {
            Fetched { record: Some(record), .. } => vec![record],
            _ => Vec::from_iter(copies(message).map(|(_, record)| record)),
        };
        for record in shown {
            self.unconfirmed.retain(|(_, ballot), _| Some(*ballot) != record.accepted());
        }
    }

    pub(crate) fn check_message(&mut self, message: &PeerMessage) -> Unmet {
        let Replicate { key, record, purpose, .. } = message else { return None };
        let ballot = (key.clone(), record.promised()?);
        if let Purpose::FastAccept { .. } = purpose {
            if self.started.insert(ballot.clone()) {
                self.unconfirmed.insert(ballot, record.hash(key));
            }
            return None;
        }
        // Repair may copy the bare promise.
        (*purpose != Purpose::Copy && self.unconfirmed.contains_key(&ballot))
            .then_some("reuses the ballot of a fast accept that has no vote")
    }

    pub(crate) fn check_disk_request(&self, request: &DiskRequest) -> Unmet {
        let DiskRequest::Update { key, change: Change::Merge { record, .. }, .. } = request else {
            return None;
        };
        let is_unconfirmed = self.unconfirmed.contains_key(&(key.clone(), record.accepted()?));
        is_unconfirmed.then_some("stores the state of its fast accept before any vote")
    }
}

/// Whether a message depends on a promise, or on a register's state, that a crash would undo.
pub(crate) fn is_early_state(disk: &Disk, message: &PeerMessage) -> bool {
    let is_early = |key: &Bytes, holds: &dyn Fn(Record) -> bool| {
        disk.is_premature(key, |stored| {
            stored.and_then(|stored: &StoredValue| stored.open(key).ok()).is_some_and(holds)
        })
    };
    match message {
        Replicate { key, record, purpose: Purpose::FastAccept { .. }, .. } => {
            is_early(key, &|stored| stored.promised() >= record.promised())
        }
        // A proposer or a read has the state from replies that were durable.
        Replicate { .. } => false,
        _ => copies(message).any(|(key, record)| {
            record.accepted().is_some() && is_early(key, &|stored| stored.accepted() >= record.accepted())
        }),
    }
}

/// The records that a message asks its receiver to merge.
fn copies(message: &PeerMessage) -> impl Iterator<Item = (&Bytes, &Record)> {
    let (one, items) = match message {
        Replicate { key, record, .. } => (Some((key, record)), &[][..]),
        AntiEntropy(Records { items, .. } | PulledRecords { items, .. }) => (None, &items[..]),
        _ => (None, &[][..]),
    };
    one.into_iter().chain(items.iter().map(|item| (&item.key, &item.record)))
}
