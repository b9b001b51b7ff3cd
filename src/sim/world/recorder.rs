//! Takes snapshots of a simulated cluster at regular intervals. Recording is read-only, so it does not affect
//! the run.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use starling_check::history::WriteId;
use starling_check::invariants::{Invariant, Violation};
use starling_check::snapshot::{
    self, ActorNames, FaultyLink, Held, KeySnapshot, NodeSnapshot, ProcessState, Rings, Snapshot,
};
use starling_core::causality::Record;
use starling_core::stored_value::StoredValue;
use starling_core::time::Moment;

use super::super::host::{self, Host};
use super::super::replay::{Frame, Progress, millis};
use super::super::report::Report;
use super::World;

/// The virtual time between two snapshots.
const INTERVAL: Duration = Duration::from_millis(200);

/// The longest run, in virtual time.
const SPAN_MAX: Duration = Duration::from_secs(3_600);

/// The maximum number of frames. Unchanged snapshots do not count.
const FRAMES_MAX: usize = 5_000;

/// The maximum number of keys to track.
const KEYS_MAX: usize = 16;

/// The frames of a run so far.
#[derive(Default)]
pub(crate) struct Recorder {
    pub(crate) frames: Vec<Frame>,
    pub(crate) rings: Rings,
    /// Why the recorder aborted the run, if it did.
    pub(crate) error: Option<String>,
    /// A step number, and how long the cluster keeps running before that step.
    pub(crate) pause: Option<(usize, Duration)>,
    progress: Arc<Progress>,
    actors: ActorNames,
    keys: Vec<(String, Bytes)>,
    /// Caches the last stored value per node and key, and its record unless corrupt, because large values are
    /// slow to verify.
    decoded: BTreeMap<(String, Bytes), (StoredValue, Option<Record>)>,
    /// Time zero for the frames. No frame is taken until it is set.
    origin: Option<Moment>,
    step: usize,
    due: Moment,
}

impl Recorder {
    pub(crate) fn new(progress: Arc<Progress>) -> Recorder {
        Recorder { progress, ..Recorder::default() }
    }
}

impl World {
    /// Like [`run`](World::run), but tracks one key and also returns the recorder with its frames.
    pub(crate) fn record(mut self, key: Bytes, recorder: Recorder) -> (Report, Recorder) {
        let keys = vec![(String::from_utf8_lossy(&key).into_owned(), key)];
        self.recorder = Some(Recorder { keys, origin: Some(self.now), ..recorder });
        self.run_phases();
        let recorder = self.end_recording();
        (self.report(), recorder)
    }

    /// Takes the last frame before a scenario step. `origin` is the scenario's start time.
    pub(super) fn record_step(&mut self, number: usize, origin: Moment, mut keys: Vec<(String, Bytes)>) {
        let Some(recorder) = &mut self.recorder else { return };
        keys.truncate(KEYS_MAX);
        (recorder.origin, recorder.keys) = (Some(origin), keys);
        if let Some((_, span)) = recorder.pause.take_if(|(before, _)| *before == number) {
            self.run_until(self.now + span, |_| false);
        }
        self.take_frame(true);
        if let Some(recorder) = &mut self.recorder {
            (recorder.step, recorder.due) = (number + 1, self.now);
        }
    }

    /// Takes a frame if one is due, and aborts a run that is cancelled or too long.
    pub(super) fn record_if_due(&mut self) {
        let Some(recorder) = self.recorder.as_mut().filter(|recorder| recorder.due <= self.now) else {
            return;
        };
        recorder.due = self.now + INTERVAL;
        let span = self.now.since(Moment::default());
        recorder.progress.simulated_ms.store(millis(span), Ordering::Relaxed);
        let error = if recorder.progress.is_cancelled.load(Ordering::Relaxed) {
            "the run was cancelled because another one started".to_owned()
        } else if span > SPAN_MAX || recorder.frames.len() >= FRAMES_MAX {
            format!(
                "the run is too long to show: the limit is one hour or {FRAMES_MAX} changes; use \
                 `starling sim`, which has no limit"
            )
        } else {
            return self.take_frame(false);
        };
        // A violation is the way to stop a run in any phase.
        self.violations.push(Violation::general(Invariant::NoMalfunction, error.clone()));
        recorder.error = Some(error);
    }

    /// Takes the last frame.
    pub(super) fn end_recording(&mut self) -> Recorder {
        self.take_frame(true);
        self.recorder.take().unwrap_or_default()
    }

    fn take_frame(&mut self, even_if_unchanged: bool) {
        let Some(mut recorder) = self.recorder.take() else { return };
        if let Some(origin) = recorder.origin {
            let (step, snapshot) = (recorder.step, self.snapshot(&mut recorder));
            let is_new =
                recorder.frames.last().is_none_or(|last| last.step != step || last.snapshot != snapshot);
            if is_new || even_if_unchanged {
                recorder.frames.push(Frame { at_ms: millis(self.now.since(origin)), step, snapshot });
            }
        }
        self.recorder = Some(recorder);
    }

    fn snapshot(&self, recorder: &mut Recorder) -> Snapshot {
        let names: Vec<String> = (0..self.hosts.len()).map(host::name).collect();
        self.ids.iter().for_each(|(id, host)| recorder.rings.name(*id, &names[*host]));
        let hosts = || self.hosts.iter().zip(&names).filter(|(host, _)| host.boot > 0);
        for (host, name) in hosts() {
            let Some(process) = &host.process else { continue };
            recorder.actors.learn(process.node.actor(), name);
            process.node.ring().into_iter().for_each(|ring| recorder.rings.update(ring, self.replicas));
        }
        let mut held = |host: &Host, name: &String, key: &Bytes| {
            let Some(value) = host.disk.peek(key)? else { return Some(Held::default()) };
            let decode = || (value.clone(), value.open(key).ok());
            let decoded = recorder.decoded.entry((name.clone(), key.clone())).or_insert_with(decode);
            if decoded.0 != value {
                *decoded = decode();
            }
            Some(match &decoded.1 {
                None => Held::unknown("its record is corrupt".to_owned()),
                Some(record) => Held::of(
                    &record.shown_at(host.client_time(self.now)),
                    &recorder.actors,
                    WriteId::label_of,
                ),
            })
        };
        let key = |(name, key): &(String, Bytes)| {
            let held = hosts().filter_map(|(host, name)| Some((name.clone(), held(host, name, key)?)));
            KeySnapshot::new(name, key, held.collect())
        };
        Snapshot {
            nodes: hosts().map(|(host, name)| self.node_snapshot(host, name.clone())).collect(),
            faults: FaultyLink::between(&names, |from, to| self.network.fault(from, to)),
            ring: recorder.rings.newest(),
            keys: recorder.keys.iter().map(key).collect(),
        }
    }

    fn node_snapshot(&self, host: &Host, name: String) -> NodeSnapshot {
        let Some(node) = host.process.as_ref().map(|process| &process.node) else {
            let mut rings = self.hosts.iter().filter_map(|host| host.process.as_ref()?.node.ring());
            // A host forgets its node's id when the node exits after leaving the ring.
            let has_left = host.id.is_none_or(|id| rings.any(|ring| ring.is_retired(id)));
            let process = if has_left { ProcessState::Left } else { ProcessState::Down };
            return NodeSnapshot { name, process, ..NodeSnapshot::default() };
        };
        let is_paused = host.paused_until > self.now;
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
            clock_offset_s: (node.membership().clock_offset() + 500).div_euclid(1_000),
        }
    }
}
