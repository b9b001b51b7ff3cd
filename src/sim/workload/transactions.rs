//! Clients that append unique ids to lists in transactions, and mix in other requests on the same keys. Enabled for some
//! seeds.
//!
//! The clients work on one group of three keys at a time, and often start at the same moment. Some groups begin as plain
//! values and counters. One client writes those in turn, so that they have no siblings, while the others only read.
//! In some groups, transactions create and delete keys instead.

mod backup;
mod requests;

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future;
use starling_check::history::transactions::{KeyGroup, Values};
use starling_client::OperationId;
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::client::Outcome;

use self::requests::{Edit, Program, Requests};
use super::{Phase, SimClient};

/// How a client behaves.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// Runs three tasks, so that its queue forms batches.
    Batching,
    /// Its direct peeks are slow. Also does the final requests.
    Steady,
    /// Its retries race with attempts that have met no fault.
    Impatient,
    /// Stalls or dies after some steps of each transaction.
    Mortal,
}

/// Each client's role, patience and deadline in milliseconds.
pub(super) const CLIENTS: [(Role, u64, u64); 4] = [
    (Role::Batching, 800, 3_000),
    (Role::Steady, 800, 4_000),
    (Role::Impatient, 8, 300),
    (Role::Mortal, 200, 1_200),
];

/// Requests start shortly after a multiple of this.
const BEAT: Duration = Duration::from_millis(400);

/// The clients move on once a group has this many transactions, which bounds the checker's search.
const GROUP_SIZE: usize = 40;

/// Long enough for a round of tombstone GC to find a lock.
const LONG_PATIENCE: Duration = Duration::from_secs(8);

/// The clients' knowledge of each other.
#[derive(Default)]
pub(super) struct Shared {
    groups: Vec<Group>,
    ids: u64,
}

#[derive(Default)]
struct Group {
    /// Whether only plain writes are allowed.
    is_plain: bool,
    /// Whether each transaction [toggles](Edit::Toggle) two keys.
    toggles: bool,
    /// The keys are left idle until this time, for tombstone GC or for good.
    rests_until: Moment,
    /// The values that a client has last seen or written.
    known: Values,
    /// The latest transaction with an idempotency key, and how often it may still be repeated.
    keyed: Option<(OperationId, Program, u32)>,
}

struct Transactor {
    sim: SimClient,
    shared: Rc<RefCell<Shared>>,
    role: Role,
    uses_expiry: bool,
}

pub(super) async fn run(mut sim: SimClient, shared: Rc<RefCell<Shared>>, role: Role, uses_expiry: bool) {
    let mut task = || Transactor { sim: sim.fork(), shared: Rc::clone(&shared), role, uses_expiry };
    match role {
        Role::Batching => _ = future::zip(task().run(), future::zip(task().run(), task().run())).await,
        Role::Impatient | Role::Mortal => task().run().await,
        Role::Steady => {
            task().run().await;
            task().finish().await;
        }
    }
}

fn prefix_of(group: usize) -> String {
    format!("list {group}/")
}

/// The last two have a longer prefix in common, for a backup that leaves out a primary.
fn keys_of(group: usize) -> [Bytes; 3] {
    ["a", "b1", "b2"].map(|name| Bytes::from(prefix_of(group) + name))
}

impl Transactor {
    async fn run(mut self) {
        while self.await_beat().await {
            match self.open_group() {
                Some(group) => self.step(group).await,
                None => self.add_group().await,
            }
        }
    }

    /// Returns whether the safety phase still lasts.
    async fn await_beat(&mut self) -> bool {
        let (beat, rng) = (BEAT.as_micros() as u64, &mut self.sim.rng);
        let jitter_max = [1_000, 10_000, 50_000, beat][rng.index(4)];
        let (beats, jitter) = (rng.between(1, 3), rng.below(jitter_max));
        self.sim.sleep_until(Moment((self.sim.now().0 / beat + beats) * beat + jitter)).await;
        self.sim.is_running()
    }

    fn open_group(&self) -> Option<usize> {
        let (shared, history) = (self.shared.borrow(), self.sim.history());
        shared.groups.iter().zip(&history.key_groups).position(|(group, recorded)| {
            group.rests_until <= self.sim.now() && recorded.transactions.len() < GROUP_SIZE
        })
    }

    fn push_group(&mut self, is_plain: bool) -> usize {
        self.sim.history().key_groups.push(KeyGroup::default());
        let groups = &mut self.shared.borrow_mut().groups;
        groups.push(Group { is_plain, toggles: self.sim.rng.chance(250), ..Group::default() });
        groups.len() - 1
    }

