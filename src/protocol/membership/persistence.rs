//! Membership's disk writes.

mod ring_entries;

use std::collections::BTreeMap;

use bytes::Bytes;
use starling_core::id::{Incarnation, NodeId};
use starling_core::ring::entry::Entry;
use starling_core::time::Moment;
use starling_core::wire::client::Health;
use starling_core::wire::gossip::{Cluster, MemberUpdate};
use starling_storage::op::{MetaEntry, MetaKey};

pub use self::ring_entries::RingEntries;
use super::effect::{Effect, PersistToken};
use super::env::Env;
use super::format::write;
use super::runs::Runs;
use super::table::MemberTable;

/// The maximum number of members, and of boot records, in one background write of the member table.
const TABLE_ENTRIES_PER_WRITE: usize = 256;

/// Gossip periods between two background writes of the member table.
const TABLE_WRITE_PERIODS: u32 = 5;

/// The purpose of a write, which determines what happens once it is durable.
#[derive(Clone, Debug)]
pub(super) enum WritePurpose {
    /// A bootstrap vote, which must be durable before it is sent.
    BootstrapVote,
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
    ConfirmRun,
}

/// Encodes membership's writes, and tracks those that are not durable yet.
#[derive(Debug)]
pub(super) struct MetadataWriter {
    id: NodeId,
    pub(super) ring_entries: RingEntries,
    last: u64,
    pending: BTreeMap<PersistToken, WritePurpose>,
    /// The highest amnesia generation submitted for writing.
    amnesia: u32,
    next_table_write: Moment,
}

impl MetadataWriter {
    /// Creates the writer for a table that was just loaded from disk.
    pub(super) fn new(table: &MemberTable) -> MetadataWriter {
        MetadataWriter {
            id: table.own().id,
            ring_entries: RingEntries::new(table.entries()),
            last: 0,
            pending: BTreeMap::new(),
            amnesia: table.own().amnesia,
            next_table_write: Moment::default(),
        }
    }

    fn is_pending(&self, is_meant: impl Fn(&WritePurpose) -> bool) -> bool {
        self.pending.values().any(is_meant)
    }

    /// Forgets a write that has become durable, and returns its purpose.
    pub(super) fn take_purpose(&mut self, token: PersistToken) -> Option<WritePurpose> {
        self.pending.remove(&token)
    }

    /// Lets entries that have become durable take effect in the ring.
    pub(super) fn on_ring_entries_durable(&mut self, entries: Vec<Entry>, env: &Env, out: &mut Vec<Effect>) {
        for mut entry in entries {
            if entry.id == self.id {
                // Keep a durable amnesia generation that was raised after this write was requested.
                entry.amnesia = entry.amnesia.max(env.table.own().amnesia);
            }
            self.ring_entries.insert(entry);
        }
        if self.ring_entries.is_complete() {
            out.push(Effect::Changed);
        }
        self.serve_if_ready(env, out);
    }

    /// Publishes this node's higher amnesia generation, and lets it take effect in the ring.
    pub(super) fn on_amnesia_durable(&mut self, generation: u32, env: &mut Env, out: &mut Vec<Effect>) {
        env.publish(|own| own.amnesia = own.amnesia.max(generation));
        self.ring_entries.raise_amnesia(self.id, generation);
        if self.ring_entries.is_complete() {
            out.push(Effect::Changed);
        }
    }

    /// Starts serving once the entries of all initial members are durable.
    pub(super) fn serve_if_ready(&mut self, env: &Env, out: &mut Vec<Effect>) {
        if env
            .cluster
            .as_ref()
            .is_some_and(|cluster| self.ring_entries.try_complete(&cluster.initial_members))
        {
            out.push(Effect::Bootstrapped);
        }
    }

    pub(super) fn persist(&mut self, purpose: WritePurpose, entries: Vec<MetaEntry>, out: &mut Vec<Effect>) {
        self.last += 1;
        let token = PersistToken(self.last);
        self.pending.insert(token, purpose);
        out.push(Effect::Persist { token, entries });
    }

    /// Writes the confirmation of this run, unless it is confirmed or being written already.
    pub(super) fn save_confirmation(&mut self, runs: &Runs, out: &mut Vec<Effect>) {
        if !runs.claim().is_confirmed
            && !self.is_pending(|purpose| matches!(purpose, WritePurpose::ConfirmRun))
        {
            self.persist(WritePurpose::ConfirmRun, vec![runs.confirmed_entry()], out);
        }
    }

