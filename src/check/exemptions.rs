//! The cases that the checkers excuse, each because of a documented limit. See `docs/contributing/exemptions.md`.
//!
//! An exemption that applies often, or with default settings, may hide a bug. [`needed`] finds out which ones a
//! history depends on, by checking it again without each of them.

use std::collections::BTreeMap;

use crate::history::{Action, History};
use crate::invariants::{self, Violation};

/// A case that the checkers excuse.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Exemption {
    LostCopy,
    SloppyWrite,
    RingChange,
    StuckRing,
    ForgottenWrite,
    SeveralDots,
    ExpiredLateIncrement,
    RetriedCondition,
    MapReplacedByPut,
    UnsteadyTime,
    WideSkew,
    WatchedExpiry,
    SlowMajority,
    LowLimits,
    UndecidedKey,
    CollectedDot,
}

/// All exemptions, with their names in reports and in the manual.
pub const EXEMPTIONS: [(Exemption, &str); 16] = [
    (Exemption::LostCopy, "lost-copy"),
    (Exemption::SloppyWrite, "sloppy-write"),
    (Exemption::RingChange, "ring-change"),
    (Exemption::StuckRing, "stuck-ring"),
    (Exemption::ForgottenWrite, "forgotten-write"),
    (Exemption::SeveralDots, "several-dots"),
    (Exemption::ExpiredLateIncrement, "expired-late-increment"),
    (Exemption::RetriedCondition, "retried-condition"),
    (Exemption::MapReplacedByPut, "map-replaced-by-put"),
    (Exemption::UnsteadyTime, "unsteady-time"),
    (Exemption::WideSkew, "wide-skew"),
    (Exemption::WatchedExpiry, "watched-expiry"),
    (Exemption::SlowMajority, "slow-majority"),
    (Exemption::LowLimits, "low-limits"),
    (Exemption::UndecidedKey, "undecided-key"),
    (Exemption::CollectedDot, "collected-dot"),
];

/// The exemptions without which a legal history would violate an invariant, each with the first such violation. Those
/// that the run has already used come without one.
#[must_use]
pub fn needed(history: &History) -> BTreeMap<Exemption, Option<Violation>> {
    let excuses = |(exemption, _)| {
        let violation = invariants::check(&without(history, exemption)?).into_iter().next()?;
        Some((exemption, Some(violation)))
    };
    let used = history.excused.iter().map(|exemption| (*exemption, None));
    used.chain(EXEMPTIONS.into_iter().filter_map(excuses)).collect()
}

/// The history as the checkers would see it without this exemption. `None` if that makes no difference.
fn without(history: &History, exemption: Exemption) -> Option<History> {
    let mut history = History { withheld: Some(exemption), ..history.clone() };
    match exemption {
        Exemption::StuckRing | Exemption::SlowMajority | Exemption::LowLimits => return None,
        Exemption::LostCopy => history.lost_disks.clear(),
        Exemption::SloppyWrite => {
            for operation in &mut history.operations {
                if let Action::Write { sloppy, .. } = &mut operation.action {
                    *sloppy = false;
                }
            }
        }
        Exemption::RingChange => history.replicas_change = false,
        Exemption::UnsteadyTime => {
            history.time_steps.clear();
            history.lost_time.clear();
            history.lagging_quorums.clear();
            (history.clocks_diverge, history.clocks_are_skewed) = (false, false);
        }
        Exemption::WideSkew => history.retries_are_exact = true,
        Exemption::UndecidedKey => history.listings.iter_mut().for_each(|listing| listing.undecided.clear()),
        Exemption::CollectedDot => history.collected = Some(BTreeMap::new()),
        // The checkers ask `History::allows`.
        _ => {}
    }
    Some(history)
}

impl History {
    /// Whether the checkers may use this exemption.
    #[must_use]
    pub fn allows(&self, exemption: Exemption) -> bool {
        self.withheld != Some(exemption)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_explains_every_exemption() {
        let page = include_str!("../../docs/contributing/exemptions.md");
        for (_, name) in EXEMPTIONS {
            assert!(page.contains(&format!("| `{name}` |")), "{name}");
        }
    }

    #[test]
    fn exemptions_cite_limits_by_their_names() {
        let limits = include_str!("../../docs/reference/guarantee-limits.md");
        let tables = include_str!("../../docs/contributing/exemptions.md").lines();
        let rows = tables
            .map(|line| Vec::from_iter(line.split('|').map(str::trim)))
            .filter(|cells| cells.len() == 6);
        let names = Vec::from_iter(rows.flat_map(|cells| cells[4].split('`').skip(1).step_by(2)));
        assert!(names.len() > 15);
        for name in names {
            assert!(limits.contains(&format!("* **`{name}`: ")), "{name}");
        }
    }
}
