//! Membership's disk writes, and the steps that wait for each to become durable.

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_core::id::{Incarnation, NodeId};
use starling_core::ring::entry::{Entry, Phase, Stage};
use starling_core::time::{Moment, Now};
use starling_core::wire::gossip::{Body, Cluster, MemberUpdate};

use super::founding::{FoundingAction, FoundingVote};
use super::recovered::write;
use super::{Effect, Membership, PersistToken, founding_messages as messages};
use crate::storage::op::MetaKey;

/// The maximum number of members, and of boot records, in one background write of the member table.
const TABLE_ENTRIES_PER_WRITE: usize = 256;

/// Gossip periods between two background writes of the member table.
const TABLE_WRITE_PERIODS: u32 = 5;

/// The purpose of a write, which determines what happens once it is durable.
#[derive(Clone, Debug)]
pub(super) enum WritePurpose {
    /// A bootstrap vote, which must be durable before it is sent.
    FoundingVote,
    /// The cluster and the known entries of its initial members, which must be durable before this node
    /// joins.
    Cluster(Cluster, Vec<MemberUpdate>),
    /// Entries whose ring-relevant fields changed, which must be durable before a ring is built from them.
    RingEntries(Vec<Entry>),
    /// A higher incarnation and version for this node, which must be durable before they are sent. The
    /// entry's other fields may change in the meantime.
    Incarnation(Incarnation, u32),
    /// A higher amnesia generation, which must be durable before it is sent.
    Amnesia(u32),
    /// A background write of members and boot records. Nothing waits for it.
    MemberTable,
    /// The configured seeds.
    Seeds,
    /// The confirmation of this run, which must be durable before it takes effect.
    Vote,
}

/// Writes that are not durable yet.
#[derive(Debug, Default)]
pub(super) struct PendingWrites {
    last: u64,
    pending: BTreeMap<PersistToken, WritePurpose>,
    next_table_write: Moment,
}

impl PendingWrites {
    pub(super) fn is_pending(&self, is_meant: impl Fn(&WritePurpose) -> bool) -> bool {
        self.pending.values().any(is_meant)
    }
}

fn line(update: &MemberUpdate) -> (MetaKey, Option<Bytes>) {
    (MetaKey::Member(update.entry.id), Some(write(update)))
}

impl Membership {
    pub(super) fn persist(
        &mut self,
        purpose: WritePurpose,
        entries: Vec<(MetaKey, Option<Bytes>)>,
        out: &mut Vec<Effect>,
    ) {
        self.writes.last += 1;
        let token = PersistToken(self.writes.last);
        self.writes.pending.insert(token, purpose);
        out.push(Effect::Persist { token, entries });
    }

    /// Resumes whatever was waiting for a write that is now durable.
    pub(super) fn on_durable(&mut self, token: PersistToken, out: &mut Vec<Effect>) {
        match self.writes.pending.remove(&token) {
            Some(WritePurpose::FoundingVote) => {
                let mut actions = Vec::new();
                if let Some(founding) = &mut self.founding {
                    founding.on_vote_durable(self.now.monotonic, &mut self.rng, &mut actions);
                }
                self.run_founding_actions(actions, out);
            }
            Some(WritePurpose::Cluster(cluster, lines)) => self.join_cluster(cluster, lines, out),
            Some(WritePurpose::RingEntries(entries)) => {
                let own = self.table.own().amnesia;
                for mut entry in entries {
                    if entry.id == self.id {
                        // Keep a durable amnesia generation that was raised after this write was requested.
                        entry.amnesia = entry.amnesia.max(own);
                    }
                    self.ring_entries.insert(entry.id, entry);
                }
                if self.is_serving {
                    out.push(Effect::Changed);
                }
                self.serve_if_ready(out);
            }
            Some(WritePurpose::Incarnation(incarnation, version)) => {
                if (incarnation, version) > self.table.own().age() {
                    self.table.write_own(Entry { incarnation, version, ..self.table.own().clone() });
                    self.spread(self.id);
                }
            }
            Some(WritePurpose::Amnesia(generation)) => {
                let mut own = self.table.own().clone();
                own.amnesia = own.amnesia.max(generation);
                own.version = own.version.saturating_add(1);
                self.table.write_own(own);
                if let Some(entry) = self.ring_entries.get_mut(&self.id) {
                    entry.amnesia = entry.amnesia.max(generation);
                }
                self.spread(self.id);
                if self.is_serving {
                    out.push(Effect::Changed);
                }
            }
            Some(WritePurpose::Vote) => {
                self.boot_records.grant_vote();
                self.send_boot_claim(
                    self.table.iter().map(|update| update.entry.id).filter(|id| *id != self.id),
                    out,
                );
                out.push(Effect::VoteDurable);
            }
            Some(WritePurpose::MemberTable | WritePurpose::Seeds) | None => {}
        }
    }

