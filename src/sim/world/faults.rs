//! Injects and ends the individual faults of a run.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use starling_check::invariants::{Invariant, Violation};
use starling_core::ring::version::RingVersion;
use starling_core::time::Moment;
use starling_protocol::input::Input;

use super::super::faults::{Fault, FaultKind};
use super::super::host;
use super::super::trace::About;
use super::{Event, FaultEnd, World};

/// The time limit for anti-entropy to repair the keys that no client compares. Several of its slowest cycles.
const CONVERGENCE_MAX: Duration = Duration::from_secs(120);

/// How often the disks are compared meanwhile.
const COMPARE_DISKS_EVERY: Duration = Duration::from_secs(1);

/// The time allowed for anti-entropy sessions that started before the replicas converged.
const EXCHANGES_END_MAX: Duration = Duration::from_secs(5);

/// How long no records may be sent after that. Longer than the slowest anti-entropy cycle.
const IDLE_EXCHANGES_SPAN: Duration = Duration::from_secs(35);

/// The views and rings of the nodes are compared once per this many faults.
const COMPARED_EVERY: u64 = 32;

impl World {
    pub(super) fn next_fault(&mut self) {
        let Some((kind, fault)) = self.swarm.next(self.hosts.len(), &mut self.fault_rng) else { return };
        if !self.inject(kind) {
            return;
        }
        self.maybe_copy_disk();
        if self.counts.faults.is_multiple_of(COMPARED_EVERY) {
            self.compare_views();
        }
        match fault {
            Fault::Crash { host, down } => self.lose_power(host, down),
            Fault::Stop { host, down } => self.stop(host, down),
            Fault::Pause { host, span } => self.pause(host, span),
            Fault::Cut { shape, links, span } => {
                self.note(About::All, || format!("partition for {span:?}: {shape}"));
                self.network.cut(&links);
                self.heal_after(span, links);
            }
            Fault::Clog { link, delay, span } => {
                let (from, to) = (host::name(link.0), host::name(link.1));
                self.note(About::All, || format!("{from} to {to} takes {delay:?} longer for {span:?}"));
                self.network.clog(link, delay);
                self.enqueue(self.now + span, Event::EndFault(FaultEnd::Clog(link)));
            }
            Fault::Jump { host, by_ms } => {
                self.note(About::All, || {
                    format!("the wall clock of {} jumps by {by_ms} ms", host::name(host))
                });
                self.hosts[host].clock.jump(by_ms);
            }
            Fault::SlowDisk { host, slowness, span } => {
                self.note(About::All, || format!("the disk of {} is slow for {span:?}", host::name(host)));
                self.hosts[host].slowness += slowness;
                let ending = FaultEnd::SlowDisk { host, slowness };
                self.enqueue(self.now + span, Event::EndFault(ending));
            }
            Fault::SyncError { host } => {
                self.note(About::All, || format!("the next sync of {} will fail", host::name(host)));
                self.hosts[host].sync_fails = true;
            }
            Fault::FullDisk { host, span } => {
                self.note(About::All, || format!("the disk of {} is full for {span:?}", host::name(host)));
                self.hosts[host].disk.is_full = true;
                self.enqueue(self.now + span, Event::EndFault(FaultEnd::FullDisk { host }));
            }
            Fault::Idle { span } => {
                self.note(About::All, || format!("the clients pause for {span:?}"));
                self.workload.pause_clients(self.now + span);
            }
            Fault::Schedule => self.begin_schedule(),
            Fault::Rot { host } => self.damage_random_record(host),
            Fault::Clone { host } => self.clone_node(host),
            Fault::Ring { host } => self.change_ring(host),
        }
    }

