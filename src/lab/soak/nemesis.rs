//! The nemesis (Jepsen's term for a fault injector), which starts and heals faults during a soak.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use starling_check::invariants::{Invariant, Violation};
use starling_core::rng::Rng;
use starling_core::wire::client::Status;
use starling_core::wire::count::Count;

use super::super::cluster::{Lab, NodeReport};
use super::super::process::State;
use super::event_recorder::EventRecorder;
use super::fault::{Fault, FaultKind, ScheduledFault};

/// How often the nemesis checks for faults that are due to start or end.
const TICK: Duration = Duration::from_millis(10);

/// How often it checks whether nodes have recovered.
const RECOVERY_POLL: Duration = Duration::from_millis(200);

/// The maximum number of simultaneous faults. With more, hardly any write would commit.
const ACTIVE_FAULTS_MAX: usize = 4;

/// How long a healed cluster may take to reconnect, to rebuild lost data, and to deliver its hints.
const RECOVERY_MAX: Duration = Duration::from_secs(60);

/// Replaces [`RECOVERY_MAX`] while a membership change is pending. It is longer because the cluster may wait
/// up to a minute before it retries a change that was rolled back.
const RING_CHANGE_MAX: Duration = Duration::from_secs(180);

/// How often a pending membership change is resent and checked.
const RING_CHANGE_POLL: Duration = Duration::from_secs(1);

/// How far back the timeline of a violation goes. A failure to recover shows the last faults before healing.
const EVENTS_BEFORE: Duration = RECOVERY_MAX.saturating_add(Duration::from_secs(30));

/// Injects faults into a lab.
#[derive(Debug)]
pub struct Nemesis {
    lab: Lab,
    recorder: Arc<EventRecorder>,
    /// The nodes that faults may target.
    nodes: Vec<String>,
    /// The initial number of nodes. The cluster never shrinks below it.
    nodes_min: usize,
    /// When to check the membership change next.
    next_poll: Instant,
    kinds: Vec<FaultKind>,
    rng: Rng,
    active: Vec<ActiveFault>,
    /// Nodes that could not be restarted. They are excluded from further faults and restarts.
    abandoned: BTreeSet<String>,
    report: NemesisReport,
}

/// A fault that is in effect.
#[derive(Debug)]
struct ActiveFault {
    fault: Fault,
    ends: Instant,
}

/// How many faults were injected.
#[derive(Clone, Debug, Default)]
pub struct FaultCounts {
    pub by_kind: BTreeMap<FaultKind, u64>,
    /// Nodes that were killed again while they started.
    pub killed_while_starting: u64,
    /// Faults after which less than a majority of the nodes was running.
    pub majorities_lost: u64,
}

/// The faults that the nemesis injected, and the problems that it observed itself.
#[derive(Clone, Debug, Default)]
pub struct NemesisReport {
    /// The faults that were injected.
    pub faults: FaultCounts,
    /// Nodes that exited unexpectedly, failed to start, or did not reconnect.
    pub violations: Vec<Violation>,
    /// Observations that are not violations.
    pub remarks: Vec<String>,
}

impl Nemesis {
    /// Creates a nemesis that injects these kinds of faults into a running lab.
    #[must_use]
    pub fn new(mut lab: Lab, recorder: Arc<EventRecorder>, kinds: Vec<FaultKind>, rng: Rng) -> Nemesis {
        let nodes = lab.record().names();
        let (active, abandoned, report) = (Vec::new(), BTreeSet::new(), NemesisReport::default());
        lab.skip_change_waits();
        let (nodes_min, next_poll) = (nodes.len(), Instant::now());
        Nemesis { lab, recorder, nodes, nodes_min, next_poll, kinds, rng, active, abandoned, report }
    }

    /// Injects faults until `until`, or until `stop` is set.
    pub fn run(&mut self, until: Instant, stop: &AtomicBool) {
        let mut next = self.draw_fault();
        while Instant::now() < until && !stop.load(Ordering::Relaxed) {
            self.end_expired_faults();
            self.restart_failed_nodes();
            self.poll_ring_change();
            if let Some((scheduled, _)) = next
                .take_if(|(scheduled, begins)| *begins <= Instant::now() && self.may_begin(&scheduled.fault))
            {
                self.begin(scheduled);
                next = self.draw_fault();
            }
            std::thread::sleep(TICK);
        }
    }