    /// Carries out the actions of [`Founding`](super::founding::Founding).
    pub(super) fn run_founding_actions(&mut self, actions: Vec<FoundingAction>, out: &mut Vec<Effect>) {
        for step in actions {
            match step {
                FoundingAction::Send(to, body) => self.send(to, body, out),
                FoundingAction::SendToAddress(address, body) => {
                    self.send_to(crate::output::Destination::Address(address), body, out);
                }
                FoundingAction::SaveVote(founding_vote) => self.save_founding_vote(&founding_vote, out),
                FoundingAction::CreateCluster(cluster) => self.save_cluster(cluster, out),
                FoundingAction::Warn(text) => self.warn(text, out),
            }
        }
    }

    fn save_founding_vote(&mut self, founding_vote: &FoundingVote, out: &mut Vec<Effect>) {
        self.persist(WritePurpose::FoundingVote, vec![(MetaKey::Founding, Some(write(founding_vote)))], out);
    }

    /// Writes the cluster, the known entries of its initial members, and this node's entry.
    pub(super) fn save_cluster(&mut self, cluster: Cluster, out: &mut Vec<Effect>) {
        if self.writes.is_pending(|purpose| matches!(purpose, WritePurpose::Cluster(..))) {
            return;
        }
        let mut own = self.table.own().clone();
        own.phase.generation = own.phase.generation.max(1);
        let candidates = self.founding.iter().flat_map(|founding| founding.entries());
        let founders = candidates.filter(|entry| cluster.founders.contains(entry.id)).cloned();
        let mut lines: Vec<MemberUpdate> = founders
            .chain([own])
            .map(|entry| MemberUpdate { entry, health: starling_core::wire::client::Health::Alive })
            .collect();
        lines.iter_mut().for_each(|update| cluster.founders.pin(&mut update.entry));
        let mut entries = vec![(MetaKey::Cluster, Some(write(&cluster))), (MetaKey::Founding, None)];
        entries.extend(lines.iter().map(line));
        if !cluster.founders.contains(self.id) {
            entries.push((MetaKey::Newcomer, Some(Bytes::new())));
        }
        self.persist(WritePurpose::Cluster(cluster, lines), entries, out);
    }

    /// Joins the cluster once it is durable, and announces it to the other initial members.
    fn join_cluster(&mut self, cluster: Cluster, lines: Vec<MemberUpdate>, out: &mut Vec<Effect>) {
        self.founding = None;
        self.table.pin_founders(cluster.founders.clone());
        let founders: Vec<_> = cluster.founders.ids().filter(|id| *id != self.id).collect();
        let is_founder = cluster.founders.contains(self.id);
        self.cluster = Some(cluster.clone());
        for update in lines {
            let entry = update.entry.clone();
            if entry.id == self.id {
                let mut own = self.table.own().clone();
                own.phase = own.phase.max(entry.phase);
                self.table.write_own(own);
            } else {
                self.table.merge(update);
            }
            self.table.mark_saved(entry.id);
            if entry.phase.stage == Stage::Active || entry.amnesia > 0 || cluster.founders.contains(entry.id)
            {
                self.ring_entries.insert(entry.id, entry);
            }
        }
        if is_founder {
            // Every initial member tells all the others, so that none has to wait for the proposer.
            for id in founders {
                self.send(id, Body::Founded(cluster.clone()), out);
            }
        }
        self.next_round = self.now.monotonic;
        self.spread(self.id);
        self.serve_if_ready(out);
    }

