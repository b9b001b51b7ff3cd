//! The harness's disk. It executes requests when the test tells it to, and routes replies as a node would.

use bytes::Bytes;
use starling_core::causality::{Applied, Record, RecordHash, Refusal};
use starling_core::id::Lsn;
use starling_core::ring::slot::Slot;
use starling_core::wire::keys::KeyPage;
use starling_storage::op::{DiskReply, DiskRequest, HashedRecord, Page, Stored, Ticket};
use starling_storage::sums::SlotSum;

use super::Harness;
use crate::disk_tracker::{DiskPurpose, SyncWaiter};
use crate::output::Output;
use crate::repair::handover::offers;
use crate::repair::hints;
use crate::replication::disk::DiskHandler;

impl Harness {
    /// Executes all queued disk requests without syncing the log.
    pub(crate) fn run_disk(&mut self) -> Vec<Output> {
        let mut out = Vec::new();
        while let Some((ticket, request)) = self.disk_requests.pop_front() {
            let reply = self.execute(ticket, request);
            out.extend(self.on_disk_reply(reply));
        }
        out
    }

    /// Syncs the log.
    pub(crate) fn sync_disk(&mut self) -> Vec<Output> {
        self.sync_disk_through(self.log_end)
    }

    pub(crate) fn sync_disk_through(&mut self, through: Lsn) -> Vec<Output> {
        self.disk_tracker.synced(through).into_iter().flat_map(|waiter| self.on_synced(waiter)).collect()
    }

