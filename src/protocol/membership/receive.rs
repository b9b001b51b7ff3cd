//! Handles incoming gossip: pings, member updates, boot claims and bootstrap messages.

use std::time::Duration;

use starling_core::id::{Incarnation, NodeId};
use starling_core::ring::entry::{Entry, Phase};
use starling_core::time::Moment;
use starling_core::wire::boot::BootRecord;
use starling_core::wire::client::Health;
use starling_core::wire::gossip::{Body, Cluster, Gossip, MemberUpdate};

use super::founding::FoundingPromise;
use super::name_check::{NameCheck, NameStatus};
use super::{Effect, Membership, dissemination, founding_messages as messages};
use crate::output::{Destination, Notice};

/// The maximum number of outstanding pings sent on behalf of other members.
const INDIRECT_PINGS_MAX: usize = 256;

/// If this many entries for this node's id arrive from elsewhere within [`IDENTITY_CONFLICT_WINDOW`], they
/// are not leftovers from an earlier run: another process is running.
const IDENTITY_CONFLICTS_MAX: usize = 3;
const IDENTITY_CONFLICT_WINDOW: Duration = Duration::from_secs(60);

impl Membership {
    pub(super) fn receive(&mut self, from: NodeId, message: Gossip, out: &mut Vec<Effect>) {
        match (&self.cluster, message.cluster) {
            (Some(mine), Some(theirs)) if mine.id != theirs => self.warn_of_other_cluster(from, theirs, out),
            (Some(_), Some(_)) => self.receive_from_member(from, message.body, out),
            // The sender has no cluster, so tell it about this one. If it meant to bootstrap another, it
            // warns its operator.
            (Some(cluster), None) => self.send(from, Body::Founded(cluster.clone()), out),
            (None, _) => self.receive_as_candidate(from, message, out),
        }
    }

    fn receive_as_candidate(&mut self, from: NodeId, message: Gossip, out: &mut Vec<Effect>) {
        let now = self.now.monotonic;
        let Some(founding) = &mut self.founding else { return };
        let (rng, mut actions) = (&mut self.rng, Vec::new());
        match message.body {
            Body::Founded(cluster) if cluster.founders.contains(self.id) => {
                return self.join_founded_cluster(from, cluster, out);
            }
            Body::Founded(cluster) => {
                if self.name_check.as_ref().is_none_or(|check| check.cluster().id != cluster.id) {
                    self.name_check = Some(NameCheck::new(cluster));
                }
                return self.check_name(from, out);
            }
            Body::Items { updates } if self.name_check.is_some() => {
                if let Some(check) = &mut self.name_check {
                    check.on_items(message.cluster, updates);
                }
                return self.check_name(from, out);
            }
            // The sender is a member and mistakes this node for one, so correct it.
            _ if message.cluster.is_some() => actions.push(founding.introduction(from, now, rng)),
            Body::Candidate { found, replicas, entries } => {
                founding.on_candidate(now, from, (found, replicas), entries, rng, &mut actions);
            }
            Body::Propose { ballot, replicas, founders } => {
                let bond = FoundingPromise { proposer: from, ballot, replicas, founders };
                founding.on_propose(now, from, bond, &mut actions);
            }
            Body::Confirm { ballot, rival } => {
                founding.on_confirm(now, from, ballot, rival, rng, &mut actions);
            }
            Body::Bound { ballot, proposer } => founding.on_bound(now, ballot, proposer, &mut actions),
            Body::Released { ballot } => founding.on_released(from, ballot, &mut actions),
            _ => {}
        }
        self.run_founding_actions(actions, out);
    }

    /// Handles a member's announcement of its cluster.
    fn join_founded_cluster(&mut self, from: NodeId, cluster: Cluster, out: &mut Vec<Effect>) {
        let Some(founding) = &mut self.founding else { return };
        let mut actions = Vec::new();
        let is_for_me = founding.on_founded(from, &cluster, &mut actions);
        self.run_founding_actions(actions, out);
        if is_for_me {
            self.save_cluster(cluster, out);
        }
    }