    /// Starts serving once the entries of all initial members are durable. A ring built from only some of
    /// them would place keys differently, and a node that knew no other member would be a majority by itself.
    pub(super) fn serve_if_ready(&mut self, out: &mut Vec<Effect>) {
        let Some(cluster) = &self.cluster else { return };
        if !self.is_serving && cluster.founders.ids().all(|id| self.ring_entries.contains_key(&id)) {
            self.is_serving = true;
            out.push(Effect::Founded);
        }
    }

    /// Writes entries whose ring-relevant fields changed, without delay.
    pub(super) fn save_ring_entries(&mut self, out: &mut Vec<Effect>) {
        let ids = std::mem::take(&mut self.ring_entries_unsaved);
        let lines: Vec<MemberUpdate> = ids.iter().filter_map(|&id| self.table.get(id).cloned()).collect();
        if lines.is_empty() {
            return;
        }
        ids.iter().for_each(|&id| self.table.mark_saved(id));
        let entries = lines.iter().map(|update| line(&self.with_pending_writes(update.clone()))).collect();
        self.persist(
            WritePurpose::RingEntries(lines.into_iter().map(|update| update.entry).collect()),
            entries,
            out,
        );
    }

    /// Writes a higher incarnation than the one that this node started with.
    pub(super) fn save_incarnation(&mut self, own: Entry, out: &mut Vec<Effect>) {
        if !self.writes.is_pending(|purpose| matches!(purpose, WritePurpose::Incarnation(..))) {
            let (incarnation, version) = own.age();
            let update = MemberUpdate { entry: own, health: starling_core::wire::client::Health::Alive };
            let entries = vec![line(&self.with_pending_writes(update))];
            self.persist(WritePurpose::Incarnation(incarnation, version), entries, out);
        }
    }

    /// Raises this node's amnesia generation after data loss, and returns it. The generation takes effect and
    /// is gossiped once it is durable, at which point [`Effect::Changed`] is emitted.
    pub fn raise_amnesia_generation(&mut self, now: Now, out: &mut Vec<Effect>) -> u32 {
        self.advance_to(now);
        self.amnesia = self.amnesia.max(self.table.own().amnesia).saturating_add(1);
        let own = self.table.get(self.id).cloned().map(|update| line(&self.with_pending_writes(update)));
        self.persist(WritePurpose::Amnesia(self.amnesia), own.into_iter().collect(), out);
        self.run_due(out);
        self.amnesia
    }

    /// Marks this node as storing slots. Clients look for replicas among the nodes marked this way.
    pub fn activate(&mut self, now: Now, out: &mut Vec<Effect>) {
        if !self.advance_to(now) || self.table.own().phase.stage == Stage::Active {
            return;
        }
        let mut own = self.table.own().clone();
        own.phase = Phase { generation: own.phase.generation.max(1), stage: Stage::Active };
        own.version = own.version.saturating_add(1);
        self.table.write_own(own);
        self.ring_entries_unsaved.insert(self.id);
        self.spread(self.id);
        self.run_due(out);
    }

    /// The durable entries of the initial members, with their phases as of bootstrap. The current phases
    /// would not do, because nodes may have joined or left before this node learns of the matching ring
    /// version. Empty before [`Effect::Founded`].
    #[must_use]
    pub fn founders(&self) -> Vec<Entry> {
        let founders = self.cluster.as_ref().filter(|_| self.is_serving).map(|cluster| &cluster.founders);
        let is_founder = |entry: &&Entry| founders.is_some_and(|founders| founders.contains(entry.id));
        let founded = self.ring_entries.values().filter(is_founder).cloned();
        founded.map(|entry| Entry { phase: Phase::FOUNDED, ..entry }).collect()
    }

    /// Marks nodes as having left the ring permanently.
    pub fn retire(&mut self, now: Now, nodes: impl Iterator<Item = NodeId>, out: &mut Vec<Effect>) {
        if !self.advance_to(now) {
            return;
        }
        for id in nodes {
            self.clocks.forget(id);
            let known = self.table.get(id).filter(|update| update.entry.phase < Phase::RETIRED);
            let Some(mut update) = known.cloned() else { continue };
            update.entry.phase = Phase::RETIRED;
            if id == self.id {
                self.table.write_own(update.entry);
            } else {
                self.table.merge(update);
            }
            self.ring_entries_unsaved.insert(id);
            self.spread(id);
        }
        self.run_due(out);
    }

