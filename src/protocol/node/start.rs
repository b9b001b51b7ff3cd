//! Node startup, either from the data on disk or after losing the disk.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use starling_core::codec;
use starling_core::config::NodeConfig;
use starling_core::id::{Actor, Incarnation, Lsn, NodeId, Place};
use starling_core::ring::disk_space::DiskSpace;
use starling_core::ring::entry::{Entry, Name, Phase, Stage};
use starling_core::rng::Rng;
use starling_core::time::{Moment, Now};
use starling_storage::op::MetaKey;
use thiserror::Error;

use super::{Counts, Node, PauseDetector, RunState};
use crate::disk_tracker::{DiskTracker, SyncWaiter};
use crate::local_node::PeerReports;
use crate::membership::{Membership, OwnBootRecord, Recovered};
use crate::output::{Notice, Output};
use crate::recovery::Recovery;
use crate::repair::antientropy::AntiEntropy;
use crate::repair::gc::Collector;
use crate::repair::handover::Handover;
use crate::repair::hints::HintedHandoff;
use crate::replication::coordinator::Coordinator;
use crate::replication::ranges::watch::SteadyPeriod;
use crate::replication::state::{ReadState, WriteState};
use crate::ring_change::{RingManager, SavedRing, Synchronisation};
use crate::slots::gc::GcTable;
use crate::slots::table::SlotTable;

/// A node that recovers from a lost disk picks an incarnation at least this far above the last one that the
/// other members have seen from it. No node is expected to restart this often without any member noticing.
const UNHEARD_STARTS_MAX: u64 = 1_000;

/// The range of the random offset in a recovered node's incarnation: one second, in microseconds.
const INCARNATION_OFFSETS: u64 = 1_000_000;

/// Recovery from a lost disk raises the amnesia generation by more than this. The lost process may have raised it
/// without a majority noticing, but only by one every five seconds.
const UNHEARD_GENERATIONS_MAX: u64 = 1_000;

/// The largest such step. Generations have 32 bits, which leaves room for 65,535 recoveries of one node.
const GENERATION_STEP_MAX: u64 = 1 << 16;

/// A node's permanent identity, chosen when it first starts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The node's random id.
    pub node: NodeId,
    /// The node's name, which also appears in its certificate.
    pub name: Name,
}

/// The values that change every time a node starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Start {
    /// Increases at every start.
    pub incarnation: Incarnation,
    /// The actor under which this run issues dots.
    pub actor: Actor,
}

/// Why a node cannot start from the data on its disk. The data is left unchanged.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum StartError {
    /// The data belongs to a node with a different name.
    #[error(
        "the data belongs to node {found}, not to {wanted}: start it as {found}, or give {wanted} its own \
         data directory"
    )]
    AnotherName {
        /// The name in the data.
        found: String,
        /// The name in the configuration.
        wanted: String,
    },
    /// The durable state cannot be read.
    #[error(
        "cannot read the node's metadata ({0}): it is corrupt, or was written by an incompatible release"
    )]
    Unreadable(String),
}

/// The durable state of the node's parts.
#[derive(Default)]
struct DurableState {
    recovered: Recovered,
    slots: SlotTable,
    handoff: HintedHandoff,
    handover: Handover,
    gc_table: GcTable,
    ring: SavedRing,
    synchronisation: Synchronisation,
    wants_to_join: bool,
    log_end: Lsn,
}

