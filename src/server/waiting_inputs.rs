//! Holds back requests whose records must first be loaded from the disk.
//!
//! The disk executes these requests in order, so one cache miss would stall every other request and the
//! heartbeats. Instead the request waits here, before the node has seen it. To the protocol that is the same as
//! a delay in the network.
//!
//! A direct read of several keys does not wait: its uncached keys are left for later.
//!
//! The node still blocks on a read if a replica's hash differs from the coordinator's, on the first misses after a long run
//! of hits, and when a request reaches a slot that has not been verified since the start.

mod bulk;

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use starling_core::time::Moment;
use starling_core::wire::client::{DirectRead, KeyRequest, NodeRequest, Request};
use starling_core::wire::direct_read::{self, Skipped};
use starling_core::wire::peer::PeerMessage;
use starling_disk::{Disk, Wanted};
use starling_protocol::input::Input;

use self::bulk::BulkInputs;
use crate::activity::ClientRequestId;

/// An input is shed if it would exceed this total size.
const WAITING_BYTES_MAX: usize = 256 << 20;

/// Each input counts as this size plus that of its values, so at most 16,384 inputs wait.
const INPUT_BYTES: usize = 16 << 10;

/// An input is shed once it has waited this long. Its load continues, and may serve a retry.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// How often to look for inputs that have waited too long.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Default)]
pub(super) struct WaitingInputs {
    /// The inputs for each load in progress, in order of arrival.
    by_load: BTreeMap<(Bytes, Wanted), Vec<Waiting>>,
    bytes: usize,
    bulk: BulkInputs,
    shed: Vec<Input>,
    swept_at: Moment,
    /// Set once the node is stopping.
    is_closed: bool,
}

struct Waiting {
    input: Input,
    since: Moment,
    bytes: usize,
}

impl WaitingInputs {
    /// Returns the input unless it has to wait for a load.
    pub(super) fn admit(&mut self, mut input: Input, disk: &mut Disk, now: Moment) -> Option<Input> {
        if self.is_closed {
            return Some(input);
        }
        if let Input::Client { request: Request::Node(NodeRequest::DirectRead(read)), .. } = &mut input
            && (2..=direct_read::KEYS_MAX).contains(&read.keys.len())
        {
            let wanted = wanted_by(read);
            disk.prefetch_checks(read.keys.iter().map(|asked| &asked.key));
            read.skip(Skipped::Later, |key| disk.needs_load(key, wanted));
            return Some(input);
        }
        let Some((key, wanted)) = needed_record(&input) else {
            return self.bulk.admit(input, disk, now, &mut self.shed);
        };
        let is_loading = !self.by_load.is_empty() && self.by_load.contains_key(&(key.clone(), wanted));
        if !is_loading && !disk.needs_load(key, wanted) {
            return Some(input);
        }
        let bytes = INPUT_BYTES + value_bytes(&input);
        // A load counts even after its inputs have been shed, which limits the disk's queue.
        if self.bytes.max(self.by_load.len() * INPUT_BYTES) + bytes > WAITING_BYTES_MAX {
            self.shed.push(input);
            return None;
        }
        if !is_loading {
            disk.start_load(key.clone(), wanted);
        }
        self.bytes += bytes;
        self.by_load.entry((key.clone(), wanted)).or_default().push(Waiting { input, since: now, bytes });
        None
    }

    /// Returns the inputs that waited for these loads, or for bulk loads up to the number `bulk_through`.
    pub(super) fn release(
        &mut self,
        loads: &[(Bytes, Wanted)],
        bulk_through: u64,
        now: Moment,
    ) -> Vec<Input> {
        let single = loads.iter().filter_map(|load| self.by_load.remove(load)).flatten();
        let released =
            single.inspect(|waiting| self.bytes -= waiting.bytes).chain(self.bulk.release(bulk_through));
        let resume = |Waiting { mut input, since, .. }| {
            input.account_for_wait(now.since(since));
            input
        };
        released.map(resume).collect()
    }

    /// Returns the inputs that found no room or have waited too long. The node must not see them.
    pub(super) fn take_shed(&mut self, now: Moment) -> Vec<Input> {
        if !self.by_load.is_empty() && now.since(self.swept_at) >= SWEEP_INTERVAL {
            self.swept_at = now;
            for inputs in self.by_load.values_mut() {
                for Waiting { input, bytes, .. } in
                    inputs.extract_if(.., |waiting| now.since(waiting.since) >= WAIT_MAX)
                {
                    self.bytes -= bytes;
                    self.shed.push(input);
                }
            }
        }
        std::mem::take(&mut self.shed)
    }

    /// The client requests that are waiting.
    pub(super) fn requests(&self) -> impl Iterator<Item = ClientRequestId> {
        self.by_load.values().flatten().chain(self.bulk.iter()).filter_map(|waiting| match waiting.input {
            Input::Client { session, id, .. } => Some((session, id)),
            _ => None,
        })
    }

