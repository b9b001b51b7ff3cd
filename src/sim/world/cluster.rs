//! The simulated hardware, and the basic operations on it: crashing and pausing hosts, and replacing disks.

pub(super) mod checkers;
mod event_queue;
mod output_checks;

use std::time::Duration;

use starling_check::history::LostDisk;
use starling_check::invariants::{Invariant, Violation};
use starling_core::ring::replicas::Replicas;
use starling_core::rng::Rng;
use starling_core::time::Moment;

use self::checkers::Checkers;
pub(super) use self::event_queue::{DuplicateEvent, Event, EventQueue, FaultEnd};
use crate::disk::{CrashOutcome, Disk};
use crate::fault_filter::FaultFilter;
use crate::faults::{FaultKind, Swarm};
use crate::host::{self, CopyState, Host};
use crate::hosts::Hosts;
use crate::network::Network;
use crate::report::Counts;
use crate::trace::{About, Trace};

/// The duration of a crash or pause that lasts until a driver ends it.
pub(crate) const FOREVER: Duration = Duration::from_secs(1 << 40);

/// How long a clean shutdown may take before the process is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// The state that all parts of the simulation act on. The cluster never calls those parts, and
/// never passes an input to a node.
pub(crate) struct Cluster {
    pub(crate) hosts: Hosts,
    /// The replication factor at bootstrap.
    pub(crate) replicas: Replicas,
    pub(crate) network: Network,
    pub(crate) queue: EventQueue,
    pub(crate) rng: Rng,
    pub(crate) swarm: Swarm,
    pub(crate) fault_filter: FaultFilter,
    pub(crate) in_safety_phase: bool,
    pub(crate) trace: Trace,
    pub(crate) checkers: Checkers,
    pub(crate) counts: Counts,
    /// The time and host of each disk that was lost or replaced by a backup.
    pub(crate) lost_disks: Vec<LostDisk>,
    /// The total distance of the steps of all clocks.
    pub(crate) stepped_ms: u64,
    #[cfg(feature = "planted-bugs")]
    pub(crate) planted: crate::planted::BugInjector,
}

impl Cluster {
    pub(crate) fn now(&self) -> Moment {
        self.queue.now()
    }

    /// Records a line about the whole cluster in the trace.
    pub(crate) fn note(&mut self, text: impl FnOnce() -> String) {
        self.trace.line(self.queue.now(), About::All, text);
    }

    /// Adds an event to the trace hash.
    pub(crate) fn hash_event(&mut self, kind: u8, place: usize, number: u64) {
        self.trace.event(self.queue.now(), kind, place, number);
    }

    /// Whether no invariant has been violated so far.
    pub(crate) fn is_ok(&self) -> bool {
        self.checkers.violations.is_empty()
    }

    /// Reports a violation, which ends the run.
    pub(crate) fn fail(&mut self, invariant: Invariant, evidence: impl Into<String>) {
        self.checkers.report([Violation::general(invariant, evidence)]);
    }

    pub(crate) fn report_malfunction(&mut self, index: usize, what: &str) {
        self.fail(Invariant::NoMalfunction, format!("the node on {} {what}", host::name(index)));
    }

    /// Numbers a fault, and returns false if the options exclude it.
    pub(crate) fn inject(&mut self, kind: FaultKind) -> bool {
        let Some(number) = self.fault_filter.admit(kind) else { return false };
        self.hash_event(b'f', kind as usize, u64::from(number));
        self.trace.fault(Some(number));
        self.counts.faults += 1;
        true
    }

    /// A random time in this inclusive range of milliseconds.
    pub(crate) fn random_millis(&mut self, (least, most): (u64, u64)) -> Duration {
        Duration::from_millis(self.rng.between(least, most))
    }

    /// A random time in this inclusive range of microseconds.
    pub(crate) fn random_micros(&mut self, (least, most): (u64, u64)) -> Duration {
        Duration::from_micros(self.rng.between(least, most))
    }

    /// A random time for a host to stay down.
    pub(crate) fn down_time(&mut self) -> Duration {
        self.random_micros((10_000, (self.swarm.span_max.as_micros() as u64).max(10_000)))
    }

    /// Kills a host's process, if it has one, and restarts it after `down`.
    pub(crate) fn crash(&mut self, index: usize, down: Duration, how: &str) {
        let host = &mut self.hosts[index];
        if host.process.take().is_none() {
            return;
        }
        let outcome = host.disk.crash(&mut self.rng);
        host.paused_until = self.queue.now();
        host.sync_fails = false;
        #[cfg(feature = "planted-bugs")]
        crate::disk::planted_faults::crashed(&mut host.disk, &mut self.rng);
        self.counts.crashes += 1;
        self.trace.disk_closed(index);
        self.queue.discard_held(index);
        self.note(|| {
            let span = if down < FOREVER { format!(", and is down for {down:?}") } else { String::new() };
            let unsynced = match outcome {
                CrashOutcome::Idle => "",
                CrashOutcome::Kept => "; its unsynced writes survive",
                CrashOutcome::Torn => "; its unsynced writes are torn",
                CrashOutcome::Lost => "; its unsynced writes are lost",
            };
            format!("{} {how}{span}{unsynced}", host::name(index))
        });
        self.queue.push_after(down, Event::Start { host: index });
    }