    async fn add_group(&mut self) {
        // Without deduplication, a late attempt of a plain write may become a sibling.
        let is_plain = self.sim.rng.chance(500) && self.sim.history().retries_are_exact;
        let group = self.push_group(is_plain);
        let mut count = 0;
        for _ in 0..if is_plain { self.sim.rng.between(1, 8) } else { 0 } {
            let (place, id) = (self.sim.rng.index(3), self.next_id());
            let value = self.sim.rng.chance(750).then_some(id);
            let (key, requests) = (&keys_of(group)[place], self.requests(group));
            let outcome = match place {
                1 => requests.increment(key, count + 1).await,
                _ => requests.write_plainly(key, value).await,
            };
            count += u64::from(place == 1 && outcome == Outcome::Committed);
            if outcome == Outcome::Unknown {
                // It may still land, next to any later write.
                self.sim.pause(2 * BEAT).await;
                self.shared.borrow_mut().groups[group].rests_until = Moment::NEVER;
                return;
            }
            let pause_max = if self.sim.rng.chance(700) { Duration::ZERO } else { BEAT };
            if !self.sim.pause(pause_max).await {
                break;
            }
        }
        self.shared.borrow_mut().groups[group].is_plain = false;
    }

    async fn step(&mut self, group: usize) {
        let Group { is_plain, toggles, .. } = self.shared.borrow().groups[group];
        let (program, choice) = (self.draw_program(group), self.sim.rng.index(if is_plain { 7 } else { 24 }));
        self.draw_delays();
        if self.role == Role::Mortal && !is_plain {
            return self.die_during(group, program).await;
        }
        let mut keys = keys_of(group);
        self.sim.rng.shuffle(&mut keys);
        let requests = self.requests(group);
        match choice {
            0..5 if toggles => requests.list(&prefix_of(group), &keys).await,
            // A get that has seen one write of a transaction obliges the next to see the others.
            0..3 => {
                for key in &keys {
                    requests.get(key).await;
                }
            }
            3 => _ = requests.get_many(&keys[..2]).await,
            4 | 5 => _ = requests.get_many(&keys).await,
            6 => requests.list(&prefix_of(group), &keys).await,
            7 => requests.update(&keys[0], &program).await,
            8 => requests.overwrite(&keys[0], &program).await,
            9 => backup::run(&mut self.sim, group, &prefix_of(group)).await,
            10 => backup::run(&mut self.sim, group, &(prefix_of(group) + "b")).await,
            11 => requests.read_tentatively(&keys).await,
            _ => self.transact(group, program).await,
        }
    }

    /// Ends the faults of the previous transaction, and may delay some requests of the next.
    fn draw_delays(&mut self) {
        let (mut faults, rng) = (self.sim.platform.step_faults(), &mut self.sim.rng);
        faults.end();
        if matches!(self.role, Role::Impatient | Role::Mortal) && rng.chance(400) {
            (faults.delays, faults.commit_ends_delays) = (rng.bits() as u32, rng.chance(700));
        }
        faults.peek_delays = (self.role == Role::Steady).then(|| rng.fork());
    }

    async fn transact(&mut self, group: usize, program: Program) {
        let deletes = program.edits.values().any(|edit| matches!(edit, Edit::Delete | Edit::Toggle));
        match self.sim.rng.index(12) {
            0 | 1 => {
                let known = self.shared.borrow().groups[group].known.clone();
                self.requests(group).when(&program, &known).await;
            }
            2..5 if self.sim.history().retries_are_exact => {
                let (operation, program) = self.keyed_program(group, program);
                self.requests(group).run(&program, Some(operation)).await;
            }
            10 | 11 => {
                let program = self.as_pipeline(program);
                self.requests(group).run_tentatively(&program).await;
            }
            _ => _ = self.requests(group).run(&program, None).await,
        }
        if deletes && self.sim.rng.chance(150) {
            let until = self.sim.now() + Duration::from_millis(self.sim.rng.between(2_000, 14_000));
            self.shared.borrow_mut().groups[group].rests_until = until;
        }
    }

    /// A Redis pipeline has many overwrites, and no error that undoes all of its commands.
    fn as_pipeline(&mut self, mut program: Program) -> Program {
        for edit in program.edits.values_mut().filter(|edit| **edit == Edit::Append) {
            *edit = if self.sim.rng.chance(400) { Edit::Overwrite } else { Edit::Append };
        }
        Program { fails: false, ..program }
    }

