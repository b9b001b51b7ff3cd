//! Ends a transaction, whether it has committed or not. Its client does that, and so does any node that has waited too long
//! for one of its locks. Several of them may do it at once.
//!
//! 1. Release the primary without applying it. This aborts the transaction, unless it has committed.
//! 2. If the primary has the decision, apply the secondaries that it lists. Discard any others.
//! 3. Once all of those releases are confirmed, remove the decision.
//!
//! A primary without a lock or decision may have committed too, but then it has no secondaries left to discard.

use std::collections::{BTreeMap, BTreeSet};

use super::LockId;

/// The [releases](super::Step::Release) that end one transaction, in a safe order.
#[derive(Debug)]
pub struct Settlement {
    primary: LockId,
    stage: Stage,
    /// The secondaries that have not been sent a release, and whether to apply each.
    waiting: BTreeMap<LockId, bool>,
    sent: BTreeSet<LockId>,
    in_flight: usize,
    has_failed: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    New,
    Asking,
    Releasing { has_decision: bool },
}

impl Settlement {
    #[must_use]
    pub fn new(primary: LockId) -> Settlement {
        let (waiting, sent) = Default::default();
        Settlement { primary, stage: Stage::New, waiting, sent, in_flight: 0, has_failed: false }
    }

    /// Skips the first step. The caller has seen a chosen state of the primary with this decision, or knows that there
    /// will never be one.
    pub fn conclude(&mut self, decision: Option<&[LockId]>) {
        self.stage = Stage::Releasing { has_decision: decision.is_some() };
        self.waiting.extend(decision.into_iter().flatten().map(|secondary| (secondary.clone(), true)));
    }

    /// Adds a lock that the caller knows of.
    pub fn add(&mut self, lock: LockId) {
        if !self.sent.contains(&lock) {
            self.waiting.entry(lock).or_insert(false);
        }
    }

    /// The next lock to release, and whether to apply it. `None` until more responses have arrived.
    pub fn next_release(&mut self) -> Option<(LockId, bool)> {
        let is_confirmed = self.in_flight == 0 && !self.has_failed;
        planted!(DecisionsForgottenEarly => let is_confirmed = true);
        let release = match self.stage {
            Stage::New => {
                self.stage = Stage::Asking;
                (self.primary.clone(), false)
            }
            Stage::Asking => return None,
            Stage::Releasing { has_decision } => match self.waiting.pop_first() {
                Some(release) => release,
                None if has_decision && is_confirmed => {
                    self.stage = Stage::Releasing { has_decision: false };
                    (self.primary.clone(), true)
                }
                None => return None,
            },
        };
        self.sent.insert(release.0.clone());
        self.in_flight += 1;
        Some(release)
    }

    /// Handles a confirmed release. `decision` is the one that its key still has.
    pub fn on_released(&mut self, decision: Option<&[LockId]>) {
        self.in_flight -= 1;
        if self.is_asking() {
            self.conclude(decision);
        }
    }

    /// Handles a release that is not confirmed. The decision then stays, so that someone else can apply the rest.
    pub fn on_failed(&mut self) {
        self.in_flight -= 1;
        self.has_failed = true;
    }

    /// Whether the next response is that of the first step.
    #[must_use]
    pub fn is_asking(&self) -> bool {
        self.stage == Stage::Asking
    }

    /// Whether any release has yet to be answered.
    #[must_use]
    pub fn is_waiting(&self) -> bool {
        self.in_flight > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::causality::Dot;
    use crate::id::Actor;
    use crate::time::Timestamp;

    fn lock(key: &'static str) -> LockId {
        LockId { key: key.into(), dot: Dot { actor: Actor(1), at: Timestamp(1) } }
    }

    fn releases(settlement: &mut Settlement) -> Vec<(LockId, bool)> {
        std::iter::from_fn(|| settlement.next_release()).collect()
    }

    fn asked() -> Settlement {
        let mut settlement = Settlement::new(lock("a"));
        settlement.add(lock("b"));
        settlement.add(lock("read"));
        assert_eq!(releases(&mut settlement), [(lock("a"), false)]);
        settlement
    }

    #[test]
    fn secondaries_are_discarded_only_once_the_primary_has_answered() {
        let mut settlement = asked();
        settlement.on_failed();
        assert_eq!(releases(&mut settlement), []);
        let mut settlement = asked();
        settlement.on_released(None);
        assert_eq!(releases(&mut settlement), [(lock("b"), false), (lock("read"), false)]);
    }

    #[test]
    fn decision_is_removed_only_once_every_release_is_confirmed() {
        for fails in [false, true] {
            let mut settlement = asked();
            settlement.on_released(Some(&[lock("b"), lock("c")]));
            assert_eq!(
                releases(&mut settlement),
                [(lock("b"), true), (lock("c"), true), (lock("read"), false)]
            );
            settlement.on_released(None);
            settlement.on_released(None);
            assert_eq!(releases(&mut settlement), []);
            if fails {
                settlement.on_failed()
            } else {
                settlement.on_released(None)
            }
            assert_eq!(releases(&mut settlement), Vec::from_iter((!fails).then(|| (lock("a"), true))));
        }
    }
}