    /// Like `crash`, with a random down time.
    pub(crate) fn crash_for_a_while(&mut self, index: usize, how: &str) {
        let down = self.down_time();
        self.crash(index, down, how);
    }

    /// Marks a process as shutting down, and schedules a kill in case that takes too long. Returns false if
    /// there is no process, or it is already shutting down.
    pub(crate) fn begin_shutdown(&mut self, index: usize, down: Duration) -> bool {
        let Host { process: Some(process), boot, .. } = &mut self.hosts[index] else { return false };
        if std::mem::replace(&mut process.is_stopping, true) {
            return false;
        }
        self.queue.push_after(STOP_TIMEOUT, Event::StopTimeout { host: index, boot: *boot, down });
        self.note(|| format!("{} is asked to shut down", host::name(index)));
        true
    }

    /// Closes a host's disk cleanly.
    pub(crate) fn close_disk(&mut self, index: usize) {
        if let Err(error) = self.hosts[index].disk.shut(&mut self.rng) {
            self.report_malfunction(index, &format!("cannot close its disk: {error}"));
        }
    }

    pub(crate) fn is_paused(&self, index: usize) -> bool {
        self.hosts[index].paused_until > self.now()
    }

    /// Suspends a host: its events are held back.
    pub(crate) fn pause(&mut self, host: usize, span: Duration) {
        self.note(|| format!("{} is paused for {span:?}", host::name(host)));
        let until = (self.now() + span).max(self.hosts[host].paused_until);
        self.hosts[host].paused_until = until;
        self.queue.push(until, Event::Resume { host });
    }

    /// Ends a pause after `span` at the latest.
    pub(crate) fn resume_within(&mut self, host: usize, span: Duration) {
        let at = self.now() + span;
        if self.hosts[host].paused_until > at {
            self.hosts[host].paused_until = at;
            self.queue.push(at, Event::Resume { host });
        }
    }

    /// Heals these hosts and the links among them. Their clocks stay wrong.
    pub(crate) fn heal(&mut self, hosts: &[usize]) {
        self.network.heal_among(hosts);
        for &index in hosts {
            self.resume_within(index, Duration::from_secs(1));
            let host = &mut self.hosts[index];
            host.slowness = 0;
            host.disk.is_full = false;
            host.sync_fails = false;
            host.is_frozen = false;
            if host.process.is_none() {
                let down = self.random_millis((1, 500));
                self.queue.push_after(down, Event::Start { host: index });
            }
        }
    }

    /// The lowest replication factor that the run may reach. Faults must not destroy more copies than that
    /// factor tolerates.
    pub(crate) fn fewest_replicas(&self) -> usize {
        self.replicas.get().min(self.swarm.replicas_min.map_or(usize::MAX, usize::from))
    }

    /// Whether a host can safely lose its disk: there are enough other replicas, and none of them is missing
    /// data.
    pub(crate) fn may_lose_disk(&self, index: usize) -> bool {
        // If the ring changes, the other nodes must also still have their Paxos votes on it. If two of three
        // nodes lost their votes, neither could restore its own.
        let votes = |host: &Host| host.node().is_some_and(|node| !node.has_forgotten_votes());
        self.hosts.len() >= 3
            && self.fewest_replicas() >= 3
            && self.hosts.are_bootstrapped()
            && self.hosts.others(index).all(|host| {
                !host.needs_rebuild
                    && !host.may_lack_a_record()
                    && (!self.swarm.changes_ring() || votes(host))
            })
    }

    /// Whether a host is down and can safely lose its disk.
    pub(crate) fn is_expendable(&self, index: usize) -> bool {
        self.hosts[index].process.is_none() && self.may_lose_disk(index)
    }

    /// Erases the disk of a stopped host. Its node has to be recovered.
    pub(crate) fn lose_disk(&mut self, index: usize) {
        self.note(|| format!("{} has lost its disk", host::name(index)));
        self.record_loss(index);
        self.replace_disk(index);
        self.hosts[index].needs_rebuild = true;
        self.checkers.starts.lost(index);
        self.counts.disks_lost += 1;
    }

    /// Tells the checkers that a host is about to lose its records.
    pub(crate) fn record_loss(&mut self, index: usize) {
        let records = Some(self.checkers.observer.disk_lost(index));
        self.lost_disks.push(LostDisk { records, ..LostDisk::at(self.now(), index) });
    }

    /// Gives a stopped host an empty disk.
    pub(crate) fn replace_disk(&mut self, index: usize) {
        let host = &mut self.hosts[index];
        let page_keys = host.disk.page_keys;
        host.disk = Disk::new(self.swarm.flush_per_mille, &mut self.rng);
        host.disk.page_keys = page_keys;
        host.copied = CopyState::Original;
        self.checkers.observer.disk_lost(index);
        self.trace.disk_closed(index);
    }

    /// Queues a wake-up for a node's next deadline, unless an earlier one is already queued.
    pub(crate) fn schedule_wake(&mut self, index: usize) {
        let Host { process: Some(process), clock, boot, .. } = &mut self.hosts[index] else { return };
        let at = clock.when(process.node.next_deadline());
        if at < process.wakes_at {
            // Wake no earlier than the next microsecond, because the node has just handled the current one.
            process.wakes_at = at.max(self.queue.now() + Duration::from_micros(1));
            self.queue.push(process.wakes_at, Event::Wake { host: index, boot: *boot });
        }
    }
}