    /// Prepares an update for writing. For this node's entry, it includes any amnesia generation or
    /// incarnation whose write is still in flight, so that this write does not undo it.
    fn with_pending_writes(&self, mut update: MemberUpdate) -> MemberUpdate {
        if update.entry.id == self.id {
            update.entry.amnesia = update.entry.amnesia.max(self.amnesia);
            for purpose in self.writes.pending.values() {
                if let WritePurpose::Incarnation(incarnation, version) = purpose
                    && (*incarnation, *version) > update.entry.age()
                {
                    (update.entry.incarnation, update.entry.version) = (*incarnation, *version);
                }
            }
        }
        update
    }

    /// When the next background write of the member table is due.
    pub(super) fn table_write_due(&self) -> Moment {
        let is_busy = self.writes.is_pending(|purpose| matches!(purpose, WritePurpose::MemberTable));
        let has_any = self.cluster.is_some() && (self.table.has_unsaved() || self.boot_records.has_unsaved());
        if has_any && !is_busy { self.writes.next_table_write } else { Moment::NEVER }
    }

    /// Writes members and boot records that changed since the last background write.
    pub(super) fn write_table(&mut self, out: &mut Vec<Effect>) {
        let lines = self.table.take_unsaved(TABLE_ENTRIES_PER_WRITE);
        let boot_records = self.boot_records.take_unsaved(TABLE_ENTRIES_PER_WRITE);
        if lines.is_empty() && boot_records.is_empty() {
            return;
        }
        self.writes.next_table_write = self.now.monotonic + self.config.period * TABLE_WRITE_PERIODS;
        let saved =
            |update: Option<MemberUpdate>| update.map(|update| write(&self.with_pending_writes(update)));
        let forgotten: Vec<NodeId> =
            lines.iter().filter(|(_, update)| update.is_none()).map(|(id, _)| *id).collect();
        let mut entries: Vec<_> =
            lines.into_iter().map(|(id, update)| (MetaKey::Member(id), saved(update))).collect();
        entries.extend(boot_records);
        entries.extend(forgotten.into_iter().filter_map(|id| self.boot_records.remove(id)));
        self.persist(WritePurpose::MemberTable, entries, out);
    }

    /// Saves the seeds, so that a node that is later started without them does not bootstrap its own cluster.
    pub(super) fn save_seeds(&mut self, out: &mut Vec<Effect>) {
        let old = self.stale_seeds.drain(..).map(|seed| (MetaKey::Seed(seed), None));
        let mut seeds: Vec<_> = old.collect();
        seeds.extend(self.seeds.iter().map(|&seed| (MetaKey::Seed(seed), Some(Bytes::new()))));
        if !seeds.is_empty() {
            self.persist(WritePurpose::Seeds, seeds, out);
        }
    }

    /// Warns about a message from a node in another cluster.
    pub(super) fn warn_of_other_cluster(
        &mut self,
        from: starling_core::id::NodeId,
        theirs: starling_core::id::ClusterId,
        out: &mut Vec<Effect>,
    ) {
        if let Some(mine) = self.cluster.as_ref().map(|cluster| cluster.id) {
            let who = self.name(from).map_or_else(|| format!("node {from}"), ToString::to_string);
            self.warn(messages::other_cluster(&who, theirs, mine), out);
        }
    }
}

#[cfg(test)]
mod tests {
    use starling_core::causality::ClusterSecret;
    use starling_core::config::NodeConfig;
    use starling_core::id::ClusterId;
    use starling_core::ring::entry::Name;
    use starling_core::ring::replicas::Replicas;
    use starling_core::rng::Rng;
    use starling_core::time::WallTime;
    use starling_core::wire::client::Health;
    use starling_core::wire::gossip::{Founders, Gossip};

    use super::super::testing::{address_of, entry, entry_at};
    use super::super::{OwnBootRecord, Recovered};
    use super::*;

    const CLUSTER: ClusterId = ClusterId(7);
    const NOW: Now = Now { monotonic: Moment(1_000_000), wall: WallTime(1_700_000_000_000) };