    /// Schedules a partition to heal, either all at once or piece by piece in random order.
    fn heal_after(&mut self, span: Duration, mut links: Vec<(usize, usize)>) {
        let pieces = if self.rng.chance(300) { 3 } else { 1 };
        self.rng.shuffle(&mut links);
        for piece in links.chunks(links.len().div_ceil(pieces).max(1)) {
            let longest = super::super::clock::micros(span);
            let after = if pieces == 1 { longest } else { self.rng.between(longest / 4, longest) };
            let at = self.now + Duration::from_micros(after);
            self.enqueue(at, Event::EndFault(FaultEnd::Cut(piece.to_vec())));
        }
    }

    /// Shuts a node down cleanly, and kills it if that takes too long.
    pub(super) fn stop(&mut self, host: usize, down: Duration) {
        let boot = self.hosts[host].boot;
        let Some(process) = &mut self.hosts[host].process else { return };
        if !std::mem::replace(&mut process.is_stopping, true) {
            self.note(About::All, || format!("{} is asked to shut down", host::name(host)));
            let event = Event::StopTimeout { host, boot, down };
            self.enqueue(self.now + Duration::from_secs(10), event);
            self.input(host, Input::Stop);
        }
    }

    /// Suspends a host: its events are held back.
    pub(super) fn pause(&mut self, host: usize, span: Duration) {
        self.note(About::All, || format!("{} is paused for {span:?}", host::name(host)));
        let until = (self.now + span).max(self.hosts[host].paused_until);
        self.hosts[host].paused_until = until;
        self.enqueue(until, Event::Resume { host });
    }

    /// Ends a pause by `at` at the latest.
    pub(super) fn resume_by(&mut self, host: usize, at: Moment) {
        if self.hosts[host].paused_until > at {
            self.hosts[host].paused_until = at;
            self.enqueue(at, Event::Resume { host });
        }
    }

    /// Handles the events that were held back during a pause, in their order and before any later event.
    pub(super) fn resume(&mut self, host: usize) {
        if self.hosts[host].paused_until > self.now {
            return;
        }
        for event in std::mem::take(&mut self.held_events[host]) {
            self.enqueue(self.now, event);
        }
    }

    /// Numbers a fault, and returns false if the options exclude it.
    pub(super) fn inject(&mut self, kind: FaultKind) -> bool {
        let Some(number) = self.fault_filter.admit(kind, self.now) else { return false };
        self.trace.event(self.now, b'f', kind as usize, u64::from(number));
        self.trace.fault(Some(number));
        self.counts.faults += 1;
        true
    }

    pub(super) fn end_fault(&mut self, ending: FaultEnd) {
        match ending {
            FaultEnd::Cut(links) => {
                self.note(About::All, || "a partition heals, fully or in part".to_owned());
                self.network.heal(&links);
            }
            FaultEnd::Clog(link) => self.network.unclog(link),
            FaultEnd::SlowDisk { host, slowness } => self.hosts[host].slowness -= slowness,
            FaultEnd::FullDisk { host } => self.hosts[host].disk.is_full = false,
        }
    }

    pub(super) fn crash(&mut self, index: usize, down: Duration, how: &str) {
        if self.hosts[index].process.take().is_none() {
            return;
        }
        self.counts.crashes += 1;
        self.trace.disk_closed(index);
        let outcome = self.hosts[index].disk.crash(&mut self.rng);
        self.hosts[index].paused_until = self.now;
        self.hosts[index].sync_fails = false;
        self.held_events[index].clear();
        self.note(About::All, || {
            format!("{} {how}; down for {down:?}, unsynced log group: {outcome:?}", host::name(index))
        });
        #[cfg(test)]
        self.planted.crashed(&mut self.hosts[index].disk, &mut self.rng);
        self.enqueue(self.now + down, Event::Start { host: index });
    }

