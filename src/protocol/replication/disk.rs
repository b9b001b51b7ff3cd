//! Passes disk replies and log syncs to the reads and writes that wait for them.

use starling_core::causality::Applied;
use starling_core::id::{Lsn, RequestId};
use starling_core::wire::changes::HistoryMessage;
use starling_core::wire::peer::PeerMessage;
use starling_storage::op::DiskReply;

use super::coordinator::Coordinator;
use super::env::ReplicationEnv;
use super::operation::Event;
use super::ranges::{insert, key_pages};
use super::reads::direct_read;
use super::replica;
use crate::disk_tracker::{DiskPurpose, PendingReply, ReplicaPurpose, ReplicationWaiter, UnexpectedReply};

/// Replication's receiver of disk replies, for the duration of one input.
pub struct DiskHandler<'a, 'env> {
    pub coordinator: &'a mut Coordinator,
    pub env: &'a mut ReplicationEnv<'env>,
}

impl DiskHandler<'_, '_> {
    /// Handles the disk's reply to a request made for a coordinator, whether this node or another.
    pub fn on_reply(&mut self, purpose: DiskPurpose, reply: DiskReply) -> Result<(), UnexpectedReply> {
        match (purpose, reply) {
            (DiskPurpose::Operation(request), DiskReply::Applied { lsn, applied, .. }) => {
                let is_logged = !matches!(applied, Applied::Refused(_));
                self.notify(request, Event::Applied(applied));
                if is_logged {
                    self.wait(lsn, ReplicationWaiter::OwnWrite(request));
                }
            }
            (DiskPurpose::OwnRead(request, slot), reply) => match replica::result_of_read(reply)? {
                (lsn, Ok(record)) => {
                    let reply = self.env.node.slots.reply(slot, record.clone());
                    match self.env.node.disk.wait(lsn, ReplicationWaiter::OwnRead(request, reply)) {
                        Some(waiter) => self.on_durable(waiter),
                        None => self.notify(request, Event::AwaitsSync(record)),
                    }
                }
                (_, Err(reason)) => self.notify(request, Event::Refused { from: self.env.node.id, reason }),
            },
            (DiskPurpose::Replica(purpose), reply) => self.on_replica(purpose, reply)?,
            _ => return Err(UnexpectedReply),
        }
        Ok(())
    }

    /// Handles the disk's reply for a request that this node serves as a replica.
    fn on_replica(&mut self, purpose: ReplicaPurpose, reply: DiskReply) -> Result<(), UnexpectedReply> {
        let env = &mut *self.env;
        match (purpose, reply) {
            (ReplicaPurpose::Replicate(pending), DiskReply::Applied { lsn, applied, .. }) => {
                replica::on_replicated(pending, lsn, applied, env);
            }
            (ReplicaPurpose::Fetch { from, request, slot }, reply) => {
                replica::on_read(from, request, slot, replica::result_of_read(reply)?, env);
            }
            (ReplicaPurpose::FetchUnlessEqual(from, fetch), DiskReply::Compared { lsn, is_equal, .. }) => {
                replica::on_fetch_compared(from, fetch, is_equal[..] == [true], lsn, env);
            }
            (ReplicaPurpose::DirectRead(pending), DiskReply::ReadHash { lsn, found, .. }) => {
                direct_read::on_read(pending, lsn, found, env);
            }
            (
                ReplicaPurpose::Probe { from, request, is_readable },
                DiskReply::Compared { lsn, is_equal, .. },
            ) => {
                let reply = insert::replica::probed(&is_readable, &is_equal);
                self.wait(lsn, ReplicationWaiter::Reply(from, request, reply));
            }
            (
                ReplicaPurpose::Insert { number, place, sent },
                DiskReply::Applied { slot, lsn, applied, .. },
            ) => {
                let merged = insert::replica::acknowledged(applied, &sent, slot, &env.node);
                if let Some((lsn, waiter)) = env.writes.insert_acks.on_merged(number, place, lsn, merged) {
                    self.wait(lsn, waiter);
                }
            }
            (
                ReplicaPurpose::ListKeys { from, request, digest, gaps },
                DiskReply::KeysListed { lsn, page, .. },
            ) => {
                match key_pages::on_read(digest, gaps, page, env).map(PendingReply::KeyPage) {
                    Ok(reply) => self.wait(lsn, ReplicationWaiter::Reply(from, request, reply)),
                    // A listing that this node coordinates retries by itself.
                    Err(_) if from == env.node.id => {}
                    Err(reason) => env.node.refuse(from, request, reason),
                }
            }
            (ReplicaPurpose::History { from, request }, DiskReply::History { reply, .. }) => {
                let directory = env.directory;
                if from == env.node.id {
                    self.notify(request, Event::History { from, directory, reply });
                } else {
                    let message = HistoryMessage::Reply { request, directory, reply };
                    env.node.send(from, PeerMessage::History(message));
                }
            }
            _ => return Err(UnexpectedReply),
        }
        Ok(())
    }

    /// Resumes a waiter whose log position is now durable.
    pub fn on_durable(&mut self, waiter: ReplicationWaiter) {
        let own = self.env.node.id;
        match waiter {
            ReplicationWaiter::OwnWrite(request) => self.notify(request, Event::Logged),
            ReplicationWaiter::OwnRead(request, reply) => {
                self.notify(request, Event::Fetched { from: own, reply })
            }
            ReplicationWaiter::Reply(to, request, reply) => match reply {
                PendingReply::Insert(reply) if to == own => {
                    self.notify(request, Event::Insert { from: own, reply })
                }
                PendingReply::KeyPage(page) if to == own => {
                    self.notify(request, Event::KeysListed { from: own, page })
                }
                reply => self.env.node.reply(to, request, reply),
            },
            ReplicationWaiter::DirectRead(pending, found) => {
                direct_read::finish_key(pending, Ok(found), self.env)
            }
            ReplicationWaiter::AddHintHolder(slot, holder, request) => {
                self.env.hint_holders.confirm(slot, holder);
                self.notify(request, Event::HintHolderAdded(holder));
            }
        }
    }

    /// Resumes the waiter once the log is synced up to `lsn`, which may be immediately.
    fn wait(&mut self, lsn: Lsn, waiter: ReplicationWaiter) {
        if let Some(waiter) = self.env.node.disk.wait(lsn, waiter) {
            self.on_durable(waiter);
        }
    }

    fn notify(&mut self, request: RequestId, event: Event) {
        self.coordinator.handle(request, event, self.env);
    }
}