    /// A member of a cluster of two.
    fn member() -> Membership {
        let mut rng = Rng::from_number(1);
        let founders = [entry(1), entry(2)];
        let cluster = Cluster {
            id: CLUSTER,
            secret: ClusterSecret::draw(&mut rng),
            replicas: Replicas::default(),
            founders: Founders::new(&founders).unwrap(),
        };
        let members = founders.map(|entry| MemberUpdate { entry, health: Health::Alive }).to_vec();
        let recovered = Recovered { cluster: Some(cluster), members, ..Recovered::default() };
        let config = NodeConfig::new(Name::new("n1").unwrap(), address_of(NodeId(1)));
        let own = Entry { incarnation: Incarnation(2), ..entry(1) };
        let boot_record = OwnBootRecord::first(own.incarnation, 1);
        let mut member = Membership::new(&config, own, boot_record, recovered, rng);
        member.start(NOW, &mut Vec::new());
        member
    }

    /// The requested writes that contain the member's own entry, with that entry.
    fn saved(out: &[Effect]) -> Vec<(PersistToken, Entry)> {
        let line = |entries: &[(MetaKey, Option<Bytes>)]| {
            let own = entries.iter().find(|(key, _)| *key == MetaKey::Member(NodeId(1)))?;
            let meta = BTreeMap::from([(own.0.clone(), own.1.clone()?)]);
            Some(Recovered::parse(&meta).unwrap().members.remove(0).entry)
        };
        out.iter()
            .filter_map(|effect| match effect {
                Effect::Persist { token, entries } => Some((*token, line(entries)?)),
                _ => None,
            })
            .collect()
    }

    /// Delivers `entry` to the member in gossip from node 2, and returns the writes that follow.
    fn tell(member: &mut Membership, entry: Entry) -> Vec<(PersistToken, Entry)> {
        let body = Body::Items { updates: vec![MemberUpdate { entry, health: Health::Alive }] };
        let mut out = Vec::new();
        member.handle(NOW, NodeId(2), Gossip { cluster: Some(CLUSTER), body }, &mut out);
        saved(&out)
    }

    fn forget(member: &mut Membership) -> Vec<(PersistToken, Entry)> {
        let mut out = Vec::new();
        assert_eq!(member.raise_amnesia_generation(NOW, &mut out), 1);
        saved(&out)
    }

    fn own(member: &Membership) -> (u64, u32, u32) {
        let own = member.table.own();
        (own.incarnation.0, own.amnesia, own.phase.generation)
    }

    #[test]
    fn writing_an_incarnation_keeps_concurrent_changes() {
        let mut member = member();
        let foreign = Entry { incarnation: Incarnation(9), ..entry_at(NodeId(1)) };
        let outbid = tell(&mut member, foreign.clone());
        assert_eq!((outbid.len(), outbid[0].1.incarnation), (1, Incarnation(9)));
        let amnesia = forget(&mut member);
        assert_eq!((amnesia[0].1.incarnation, amnesia[0].1.amnesia), (Incarnation(9), 1), "on the disk");
        let phase = Phase { generation: 5, stage: Stage::Active };
        let facts = tell(&mut member, Entry { phase, ..foreign });
        assert_eq!((facts[0].1.incarnation, facts[0].1.amnesia), (Incarnation(9), 1), "on the disk");
        member.persisted(NOW, amnesia[0].0, &mut Vec::new());
        let before = own(&member);
        assert_eq!((before.0, before.1), (2, 1), "the incarnation is not announced yet");
        member.persisted(NOW, outbid[0].0, &mut Vec::new());
        assert_eq!(own(&member), (9, 1, before.2));
    }

    #[test]
    fn writing_ring_entries_keeps_a_concurrently_raised_amnesia_generation() {
        let mut member = member();
        let amnesia = forget(&mut member);
        let phase = Phase { generation: 5, stage: Stage::Active };
        let facts = tell(&mut member, Entry { phase, ..entry_at(NodeId(1)) });
        assert_eq!(facts.len(), 1);
        member.persisted(NOW, amnesia[0].0, &mut Vec::new());
        member.persisted(NOW, facts[0].0, &mut Vec::new());
        assert_eq!(member.durable_amnesia(), 1);
    }
}