    /// Advances the name check, and joins the cluster once the name is known to be free.
    fn check_name(&mut self, from: NodeId, out: &mut Vec<Effect>) {
        let Some(check) = &mut self.name_check else { return };
        let (id, cluster) = (check.cluster().id, check.cluster().clone());
        match check.status(self.table.own(), self.now.monotonic, self.config.period) {
            // Address the message to their cluster but send no entry, so that the members do not learn of
            // this node.
            NameStatus::Ask(bodies) => out.extend(bodies.map(|body| Effect::Send {
                to: Destination::Node { id: from, address: None },
                message: Gossip { cluster: Some(id), body },
            })),
            NameStatus::Wait => {}
            NameStatus::Taken(member) => out.push(Effect::NameTaken(member)),
            NameStatus::Free => self.join_founded_cluster(from, cluster, out),
        }
    }

    fn receive_from_member(&mut self, from: NodeId, body: Body, out: &mut Vec<Effect>) {
        let now = self.now.monotonic;
        if self.table.get(from).is_some() {
            self.links.on_message(now, from);
        } else if !matches!(body, Body::Items { .. } | Body::Correction { .. } | Body::Digest { .. }) {
            // The sender is not in the table yet. A digest prompts it to send its entry.
            self.send(from, dissemination::digest(&self.table), out);
        }
        let answers = match body {
            Body::Ping { number, incarnation, version, health } => {
                let progress = self.boot_records.claim().now.progress();
                self.send(from, Body::Ack { number, wall: self.now.wall, progress }, out);
                self.on_ping(from, (incarnation, version), health, out);
                return;
            }
            Body::Ack { number, wall, progress } => {
                if !self.boot_records.on_progress(from, progress) {
                    self.send(from, Body::Unknown { nonce: progress.nonce }, out);
                }
                let has_left = self.entry(from).is_some_and(|entry| entry.phase >= Phase::RETIRED);
                if let Some(answer) = self.links.on_ack(now, from, number).filter(|_| !has_left) {
                    self.clocks.sample(self.now, answer.sent, from, wall);
                }
                if let Some(at) = self.indirect_pings.iter().position(|&(ping, _, _)| ping == number) {
                    let (_, asker, target) = self.indirect_pings.swap_remove(at);
                    if target == from {
                        self.send(asker, Body::IndirectAck { target }, out);
                    }
                }
                return;
            }
            Body::PingRequest { target } => {
                if target != self.id && self.table.get(target).is_some() {
                    let number = self.ping(target, out);
                    self.indirect_pings.truncate(INDIRECT_PINGS_MAX - 1);
                    self.indirect_pings.insert(0, (number, from, target));
                }
                return;
            }
            Body::IndirectAck { target } => return self.detector.on_indirect_ack(now, target),
            // A boot record cannot be stored without the sender's entry. The sender will retry.
            Body::BootClaim(_) if self.table.get(from).is_none() => return,
            Body::BootClaim(claim) => {
                let boot_record = self.boot_records.on_claim(from, &claim);
                vec![Body::Known { nonce: claim.now.nonce, boot_record }]
            }
            Body::Known { nonce, boot_record } => return self.on_known(from, nonce, boot_record, out),
            Body::Unknown { nonce } => {
                let claim = self.boot_records.claim().clone();
                if nonce != claim.now.nonce {
                    return;
                }
                vec![Body::BootClaim(claim)]
            }
            Body::Digest { hash } => dissemination::on_digest(&self.table, hash, &mut self.rng),
            Body::Buckets { hashes } => dissemination::on_buckets(&self.table, &hashes, &mut self.rng),
            Body::Listing { low, high, members } => {
                dissemination::on_listing(&self.table, low, high, &members, &mut self.rng)
            }
            Body::Request { members } => dissemination::on_request(&self.table, &members, &mut self.rng),
            Body::Items { updates } => {
                let newer: Vec<MemberUpdate> = updates
                    .into_iter()
                    .filter_map(|update| {
                        let id = update.entry.id;
                        self.merge_update(update, out).then(|| self.table.get(id).cloned()).flatten()
                    })
                    .collect();
                dissemination::corrections(newer)
            }
            Body::Correction { updates } => {
                for update in updates {
                    self.merge_update(update, out);
                }
                return;
            }
            // Both sides have a cluster, so bootstrap messages are obsolete.
            Body::Candidate { .. }
            | Body::Propose { .. }
            | Body::Confirm { .. }
            | Body::Bound { .. }
            | Body::Released { .. }
            | Body::Founded(_) => return,
        };
        for answer in answers {
            self.send(from, answer, out);
        }
    }