    /// Repeats the group's latest transaction with an idempotency key, or else makes `new` that transaction. A repetition
    /// has its own id, to show which of them has taken effect.
    fn keyed_program(&mut self, group: usize, new: Program) -> (OperationId, Program) {
        let (id, rng) = (new.id.clone(), &mut self.sim.rng);
        let keyed = &mut self.shared.borrow_mut().groups[group].keyed;
        keyed.take_if(|(.., repeats)| *repeats == 0);
        let (operation, program, repeats) = keyed.get_or_insert_with(|| {
            let operation = OperationId { started: self.sim.client.node_time(), nonce: rng.bits() };
            (operation, Program { ttl: None, fails: false, ..new }, rng.between(1, 4) as u32)
        });
        *repeats -= 1;
        (*operation, Program { id, ..program.clone() })
    }

    /// Sends only the first few steps of a transaction. The others follow once the nodes have lost patience, or never.
    async fn die_during(&mut self, group: usize, program: Program) {
        let (steps, platform) = (self.sim.rng.between(1, 7) as u32, self.sim.platform.clone());
        let stall = self.sim.rng.chance(400).then(|| Duration::from_millis(self.sim.rng.between(200, 900)));
        let clock = self.sim.fork();
        platform.step_faults().steps_left = Some(steps);
        if stall.is_none() && self.sim.rng.chance(200) {
            platform.step_faults().patience = Some(LONG_PATIENCE);
            self.shared.borrow_mut().groups[group].rests_until = clock.now() + LONG_PATIENCE;
        }
        let resume = async {
            if let Some(stall) = stall {
                clock.sleep_until(clock.now() + stall).await;
                platform.step_faults().steps_left = None;
            }
        };
        future::zip(self.transact(group, program), resume).await;
        if stall.is_none() {
            // By then the library has given up on its releases.
            clock.sleep_until(clock.now() + Duration::from_millis(1_300)).await;
        }
    }

    fn draw_program(&mut self, group: usize) -> Program {
        let (id, rng) = (self.next_id(), &mut self.sim.rng);
        let (only_reads, toggles) = (rng.chance(100), self.shared.borrow().groups[group].toggles);
        let edit = |rng: &mut Rng| match rng.index(20) {
            _ if only_reads => Edit::Read,
            _ if toggles => Edit::Toggle,
            0..5 => Edit::Read,
            5..7 => Edit::Delete,
            7 => Edit::Overwrite,
            _ => Edit::Append,
        };
        let left_out = rng.index(if toggles { 3 } else { 6 });
        let keys = keys_of(group).into_iter().enumerate().filter(|(place, _)| *place != left_out);
        let edits = keys.map(|(_, key)| (key, edit(rng))).collect();
        let ttl = (self.uses_expiry && rng.chance(100)).then(|| Duration::from_millis(rng.between(1, 4_000)));
        Program { id, edits, ttl, fails: rng.chance(50) }
    }

    fn next_id(&self) -> Bytes {
        let ids = &mut self.shared.borrow_mut().ids;
        *ids += 1;
        Bytes::from(format!("t{ids}"))
    }

    fn requests(&self, group: usize) -> Requests<'_> {
        Requests { sim: &self.sim, shared: &self.shared, group, is_alone: self.role != Role::Batching }
    }

    /// The healed cluster must commit a transaction. The final reads come last, so that they do not help the nodes to find
    /// the remaining locks.
    async fn finish(mut self) {
        let required = self.sim.enter(Phase::Final).await;
        self.sim.history().owes_transactions = true;
        let newest = self.shared.borrow().groups.iter().rposition(|group| !group.is_plain);
        let group = newest.filter(|_| self.sim.rng.chance(500)).unwrap_or_else(|| self.push_group(false));
        loop {
            let edits = keys_of(group).map(|key| (key, Edit::Append)).into();
            let program = Program { id: self.next_id(), edits, ttl: None, fails: false };
            if self.requests(group).run(&program, None).await == Outcome::Committed {
                break;
            }
            self.sim.pause(BEAT).await;
        }
        self.sim.history().owes_transactions = false;
        drop(required);
        let _required = self.sim.enter(Phase::AfterLastWrite).await;
        self.sim.history().owes_transactions = true;
        let groups = self.sim.history().key_groups.len();
        for group in 0..groups {
            while !self.requests(group).get_many(&keys_of(group)).await {
                self.sim.pause(BEAT).await;
            }
        }
        let mut history = self.sim.history();
        let is_open = |group: &KeyGroup| group.transactions.iter().any(|one| one.ended == Moment::NEVER);
        history.owes_transactions = history.key_groups.iter().any(is_open);
    }
}
