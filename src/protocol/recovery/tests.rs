use starling_core::id::{ClusterId, Incarnation, Lsn, Place};
use starling_core::ring::entry::{Entry, Name, Phase};
use starling_core::ring::member::{Weight, Zone};
use starling_core::rng::Rng;
use starling_core::wire::client::Health;
use starling_core::wire::gossip::MemberUpdate;

use super::*;
use crate::membership::testing::entry;
use crate::membership::{CLAIMS_PER_BATCH, OwnBootRecord, Recovered};
use crate::slots::table::{RecoveryStage, SlotStatus};

const CORRUPT: CorruptionKind = CorruptionKind::Corrupt;

/// A `Recovery` with a membership whose durable amnesia generation the test controls.
struct Harness {
    recovery: Recovery,
    config: NodeConfig,
    membership: Membership,
    now: Moment,
}

fn slot(index: u16) -> Slot {
    Slot::new(index).unwrap()
}

impl Harness {
    fn new() -> Harness {
        let config = NodeConfig::new(Name::new("n1").unwrap(), ([127, 0, 0, 1], 1).into());
        let (recovery, now) = (Recovery::new(SlotTable::default()), Moment(1_000_000));
        Harness { recovery, membership: membership(&config, 0), config, now }
    }

    fn env_and_recovery(&mut self) -> (RecoveryEnv<'_>, &mut Recovery) {
        let (config, membership) = (&self.config, &self.membership);
        let env = RecoveryEnv {
            config,
            membership,
            view: None,
            is_ring_known: true,
            given_up: Vec::new(),
            is_serving: true,
            records_rebuilt: 0,
        };
        (env, &mut self.recovery)
    }

    /// Handles an event and returns its effects, except those that merely restate which slots to rebuild.
    fn handle(&mut self, event: Event) -> Vec<Effect> {
        let (now, mut effects) = (self.now, Vec::new());
        let (env, recovery) = self.env_and_recovery();
        recovery.handle(now, event, &env, &mut effects);
        effects.retain(|effect| !matches!(effect, Effect::Rebuild { .. }));
        effects
    }

    fn next_deadline(&mut self) -> Moment {
        let (env, recovery) = self.env_and_recovery();
        recovery.next_deadline(&env)
    }

    fn tick(&mut self) -> Vec<Effect> {
        let (now, mut effects) = (self.now, Vec::new());
        let (env, recovery) = self.env_and_recovery();
        recovery.tick(now, &env, &mut effects);
        effects
    }

    fn stage(&self, index: u16) -> RecoveryStage {
        self.recovery.slots().state(slot(index)).stage
    }
}

/// A membership of one node with this durable generation.
fn membership(config: &NodeConfig, amnesia: u32) -> Membership {
    let (id, incarnation) = (NodeId(1), Incarnation(1));
    let own = Entry {
        id,
        place: Place(1),
        name: config.name.clone(),
        addresses: config.addresses.clone(),
        zone: Zone::default(),
        weight: Weight::default(),
        incarnation,
        version: 0,
        amnesia,
        phase: Phase::default(),
    };
    let boot_record = OwnBootRecord::first(incarnation, 1);
    Membership::new(config, own, boot_record, Recovered::default(), Rng::from_number(1))
}

#[test]
fn corruption_is_persisted_and_announced_before_records_are_dropped_and_rebuilt() {
    let mut harness = Harness::new();
    let effects = harness.handle(Event::CorruptionFound { slots: vec![slot(1)], why: CORRUPT });
    let notice = Effect::Notice(Notice::CorruptionFound { slots: 1, why: CORRUPT });
    assert_eq!(effects[..2], [notice, Effect::ReplaceActor]);
    assert!(matches!(effects[2..], [Effect::SaveSlots(Some(_))]));
    assert_eq!(harness.handle(Event::SlotsSaved), [Effect::RaiseGeneration]);
    harness.recovery.generation_raised(1);
    assert_eq!(harness.handle(Event::MembersChanged), [], "the generation is not durable yet");
    harness.membership = membership(&harness.config, 1);
    assert_eq!(harness.handle(Event::MembersChanged), [Effect::DropCorrupt(slot(1))]);
    assert_eq!(
        harness.handle(Event::CorruptDropped { slot: slot(1), dropped: 3, are_epochs_in_doubt: false }),
        []
    );
    assert!(matches!(harness.handle(Event::DropDurable(slot(1)))[..], [Effect::SaveSlots(Some(_))]));
    assert_eq!(harness.recovery.slots().status(slot(1)), SlotStatus::Rebuilding);
    harness.handle(Event::SlotsSaved);
    let rebuilt = Event::Rebuilt { fenced: Vec::new(), rebuilt: vec![slot(1)] };
    assert_eq!(harness.handle(rebuilt), [Effect::SaveSlots(None)]);
    let counts = Counts { records_dropped: 3, slots_corrupt: 1, slots_rebuilt: 1 };
    assert_eq!((harness.stage(1), harness.recovery.counts()), (RecoveryStage::Intact, counts));
}

