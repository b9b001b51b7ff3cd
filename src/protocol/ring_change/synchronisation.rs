//! One node's work in a ring change: catching up with the old replicas of its slots.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_core::codec::{self, DecodeError};
use starling_core::id::NodeId;
use starling_core::ring::disk_space::DiskSpace;
use starling_core::ring::slot::Slot;
use starling_core::ring::slot_set::SlotSet;
use starling_core::ring::version::RingVersion;
use starling_core::ring::view::RingView;
use starling_core::time::Moment;
use starling_core::wire::count::Count;

use starling_storage::op::{MetaEntry, MetaKey};

/// Tracks how far this node has copied and synchronised the slots that a ring change affects.
///
/// A node first *copies* the slots that it will gain, before requests depend on it. Then, in the joint stage,
/// every member of the new replica set *synchronises*: it fetches everything that a majority of the old
/// replicas may have acknowledged. This includes nodes that were already replicas, since they may have missed
/// writes. Only then can the old replica set be dropped.
#[derive(Debug, Default)]
pub struct Synchronisation {
    /// The slots that this node will gain in the current change. Only set in the preparing stage.
    to_gain: SlotSet,
    /// The slots that this node has gained but not yet synchronised. Synchronisation continues after the
    /// change ends.
    gained: SlotSet,
    being_saved: Option<BeingSaved>,
    last_save: u64,
    /// The slots that this node has to synchronise before the joint stage can end.
    needed: SlotSet,
    /// The ring version for which synchronisation is complete and durable.
    done_at: Option<RingVersion>,
    /// Statistics on copying the gained slots; `None` if there are none.
    copying: Option<Copying>,
}

/// The state that takes effect once a pending write is durable.
#[derive(Debug)]
struct BeingSaved {
    number: u64,
    /// The gained slots that are still unsynchronised.
    gained: SlotSet,
    /// The version for which this node is done, if any.
    done_at: Option<RingVersion>,
}

/// Statistics on copying the slots that this node gains.
#[derive(Clone, Debug)]
struct Copying {
    slots: SlotSet,
    began: Moment,
    /// The node's count of received bytes when copying started.
    received_before: u64,
    /// Whether all slots were copied before the joint stage. If so, the joint stage only has to compare them.
    is_complete: bool,
}

impl Synchronisation {
    /// Reads the metadata entry; other keys are ignored.
    pub fn parse(meta: &BTreeMap<MetaKey, Bytes>) -> Result<Synchronisation, DecodeError> {
        let gained = meta.get(&MetaKey::GainedSlots).map(|bytes| codec::decode(bytes)).transpose()?;
        Ok(Synchronisation { gained: gained.unwrap_or_default(), ..Synchronisation::default() })
    }

    /// Handles a new ring version, or a member's new amnesia generation. Returns the slots to copy or
    /// synchronise, and the metadata entry to write, if any.
    pub fn on_ring_change(&mut self, own: NodeId, view: &RingView) -> (SlotSet, Option<MetaEntry>) {
        self.done_at.take_if(|version| *version != view.version());
        // A write in flight may now be out of date, so write the current state again after it.
        let is_saving = self.being_saved.take().is_some();
        let before = self.gained.clone();
        // Some slots may be left over from an earlier change that ended while this node was unreachable. They must
        // still be copied, even if another change has begun (`replica_misses_two_changes`).
        self.gained.intersect(&view.replicated_slots(own));
        let changed = view.changed_slots() & &view.next_slots(own);
        let gained = changed.clone() - &view.ring().slots_of(own);
        (self.needed, self.to_gain) = (SlotSet::new(), SlotSet::new());
        if !view.is_joint() {
            self.to_gain = gained;
        } else {
            self.needed = changed;
            planted!(SurvivorsUnsynchronised if view.ring().load(own) > 0 => self.needed = SlotSet::new());
            planted!(RemainingUnsynchronised if super::planted::is_shrinking(view) => self.needed = gained.clone());
            planted!(EarlierGainsForgotten => self.gained = SlotSet::new());
            if self.done_at.is_none() {
                self.gained.unite(&gained);
            }
        }
        let entry = (is_saving || self.gained != before).then(|| entry(&self.gained));
        let mut slots = self.gained.clone() | &self.to_gain;
        if self.done_at.is_none() {
            slots.unite(&self.needed);
        }
        (slots, entry)
    }

    /// Updates the statistics when the node starts copying, or continues in the joint stage. `left` is the
    /// slots not copied so far, and `received` the bytes received from other nodes since startup.
    pub fn note_copying(&mut self, now: Moment, left: &SlotSet, received: u64) {
        let slots = if self.to_gain.is_empty() { &self.gained } else { &self.to_gain };
        self.copying = match self.copying.take() {
            _ if slots.is_empty() => None,
            Some(known) if known.slots == *slots => {
                Some(Copying { is_complete: known.is_complete || slots.is_disjoint(left), ..known })
            }
            _ => Some(Copying {
                slots: slots.clone(),
                began: now,
                received_before: received,
                is_complete: false,
            }),
        };
    }

