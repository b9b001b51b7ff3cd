//! Quarantines slots that do not match their checksums or contain corrupt records.

use std::collections::BTreeSet;

use starling_core::causality::{Applied, Refusal};
use starling_core::id::Lsn;
use starling_core::ring::slot::Slot;

use super::engine::Engine;
use super::op::{CorruptionKind, DiskReply, DiskRequest, Stored, Ticket};
use super::store::{Store, StoreError};

/// The slots whose contents are not trusted. A slot is *suspect* from the moment corruption is found in it
/// until its corrupt records are dropped.
///
/// No record in such a slot is served or reported *absent*, because a record that has vanished looks just
/// like one that never existed. The whole slot is refused, even though most of its records may be intact.
#[derive(Clone, Debug, Default)]
pub struct SuspectSlots {
    slots: BTreeSet<Slot>,
    /// Slots found since the last [`report_new`](SuspectSlots::report_new).
    unreported: Vec<(Slot, CorruptionKind)>,
    /// The number of corrupt records found since startup.
    corrupt: u64,
}

impl SuspectSlots {
    /// Marks a slot as suspect. Returns whether it was newly marked; a slot is reported only once until it is
    /// cleared.
    pub fn mark(&mut self, slot: Slot, why: CorruptionKind) -> bool {
        let is_new = self.slots.insert(slot);
        if is_new {
            self.unreported.push((slot, why));
        }
        is_new
    }

    /// Verifies the slots that a request touches, unless already verified since startup. Returns how many
    /// became suspect.
    pub fn verify<S: Store>(
        &mut self,
        request: &DiskRequest,
        engine: &mut Engine<S>,
    ) -> Result<usize, StoreError> {
        let mut found = 0;
        for slot in request.slots() {
            found += usize::from(self.verify_slot(slot, engine)?);
        }
        Ok(found)
    }

    /// Verifies every slot not yet verified since startup. A key listing depends on all of them.
    pub fn verify_all<S: Store>(&mut self, engine: &mut Engine<S>) -> Result<(), StoreError> {
        let expected: Vec<Slot> = engine.sums().iter().map(|(slot, _)| slot).collect();
        for slot in expected {
            self.verify_slot(slot, engine)?;
        }
        Ok(())
    }

    /// Verifies a slot, unless already verified since startup. Returns whether it became suspect.
    pub fn verify_slot<S: Store>(&mut self, slot: Slot, engine: &mut Engine<S>) -> Result<bool, StoreError> {
        let corruption = engine.verify(slot)?.filter(|why| self.mark(slot, *why));
        self.corrupt += u64::from(corruption == Some(CorruptionKind::Corrupt));
        Ok(corruption.is_some())
    }

    pub fn count_corrupt(&mut self, records: u64) {
        self.corrupt += records;
    }

    /// The number of corrupt records found since startup.
    #[must_use]
    pub fn corrupt(&self) -> u64 {
        self.corrupt
    }

    /// Clears a slot once its corrupt records have been dropped and its checksum recomputed.
    pub fn corrupt_dropped(&mut self, slot: Slot) {
        self.slots.remove(&slot);
        self.unreported.retain(|(suspect, _)| *suspect != slot);
    }

    #[must_use]
    pub fn slots(&self) -> &BTreeSet<Slot> {
        &self.slots
    }