impl Node {
    /// Starts a node from the durable state `meta` (empty on the first start) and a log that ends at `end`.
    ///
    /// Outputs are appended to `out`. The only outputs are one disk request and notices, until the new
    /// incarnation and actor are durable. The incarnation and actor change at *every* start, so that no
    /// crash, restored backup or cloned directory can cause a dot to be issued twice. After a restart, the
    /// node refuses requests for all its slots until the other members confirm that the directory is not a
    /// stale copy.
    pub fn start(
        config: NodeConfig,
        meta: &BTreeMap<MetaKey, Bytes>,
        end: Lsn,
        now: Now,
        mut rng: Rng,
        out: &mut Vec<Output>,
    ) -> Result<Node, StartError> {
        let stored_identity: Option<Identity> = read(meta, &MetaKey::Identity)?;
        let is_first = stored_identity.is_none();
        let identity = stored_identity
            .unwrap_or_else(|| Identity { node: NodeId(rng.bits()), name: config.name.clone() });
        if identity.name != config.name {
            let (found, wanted) = (identity.name.to_string(), config.name.to_string());
            return Err(StartError::AnotherName { found, wanted });
        }
        let previous: Option<Start> = read(meta, &MetaKey::Start)?;
        let recovered = Recovered::parse(meta).map_err(unreadable)?;
        let start = Start {
            // The previous run may have raised its incarnation after it started, to supersede a gossip entry
            // about this node that had a higher incarnation. So check the node's stored entry too.
            incarnation: previous
                .map_or(Incarnation::default(), |start| start.incarnation)
                .max(recovered.incarnation_of(identity.node).unwrap_or_default())
                .next(),
            actor: Actor(rng.bits()),
        };
        let boot_record = if is_first {
            OwnBootRecord::first(start.incarnation, rng.bits())
        } else {
            OwnBootRecord::next(recovered.own_boot_record.as_ref(), start.incarnation, end, rng.bits())
        };
        let mut members = recovered.members.iter().map(|member| &member.entry);
        let mut previous_entry = members.find(|entry| entry.id == identity.node).cloned();
        let ring = SavedRing::parse(meta).map_err(unreadable)?;
        if let (Some(entry), Some(member)) = (&mut previous_entry, ring.member(identity.node)) {
            (entry.zone, entry.weight) = (member.zone.clone(), member.weight);
        }
        let own = own_entry(&config, &identity, start.incarnation, previous_entry.as_ref(), out);
        let entries = vec![
            (MetaKey::Identity, Some(codec::encode(&identity).into())),
            (MetaKey::Start, Some(codec::encode(&start).into())),
            boot_record.entry(),
        ];
        let mut disk_tracker = DiskTracker::default();
        disk_tracker.persist(entries, SyncWaiter::Start(start.actor), out);
        let mut slots = SlotTable::recover(meta.get(&MetaKey::SlotTable)).map_err(unreadable)?;
        if !is_first {
            slots.close_until_confirmed();
        }
        let is_newcomer = recovered.cluster.is_none() || meta.contains_key(&MetaKey::Newcomer);
        let state = DurableState {
            recovered,
            slots,
            handoff: HintedHandoff::parse(meta).map_err(unreadable)?,
            handover: Handover::at_startup(),
            gc_table: GcTable::parse(meta, now.monotonic).map_err(unreadable)?,
            ring,
            synchronisation: Synchronisation::parse(meta).map_err(unreadable)?,
            wants_to_join: config.joins && is_newcomer,
            log_end: end,
        };
        Ok(Node::assemble(config, start, (own, boot_record), state, disk_tracker, now, rng))
    }

    /// Starts a node that has lost its disk, under its old id. `known` is the entry that the other members
    /// have for it.
    ///
    /// The new incarnation and amnesia generation (a number that increases whenever a node loses records)
    /// exceed those in `known`, so the other nodes will reject requests and acknowledgements from any older
    /// process with this identity. The node serves no reads for a slot until the slot has been rebuilt from
    /// the other replicas; see [`SlotTable`]. The node makes this new state durable before it sends anything.
    ///
    /// The caller must ensure that the disk is empty and that no process is running under this identity.
    pub fn recover(
        mut config: NodeConfig,
        known: &Entry,
        now: Now,
        mut rng: Rng,
        out: &mut Vec<Output>,
    ) -> Result<Node, StartError> {
        if known.name != config.name {
            let (found, wanted) = (known.name.to_string(), config.name.to_string());
            return Err(StartError::AnotherName { found, wanted });
        }
        // The node already belongs to a cluster, and learns about it from the first member it hears from.
        config.found = None;
        let identity = Identity { node: known.id, name: known.name.clone() };
        // This node may have restarted, or even recovered, without any member hearing of it. Using the wall
        // clock in microseconds as a lower bound puts the new incarnation above the incarnations of those
        // runs too. It stays below 2⁵³, so it is exact in JSON.
        let least =
            known.incarnation.0.saturating_add(UNHEARD_STARTS_MAX).max(now.wall.0.saturating_mul(1_000));
        // The random offset distinguishes two recoveries that read the same time.
        let incarnation = Incarnation(least.saturating_add(rng.below(INCARNATION_OFFSETS)));
        let start = Start { incarnation, actor: Actor(rng.bits()) };
        let mut own = own_entry(&config, &identity, start.incarnation, Some(known), out);
        // An earlier recovery that is missing from `known` has opened no slot; see `repair::rebuild`. The
        // step is random only in case that process is still running.
        let step = rng.between(UNHEARD_GENERATIONS_MAX + 1, GENERATION_STEP_MAX);
        own.amnesia = known.amnesia.saturating_add(step as u32);
        let boot_record = OwnBootRecord::first(incarnation, rng.bits());
        let mut slots = SlotTable::lost();
        let (ring, forgotten) = SavedRing::forgotten();
        let is_newcomer = known.phase.stage == Stage::Learning;
        let mut entries = vec![
            (MetaKey::Identity, Some(codec::encode(&identity).into())),
            (MetaKey::Start, Some(codec::encode(&start).into())),
            (MetaKey::SlotTable, slots.save().flatten()),
            boot_record.entry(),
            Recovered::remember(&own),
            forgotten,
        ];
        entries.extend(is_newcomer.then(|| (MetaKey::Newcomer, Some(Bytes::new()))));
        let mut disk_tracker = DiskTracker::default();
        disk_tracker.persist(entries, SyncWaiter::Start(start.actor), out);
        let wants_to_join = config.joins && is_newcomer;
        let state = DurableState { slots, ring, wants_to_join, ..DurableState::default() };
        Ok(Node::assemble(config, start, (own, boot_record), state, disk_tracker, now, rng))
    }

