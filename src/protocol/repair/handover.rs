//! Hands over the records of slots that this node does not own: *leftovers* from slots that it lost in a ring
//! change, and hints from before a restart.
//!
//! A scan finds these records. The new replicas have usually copied a lost slot already, so the node first
//! *offers* its leftovers, by sending only their hashes. A record that a replica is missing becomes a
//! [hint](super::hints), and is replayed like any other.

mod comparison;
pub mod offers;
mod scan;

use bytes::Bytes;
use starling_core::id::{NodeId, RequestId};
use starling_core::ring::slot::Slot;
use starling_core::ring::view::RingView;
use starling_core::time::Moment;
use starling_core::wire::ring::OfferAnswer;
use starling_storage::op::DiskReply;

use self::comparison::Comparison;
use self::scan::Scan;
use super::hints::env::HintsEnv;
use super::hints::store::{HintStore, Untracked};
use crate::disk_tracker::UnexpectedReply;

/// The former replica's side of a handover.
#[derive(Debug, Default)]
pub struct Handover {
    scan: Scan,
    comparison: Comparison,
}

impl Handover {
    /// Begins with a scan of all slots. The default, for a disk that is known to be empty, has nothing to scan.
    #[must_use]
    pub fn at_startup() -> Handover {
        Handover { scan: Scan::of_all_slots(), comparison: Comparison::default() }
    }

    /// Whether every record of another node's slot is now a hint, has been removed, or is in a postponed slot.
    #[must_use]
    pub fn is_scan_complete(&self) -> bool {
        self.scan.is_complete() && self.comparison.is_idle()
    }

    #[must_use]
    pub fn untracked(&self) -> Untracked<'_> {
        Untracked { is_scanning: !self.is_scan_complete(), postponed: self.comparison.postponed() }
    }

    /// An estimate of the slots that are still to be scanned.
    #[must_use]
    pub fn slots_left(&self) -> usize {
        self.scan.slots_left() + self.comparison.postponed().len()
    }

    /// Scans the slots that this node has lost since the view `before`.
    pub fn on_ring_change(&mut self, own: NodeId, view: &RingView, before: Option<&RingView>) {
        planted!(LeftWithoutHandingOver => let before = None);
        if let Some(before) = before {
            self.scan.resume((before.held_slots(own) - &view.held_slots(own)).iter());
        }
    }

    /// Rescans a slot after the disk has dropped its corrupt records and recounted it. The earlier scan
    /// trusted the old count, and may have missed records.
    pub fn on_corrupt_dropped(&mut self, slot: Slot) {
        self.scan.resume([slot]);
    }

    /// When to call [`tick`](Handover::tick).
    #[must_use]
    pub fn next_deadline(&self) -> Moment {
        let scan = if self.comparison.is_full() { Moment::NEVER } else { self.scan.next_deadline() };
        scan.min(self.comparison.next_deadline())
    }

    pub fn tick(&mut self, env: &mut HintsEnv<'_>) {
        if !self.comparison.is_full() {
            self.scan.tick(env);
        }
        self.comparison.tick(&mut self.scan, env);
    }

    /// Handles the disk's reply to a step of the scan.
    pub fn on_scanned(
        &mut self,
        number: u64,
        reply: DiskReply,
        env: &mut HintsEnv<'_>,
    ) -> Result<(), UnexpectedReply> {
        self.comparison.add(self.scan.on_reply(number, reply, env)?, env);
        self.tick(env);
        Ok(())
    }

    /// Handles a replica's reply to an offer.
    pub fn on_answer(
        &mut self,
        from: NodeId,
        request: RequestId,
        answers: &[OfferAnswer],
        env: &mut HintsEnv<'_>,
    ) {
        if self.comparison.on_answer(from, request, answers) {
            self.comparison.finish(&mut self.scan, env);
            self.tick(env);
        }
    }
}

/// Everything that a node stores for slots that it does not own.
pub struct ForeignRecords<'a> {
    pub hints: &'a HintStore,
    pub handover: &'a Handover,
}

impl ForeignRecords<'_> {
    /// The number of hints.
    #[must_use]
    #[expect(clippy::len_without_is_empty, reason = "a count of zero does not imply `has_none`")]
    pub fn len(&self) -> usize {
        self.hints.len()
    }

    /// Whether the node definitely has no such records: it is not tracking or storing any hints, and the scan has
    /// nothing left to find.
    #[must_use]
    pub fn has_none(&self) -> bool {
        self.handover.is_scan_complete() && self.handover.slots_left() == 0 && self.hints.is_idle()
    }

    /// Whether the node knows that it may have the key: as a hint, or in a postponed slot.
    #[must_use]
    pub fn keeps(&self, slot: Slot, key: &Bytes) -> bool {
        self.hints.keeps(slot, key) || self.handover.comparison.postponed().contains(&slot)
    }
}