    /// Writes the cluster, the known entries of its initial members, and this node's entry.
    pub(super) fn save_cluster<'a>(
        &mut self,
        cluster: Cluster,
        own: &Entry,
        candidates: impl Iterator<Item = &'a Entry>,
        out: &mut Vec<Effect>,
    ) {
        if self.is_pending(|purpose| matches!(purpose, WritePurpose::Cluster(..))) {
            return;
        }
        let mut own = own.clone();
        own.phase.generation = own.phase.generation.max(1);
        let initial_members = candidates.filter(|entry| cluster.initial_members.contains(entry.id)).cloned();
        let mut lines: Vec<MemberUpdate> =
            initial_members.chain([own]).map(|entry| MemberUpdate { entry, health: Health::Alive }).collect();
        lines.iter_mut().for_each(|update| cluster.initial_members.pin(&mut update.entry));
        let mut entries = vec![(MetaKey::Cluster, Some(write(&cluster))), (MetaKey::Bootstrap, None)];
        entries.extend(lines.iter().map(line));
        if !cluster.initial_members.contains(self.id) {
            entries.push((MetaKey::Newcomer, Some(Bytes::new())));
        }
        self.persist(WritePurpose::Cluster(cluster, lines), entries, out);
    }

    /// Writes a higher incarnation than the one that this node started with.
    pub(super) fn save_incarnation(&mut self, own: Entry, out: &mut Vec<Effect>) {
        if !self.is_pending(|purpose| matches!(purpose, WritePurpose::Incarnation(..))) {
            let (incarnation, version) = own.age();
            let update = MemberUpdate { entry: own, health: Health::Alive };
            let entries = vec![line(&self.with_pending_writes(update))];
            self.persist(WritePurpose::Incarnation(incarnation, version), entries, out);
        }
    }

    /// Writes entries whose ring-relevant fields changed, without delay.
    pub(super) fn save_ring_entries(&mut self, table: &mut MemberTable, out: &mut Vec<Effect>) {
        let ids = self.ring_entries.take_unsaved();
        let lines: Vec<MemberUpdate> = ids.iter().filter_map(|&id| table.get(id).cloned()).collect();
        if lines.is_empty() {
            return;
        }
        ids.iter().for_each(|&id| table.mark_saved(id));
        let entries = lines.iter().map(|update| line(&self.with_pending_writes(update.clone()))).collect();
        let purpose = WritePurpose::RingEntries(lines.into_iter().map(|update| update.entry).collect());
        self.persist(purpose, entries, out);
    }

    /// Writes this node's next amnesia generation, and returns it.
    pub(super) fn raise_amnesia(&mut self, table: &MemberTable, out: &mut Vec<Effect>) -> u32 {
        self.amnesia = self.amnesia.max(table.own().amnesia).saturating_add(1);
        let own = table.get(self.id).cloned().map(|update| line(&self.with_pending_writes(update)));
        self.persist(WritePurpose::Amnesia(self.amnesia), own.into_iter().collect(), out);
        self.amnesia
    }

    /// When the next [`save_table`](MetadataWriter::save_table) is due.
    pub(super) fn table_write_due(&self, runs: &Runs, env: &Env) -> Moment {
        let is_needed = env.cluster.is_some()
            && (env.table.has_unsaved() || runs.has_unsaved())
            && !self.is_pending(|purpose| matches!(purpose, WritePurpose::MemberTable));
        if is_needed { self.next_table_write } else { Moment::NEVER }
    }

    /// Writes members and boot records that changed since the last background write.
    pub(super) fn save_table(&mut self, runs: &mut Runs, env: &mut Env, out: &mut Vec<Effect>) {
        let lines = env.table.take_unsaved(TABLE_ENTRIES_PER_WRITE);
        let records = runs.take_unsaved(TABLE_ENTRIES_PER_WRITE);
        if lines.is_empty() && records.is_empty() {
            return;
        }
        self.next_table_write = env.now.monotonic + env.period * TABLE_WRITE_PERIODS;
        let saved =
            |update: Option<MemberUpdate>| update.map(|update| write(&self.with_pending_writes(update)));
        let forgotten: Vec<NodeId> =
            lines.iter().filter(|(_, update)| update.is_none()).map(|(id, _)| *id).collect();
        let mut entries: Vec<_> =
            lines.into_iter().map(|(id, update)| (MetaKey::Member(id), saved(update))).collect();
        entries.extend(records);
        entries.extend(forgotten.into_iter().filter_map(|id| runs.remove(id)));
        self.persist(WritePurpose::MemberTable, entries, out);
    }

    /// Prepares an update for writing. If the update is for this node's own entry, this adds any higher
    /// amnesia generation or incarnation that is still being written, so that the new write does not undo the
    /// pending write.
    fn with_pending_writes(&self, mut update: MemberUpdate) -> MemberUpdate {
        if update.entry.id == self.id {
            update.entry.amnesia = update.entry.amnesia.max(self.amnesia);
            for purpose in self.pending.values() {
                if let WritePurpose::Incarnation(incarnation, version) = purpose
                    && (*incarnation, *version) > update.entry.age()
                {
                    (update.entry.incarnation, update.entry.version) = (*incarnation, *version);
                }
            }
        }
        update
    }
}