    /// Returns the refusal for a request that touches a suspect slot, which the engine must then not execute.
    /// Returns `None` for any other request.
    #[must_use]
    pub fn answer(&self, ticket: Ticket, request: &DiskRequest) -> Option<DiskReply> {
        let lsn = Lsn::default();
        match request {
            DiskRequest::Update { slot, .. } if self.slots.contains(slot) => {
                let applied = Applied::Refused(Refusal::Lost);
                Some(DiskReply::Applied { ticket, slot: *slot, lsn, applied })
            }
            DiskRequest::Read { slot, .. } if self.slots.contains(slot) => {
                Some(DiskReply::Read { ticket, lsn, stored: Stored::Lost })
            }
            DiskRequest::ReadHash { slot, .. } if self.slots.contains(slot) => {
                Some(DiskReply::ReadHash { ticket, lsn, found: None })
            }
            DiskRequest::Remove { slot, .. } if self.slots.contains(slot) => {
                Some(DiskReply::Removed { ticket, lsn, is_gone: false })
            }
            // Even an intact record in a suspect slot may be older than one the node has acknowledged.
            DiskRequest::Compare { records, .. }
                if request.slots().any(|slot| self.slots.contains(&slot)) =>
            {
                Some(DiskReply::Compared { ticket, lsn, is_equal: smallvec::smallvec![false; records.len()] })
            }
            DiskRequest::List { slot, .. } if self.slots.contains(slot) => {
                Some(DiskReply::Listed { ticket, page: None })
            }
            DiskRequest::ListDue(query) if self.slots.contains(&query.slot) => {
                Some(DiskReply::DueListed { ticket, page: None })
            }
            DiskRequest::ListKeys { .. } if !self.slots.is_empty() => {
                Some(DiskReply::KeysListed { ticket, lsn, page: None })
            }
            _ => None,
        }
    }

    /// Strips suspect slots' contents from a multi-slot reply, and marks any slot in which the reply shows a
    /// corrupt record. `asked` is the request's slot if it was for a single key.
    pub fn check_reply(&mut self, asked: Option<Slot>, reply: &mut DiskReply) {
        let is_lost = match reply {
            DiskReply::Read { stored, .. } => *stored == Stored::Lost,
            DiskReply::ReadHash { found, .. } => found.is_none(),
            DiskReply::Applied { applied, .. } => *applied == Applied::Refused(Refusal::Lost),
            _ => false,
        };
        if let Some(slot) = asked.filter(|_| is_lost)
            && self.mark(slot, CorruptionKind::Corrupt)
        {
            self.corrupt += 1;
        }
        match reply {
            DiskReply::Sums { first, last, sums, .. } => {
                for slot in self.slots.range(*first..=*last) {
                    match sums.binary_search_by_key(slot, |(held, _)| *held) {
                        Ok(at) => sums[at].1 = None,
                        Err(at) => sums.insert(at, (*slot, None)),
                    }
                }
            }
            DiskReply::ReadMany { found, .. } => {
                for (key, stored) in found {
                    let slot = Slot::of_key(key);
                    if self.slots.contains(&slot) {
                        *stored = Stored::Lost;
                    } else if *stored == Stored::Lost {
                        self.mark(slot, CorruptionKind::Corrupt);
                        self.corrupt += 1;
                    }
                }
            }
            _ => {}
        }
    }