    /// Releases all inputs and holds no more, so that a stopping node can refuse each of them.
    pub(super) fn close(&mut self, now: Moment) -> Vec<Input> {
        self.is_closed = true;
        self.release(&Vec::from_iter(self.by_load.keys().cloned()), u64::MAX, now)
    }
}

/// The record that the node will read for a request about one key.
fn needed_record(input: &Input) -> Option<(&Bytes, Wanted)> {
    match input {
        Input::Client { request: Request::Key(request), .. }
        | Input::Peer { message: PeerMessage::Forward { ask: request, .. }, .. } => match request {
            KeyRequest::Write(_) | KeyRequest::Read(_) => Some((request.key(), Wanted::Record)),
            KeyRequest::Explain { .. } => None,
        },
        Input::Client { request: Request::Node(NodeRequest::DirectRead(read)), .. } => {
            Some((read.lone_key()?, wanted_by(read)))
        }
        Input::Peer { message, .. } => match message {
            PeerMessage::Fetch { key, known: Some(_), .. } => Some((key, Wanted::Hash)),
            PeerMessage::Fetch { key, .. }
            | PeerMessage::Replicate { key, .. }
            | PeerMessage::Hint { key, .. } => Some((key, Wanted::Record)),
            _ => None,
        },
        _ => None,
    }
}

fn wanted_by(read: &DirectRead) -> Wanted {
    if read.wants_values { Wanted::Record } else { Wanted::Hash }
}

fn value_bytes(input: &Input) -> usize {
    match input {
        Input::Client { request: Request::Key(request), .. }
        | Input::Peer { message: PeerMessage::Forward { ask: request, .. }, .. } => request.field_lengths().1,
        Input::Peer {
            message: PeerMessage::Replicate { record, .. } | PeerMessage::Hint { record, .. },
            ..
        } => record.encoded_len() as usize,
        _ => 0,
    }
}

#[cfg(test)]
mod tests {
    use starling_core::id::SessionId;
    use starling_core::ring::slot::Slot;
    use starling_disk::DiskOptions;
    use starling_storage::op::{DiskRequest, Ticket};
    use starling_storage::store::contract::put;

    use super::*;

    const LOAD: (Bytes, Wanted) = (Bytes::from_static(b"key"), Wanted::Record);
    const START: Moment = Moment(0);

    fn read(id: u64, deadline_ms: u32) -> Input {
        let request = Request::from(DirectRead::new([LOAD.0], true, false));
        Input::Client { session: SessionId(1), id, deadline_ms, request }
    }

    /// Runs a test while the key is being loaded.
    fn during_load(test: impl FnOnce(WaitingInputs, &mut Disk)) {
        let folder = tempfile::tempdir().unwrap();
        let mut disk = Disk::open(folder.path(), DiskOptions::default(), || ()).unwrap();
        test(WaitingInputs { by_load: [(LOAD, Vec::new())].into(), ..WaitingInputs::default() }, &mut disk);
    }

    #[test]
    fn inputs_beyond_the_limit_are_shed_and_the_others_are_released_in_order() {
        during_load(|mut waiting, disk| {
            (0..=16_384).for_each(|id| assert_eq!(waiting.admit(read(id, 1_000), disk, START), None));
            assert_eq!(waiting.take_shed(START), [read(16_384, 1_000)]);
            assert!(waiting.release(&[LOAD], 0, START).into_iter().eq((0..16_384).map(|id| read(id, 1_000))));
            assert_eq!(waiting.bytes, 0);
        });
    }

    #[test]
    fn uncached_key_of_a_vector_is_left_for_later_and_waits_only_when_alone() {
        let folder = tempfile::tempdir().unwrap();
        // A disk warms its cache when it is opened.
        let options = || DiskOptions { cache_bytes: 0, ..DiskOptions::default() };
        let open = || Disk::open(folder.path(), options(), || ()).unwrap();
        let (mut disk, mut waiting) = (open(), WaitingInputs::default());
        let change = put(1, Some(&[1; 40_000]));
        let update = DiskRequest::Update { slot: Slot::of_key(&LOAD.0), key: LOAD.0, change };
        disk.submit(Ticket(1), update, &mut Vec::new()).unwrap();
        disk.close().unwrap();
        let (mut disk, mut vector) = (open(), DirectRead::new([LOAD.0, "absent".into()], true, false));
        let input = |read| Input::Client {
            session: SessionId(1),
            id: 1,
            deadline_ms: 1_000,
            request: Request::Node(NodeRequest::DirectRead(read)),
        };
        let admitted = waiting.admit(input(vector.clone()), &mut disk, START);
        vector.keys[0].skipped = Some(Skipped::Later);
        assert_eq!(admitted, Some(input(vector)));
        assert_eq!(waiting.admit(read(2, 1_000), &mut disk, START), None);
    }

    #[test]
    fn closing_releases_inputs_with_the_rest_of_their_deadline() {
        during_load(|mut waiting, disk| {
            assert_eq!(waiting.admit(read(1, 1_000), disk, START), None);
            assert_eq!(waiting.close(START + Duration::from_millis(300)), [read(1, 700)]);
        });
    }
}