    /// The copying progress, as named counters for the node's status.
    #[must_use]
    pub fn counts(&self, now: Moment, unsynchronised: &SlotSet, received: u64) -> [(Count, u64); 4] {
        let (slots, copied, bytes, since) = self.copying.as_ref().map_or((0, 0, 0, now), |copying| {
            let mut copied = copying.slots.clone();
            if !copying.is_complete {
                copied.subtract(unsynchronised);
            }
            let bytes = received.saturating_sub(copying.received_before);
            (copying.slots.len(), copied.len(), bytes, copying.began)
        });
        [
            (Count::RingBytesCopied, bytes),
            (Count::RingCopyingMs, u64::try_from(now.since(since).as_millis()).unwrap_or(u64::MAX)),
            (Count::RingSlotsCopied, copied as u64),
            (Count::RingSlotsGained, slots as u64),
        ]
    }

    /// The slots that this node must not copy now, because they would fill its disk
    /// (`ring_change_fills_a_disk`). Only the preparing stage pauses, since no request depends on it. `owned` is
    /// the number of slots that the node stores already.
    #[must_use]
    pub fn slots_to_pause(&self, disk: DiskSpace, owned: usize, unsynchronised: &SlotSet) -> SlotSet {
        planted!(CopiesUntilFull => return SlotSet::new());
        let left = self.to_gain.clone() & unsynchronised;
        let bytes_left = disk.size_of(left.len(), owned + self.to_gain.len() - left.len());
        if disk.must_pause(bytes_left) { left } else { SlotSet::new() }
    }

    /// The gained slots, which may still be missing data from their old replicas.
    #[must_use]
    pub fn gained(&self) -> &SlotSet {
        &self.gained
    }

    /// Whether this node is copying slots that it has gained or will gain.
    #[must_use]
    pub fn is_gaining(&self) -> bool {
        !self.gained.is_empty() || !self.to_gain.is_empty()
    }

    /// Whether this node is acquiring the slot, and so takes its records and GC epochs from the other
    /// replicas.
    #[must_use]
    pub fn copies(&self, slot: Slot) -> bool {
        self.gained.contains(slot) || self.to_gain.contains(slot)
    }

    /// Whether this node has finished its work for the current stage: copying when preparing, or durably
    /// synchronising in the joint stage.
    #[must_use]
    pub fn is_done(&self, view: &RingView, unsynchronised: &SlotSet) -> bool {
        if view.is_joint() { self.is_synchronised(view) } else { self.to_gain.is_disjoint(unsynchronised) }
    }

    fn is_synchronised(&self, view: &RingView) -> bool {
        self.done_at == Some(view.version())
    }

    /// Returns a metadata entry to write once this node has finished the joint stage, or has synchronised all
    /// gained slots. The copied records precede the entry in the log, so they are durable once the entry is.
    /// At that point, call [`saved`](Synchronisation::saved) with the entry's number.
    pub fn finish(&mut self, view: &RingView, unsynchronised: &SlotSet) -> Option<(u64, MetaEntry)> {
        let may_be_done = view.is_joint() && !self.is_synchronised(view);
        if self.being_saved.is_some() || (self.gained.is_empty() && !may_be_done) {
            return None;
        }
        let is_done = may_be_done && self.needed.is_disjoint(unsynchronised);
        if !is_done && (self.gained.is_empty() || !self.gained.is_disjoint(unsynchronised)) {
            return None;
        }
        let left = self.gained.clone() & unsynchronised;
        let entry = entry(&left);
        self.last_save += 1;
        let (number, done_at) = (self.last_save, is_done.then(|| view.version()));
        self.being_saved = Some(BeingSaved { number, gained: left, done_at });
        Some((number, entry))
    }

    /// Reports that the entry with this number is durable.
    pub fn saved(&mut self, number: u64) {
        let Some(saved) = self.being_saved.take_if(|saved| saved.number == number) else { return };
        self.gained = saved.gained;
        self.copying.take_if(|_| self.gained.is_empty() && self.to_gain.is_empty());
        self.done_at = self.done_at.or(saved.done_at);
    }
}

fn entry(gained: &SlotSet) -> MetaEntry {
    (MetaKey::GainedSlots, (!gained.is_empty()).then(|| codec::encode(gained).into()))
}

#[cfg(test)]
mod tests {
    use starling_core::id::ClusterId;
    use starling_core::ring::replicas::Replicas;
    use starling_core::ring::version::{RingMembers, VersionedRing};

    use super::*;

    #[test]
    fn slots_of_an_earlier_change_are_kept_and_do_not_hold_up_the_next_one() {
        let members = |count: u64| RingMembers::of_ids(1..=count);
        let view = |ring: &VersionedRing| RingView::of_version(ClusterId(1), Replicas::THREE, ring, |_| 0);
        let own = NodeId(4);
        let joint =
            VersionedRing::bootstrapped(members(3)).prepare(members(4)).unwrap().enter_joint().unwrap();
        let mut synchronisation = Synchronisation::default();
        let (first, _) = synchronisation.on_ring_change(own, &view(&joint));
        let stable = joint.finish().unwrap();
        synchronisation.on_ring_change(own, &view(&stable));
        let next = view(&stable.prepare(members(5)).unwrap().enter_joint().unwrap());
        let (slots, _) = synchronisation.on_ring_change(own, &next);
        let (changed, mut left) = (next.changed_slots(), first);
        left.retain(|slot| !changed.contains(slot));
        assert!(!left.is_empty() && left.iter().all(|slot| slots.contains(slot)));
        let (number, _) = synchronisation.finish(&next, &left).unwrap();
        synchronisation.saved(number);
        assert!(synchronisation.is_done(&next, &left));
        assert_eq!(*synchronisation.gained(), left);
    }
}