    fn list_slot(&self, slot: Slot) -> impl Iterator<Item = (Bytes, RecordHash)> + '_ {
        let keys = self.records.iter().filter(move |(key, _)| Slot::of_key(key) == slot);
        keys.map(|(key, record)| (key.clone(), record.hash(key)))
    }

    fn execute(&mut self, ticket: Ticket, request: DiskRequest) -> DiskReply {
        match request {
            DiskRequest::Update { slot, key, change } => {
                let mut applied = if self.corrupt_keys.contains(&key) {
                    Applied::Refused(Refusal::Lost)
                } else {
                    Record::apply(&change, self.records.get(&key))
                };
                if let (Applied::Changed { .. }, Some(refusal)) = (&applied, self.disk_refusal) {
                    applied = Applied::Refused(refusal);
                }
                if let Applied::Changed { record, .. } | Applied::Adopted { record, changed: true, .. } =
                    &applied
                {
                    self.records.insert(key.clone(), record.clone());
                    self.log_end.0 += 1;
                    self.positions.insert(key.clone(), self.log_end);
                }
                DiskReply::Applied { ticket, slot, lsn: self.position(&key), applied }
            }
            DiskRequest::Read { key, .. } => {
                let stored = match self.records.get(&key) {
                    _ if self.corrupt_keys.contains(&key) => Stored::Lost,
                    Some(record) => Stored::Present(record.clone()),
                    None => Stored::Absent,
                };
                DiskReply::Read { ticket, lsn: self.position(&key), stored }
            }
            DiskRequest::ReadHash { key, with_record, .. } => {
                let record = self.records.get(&key);
                let hash = record.map_or(RecordHash::ABSENT, |record| record.hash(&key));
                let record = record.filter(|_| with_record).cloned();
                let found = HashedRecord { hash, changed_by: self.position(&key), record };
                let found = (!self.corrupt_keys.contains(&key)).then_some(found);
                DiskReply::ReadHash { ticket, lsn: self.position(&key), found }
            }
            DiskRequest::Remove { key, certified, .. } => {
                let is_certified = self.records.get(&key).is_none_or(|record| record.hash(&key) == certified);
                if is_certified && self.records.remove(&key).is_some() {
                    self.log_end.0 += 1;
                    self.positions.insert(key.clone(), self.log_end);
                }
                DiskReply::Removed { ticket, lsn: self.position(&key), is_gone: is_certified }
            }
            DiskRequest::DropCorrupt { .. } => panic!("the harness does not handle {request:?}"),
            DiskRequest::Meta { entries } => {
                self.log_end.0 += 1;
                self.meta.extend(entries);
                DiskReply::MetaApplied { ticket, lsn: self.log_end }
            }
            DiskRequest::Sums { first, last } => {
                let sum =
                    |slot| self.list_slot(slot).fold(SlotSum::default(), |sum, (_, hash)| sum.with(hash));
                let slots = Slot::all().filter(|slot| (first..=last).contains(slot));
                let held = slots.map(|slot| (slot, sum(slot))).filter(|(_, sum)| sum.count > 0);
                let sums = held.map(|(slot, sum)| (slot, Some(sum))).collect();
                DiskReply::Sums { ticket, first, last, sums }
            }
            DiskRequest::List { slot, .. } => {
                let page = Page { entries: self.list_slot(slot).collect(), next: None };
                DiskReply::Listed { ticket, page: self.can_list_slots.then_some(page) }
            }
            DiskRequest::ListKeys { range, keys_max, now } => {
                let mut held = range.walk(self.records.range::<[u8], _>(range.bounds()));
                let keys: Vec<_> =
                    held.by_ref().take(keys_max).map(|(k, r)| (k.clone(), r.index_state().at(now))).collect();
                let through = held.next().and(keys.last()).map(|(key, _)| key.clone());
                let page = self.can_list_slots.then_some(KeyPage { keys, through, ..KeyPage::default() });
                DiskReply::KeysListed { ticket, lsn: self.log_end, page }
            }
            DiskRequest::ListDue(_) => panic!("this harness does not run GC"),
            DiskRequest::History(_) => panic!("this disk has no history"),
            DiskRequest::Compare { records, .. } => {
                let is_equal = |(key, hash): &(Bytes, RecordHash)| {
                    self.records.get(key).map_or(RecordHash::ABSENT, |record| record.hash(key)) == *hash
                };
                let is_equal = records.iter().map(is_equal).collect();
                DiskReply::Compared { ticket, lsn: self.log_end, is_equal }
            }
            DiskRequest::ReadMany { keys, .. } => {
                // Return one record per request, as if the byte limit had been reached.
                let found = keys.into_iter().take(1).map(|key| match self.records.get(&key) {
                    _ if self.corrupt_keys.contains(&key) => (key, Stored::Lost),
                    Some(record) => (key.clone(), Stored::Present(record.clone())),
                    None => (key, Stored::Absent),
                });
                DiskReply::ReadMany { ticket, lsn: Lsn(0), found: found.collect() }
            }
        }
    }

    fn position(&self, key: &Bytes) -> Lsn {
        self.positions.get(key).copied().unwrap_or_default()
    }

    fn on_disk_reply(&mut self, reply: DiskReply) -> Vec<Output> {
        match self.disk_tracker.take_purpose_of(&reply).expect("the disk replies once to each request") {
            DiskPurpose::Hints(purpose) => {
                self.with_hints_env(|_, env| hints::on_disk(purpose, reply, env).unwrap())
            }
            DiskPurpose::Scan(number) => {
                self.with_hints_env(|handover, env| handover.on_scanned(number, reply, env).unwrap())
            }
            DiskPurpose::Offer { from, request, is_authoritative } => self.with_env(|_, env| {
                offers::on_compared((from, request), &is_authoritative, reply, &mut env.node).unwrap();
            }),
            DiskPurpose::Persist(waiter) => {
                let ready = self.disk_tracker.wait(self.log_end, *waiter);
                ready.map_or_else(Vec::new, |waiter| self.on_synced(waiter))
            }
            DiskPurpose::Unawaited => Vec::new(),
            purpose => self.with_env(|coordinator, env| {
                DiskHandler { coordinator, env }.on_reply(purpose, reply).unwrap()
            }),
        }
    }

    fn on_synced(&mut self, waiter: SyncWaiter) -> Vec<Output> {
        match waiter {
            SyncWaiter::Replication(waiter) => {
                self.with_env(|coordinator, env| DiskHandler { coordinator, env }.on_durable(waiter))
            }
            SyncWaiter::RemoveHint(key, lsn) => {
                self.with_hints_env(|_, env| env.store.on_removal_durable(key, lsn))
            }
            other => panic!("the harness does not handle {other:?}"),
        }
    }
}
