//! The first half of the liveness phase: a random majority (the *core*) heals, while the other nodes keep
//! their faults.
//!
//! ```text
//!      core: a majority, healed          rest: frozen
//!   ┌──────────────────────────┐   ┌───────────────────────┐
//!   │ n1 ◀────▶ n4 ◀────▶ n2   │──▶│ n3 down    n5 deaf    │    dropped links between the two stay dropped,
//!   └──────────────────────────┘   └───────────────────────┘    in one direction or in both
//! ```
//!
//! The cluster must work with the nodes that are healthy. Every node in the core must serve every key that
//! has a majority of its replicas in the core and readable. Partly failed nodes make this hard: some can send
//! but not receive, and others are reachable from only part of the core.

use std::time::Duration;

use bytes::Bytes;
use starling_core::id::NodeId;
use starling_core::ring::slot::Slot;
use starling_core::time::Moment;

use super::super::faults::FaultKind;
use super::super::host;
use super::super::trace::About;
use super::super::workload::CoreWorkload;
use super::{RECOVERY_MAX, World};

/// The time that the core gets to detect unreachable nodes.
const DETECTION: Duration = Duration::from_secs(10);

/// The time limit for all operations in the core.
const CORE_PHASE_MAX: Duration = Duration::from_secs(60);

/// The maximum number of keys to check.
const KEYS_MAX: usize = 12;

/// How far an operation's start time may be ahead of node time.
const STARTED_AHEAD_MS: u64 = 10_000;

/// The state of a node outside the core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OutsideState {
    /// As the last faults left it.
    AsItIs,
    Down,
    Paused,
    /// All its links to and from the core are dropped.
    Apart,
    Deaf,
    Mute,
    /// A random subset of its links to and from the core is dropped.
    Odd,
}

impl World {
    /// Ends the safety phase, heals a core, freezes the other nodes, and checks that the core serves
    /// requests.
    pub(super) fn run_core_phase(&mut self) {
        // Until bootstrap completes, the cluster legitimately waits for all its nodes.
        let is_founded = self.hosts.iter().all(|host| host.has_served);
        let hosts = self.hosts.len();
        // Node time follows the members' clocks. If the clocks are far apart, a membership change can move
        // node time backwards, so that operations in flight appear to start in the future.
        let may_time_jump = self.swarm.changes_ring() && !self.swarm.clocks_agree_within(STARTED_AHEAD_MS);
        if hosts < 3 || !is_founded || may_time_jump || !self.violations.is_empty() {
            return;
        }
        let mut order: Vec<usize> = (0..hosts).collect();
        self.rng.shuffle(&mut order);
        let outside = self.rng.between(1, (hosts as u64 - 1) / 2) as usize;
        let (core, rest) = order.split_at(hosts - outside);
        self.note(About::All, || {
            let names: Vec<String> = core.iter().map(|&index| host::name(index)).collect();
            format!("{} heal; the other nodes keep their faults", names.join(", "))
        });
        self.end_safety();
        self.repair(core);
        for &index in rest {
            self.freeze(index, core);
        }
        self.run_until(self.now + RECOVERY_MAX, World::all_serve);
        self.check_service("after the core healed", RECOVERY_MAX);
        self.run_until(self.now + DETECTION, |_| false);
        let keys = self.keys_of(core);
        let mut rng = self.rng.fork();
        let part = CoreWorkload { hosts: core.to_vec(), keys };
        self.workload.begin_core_phase(part, self.now, &mut rng, &mut self.actions);
        self.run_client_actions();
        self.run_until(self.now + CORE_PHASE_MAX, |world| world.workload.is_idle());
    }

    fn freeze(&mut self, index: usize, core: &[usize]) {
        let has = |kind: FaultKind| self.swarm.kinds.contains(&kind);
        let mut states = vec![OutsideState::AsItIs];
        let drawn = [
            (OutsideState::Down, has(FaultKind::Crash) || has(FaultKind::Stop)),
            (OutsideState::Paused, has(FaultKind::Pause)),
            (OutsideState::Apart, has(FaultKind::Partition)),
            (OutsideState::Deaf, has(FaultKind::OneWay)),
            (OutsideState::Mute, has(FaultKind::OneWay)),
            (OutsideState::Odd, has(FaultKind::Odd)),
        ];
        states.extend(drawn.into_iter().filter(|(_, is_on)| *is_on).map(|(state, _)| state));
        let state = states[self.rng.index(states.len())];
        self.note(About::All, || format!("{} stays outside the core: {state:?}", host::name(index)));
        let from_core = core.iter().map(|&other| (other, index));
        let to_core = core.iter().map(|&other| (index, other));
        match state {
            OutsideState::AsItIs => {}
            // The node restarts when everything heals.
            OutsideState::Down => self.crash(index, Duration::ZERO, "crashes until everything heals"),
            OutsideState::Paused => self.pause(index, CORE_PHASE_MAX * 10),
            OutsideState::Apart => self.network.cut(&from_core.chain(to_core).collect::<Vec<_>>()),
            OutsideState::Deaf => self.network.cut(&from_core.collect::<Vec<_>>()),
            OutsideState::Mute => self.network.cut(&to_core.collect::<Vec<_>>()),
            OutsideState::Odd => {
                let all = from_core.chain(to_core);
                let links: Vec<_> = all.filter(|_| self.rng.chance(500)).collect();
                self.network.cut(&links);
            }
        }
        // Events of a paused host must be handled when everything heals.
        if self.hosts[index].paused_until > self.now {
            self.hosts[index].paused_until = Moment::NEVER;
        }
        self.hosts[index].is_frozen = true;
    }

    /// The used keys that have a majority of their replicas in the core, or a sample if there are many.
    pub(super) fn keys_of(&mut self, core: &[usize]) -> Vec<Bytes> {
        let used = self.workload.keys();
        let Some(process) = core.first().and_then(|&index| self.hosts[index].process.as_ref()) else {
            return Vec::new();
        };
        let Some(view) = process.node.ring_view() else { return Vec::new() };
        let has_majority = |key: &Bytes| {
            let slot = Slot::of_key(key);
            // A replica that lost this slot's data may need a node outside the core to rebuild it. The state
            // of other slots does not matter.
            let is_inside =
                |id: &&NodeId| self.ids.get(*id).is_some_and(|at| core.contains(at) && self.votes(*at, slot));
            let mut sets = view.slot(slot).quorum_sets();
            sets.all(|owners| owners.iter().filter(is_inside).count() > owners.len() / 2)
        };
        let mut keys: Vec<Bytes> = used.into_iter().filter(has_majority).collect();
        self.rng.shuffle(&mut keys);
        // Each key gets a client. Stay within a node's request limit, or it would legitimately report
        // overload.
        keys.truncate(KEYS_MAX.min(self.workload.requests_max()));
        keys
    }
}