    /// Handles a member's reply to this node's boot claim.
    fn on_known(&mut self, from: NodeId, nonce: u64, boot_record: Option<BootRecord>, out: &mut Vec<Effect>) {
        let claim = self.boot_records.claim();
        if nonce != claim.now.nonce {
            return;
        }
        match boot_record {
            Some(remembers) if !claim.comes_after(&remembers) => {
                out.push(Effect::Denied { by: from, remembers });
            }
            // Ignore a confirmation from a stale copy, which has forgotten what it knew about this node. The
            // claim is repeated until the original replies.
            Some(_) | None if self.boot_records.is_rejected(from) => {}
            Some(_) | None => out.push(Effect::ClaimConfirmed(from)),
        }
    }

    /// Handles what a ping says about this node: refutes a suspicion, and sends the current entry if the sender's
    /// is out of date.
    fn on_ping(&mut self, from: NodeId, known: (Incarnation, u32), health: Health, out: &mut Vec<Effect>) {
        let own = self.table.own().age();
        // If the sender's entry is newer, it replies with a correction. This node then decides whether to
        // supersede that entry or to exit.
        if known == own && health != Health::Alive {
            self.refute();
        }
        if known != own || health != Health::Alive {
            let updates = self.table.get(self.id).cloned().into_iter().collect();
            self.send(from, Body::Items { updates }, out);
        }
    }

    /// Merges an update from another node. Returns whether this node holds something newer.
    pub(super) fn merge_update(&mut self, update: MemberUpdate, out: &mut Vec<Effect>) -> bool {
        let id = update.entry.id;
        if id == self.id {
            return self.merge_own_update(update, out);
        }
        let before = self.table.health(id);
        let Entry { incarnation, amnesia, .. } = update.entry;
        let is_recovery = |known: &Entry| incarnation > known.incarnation && amnesia > known.amnesia;
        if self.entry(id).is_some_and(is_recovery) {
            self.boot_records.on_recovery_announced(id, incarnation);
        }
        let result = self.table.merge(update);
        if result.changed {
            self.spread(id);
        }
        if result.ring_changed {
            self.ring_entries_unsaved.insert(id);
        }
        if result.health_changed {
            self.on_health_changed(id, before, out);
        }
        if result.has_conflict {
            let text = format!(
                "two processes are running as {}; stop one of them, and check whether its data directory is \
                 a copy of the other's",
                self.name(id).map_or_else(|| id.to_string(), ToString::to_string)
            );
            self.warn(text, out);
        }
        if result.is_new {
            self.warn_of_duplicate_name(id, out);
        }
        result.was_newer_here
    }

    /// Reports a change in a member's health or entry version, and pings the member if its reachability may
    /// have changed too.
    pub(super) fn on_health_changed(&mut self, id: NodeId, before: Option<Health>, out: &mut Vec<Effect>) {
        let Some(health) = self.table.health(id) else { return };
        if before != Some(health) {
            out.push(Effect::Notice(Notice::Health { member: id, health }));
        }
        let should_probe = match health {
            Health::Alive => !self.links.is_reachable(id),
            // A suspect's observers ping it so that it can refute. Other nodes need not add to its load.
            Health::Suspect => self.watched.contains(&id),
            Health::Down => self.links.is_reachable(id),
            Health::Stopped => false,
        };
        if should_probe {
            self.links.probe_soon(self.now.monotonic, id);
        }
    }