    /// Heals all faults, and waits until the nodes have reconnected and rebuilt any lost data.
    pub fn heal(&mut self) {
        self.recorder.set_status("healing");
        let active = std::mem::take(&mut self.active);
        self.apply_link_faults();
        active.iter().for_each(|active| self.end_one(&active.fault));
        self.restart_failed_nodes();
        let started = Instant::now();
        let span = if self.lab.is_changing() { RING_CHANGE_MAX } else { RECOVERY_MAX };
        match self.lab.wait(span, &mut |_| {}) {
            Ok(()) => {
                self.recorder.event(format!("healed; all nodes reconnected after {:.1?}", started.elapsed()))
            }
            Err(why) => self
                .violated(Invariant::Liveness, format!("the cluster did not recover after healing: {why}")),
        }
        let started = Instant::now();
        while let Some(node) = self.rebuilding() {
            if started.elapsed() > RECOVERY_MAX {
                let text = format!("{node} did not finish rebuilding its data after healing");
                self.violated(Invariant::Liveness, text);
                break;
            }
            std::thread::sleep(RECOVERY_POLL);
        }
        self.restart_failed_nodes();
    }

    /// Waits for the healed cluster to deliver its hints, and returns how many each node still holds. A node that is
    /// still scanning its disk for hints counts as holding one.
    pub fn await_hints(&mut self) -> Vec<(String, u64)> {
        let deadline = Instant::now() + RECOVERY_MAX;
        let count = |status: Status| {
            let is_scanning = status.count(Count::HintSlotsToScan) != Some(0);
            status.count(Count::Hints).unwrap_or_default().max(u64::from(is_scanning))
        };
        loop {
            let running = self.lab.report().into_iter().filter(|report| report.state.is_running());
            let hints = Vec::from_iter(running.map(|report| (report.name, report.status.map_or(1, count))));
            if hints.iter().all(|(_, count)| *count == 0) || Instant::now() > deadline {
                return hints;
            }
            std::thread::sleep(RECOVERY_POLL);
        }
    }

    /// The number of nodes that have not left.
    pub fn member_count(&mut self) -> usize {
        self.lab.members().len()
    }

    /// Stops the nodes and returns the report.
    #[must_use]
    pub fn end(mut self) -> NemesisReport {
        // Nodes may have exited during the final reads.
        self.restart_failed_nodes();
        let mut report = self.report;
        let killed = self.lab.shutdown();
        if !killed.is_empty() {
            let text =
                format!("{} did not shut down in time at the end and had to be killed", killed.join(", "));
            report.remarks.push(text);
        }
        report
    }

    /// Picks the next fault and its start time.
    fn draw_fault(&mut self) -> Option<(ScheduledFault, Instant)> {
        let scheduled = ScheduledFault::draw(&self.kinds, &self.nodes, &mut self.rng)?;
        let begins = Instant::now() + scheduled.wait;
        Some((scheduled, begins))
    }

    /// Whether the fault may start now. A wiped node rebuilds its data from the other replicas, so they must
    /// be available. Until it has finished, a record may exist on only one replica, and a second wipe would
    /// destroy it. A wipe therefore starts only when there is no other fault and no rebuild, and no other
    /// fault starts until the wiped node is running again.
    fn may_begin(&mut self, fault: &Fault) -> bool {
        let is_wipe = |fault: &Fault| matches!(fault, Fault::Wipe(_));
        if self.active.iter().any(|active| is_wipe(&active.fault)) {
            return false;
        }
        if fault.kind() == FaultKind::Members {
            return !self.lab.is_changing();
        }
        if !is_wipe(fault) {
            return self.active.len() < ACTIVE_FAULTS_MAX;
        }
        let is_well = self.active.is_empty()
            && !self.lab.is_changing()
            && self.down().is_empty()
            && self.rebuilding().is_none();
        if !is_well {
            std::thread::sleep(RECOVERY_POLL);
        }
        is_well
    }

