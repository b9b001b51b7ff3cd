//! Takes snapshots of a simulated cluster at regular intervals, and records its messages. Recording is read-only,
//! so it does not affect the run.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use starling_check::history::WriteId;
use starling_check::invariants::Invariant;
use starling_core::causality::Record;
use starling_core::stored_value::StoredValue;
use starling_core::time::Moment;
use starling_core::wire::client::Fault;
use starling_core::wire::tap::Sighting;
use starling_protocol::tap::Tap;
use starling_scenario::snapshot::{
    self, DotNames, FaultyLink, Held, KeySnapshot, NodeSnapshot, ProcessState, Rings, Snapshot, ZoneSnapshot,
};
use starling_scenario::zones::Zones;

use super::taps::Taps;
use crate::clock::micros;
use crate::host::{self, Host};
use crate::replay::{Frame, ReplayOptions};
use crate::world::cluster::Cluster;

/// The virtual time between two snapshots.
const INTERVAL: Duration = Duration::from_millis(200);

/// The longest run, in virtual time.
const SPAN_MAX: Duration = Duration::from_secs(3_600);

/// The maximum number of frames. Unchanged snapshots do not count.
const FRAMES_MAX: usize = 5_000;

/// Until a scenario has this many frames, it also gets one for each message about a key. The page can then
/// show a replica's value change when the message arrives.
const DETAILED_FRAMES_MAX: usize = 1_000;

/// The maximum number of keys to track.
const KEYS_MAX: usize = 16;

/// The frames of a run so far.
#[derive(Default)]
pub(crate) struct Recorder {
    pub(crate) frames: Vec<Frame>,
    pub(crate) rings: Rings,
    /// A scenario's zones.
    pub(crate) zones: Zones,
    pub(crate) dots: DotNames,
    pub(crate) taps: Taps,
    /// When each scenario step started, in microseconds.
    pub(crate) step_starts: Vec<u64>,
    /// If the recorder aborted the run: how many steps had started, and why.
    pub(crate) error: Option<(usize, String)>,
    /// A step number, and how long the cluster keeps running before that step.
    pub(crate) pause: Option<(usize, Duration)>,
    is_cancelled: Arc<AtomicBool>,
    /// For each node and key, the last stored value and its decoded record (`None` if corrupt). Cached
    /// because large values are slow to verify.
    decoded: BTreeMap<(String, Bytes), (StoredValue, Option<Record>)>,
    /// Time zero for the frames. No frame is taken until it is set.
    origin: Option<Moment>,
    step: usize,
    due: Moment,
}

impl Recorder {
    pub(crate) fn new(options: ReplayOptions) -> Recorder {
        let mut recorder = Recorder { is_cancelled: options.is_cancelled, ..Recorder::default() };
        recorder.taps.follows_gossip = options.follows_gossip;
        recorder
    }

    /// Sets time zero for the frames, and the keys that they show.
    pub(crate) fn track(&mut self, origin: Moment, keys: impl IntoIterator<Item = (String, Bytes)>) {
        (self.origin, self.taps.names.keys) = (Some(origin), keys.into_iter().take(KEYS_MAX).collect());
    }

    /// Takes the last frame before a scenario step.
    pub(crate) fn begin_step(&mut self, cluster: &Cluster, number: usize) {
        self.take_frame(cluster, true);
        (self.step, self.due) = (number + 1, cluster.now());
        self.step_starts.extend(self.frames.last().map(|frame| frame.at_us));
    }

    /// Records the message that `look` finds with a host's tap, if any.
    pub(crate) fn observe(
        &mut self,
        host: usize,
        now: Moment,
        look: impl FnOnce(&mut Tap) -> Option<Sighting>,
    ) {
        let Some(origin) = self.origin else { return };
        let is_about_key = self.taps.observe(host, micros(now.since(origin)), look);
        if is_about_key && self.step > 0 && self.frames.len() < DETAILED_FRAMES_MAX {
            self.due = now;
        }
    }

    /// Takes a frame if one is due, and aborts a run that is cancelled or too long.
    pub(crate) fn record_if_due(&mut self, cluster: &mut Cluster) {
        if self.due > cluster.now() {
            return;
        }
        self.due = cluster.now() + INTERVAL;
        let span = cluster.now().since(Moment::default());
        let error = if self.is_cancelled.load(Ordering::Relaxed) {
            "the run was cancelled".to_owned()
        } else if span > SPAN_MAX || self.frames.len() >= FRAMES_MAX {
            format!(
                "the run is too long to show: the limit is one hour or {FRAMES_MAX} changes; use \
                 `starling sim`, which has no limit"
            )
        } else {
            return self.take_frame(cluster, false);
        };
        // Report the error as a violation, because a violation stops a run in any phase.
        cluster.fail(Invariant::NoMalfunction, error.clone());
        self.error = Some((self.step, error));
    }

