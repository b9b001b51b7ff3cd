//! The harness's disk. It executes requests when the test tells it to, and routes replies as a node would.

use bytes::Bytes;
use starling_core::causality::{Applied, Record, RecordHash, Refusal};
use starling_core::id::Lsn;
use starling_core::ring::slot::Slot;
use starling_core::wire::keys::KeyPage;
use starling_core::wire::peer::PeerRefusal;

use super::{Harness, OWN};
use crate::disk_tracker::{DiskPurpose, PendingReply, SyncWaiter};
use crate::output::Output;
use crate::repair::handover::offers;
use crate::repair::hints::{accept, replay};
use crate::replication::operation::Event;
use crate::replication::ranges::{insert, key_pages};
use crate::replication::reads::direct_read;
use crate::replication::replica::{self, ReadResult};
use starling_storage::op::{DiskReply, DiskRequest, HashedRecord, Page, Stored, Ticket};
use starling_storage::sums::SlotSum;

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
        self.on_disk_reply(DiskReply::Durable { through })
    }

    fn take_purpose(&mut self, ticket: Ticket) -> DiskPurpose {
        self.disk_tracker.take_purpose(ticket).expect("the disk replies once to each request")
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
                let found = HashedRecord { hash, record: record.filter(|_| with_record).cloned() };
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
                DiskReply::ReadMany { ticket, found: found.collect() }
            }
        }
    }

    fn position(&self, key: &Bytes) -> Lsn {
        self.positions.get(key).copied().unwrap_or_default()
    }

    /// Routes the result of a read. Adds its reply to `ready` if the record is durable.
    fn on_read(
        &mut self,
        purpose: DiskPurpose,
        lsn: Lsn,
        read: ReadResult,
        ready: &mut Vec<SyncWaiter>,
    ) -> Vec<Output> {
        let (request, event) = match (purpose, read) {
            (DiskPurpose::Fetch { from, request, slot }, read) => {
                return self.with_env(|_, env| replica::on_read(from, request, slot, lsn, read, env));
            }
            (DiskPurpose::OwnRead(request, _), Err(reason)) => {
                (request, Event::Refused { from: OWN, reason })
            }
            (DiskPurpose::OwnRead(request, slot), Ok(record)) => {
                let reply = self.slots().reply(slot, record.clone());
                ready.extend(self.disk_tracker.wait(lsn, SyncWaiter::OwnRead(request, reply)));
                if !ready.is_empty() {
                    return Vec::new();
                }
                (request, Event::AwaitsSync(record))
            }
            _ => return Vec::new(),
        };
        self.with_env(|coordinator, env| coordinator.handle(request, event, env))
    }

    /// Routes a disk reply.
    fn on_disk_reply(&mut self, reply: DiskReply) -> Vec<Output> {
        let mut ready = Vec::new();
        let mut out = match reply {
            DiskReply::Applied { ticket, slot, lsn, applied } => match self.take_purpose(ticket) {
                DiskPurpose::Operation(request) => {
                    let is_logged = !matches!(applied, Applied::Refused(_));
                    if is_logged {
                        ready.extend(self.disk_tracker.wait(lsn, SyncWaiter::OwnWrite(request)));
                    }
                    self.with_env(|coordinator, env| {
                        coordinator.handle(request, Event::Applied(applied), env)
                    })
                }
                DiskPurpose::Replicate(pending) => {
                    self.with_env(|_, env| replica::on_replicated(pending, lsn, applied, env))
                }
                purpose @ (DiskPurpose::OwnRead(..) | DiskPurpose::Fetch { .. }) => {
                    self.on_read(purpose, lsn, replica::result_of_announcement(applied), &mut ready)
                }
                DiskPurpose::Insert { number, place, sent } => {
                    let mut merged = None;
                    self.with_env(|_, env| {
                        merged = crate::replication::ranges::insert::replica::acknowledged(
                            applied, &sent, slot, &env.node,
                        )
                    });
                    let ack = self.writes.insert_acks.on_merged(number, place, lsn, merged);
                    ready.extend(ack.and_then(|(lsn, waiter)| self.disk_tracker.wait(lsn, waiter)));
                    Vec::new()
                }
                purpose @ DiskPurpose::Hint { .. } => {
                    self.with_hints_env(|_, env| accept::on_stored(purpose, lsn, applied, env))
                }
                _ => Vec::new(),
            },
            DiskReply::Read { ticket, lsn, stored } => {
                let purpose = self.take_purpose(ticket);
                self.on_read(purpose, lsn, replica::result_of_read(stored), &mut ready)
            }
            DiskReply::ReadHash { ticket, lsn, found } => match self.take_purpose(ticket) {
                DiskPurpose::DirectRead(pending) => {
                    self.with_env(|_, env| direct_read::on_read(pending, lsn, found, env))
                }
                _ => Vec::new(),
            },
            DiskReply::Durable { through } => {
                ready = self.disk_tracker.synced(through);
                Vec::new()
            }
            DiskReply::Removed { ticket, lsn, is_gone } => match self.take_purpose(ticket) {
                DiskPurpose::RemoveHint(key) => {
                    self.with_hints_env(|_, env| replay::on_removed(key, lsn, is_gone, env))
                }
                _ => Vec::new(),
            },
            DiskReply::MetaApplied { ticket, lsn } => {
                if let DiskPurpose::AddHintHolder(slot, holder, request) = self.take_purpose(ticket) {
                    ready.extend(
                        self.disk_tracker.wait(lsn, SyncWaiter::AddHintHolder(slot, holder, request)),
                    );
                }
                Vec::new()
            }
            DiskReply::Compared { ticket, lsn, is_equal } => match self.take_purpose(ticket) {
                DiskPurpose::Offer { from, request, is_authoritative } => self.with_env(|_, env| {
                    offers::on_compared((from, request), &is_authoritative, &is_equal, lsn, &mut env.node);
                }),
                DiskPurpose::Probe { from, request, is_readable } => {
                    ready.extend(
                        self.disk_tracker
                            .wait(lsn, insert::replica::probed(from, request, &is_readable, &is_equal)),
                    );
                    Vec::new()
                }
                DiskPurpose::FetchUnlessEqual(from, fetch) => self.with_env(|_, env| {
                    replica::on_fetch_compared(from, fetch, is_equal[..] == [true], lsn, env);
                }),
                _ => Vec::new(),
            },
            DiskReply::KeysListed { ticket, lsn, page } => {
                let DiskPurpose::ListKeys { from, request, digest, gaps } = self.take_purpose(ticket) else {
                    return Vec::new();
                };
                let mut waiter = Err(PeerRefusal::NotReady);
                self.with_env(|_, env| waiter = key_pages::on_read(from, request, digest, gaps, page, env));
                ready.extend(waiter.ok().and_then(|waiter| self.disk_tracker.wait(lsn, waiter)));
                Vec::new()
            }
            DiskReply::CorruptDropped { .. }
            | DiskReply::History { .. }
            | DiskReply::CorruptionFound { .. } => Vec::new(),
            DiskReply::Sums { ticket, .. }
            | DiskReply::Listed { ticket, .. }
            | DiskReply::DueListed { ticket, .. }
            | DiskReply::ReadMany { ticket, .. } => match self.take_purpose(ticket) {
                DiskPurpose::HintScan(number) => {
                    self.with_hints_env(|handover, env| handover.on_scanned(number, reply, env))
                }
                _ => self.with_hints_env(|_, env| replay::on_read(reply, env)),
            },
        };
        for waiter in ready {
            out.extend(match waiter {
                SyncWaiter::AddHintHolder(slot, holder, request) => {
                    self.hint_holders.confirm(slot, holder);
                    self.with_env(|coordinator, env| {
                        coordinator.handle(request, Event::HintHolderAdded(holder), env);
                    })
                }
                SyncWaiter::RemoveHint(key, lsn) => {
                    self.with_hints_env(|_, env| env.store.on_removal_durable(key, lsn))
                }
                SyncWaiter::OwnWrite(request) => {
                    self.with_env(|coordinator, env| coordinator.handle(request, Event::Logged, env))
                }
                SyncWaiter::OwnRead(request, reply) => self.with_env(|coordinator, env| {
                    coordinator.handle(request, Event::Fetched { from: OWN, reply }, env);
                }),
                SyncWaiter::Reply(OWN, request, PendingReply::Insert(reply)) => {
                    self.with_env(|coordinator, env| {
                        coordinator.handle(request, Event::Insert { from: OWN, reply }, env);
                    })
                }
                SyncWaiter::Reply(OWN, request, PendingReply::KeyPage(page)) => {
                    self.with_env(|coordinator, env| {
                        coordinator.handle(request, Event::KeysListed { from: OWN, page }, env);
                    })
                }
                SyncWaiter::DirectRead(pending, found) => {
                    self.with_env(|_, env| direct_read::on_durable(pending, found, env))
                }
                SyncWaiter::Reply(to, request, reply) => {
                    self.with_env(|_, env| env.node.reply(to, request, reply))
                }
                other => panic!("the harness does not handle {other:?}"),
            });
        }
        out
    }
}
