//! Holds back the inputs that read many keys: bulk inserts, repair, tombstone GC and a former replica's offers.

use std::collections::VecDeque;

use bytes::Bytes;
use starling_core::id::NodeId;
use starling_core::time::Moment;
use starling_core::wire::antientropy::{AntiEntropyMessage, Item};
use starling_core::wire::client::{RangeRequest, Request};
use starling_core::wire::gc::GcMessage;
use starling_core::wire::insert::InsertMessage;
use starling_core::wire::peer::PeerMessage;
use starling_core::wire::ring::RingMessage;
use starling_disk::{Disk, Wanted};
use starling_protocol::input::Input;

use super::{INPUT_BYTES, Waiting};

/// Inputs are shed while the waiting ones exceed this size. They have no time limit, because a retry would need as long.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// Each load counts as this size, so that the results of all of them fit in the disk's memory for such results.
const LOAD_BYTES: usize = 4 << 10;

#[derive(Default)]
pub(super) struct BulkInputs {
    /// In order of arrival, each with the number of its bulk load.
    queue: VecDeque<(u64, Waiting)>,
    bytes: usize,
}

impl BulkInputs {
    /// Returns the input unless it has to wait, or has been moved to `shed`.
    pub(super) fn admit(
        &mut self,
        input: Input,
        disk: &mut Disk,
        now: Moment,
        shed: &mut Vec<Input>,
    ) -> Option<Input> {
        let Some((keys, wanted)) = needed_records(&input) else { return Some(input) };
        let missing = disk.keys_to_load(keys, wanted);
        // A reply that overtook its records would make the initiator ask for them again.
        let follows_records = |peer| self.iter().any(|earlier| repairing_peer(&earlier.input) == Some(peer));
        if missing.is_empty() && !repairing_peer(&input).is_some_and(follows_records) {
            return Some(input);
        }
        if self.bytes >= WAITING_BYTES_MAX {
            shed.push(input);
            return None;
        }
        let bytes = INPUT_BYTES + missing.len() * LOAD_BYTES + value_bytes(&input);
        let number = disk.start_bulk_load(&missing, wanted);
        self.bytes += bytes;
        self.queue.push_back((number, Waiting { input, since: now, bytes }));
        None
    }

    /// Takes the inputs whose bulk loads have at most this number.
    pub(super) fn release(&mut self, through: u64) -> impl Iterator<Item = Waiting> {
        let count = self.queue.partition_point(|(number, _)| *number <= through);
        self.queue.drain(..count).map(|(_, waiting)| waiting).inspect(|waiting| self.bytes -= waiting.bytes)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &Waiting> {
        self.queue.iter().map(|(_, waiting)| waiting)
    }
}

fn repairing_peer(input: &Input) -> Option<NodeId> {
    if let Input::Peer { from, message: PeerMessage::AntiEntropy(_) } = input { Some(*from) } else { None }
}

/// The records that the node will read for the input.
fn needed_records(input: &Input) -> Option<(Vec<&Bytes>, Wanted)> {
    let message = match input {
        Input::Client { request: Request::Range(RangeRequest::Insert(insert)), .. } => {
            let replaces = insert.entries.iter().any(|(_, mutation)| mutation.context().is_some());
            let wanted = if replaces { Wanted::Record } else { Wanted::Hash };
            return Some((insert.entries.iter().map(|(key, _)| key).collect(), wanted));
        }
        Input::Peer { message, .. } => message,
        _ => return None,
    };
    let keys = match message {
        PeerMessage::Insert(InsertMessage::Probe { keys, .. }) => {
            return Some((keys.iter().map(|(_, key)| key).collect(), Wanted::Hash));
        }
        PeerMessage::Insert(InsertMessage::Replicate { records, .. }) => {
            records.iter().map(|new| &new.key).collect()
        }
        PeerMessage::AntiEntropy(message) => items(message).iter().map(|item| &item.key).collect(),
        PeerMessage::Gc(GcMessage::Propose { keys, .. }) => keys.iter().map(|(key, _)| key).collect(),
        PeerMessage::Gc(GcMessage::Commit { removed, compacted, .. }) => {
            removed.iter().chain(compacted).map(|(key, _)| key).collect()
        }
        PeerMessage::Ring(RingMessage::Offer { records, .. }) => {
            records.iter().map(|offered| &offered.key).collect()
        }
        _ => return None,
    };
    Some((keys, Wanted::Record))
}

fn items(message: &AntiEntropyMessage) -> &[Item] {
    match message {
        AntiEntropyMessage::Records { items, .. } | AntiEntropyMessage::PulledRecords { items, .. } => items,
        _ => &[],
    }
}

fn value_bytes(input: &Input) -> usize {
    match input {
        Input::Client { request: Request::Range(RangeRequest::Insert(insert)), .. } => {
            insert.entries.iter().map(|(_, mutation)| mutation.value_bytes()).sum()
        }
        Input::Peer { message: PeerMessage::Insert(InsertMessage::Replicate { records, .. }), .. } => {
            records.iter().map(|new| new.record.encoded_len() as usize).sum()
        }
        Input::Peer { message: PeerMessage::AntiEntropy(message), .. } => message.wire_bytes() as usize,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use starling_disk::DiskOptions;

    use super::*;

    fn nudge(from: u64) -> Input {
        let message = PeerMessage::AntiEntropy(AntiEntropyMessage::Nudge { slots: Vec::new() });
        Input::Peer { from: NodeId(from), message }
    }

    #[test]
    fn repair_message_stays_behind_a_waiting_one_of_its_peer_or_is_shed() {
        let folder = tempfile::tempdir().unwrap();
        let mut disk = Disk::open(folder.path(), DiskOptions::default(), || ()).unwrap();
        let (now, mut shed, bytes) = (Moment(0), Vec::new(), WAITING_BYTES_MAX - 1);
        let mut inputs =
            BulkInputs { queue: [(0, Waiting { input: nudge(1), since: now, bytes })].into(), bytes };
        let admitted = [2, 1, 1].map(|from| inputs.admit(nudge(from), &mut disk, now, &mut shed));
        assert_eq!((admitted, shed), ([Some(nudge(2)), None, None], vec![nudge(1)]));
        assert_eq!([0, disk.bulk_loaded_through()].map(|through| inputs.release(through).count()), [1, 1]);
        assert_eq!(inputs.bytes, 0);
    }
}
