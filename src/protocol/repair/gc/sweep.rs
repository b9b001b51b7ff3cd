//! A periodic sweep over all slots for tombstones to collect. It is needed because the candidate list is lost
//! on restart.

use std::time::Duration;

use starling_core::ring::slot::{SLOTS, Slot};
use starling_core::time::Moment;

const SLOTS_PER_STEP: u16 = 64;

/// Steps per pass over all slots.
const STEPS_PER_PASS: u16 = SLOTS / SLOTS_PER_STEP;

/// How much faster the first pass runs, to rediscover the candidates lost in the restart.
/// With the default of one pass an hour, the first takes ten minutes.
const FIRST_PASS_SPEEDUP: u32 = 6;

/// The position of the sweep.
///
/// The sweep starts at a random slot. If it always started at the first slot, a node that restarts more than
/// once per pass would never reach the last slots.
#[derive(Debug)]
pub(super) struct Sweep {
    pass: Duration,
    cursor: Slot,
    at: Moment,
    /// The steps remaining in the first pass.
    first_pass_steps_left: u16,
}

impl Sweep {
    /// Creates an idle sweep. One pass takes `pass`, and the random `number` selects the first slot.
    pub(super) fn new(pass: Duration, number: u64) -> Sweep {
        let step = (number % u64::from(STEPS_PER_PASS)) as u16;
        let cursor = Slot::new(step * SLOTS_PER_STEP).unwrap_or_default();
        Sweep { pass, cursor, at: Moment::NEVER, first_pass_steps_left: STEPS_PER_PASS }
    }

    /// Starts the first pass, if it has not started yet.
    pub(super) fn begin(&mut self, now: Moment) {
        if self.at == Moment::NEVER {
            self.at = now + self.pause(true);
        }
    }

    /// When the next step is due.
    pub(super) fn due(&self) -> Moment {
        self.at
    }

    /// Estimates when the sweep will reach a slot.
    pub(super) fn reaches_at(&self, slot: Slot) -> Moment {
        let steps = (slot.get() + SLOTS - self.cursor.get()) % SLOTS / SLOTS_PER_STEP;
        let fast = steps.min(self.first_pass_steps_left);
        self.at + self.pause(true) * u32::from(fast) + self.pause(false) * u32::from(steps - fast)
    }

    /// Advances the sweep and returns the inclusive range of slots to check.
    pub(super) fn step(&mut self, now: Moment) -> (Slot, Slot) {
        self.first_pass_steps_left = self.first_pass_steps_left.saturating_sub(1);
        self.at = now + self.pause(self.first_pass_steps_left > 0);
        let first = self.cursor;
        let last = Slot::new(first.get() + SLOTS_PER_STEP - 1).unwrap_or(first);
        self.cursor = Slot::new(last.get() + 1).unwrap_or_default();
        (first, last)
    }

    fn pause(&self, is_first_pass: bool) -> Duration {
        let pass = if is_first_pass { self.pass / FIRST_PASS_SPEEDUP } else { self.pass };
        pass / u32::from(STEPS_PER_PASS)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use starling_core::rng::Rng;

    use super::*;

    const HOUR: Duration = Duration::from_secs(3_600);

    #[test]
    fn each_pass_visits_every_slot_once_at_the_predicted_time() {
        let mut now = Moment(7);
        let mut sweep = Sweep::new(HOUR, 300);
        assert_eq!((sweep.due(), sweep.cursor.get()), (Moment::NEVER, 44 * SLOTS_PER_STEP));
        sweep.begin(now);
        for pass in [HOUR / FIRST_PASS_SPEEDUP, HOUR, HOUR] {
            let begun = now;
            let said: Vec<Moment> = Slot::all().map(|slot| sweep.reaches_at(slot)).collect();
            let mut seen = BTreeSet::new();
            for _ in 0..STEPS_PER_PASS {
                now = sweep.due();
                let (first, last) = sweep.step(now);
                assert!((first.get()..=last.get()).all(|slot| seen.insert(slot)));
                let off = now.since(said[first.index()]).max(said[first.index()].since(now));
                assert!(off <= HOUR / u32::from(STEPS_PER_PASS), "off by {off:?}");
            }
            assert_eq!(seen.len(), usize::from(SLOTS));
            let took = now.since(begun);
            assert!(took <= pass + pass / 50 && took * 50 >= pass * 48, "{took:?}");
        }
    }

    #[test]
    fn sweep_reaches_every_slot_despite_frequent_restarts() {
        let mut rng = Rng::from_number(1);
        let (mut seen, mut lives) = (BTreeSet::new(), 0);
        while seen.len() < usize::from(STEPS_PER_PASS) {
            lives += 1;
            assert!(lives < 400, "400 runs of half a minute did not cover every step");
            let mut sweep = Sweep::new(HOUR, rng.bits());
            sweep.begin(Moment(0));
            while sweep.due() <= Moment(0) + Duration::from_secs(30) {
                seen.insert(sweep.step(sweep.due()).0);
            }
        }
    }
}