    /// A key whose record differs between the disks of its replicas.
    fn divergent_key(&mut self) -> Option<Bytes> {
        // Listing a corrupt disk would consume the report of its corruption. Its peers list the same keys.
        let sound = self.hosts.iter_mut().filter(|host| !host.disk.is_rotten());
        let keys: BTreeSet<_> = sound.flat_map(|host| host.disk.keys()).collect();
        let views = self.hosts.iter().filter_map(|host| host.process.as_ref()?.node.ring_view());
        let view = views.max_by_key(|view| view.version())?;
        keys.into_iter().find_map(|(slot, key)| {
            let replicas = view.slot(slot).read_set().iter().filter_map(|node| self.ids.get(node));
            let records: Vec<_> = replicas.filter_map(|host| self.hosts[*host].disk.peek(&key)).collect();
            records.windows(2).any(|pair| pair[0] != pair[1]).then_some(key)
        })
    }

    /// Checks that the replicas of all keys converge. The clients compare only the keys of the main workload,
    /// and not those of the probes, such as counters and registers.
    fn check_disks_converge(&mut self) {
        let deadline = self.now + CONVERGENCE_MAX;
        while self.violations.is_empty()
            && let Some(key) = self.divergent_key()
        {
            if self.now >= deadline {
                let key = String::from_utf8_lossy(&key);
                let evidence = format!("the replicas of {key} still differ after {CONVERGENCE_MAX:?}");
                return self.violations.push(Violation::general(Invariant::Convergence, evidence));
            }
            self.run_until(self.now + COMPARE_DISKS_EVERY, |_| false);
        }
    }

    /// Checks that the replicas converge once writes have stopped, and that anti-entropy then sends nothing.
    pub(super) fn check_exchanges_idle(&mut self) {
        let versions = |world: &World| -> Vec<Option<RingVersion>> {
            let nodes = world.hosts.iter().map(|host| host.process.as_ref().map(|process| &process.node));
            nodes.map(|node| Some(node?.ring()?.version())).collect()
        };
        let moved = |world: &World| {
            let processes = world.hosts.iter().filter_map(|host| host.process.as_ref());
            processes.map(|process| process.node.exchanges().keys_sent).sum::<u64>()
        };
        while self.violations.is_empty() {
            self.check_disks_converge();
            // Let sessions that started before convergence finish.
            self.run_until(self.now + EXCHANGES_END_MAX, |_| false);
            let (ring, before) = (versions(self), moved(self));
            self.run_until(self.now + IDLE_EXCHANGES_SPAN, |_| false);
            if versions(self) != ring {
                // A ring change accepted before healing has made progress, and new replicas have copied their
                // slots.
                self.check_ring_changes_end();
                continue;
            }
            let more = moved(self) - before;
            if more > 0 {
                let evidence = format!(
                    "{more} records were sent between replicas that had been equal for {EXCHANGES_END_MAX:?}"
                );
                self.violations.push(Violation::general(Invariant::Convergence, evidence));
            }
            return;
        }
    }

    pub(super) fn down_time(&mut self) -> Duration {
        let longest = self.swarm.span_max.as_micros() as u64;
        Duration::from_micros(self.rng.between(10_000, longest.max(10_000)))
    }

    /// Ends all faults, except that clocks stay wrong.
    pub(super) fn heal(&mut self) {
        self.note(About::All, || "everything heals".to_owned());
        self.end_safety();
        let all: Vec<usize> = (0..self.hosts.len()).collect();
        self.repair(&all);
    }

    /// Ends the safety phase: no new faults from here on.
    pub(super) fn end_safety(&mut self) {
        self.in_safety_phase = false;
        self.schedule_run = None;
        self.end_duplicate("is stopped by the operator");
        self.workload.stop();
    }

    /// Heals these hosts and the links among them.
    pub(super) fn repair(&mut self, hosts: &[usize]) {
        self.network.heal_among(hosts);
        for &index in hosts {
            self.resume_by(index, self.now + Duration::from_secs(1));
            let host = &mut self.hosts[index];
            host.slowness = 0;
            host.disk.is_full = false;
            host.sync_fails = false;
            host.is_frozen = false;
            if host.process.is_none() {
                let at = self.now + Duration::from_millis(self.rng.between(1, 500));
                self.enqueue(at, Event::Start { host: index });
            }
        }
    }
}