#[test]
fn directory_that_may_be_a_clone_does_not_raise_the_generation() {
    let mut harness = Harness::new();
    let restart =
        OwnBootRecord::next(Some(&OwnBootRecord::first(Incarnation(1), 1)), Incarnation(2), Lsn(9), 2);
    let unconfirmed =
        Membership::new(&harness.config, entry(1), restart, Recovered::default(), Rng::from_number(1));
    let confirmed = std::mem::replace(&mut harness.membership, unconfirmed);
    harness.handle(Event::CorruptionFound { slots: vec![slot(1)], why: CORRUPT });
    assert_eq!(harness.handle(Event::SlotsSaved), []);
    harness.membership = confirmed;
    assert!(harness.next_deadline() <= harness.now);
    assert_eq!(harness.tick(), [Effect::RaiseGeneration]);
}

#[test]
fn slots_corrupted_within_the_minimum_interval_share_the_next_generation() {
    let mut harness = Harness::new();
    harness.handle(Event::CorruptionFound { slots: vec![slot(1)], why: CORRUPT });
    assert_eq!(harness.handle(Event::SlotsSaved), [Effect::RaiseGeneration]);
    harness.recovery.generation_raised(1);
    for index in [2, 3] {
        harness.handle(Event::CorruptionFound { slots: vec![slot(index)], why: CORRUPT });
        assert_eq!(harness.handle(Event::SlotsSaved), []);
    }
    harness.membership = membership(&harness.config, 1);
    assert_eq!(harness.handle(Event::MembersChanged), [Effect::DropCorrupt(slot(1))]);
    assert_eq!(harness.next_deadline(), harness.now + RAISE_PAUSE);
    assert_eq!(harness.tick(), []);
    harness.now = harness.next_deadline();
    assert_eq!(harness.tick(), [Effect::RaiseGeneration]);
    harness.recovery.generation_raised(2);
    harness.membership = membership(&harness.config, 2);
    assert_eq!(
        harness.handle(Event::MembersChanged),
        [Effect::DropCorrupt(slot(2)), Effect::DropCorrupt(slot(3))]
    );
}

#[test]
fn restart_check_asks_a_large_cluster_in_batches_before_its_timeouts_start() {
    let mut harness = Harness::new();
    let entries: Vec<Entry> = (1..=500).map(|id| Entry { phase: Phase::FOUNDED, ..entry(id) }).collect();
    let view = RingView::build(ClusterId(1), harness.config.replicas, &entries[..3]);
    let members = entries.into_iter().map(|entry| MemberUpdate { entry, health: Health::Alive }).collect();
    let (restart, recovered) =
        (OwnBootRecord::next(None, Incarnation(2), Lsn(1), 1), Recovered { members, ..Recovered::default() });
    harness.membership = Membership::new(&harness.config, entry(1), restart, recovered, Rng::from_number(1));
    let (env, recovery) = harness.env_and_recovery();
    let env = RecoveryEnv { view: view.as_ref(), ..env };
    let (mut asked, mut effects) = (Vec::new(), Vec::new());
    while !effects.contains(&Effect::ConfirmRun) {
        let now = recovery.next_deadline(&env);
        recovery.tick(now, &env, &mut effects);
        if let Some(Effect::AskMembers(batch)) =
            effects.pop_if(|effect| matches!(effect, Effect::AskMembers(_)))
        {
            assert!(batch.len() <= CLAIMS_PER_BATCH);
            for &member in batch.iter().filter(|member| **member != NodeId(500)) {
                recovery.handle(now, Event::DirectoryConfirmed(member), &env, &mut effects);
            }
            asked.extend(batch);
        }
    }
    assert!(asked[..499].iter().map(|member| member.0).eq(2..=500));
    assert_eq!(asked[499..], [NodeId(500); 4], "the silent member is asked again for 2 s");
}