    /// Appends replies that report the slots found suspect since the last call.
    pub fn report_new(&mut self, replies: &mut Vec<DiskReply>) {
        if self.unreported.is_empty() {
            return;
        }
        for why in [CorruptionKind::Corrupt, CorruptionKind::Mismatch] {
            let slots: Vec<Slot> =
                self.unreported.iter().filter(|(_, reason)| *reason == why).map(|(slot, _)| *slot).collect();
            if !slots.is_empty() {
                replies.push(DiskReply::CorruptionFound { slots, why });
            }
        }
        self.unreported.clear();
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::store::contract::{record, slot};
    use crate::sums::SlotSum;

    const TICKET: Ticket = Ticket(3);

    #[test]
    fn suspect_slot_is_reported_once_until_it_is_repaired() {
        let mut suspects = SuspectSlots::default();
        let mut replies = Vec::new();
        for _ in 0..2 {
            assert!(suspects.mark(slot(5), CorruptionKind::Mismatch));
            assert!(!suspects.mark(slot(5), CorruptionKind::Corrupt));
            suspects.report_new(&mut replies);
            suspects.report_new(&mut replies);
            let expected = DiskReply::CorruptionFound { slots: vec![slot(5)], why: CorruptionKind::Mismatch };
            assert_eq!(std::mem::take(&mut replies), [expected]);
            suspects.corrupt_dropped(slot(5));
            assert!(suspects.slots().is_empty());
        }
    }

    #[test]
    fn only_suspect_slots_are_refused() {
        let key = Bytes::from_static(b"k");
        let of_key = Slot::of_key(&key);
        let mut suspects = SuspectSlots::default();
        let read = DiskRequest::Read { slot: of_key, key: key.clone() };
        assert_eq!(suspects.answer(TICKET, &read), None);
        let compare = DiskRequest::Compare {
            records: [(key.clone(), Default::default())].into(),
            verifies_values: false,
        };
        assert_eq!(suspects.answer(TICKET, &compare), None);
        // A read that finds a corrupt record marks its slot as suspect.
        let mut reply = DiskReply::Read { ticket: TICKET, lsn: Lsn(1), stored: Stored::Lost };
        suspects.check_reply(Some(of_key), &mut reply);
        assert_eq!(suspects.corrupt(), 1);
        let lost = DiskReply::Read { ticket: TICKET, lsn: Lsn(0), stored: Stored::Lost };
        assert_eq!(suspects.answer(TICKET, &read), Some(lost));
        let unequal =
            DiskReply::Compared { ticket: TICKET, lsn: Lsn(0), is_equal: smallvec::smallvec![false] };
        assert_eq!(suspects.answer(TICKET, &compare), Some(unequal));
        let list = DiskRequest::List { slot: of_key, after: None, keys_max: 9 };
        assert_eq!(suspects.answer(TICKET, &list), Some(DiskReply::Listed { ticket: TICKET, page: None }));
        assert_eq!(suspects.answer(TICKET, &DiskRequest::DropCorrupt { slot: of_key }), None);

        let (before, after) = (slot(of_key.get() - 1), slot(of_key.get() + 1));
        let whole = Some(SlotSum { count: 1, sum: 7 });
        let reply =
            |first, last, sums: &[_]| DiskReply::Sums { ticket: TICKET, first, last, sums: sums.to_vec() };
        for held in
            [vec![(before, whole), (of_key, whole), (after, whole)], vec![(before, whole), (after, whole)]]
        {
            let mut sums = reply(before, after, &held);
            suspects.check_reply(None, &mut sums);
            let expected = [(before, whole), (of_key, None), (after, whole)];
            assert_eq!(
                sums,
                reply(before, after, &expected),
                "a suspect slot is reported without a sum, also an empty one"
            );
        }
        let mut sums = reply(after, after, &[(after, whole)]);
        suspects.check_reply(None, &mut sums);
        assert_eq!(sums, reply(after, after, &[(after, whole)]), "only requested slots are in the reply");

        let other = (0..).map(|n: u32| Bytes::from(n.to_string())).find(|key| Slot::of_key(key) != of_key);
        let other = other.unwrap();
        let present = Stored::Present(record(1, b"v"));
        let found = vec![(key.clone(), present.clone()), (other.clone(), present.clone())];
        let mut many = DiskReply::ReadMany { ticket: TICKET, lsn: Lsn(0), found };
        suspects.check_reply(None, &mut many);
        let found = vec![(key, Stored::Lost), (other.clone(), present)];
        assert_eq!(many, DiskReply::ReadMany { ticket: TICKET, lsn: Lsn(0), found });

        let mut many =
            DiskReply::ReadMany { ticket: TICKET, lsn: Lsn(0), found: vec![(other.clone(), Stored::Lost)] };
        suspects.check_reply(None, &mut many);
        assert!(suspects.slots().contains(&Slot::of_key(&other)));
        assert_eq!(suspects.corrupt(), 2);
        assert_ne!(after, before);
    }
}