fn line(update: &MemberUpdate) -> MetaEntry {
    (MetaKey::Member(update.entry.id), Some(write(update)))
}

#[cfg(test)]
mod tests {
    use starling_core::causality::ClusterSecret;
    use starling_core::config::NodeConfig;
    use starling_core::id::ClusterId;
    use starling_core::ring::entry::{Name, Phase, Stage};
    use starling_core::ring::replicas::Replicas;
    use starling_core::rng::Rng;
    use starling_core::time::{Now, WallTime};
    use starling_core::wire::gossip::{Body, Gossip, InitialMembers};

    use super::super::testing::{address_of, entry, entry_at};
    use super::super::{Membership, OwnBootRecord, Recovered};
    use super::*;

    const CLUSTER: ClusterId = ClusterId(7);
    const NOW: Now = Now { monotonic: Moment(1_000_000), wall: WallTime(1_700_000_000_000) };

    /// A member of a cluster of two.
    fn member() -> Membership {
        let mut rng = Rng::from_number(1);
        let initial_members = [entry(1), entry(2)];
        let cluster = Cluster {
            id: CLUSTER,
            secret: ClusterSecret::draw(&mut rng),
            replicas: Replicas::default(),
            initial_members: InitialMembers::new(&initial_members).unwrap(),
        };
        let members = initial_members.map(|entry| MemberUpdate { entry, health: Health::Alive }).to_vec();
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
        let line = |entries: &[MetaEntry]| {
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
    fn deliver(member: &mut Membership, entry: Entry) -> Vec<(PersistToken, Entry)> {
        let body = Body::Items { updates: vec![MemberUpdate { entry, health: Health::Alive }] };
        let mut out = Vec::new();
        member.handle(NOW, NodeId(2), Gossip::new(Some(CLUSTER), body), &mut out);
        saved(&out)
    }

    fn forget(member: &mut Membership) -> Vec<(PersistToken, Entry)> {
        let mut out = Vec::new();
        assert_eq!(member.raise_amnesia_generation(NOW, &mut out), 1);
        saved(&out)
    }

    fn own(member: &Membership) -> (u64, u32, u32) {
        let own = member.own();
        (own.incarnation.0, own.amnesia, own.phase.generation)
    }

    #[test]
    fn writing_an_incarnation_keeps_concurrent_changes() {
        let mut member = member();
        let foreign = Entry { incarnation: Incarnation(9), ..entry_at(NodeId(1)) };
        let outbid = deliver(&mut member, foreign.clone());
        assert_eq!((outbid.len(), outbid[0].1.incarnation), (1, Incarnation(9)));
        let amnesia = forget(&mut member);
        assert_eq!((amnesia[0].1.incarnation, amnesia[0].1.amnesia), (Incarnation(9), 1), "on the disk");
        let phase = Phase { generation: 5, stage: Stage::Active };
        let facts = deliver(&mut member, Entry { phase, ..foreign });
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
        let facts = deliver(&mut member, Entry { phase, ..entry_at(NodeId(1)) });
        assert_eq!(facts.len(), 1);
        member.persisted(NOW, amnesia[0].0, &mut Vec::new());
        member.persisted(NOW, facts[0].0, &mut Vec::new());
        assert_eq!(member.ring_entries().amnesia_of(NodeId(1)), 1);
    }
}