    /// Finds a node that is still rebuilding after a wipe, or does not respond.
    fn rebuilding(&mut self) -> Option<String> {
        let is_rebuilt = |status: &Status| {
            status.waiting_for.is_none()
                && status.count(Count::SlotsRefilling) == Some(0)
                && status.count(Count::RingVoteLost).unwrap_or(0) == 0
        };
        let is_there =
            |report: &NodeReport| report.state != State::Left && !self.abandoned.contains(&report.name);
        let mut reports = self.lab.report().into_iter().filter(is_there);
        reports.find(|report| !report.status.as_ref().is_ok_and(is_rebuilt)).map(|report| report.name)
    }

    fn begin(&mut self, ScheduledFault { mut fault, span, .. }: ScheduledFault) {
        // Skip nodes that are already down or paused, or that have left since the fault was drawn.
        let not_running: Vec<String> = self.lab.down();
        if matches!(&fault, Fault::Wipe(node) if not_running.contains(node)) {
            return;
        }
        if let Fault::Kill(nodes, _) | Fault::Stop(nodes) | Fault::Pause(nodes) = &mut fault {
            nodes.retain(|node| !not_running.contains(node));
            if nodes.is_empty() {
                return;
            }
        }
        match &fault {
            Fault::Add | Fault::Leave(_) | Fault::Replace(_) => return self.change_members(&fault),
            Fault::Kill(nodes, _) => {
                self.lab.kill(nodes);
            }
            Fault::Stop(nodes) => {
                let late = self.lab.stop(nodes);
                if !late.is_empty() {
                    let text = format!("{} did not shut down in time and had to be killed", late.join(", "));
                    self.recorder.event(text.clone());
                    self.report.remarks.push(text);
                }
            }
            Fault::Pause(nodes) => {
                self.lab.pause(nodes);
            }
            Fault::Wipe(node) => match (self.recorder.now(), self.lab.wipe(std::slice::from_ref(node))) {
                (from, Ok(_)) => {
                    let machine = self.lab.record().names().iter().position(|known| known == node);
                    self.recorder.record_lost_disk(machine, from);
                }
                (_, Err(why)) => {
                    self.report.remarks.push(why);
                    return self.restart(std::slice::from_ref(node));
                }
            },
            Fault::Links(..) => {}
        }
        self.recorder.event(format!("{fault}, for {span:.1?}"));
        *self.report.faults.by_kind.entry(fault.kind()).or_default() += 1;
        let is_of_links = matches!(fault, Fault::Links(..));
        self.active.push(ActiveFault { fault, ends: Instant::now() + span });
        if is_of_links {
            self.apply_link_faults();
        }
        if 2 * self.down().len() >= self.nodes.len() {
            self.report.faults.majorities_lost += 1;
        }
        self.show_active_faults();
    }

    fn end_expired_faults(&mut self) {
        let now = Instant::now();
        while let Some(at) = self.active.iter().position(|active| active.ends <= now) {
            let ActiveFault { fault, .. } = self.active.remove(at);
            self.end_one(&fault);
            if matches!(fault, Fault::Links(..)) {
                self.apply_link_faults();
            }
            self.show_active_faults();
        }
    }

    fn end_one(&mut self, fault: &Fault) {
        match fault {
            Fault::Kill(nodes, second_kill) => {
                if let Some(delay) = second_kill {
                    self.kill_while_starting(nodes, *delay);
                }
                self.restart(nodes);
            }
            Fault::Stop(nodes) => self.restart(nodes),
            Fault::Wipe(node) => self.restart(std::slice::from_ref(node)),
            Fault::Pause(nodes) => {
                if let Err(why) = self.lab.resume(nodes) {
                    self.violated(
                        Invariant::Liveness,
                        format!("a node is not responding after its pause: {why}"),
                    );
                }
                self.recorder.event(format!("{} resumed", nodes.join(",")));
            }
            Fault::Links(..) => self.recorder.event(format!("end of {fault}")),
            Fault::Add | Fault::Leave(_) | Fault::Replace(_) => {}
        }
    }

