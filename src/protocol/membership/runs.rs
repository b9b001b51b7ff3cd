//! Boot records, which let members detect a node that restarts from a stale copy of its data directory.
//!
//! Each node remembers the latest *run* (one start of the process) of every other member, and how far that
//! run's log had advanced. At startup a node sends a *boot claim* that describes its own log. If the claim is
//! older than the boot record that a member remembers, the node is running from a stale copy.
//!
//! A run is *confirmed* once enough members have accepted its claim.
//! Only confirmed runs may acknowledge requests, so members remember only confirmed runs.

mod own_record;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use starling_core::id::{Incarnation, Lsn, NodeId};
use starling_core::ring::entry::Entry;
use starling_core::wire::boot::{BootClaim, BootRecord, LogProgress};
use starling_core::wire::gossip::Body;
use starling_core::wire::run_history::RunHistory;
use starling_storage::op::{MetaEntry, MetaKey};

pub use self::own_record::OwnBootRecord;
use super::effect::Effect;
use super::env::Env;
use super::format::write;
use super::table::MemberTable;

/// How many members are sent a boot claim at a time. Each claim may need a TLS handshake.
pub(crate) const CLAIMS_PER_BATCH: usize = 64;

/// The other members, in the order in which to send them boot claims. If they do not fit in one batch, the
/// order starts after `last`, so that nodes that restart together contact different members first.
pub(crate) fn claim_order(table: &MemberTable, last: NodeId) -> impl Iterator<Item = NodeId> {
    let mut others = [table.index().live(), table.index().gone()].concat();
    others.sort();
    if others.len() > CLAIMS_PER_BATCH {
        let first = others.partition_point(|id| *id <= last);
        others.rotate_left(first);
    }
    others.into_iter()
}

/// The latest boot record of every member, and this node's own claim. Log positions arrive with every
/// heartbeat and acknowledgement but are saved in the background, so a crash loses the positions received in
/// the last few seconds.
#[derive(Debug)]
pub struct Runs {
    own: OwnBootRecord,
    /// The position of the last local log entry, durable or not. Entries that only record facts about other
    /// members are ignored.
    last_own_write: Lsn,
    others: BTreeMap<NodeId, BootRecord>,
    unsaved: BTreeSet<NodeId>,
    /// For each member, the nonce of the run whose claim was last requested, so that a burst of
    /// acknowledgements triggers only one request.
    claims_requested: BTreeMap<NodeId, u64>,
    /// Members whose last claim was rejected, because their current process runs from a stale copy. If a member
    /// has two processes, this refers to the process that last contacted this node.
    rejected: BTreeSet<NodeId>,
    /// The incarnation in which each member recovered from data loss, according to gossip. The gossip arrives
    /// before the member's boot claim does.
    announced_recoveries: BTreeMap<NodeId, Incarnation>,
    /// The members that have not been sent this run's confirmed boot claim yet.
    unannounced: Vec<NodeId>,
}

impl Runs {
    pub(super) fn new(own: OwnBootRecord, others: BTreeMap<NodeId, BootRecord>) -> Runs {
        Runs {
            last_own_write: own.0.began,
            own,
            others,
            unsaved: BTreeSet::new(),
            claims_requested: BTreeMap::new(),
            rejected: BTreeSet::new(),
            announced_recoveries: BTreeMap::new(),
            unannounced: Vec::new(),
        }
    }

    /// This run's boot claim: its own boot record and that of the last confirmed run.
    #[must_use]
    pub fn claim(&self) -> &BootClaim {
        &self.own.0
    }

    /// This run's durable log position. It is attached to every acknowledgement that other nodes rely on.
    #[must_use]
    pub fn progress(&self) -> LogProgress {
        self.claim().now.progress()
    }

    /// The incarnation in which this node's data directory was created.
    #[must_use]
    pub fn directory(&self) -> Incarnation {
        self.claim().now.directory
    }

    /// Sends this node's boot claim to `members`. Each replies with whether it remembers a later record.
    pub(super) fn send_claim(
        &self,
        members: impl IntoIterator<Item = NodeId>,
        env: &Env,
        out: &mut Vec<Effect>,
    ) {
        for id in members {
            env.send(id, Body::BootClaim(self.claim().clone()), out);
        }
    }

    /// Handles a boot claim, a reply to this node's claim, or a request for it.
    pub(super) fn receive(&mut self, from: NodeId, body: Body, env: &Env, out: &mut Vec<Effect>) {
        let own_nonce = self.claim().now.nonce;
        match body {
            // A boot record cannot be stored without the sender's entry. The sender will retry.
            Body::BootClaim(claim) if env.table.get(from).is_some() => {
                let boot_record = self.on_claim(from, &claim);
                env.send(from, Body::Known { nonce: claim.now.nonce, boot_record }, out);
            }
            Body::Known { nonce, boot_record } if nonce == own_nonce => match boot_record {
                Some(remembers)
                    if !self.claim().comes_after(&remembers)
                        || self.history(from).includes(&remembers) == Some(false) =>
                {
                    out.push(Effect::Denied { by: from, remembers });
                }
                // Ignore a confirmation from a member that is itself running from a stale copy, since it may have
                // forgotten this node's boot record. The claim is repeated until that member's original process
                // replies.
                _ if self.rejected.contains(&from) => {}
                _ => out.push(Effect::ClaimConfirmed(from)),
            },
            Body::Unknown { nonce } if nonce == own_nonce => self.send_claim([from], env, out),
            _ => {}
        }
    }