    pub(crate) fn take_frame(&mut self, cluster: &Cluster, even_if_unchanged: bool) {
        let Some(origin) = self.origin else { return };
        let (step, snapshot) = (self.step, self.snapshot(cluster));
        let is_new = self.frames.last().is_none_or(|last| last.step != step || last.snapshot != snapshot);
        if is_new || even_if_unchanged {
            self.frames.push(Frame { at_us: micros(cluster.now().since(origin)), step, snapshot });
        }
    }

    fn snapshot(&mut self, cluster: &Cluster) -> Snapshot {
        let names: Vec<String> = (0..cluster.hosts.len()).map(host::name).collect();
        cluster.hosts.ids().for_each(|(id, host)| self.rings.name(id, &names[host]));
        let hosts = || cluster.hosts.iter().zip(&names).filter(|(host, _)| host.boot > 0);
        for (host, name) in hosts() {
            let Some(process) = &host.process else { continue };
            self.dots.learn_actor(process.node.actor(), name);
            if let Some(ring) = process.node.ring() {
                self.rings.update(ring, cluster.replicas);
            }
        }
        let mut held = |host: &Host, name: &String, key: &Bytes| {
            if host.process.is_none() && host.disk.is_blank() {
                return Some(Held::default());
            }
            let Some(value) = host.disk.peek(key)? else { return Some(Held::default()) };
            let decode = || (value.clone(), value.open(key).ok());
            let decoded = self.decoded.entry((name.clone(), key.clone())).or_insert_with(decode);
            if decoded.0 != value {
                *decoded = decode();
            }
            Some(match &decoded.1 {
                None => Held::unknown("its record is corrupt".to_owned()),
                Some(record) => {
                    Held::of(&record.shown_at(host.client_time(cluster.now())), &self.dots, WriteId::label_of)
                        .with_ballots_of(record)
                }
            })
        };
        let key = |(name, key): &(String, Bytes)| {
            let held = hosts().filter_map(|(host, name)| Some((name.clone(), held(host, name, key)?)));
            KeySnapshot::new(name, key, held.collect())
        };
        Snapshot {
            nodes: hosts().map(|(host, name)| node_snapshot(cluster, host, name.clone())).collect(),
            faults: FaultyLink::between(&names, |from, to| {
                // The distance between two zones is not a fault.
                let (fault, distance) =
                    (cluster.network.fault(from, to), self.zones.delay_ms(&names[from], &names[to]));
                Fault { delay_ms: fault.delay_ms.saturating_sub(distance), ..fault }
            }),
            zones: ZoneSnapshot::all(&self.zones),
            ring: self.rings.newest(),
            keys: self.taps.names.keys.iter().map(key).collect(),
        }
    }
}

fn node_snapshot(cluster: &Cluster, host: &Host, name: String) -> NodeSnapshot {
    let Some(node) = host.node() else {
        let mut rings = cluster.hosts.nodes().filter_map(|node| node.ring());
        // A host forgets its node's id when the node exits after leaving the ring.
        let has_left = host.id.is_none_or(|id| rings.any(|ring| ring.is_retired(id)));
        let process = if has_left { ProcessState::Left } else { ProcessState::Down };
        return NodeSnapshot { name, process, ..NodeSnapshot::default() };
    };
    let is_paused = host.paused_until > cluster.now();
    let mut members = node.membership().members();
    members.retain(|member| !node.ring().is_some_and(|ring| ring.is_released(member.entry.id)));
    let slow_disk = || (host.slowness > 0).then(|| "its disk is slow".to_owned());
    NodeSnapshot {
        name,
        process: if is_paused { ProcessState::Paused } else { ProcessState::Running },
        note: node.membership().waiting_for().or_else(slow_disk),
        beliefs: (!is_paused).then(|| snapshot::beliefs(&members)),
        ring_version: node.ring().map_or(0, |ring| ring.version().0),
        keys: None,
        hints: node.hints().len() as u64,
        slots_refilling: node.slots_to_rebuild() as u64,
        clock_offset_s: (node.membership().clock().offset() + 500).div_euclid(1_000),
    }
}