    fn warn_of_duplicate_name(&mut self, id: NodeId, out: &mut Vec<Effect>) {
        let is_there = |update: &&MemberUpdate| !matches!(update.health, Health::Down | Health::Stopped);
        let Some(name) = self.table.get(id).filter(is_there).map(|update| update.entry.name.clone()) else {
            return;
        };
        let namesakes = self.table.iter().filter(|update| update.entry.name == name).filter(is_there);
        if let Some(trouble) = messages::duplicate_name(namesakes.map(|update| &update.entry)) {
            self.warn(trouble, out);
        }
    }

    /// Merges an update about this node. Only this node may write its entry, so it supersedes a newer entry
    /// from elsewhere, and refutes a wrong health.
    fn merge_own_update(&mut self, update: MemberUpdate, out: &mut Vec<Effect>) -> bool {
        let own = self.table.own().clone();
        let mut theirs = update.entry;
        if theirs.phase > own.phase {
            // The phase is the only field of an entry that other nodes may write.
            self.table.write_own(Entry { phase: theirs.phase, ..own.clone() });
            self.ring_entries_unsaved.insert(self.id);
            self.spread(self.id);
        }
        if theirs.amnesia > own.amnesia && theirs.age() > own.age() {
            // This node makes its amnesia generation durable before sending it. A higher one must therefore
            // come from a later process that has replaced this one without its data, so nothing this process
            // says is valid any more.
            out.push(Effect::Fenced(theirs.amnesia));
            return false;
        }
        theirs.phase = own.phase;
        if let Some(cluster) = &self.cluster {
            cluster.founders.pin(&mut theirs);
        }
        if theirs.age() > own.age() || (theirs.age() == own.age() && theirs != own) {
            self.outbid(theirs.age(), out);
        } else if theirs.age() == own.age() && update.health != Health::Alive {
            self.refute();
        }
        // Do not reply while a higher incarnation is being written, or both sides would repeat themselves at
        // network speed.
        self.table.own().age() > theirs.age()
    }

    /// Refutes a suspicion by raising this node's entry version. A new version is alive, whatever was said
    /// about the old one.
    fn refute(&mut self) {
        let mut own = self.table.own().clone();
        own.version = own.version.saturating_add(1);
        self.table.write_own(own);
        self.spread(self.id);
    }

    /// Supersedes a newer entry for this node that this process did not write. It is either left over from a
    /// run that the disk has forgotten, or comes from another process running on a copy of the data.
    fn outbid(&mut self, (incarnation, version): (Incarnation, u32), out: &mut Vec<Effect>) {
        let now = self.now.monotonic;
        self.identity_conflicts.retain(|at| now.since(*at) < IDENTITY_CONFLICT_WINDOW);
        let mut own = self.table.own().clone();
        own.version = version.saturating_add(1);
        if incarnation > own.incarnation {
            own.incarnation = incarnation;
            self.save_incarnation(own, out);
        } else {
            self.table.write_own(own);
            self.spread(self.id);
            self.identity_conflicts.push(now);
        }
        if self.identity_conflicts.len() >= IDENTITY_CONFLICTS_MAX {
            let text = format!(
                "another process is running as {} ({}); stop one of the two, and check whether its data \
                 directory is a copy of the other's",
                self.table.own().name,
                self.id
            );
            self.warn(text, out);
        }
    }

    /// Schedules a member's state to be gossiped shortly, batched with other changes.
    pub(super) fn spread(&mut self, id: NodeId) {
        let due: Moment = self.now.monotonic + self.config.period / 20;
        self.dissemination.spread(id, due);
    }
}