    /// Adds, decommissions or replaces a node. The cluster stays between its initial size and two nodes more.
    /// Membership changes run one at a time.
    fn change_members(&mut self, fault: &Fault) {
        let known = self.lab.record().names();
        let free = known.iter().find(|name| !self.nodes.contains(name)).cloned();
        let is_running = |lab: &mut Lab, node: &String| !lab.down().contains(node);
        let changed = match fault {
            Fault::Leave(node) if self.nodes.len() > self.nodes_min && is_running(&mut self.lab, node) => {
                self.lab.leave(std::slice::from_ref(node))
            }
            Fault::Replace(node) if is_running(&mut self.lab, node) => {
                self.lab.replace(node, free.as_deref())
            }
            _ if self.nodes.len() < self.nodes_min + 2 => self.lab.add(free.as_deref(), None),
            _ => return,
        };
        match changed {
            Ok(lines) => {
                self.recorder.event(lines.join("; "));
                *self.report.faults.by_kind.entry(FaultKind::Members).or_default() += 1;
            }
            Err(why) => self.recorder.event(format!("membership change failed: {why}")),
        }
        self.nodes = self.lab.members();
    }

    /// Drives a pending membership change, which the cluster may have rolled back.
    fn poll_ring_change(&mut self) {
        if !self.lab.is_changing() || Instant::now() < self.next_poll {
            return;
        }
        if self.lab.drive_change().is_none() {
            self.recorder.event("membership change completed".to_owned());
        }
        self.nodes = self.lab.members();
        self.next_poll = Instant::now() + RING_CHANGE_POLL;
    }

    /// Starts nodes and kills them again after `delay`, whether or not they have finished starting.
    fn kill_while_starting(&mut self, nodes: &[String], delay: Duration) {
        for node in nodes {
            if let Err(error) = self.lab.start_without_waiting(node) {
                self.report.remarks.push(error.to_string());
            }
        }
        std::thread::sleep(delay);
        // First report any nodes that exited on their own, because the kill would hide those exits.
        self.restart_failed_nodes();
        self.lab.kill(nodes);
        self.report.faults.killed_while_starting += nodes.len() as u64;
        self.recorder.event(format!("{} killed {delay:.0?} after starting", nodes.join(",")));
    }

    fn restart(&mut self, nodes: &[String]) {
        // Restart one at a time, so that a node that fails to start does not keep the others down.
        for node in nodes.iter().filter(|node| !self.abandoned.contains(*node)).cloned().collect::<Vec<_>>() {
            let started = Instant::now();
            match self.lab.restart(std::slice::from_ref(&node)) {
                Ok(_) => self.recorder.event(format!("{node} restarted in {:.1?}", started.elapsed())),
                Err(why) if !self.lab.down().contains(&node) => {
                    // The node is running, but its link faults could not be applied. The next fault change
                    // applies them.
                    self.recorder.event(format!("{node} is running again, but the lab reported: {why}"));
                }
                Err(why) => {
                    self.violated(Invariant::NoMalfunction, format!("{node} failed to restart: {why}"));
                    self.abandoned.insert(node);
                }
            }
        }
    }

    /// Applies the active link faults on all running nodes.
    fn apply_link_faults(&mut self) {
        let result = self.lab.change_faults(|faults, nodes| {
            faults.heal();
            self.active.iter().for_each(|active| active.fault.add_to(faults, nodes));
        });
        if let Err(why) = result {
            self.violated(Invariant::Liveness, format!("a node is not responding to the lab: {why}"));
        }
    }

    /// Reports nodes that exited unexpectedly, and restarts them.
    fn restart_failed_nodes(&mut self) {
        for (node, how) in self.lab.failures() {
            if self.abandoned.contains(&node) {
                continue;
            }
            self.violated(Invariant::NoMalfunction, format!("{node} {how}"));
            self.restart(&[node]);
        }
    }

    /// The members that are not running. Nodes that have left the cluster do not count.
    fn down(&mut self) -> Vec<String> {
        let members = self.lab.members();
        self.lab.down().into_iter().filter(|node| members.contains(node)).collect()
    }

    /// Records a violation that the nemesis found itself.
    fn violated(&mut self, invariant: Invariant, evidence: String) {
        self.recorder.event(evidence.clone());
        let span = (self.recorder.now() - EVENTS_BEFORE, self.recorder.now());
        self.report
            .violations
            .push(Violation { span: Some(span), ..Violation::general(invariant, evidence) });
    }

    /// Shows the active faults in the progress bar.
    fn show_active_faults(&self) {
        let active_faults: Vec<String> = self.active.iter().map(|active| active.fault.to_string()).collect();
        self.recorder.set_status(&if active_faults.is_empty() {
            "no faults".to_owned()
        } else {
            active_faults.join("; ")
        });
    }
}
