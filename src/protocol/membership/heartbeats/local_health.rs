//! Local health (Lifeguard; Dadgar, Phillips, Currey, 2017): a node that may itself be the problem waits longer
//! before it blames others.

use std::collections::BTreeSet;
use std::time::Duration;

use starling_core::id::NodeId;
use starling_core::time::Moment;
use starling_core::wire::client::Health;

use super::links::Links;
use crate::membership::table::MemberTable;

/// Upper bound of the score: timeouts are stretched to four times their length at most.
const SCORE_MAX: u32 = 3;

/// Upper bound of the score for a node that gets no acks at all. Such a node cannot tell whether it is
/// partitioned or is the only survivor, but it must eventually declare the silent members down.
const ISOLATED_SCORE_MAX: u32 = 2;

#[derive(Debug)]
pub(super) struct LocalHealth {
    period: Duration,
    /// 0 is healthy.
    score: u32,
}

impl LocalHealth {
    pub(super) fn new(period: Duration) -> LocalHealth {
        LocalHealth { period, score: 0 }
    }

    /// The multiplier for all timeouts, at least 1.
    pub(super) fn timeout_factor(&self) -> u32 {
        1 + self.score
    }

    /// Worsens the score after a timer has fired `late`.
    pub(super) fn on_late_wakeup(&mut self, late: Duration) {
        let penalty = if late > self.period * 2 { SCORE_MAX } else { 1 };
        self.score = (self.score + penalty).min(SCORE_MAX);
    }

    /// Updates the score, once per period. If this node watches at least two members and none of
    /// them responds, the fault is probably local.
    pub(super) fn update(
        &mut self,
        now: Moment,
        watched: &BTreeSet<NodeId>,
        table: &MemberTable,
        links: &Links,
    ) {
        let probed: Vec<NodeId> = watched
            .iter()
            .copied()
            .filter(|&id| table.health(id) != Some(Health::Down) && links.last_answered(id).is_some())
            .collect();
        let silent = probed.iter().filter(|&&id| links.unanswered_for(now, id) >= self.period).count();
        if probed.len() >= 2 && silent == probed.len() {
            if self.score < ISOLATED_SCORE_MAX {
                self.score += 1;
            }
        } else {
            self.score = self.score.saturating_sub(1);
        }
    }
}