    /// The metadata entry that marks this run as confirmed.
    pub(super) fn confirmed_entry(&self) -> MetaEntry {
        OwnBootRecord(BootClaim { is_confirmed: true, ..self.own.0.clone() }, self.own.1.clone()).entry()
    }

    /// The history that this node sends to a member when they connect.
    #[must_use]
    pub fn history(&self, peer: NodeId) -> RunHistory {
        RunHistory {
            earlier: self.own.1.clone(),
            now: self.own.0.now,
            remembers: self.record_of(peer).copied(),
        }
    }

    /// Marks this run as confirmed. Call it once the entry from `confirmed_entry` is durable.
    pub(super) fn confirm(&mut self, members_to_tell: Vec<NodeId>) {
        self.own.0.is_confirmed = true;
        self.unannounced = members_to_tell;
    }

    /// Sends this run's confirmed boot claim to the next batch of members. A member that hears from this node
    /// before its turn asks for the claim.
    pub(super) fn announce(&mut self, env: &Env, out: &mut Vec<Effect>) {
        let batch: Vec<NodeId> =
            self.unannounced.drain(..self.unannounced.len().min(CLAIMS_PER_BATCH)).collect();
        self.send_claim(batch, env, out);
    }

    /// Reports the position of a new log entry. Do not call this for entries that only record facts about
    /// other members, because those must not advance this node's [`LogProgress`].
    pub fn on_own_write(&mut self, position: Lsn) {
        self.last_own_write = self.last_own_write.max(position);
    }

    /// Advances this node's durable position, ignoring entries that only concern other members. If those
    /// entries counted, two idle nodes would keep logging each other's positions for ever.
    pub fn on_log_durable(&mut self, through: Lsn) {
        let position = &mut self.own.0.now.position;
        *position = (*position).max(through.min(self.last_own_write));
    }

    /// Checks a member's boot claim. If the claim is stale, returns the remembered record that proves it.
    ///
    /// A claim is remembered only once its run is confirmed. Until then, another member may still find that
    /// the process runs from a copy of the data directory. If this node had remembered the copy's claim, the
    /// original process, which is still running, would look stale.
    fn on_claim(&mut self, from: NodeId, claim: &BootClaim) -> Option<BootRecord> {
        self.rejected.remove(&from);
        match self.others.get(&from) {
            Some(known) if !claim.comes_after(known) => {
                self.rejected.insert(from);
                Some(*known)
            }
            _ if !claim.is_confirmed => None,
            known => {
                let before = known.filter(|known| known.nonce == claim.now.nonce);
                let position = claim.now.position.max(before.map_or(Lsn::default(), |known| known.position));
                self.insert(from, BootRecord { position, ..claim.now });
                None
            }
        }
    }

    /// Records a member's log position. Returns false if this node has not seen the claim for that run yet.
    pub(super) fn on_progress(&mut self, from: NodeId, progress: LogProgress) -> bool {
        let LogProgress { nonce, position } = progress;
        match self.others.get(&from) {
            Some(known) if known.nonce == nonce => {
                let record = BootRecord { position: known.position.max(position), ..*known };
                self.insert(from, record);
                self.rejected.remove(&from);
                true
            }
            _ => false,
        }
    }

    /// Notes whether the `gossiped` entry of a member shows that it has restarted with data loss.
    pub(super) fn on_gossip(&mut self, gossiped: &Entry, table: &MemberTable) {
        let Entry { id, incarnation, amnesia, .. } = *gossiped;
        if table.entry(id).is_some_and(|known| incarnation > known.incarnation && amnesia > known.amnesia) {
            self.announced_recoveries.insert(id, incarnation);
        }
    }

    /// The latest incarnation in which a member started without its previous data, according to its boot
    /// record or to gossip.
    pub(super) fn last_recovery(&self, member: NodeId) -> Option<Incarnation> {
        let directory = self.others.get(&member).map(|record| record.directory);
        directory.max(self.announced_recoveries.get(&member).copied())
    }

    /// Whether to ask a member for its boot claim now, because it reported a log position for a run that this
    /// node has no record of. If the request is lost, the next heartbeat triggers another.
    pub(super) fn should_request_claim(&mut self, from: NodeId, nonce: u64) -> bool {
        self.claims_requested.insert(from, nonce) != Some(nonce)
    }

    /// The latest boot record that this node remembers of a member.
    #[must_use]
    pub fn record_of(&self, member: NodeId) -> Option<&BootRecord> {
        self.others.get(&member)
    }

    fn insert(&mut self, member: NodeId, record: BootRecord) {
        if self.others.insert(member, record) != Some(record) {
            self.unsaved.insert(member);
        }
    }

    /// Removes a member that was evicted from the member table; returns the write that deletes its record.
    pub(super) fn remove(&mut self, member: NodeId) -> Option<MetaEntry> {
        self.unsaved.remove(&member);
        self.claims_requested.remove(&member);
        self.rejected.remove(&member);
        self.announced_recoveries.remove(&member);
        self.others.remove(&member).map(|_| (MetaKey::BootRecord(member), None))
    }

    pub(super) fn has_unsaved(&self) -> bool {
        !self.unsaved.is_empty()
    }

    /// Takes up to `count_max` unsaved records.
    pub(super) fn take_unsaved(&mut self, count_max: usize) -> Vec<MetaEntry> {
        let members = std::iter::from_fn(|| self.unsaved.pop_first()).take(count_max);
        members.map(|member| (MetaKey::BootRecord(member), self.others.get(&member).map(write))).collect()
    }
}