    fn assemble(
        config: NodeConfig,
        start: Start,
        (own, boot_record): (Entry, OwnBootRecord),
        mut state: DurableState,
        disk_tracker: DiskTracker,
        now: Now,
        mut rng: Rng,
    ) -> Node {
        let id = own.id;
        state.handoff.number_from(rng.bits());
        let membership = Membership::new(&config, own, boot_record, state.recovered, rng.fork());
        let mut antientropy = AntiEntropy::new(id, &config.antientropy, rng.fork());
        if membership.runs().directory() != start.incarnation {
            antientropy.on_outage(now.monotonic);
        }
        Node {
            run_state: RunState::Starting,
            started_at: now.monotonic,
            incarnation: start.incarnation,
            next_deadline: Moment::NEVER,
            pause_detector: PauseDetector::default(),
            membership,
            ring: RingManager::new(id, state.ring, state.wants_to_join),
            synchronisation: state.synchronisation,
            disk_space: DiskSpace::UNKNOWN,
            access: None,
            view: None,
            coordinator: Coordinator::new(&mut rng),
            writes: WriteState::new(start.actor, now),
            reads: ReadState::default(),
            steady: SteadyPeriod::new(state.log_end),
            disk_tracker,
            recovery: Recovery::new(state.slots),
            antientropy,
            collector: Collector::new(id, &config.gc, rng.bits()),
            gc_table: state.gc_table,
            handoff: state.handoff,
            handover: state.handover,
            reports: PeerReports::default(),
            counts: Counts::default(),
            rng,
            config,
        }
    }
}

/// Builds the entry that this node gossips about itself. A member's stored place (the value that determines
/// which slots it gets), zone and weight override the configuration, because changing placement in one step
/// could let a read quorum miss a committed write.
fn own_entry(
    config: &NodeConfig,
    identity: &Identity,
    incarnation: Incarnation,
    previous: Option<&Entry>,
    out: &mut Vec<Output>,
) -> Entry {
    let mut own = Entry {
        id: identity.node,
        place: Place(identity.node.0),
        name: identity.name.clone(),
        addresses: config.addresses.clone(),
        zone: config.zone.clone(),
        weight: config.weight,
        incarnation,
        version: 0,
        amnesia: 0,
        phase: Phase::default(),
    };
    if let Some(previous) = previous {
        if (&previous.zone, previous.weight) != (&own.zone, own.weight) {
            let message = format!(
                "the configuration sets zone {} and weight {}, but the node remains a member with zone {} \
                 and weight {}; use `starling members set` to change them",
                own.zone, own.weight, previous.zone, previous.weight
            );
            out.push(Output::Notice(Notice::Trouble(message)));
        }
        own.place = previous.place;
        own.zone = previous.zone.clone();
        own.weight = previous.weight;
        own.amnesia = previous.amnesia;
        own.phase = previous.phase;
    }
    own
}

fn unreadable(error: impl ToString) -> StartError {
    StartError::Unreadable(error.to_string())
}

fn read<T: DeserializeOwned>(
    meta: &BTreeMap<MetaKey, Bytes>,
    key: &MetaKey,
) -> Result<Option<T>, StartError> {
    let decode =
        |bytes: &Bytes| codec::decode(bytes).map_err(|e| StartError::Unreadable(format!("{key:?}: {e}")));
    meta.get(key).map(decode).transpose()
}
