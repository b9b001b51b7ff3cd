//! Network faults that the lab can ask a node to inject below QUIC.

use std::net::SocketAddr;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use thiserror::Error;

use crate::rng::Rng;

/// The direction of traffic, relative to the node that has the fault rule.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Direction {
    /// From the peer to this node. Supports only `cut` and `loss_per_mille`.
    Inbound,
    /// From this node to the peer.
    Outbound,
}

/// The network faults to inject on one link. The default injects none. Probabilities are per mille and apply
/// to each datagram independently.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Fault {
    /// Drops every datagram.
    pub cut: bool,
    /// Mean delay in milliseconds. Outbound only.
    pub delay_ms: u32,
    /// Each delay is drawn uniformly from `delay_ms` ± `jitter_ms`, and is never negative. Datagrams are
    /// delayed independently, so jitter also reorders them. Outbound only.
    pub jitter_ms: u32,
    /// The probability that a datagram is dropped.
    pub loss_per_mille: u16,
    /// The probability that a datagram is sent twice. Outbound only.
    pub duplicate_per_mille: u16,
    /// The probability that a datagram is held back until later ones have overtaken it. Outbound only.
    pub reorder_per_mille: u16,
}

impl Fault {
    /// Whether no fault is set.
    #[must_use]
    pub fn is_none(&self) -> bool {
        *self == Fault::default()
    }
}

/// Counts of the datagrams affected by each kind of fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Injected {
    /// Dropped because the link was cut.
    pub cut: u64,
    /// Dropped by random loss.
    pub lost: u64,
    /// Delayed, including those held back for reordering.
    pub delayed: u64,
    /// Delivered twice.
    pub duplicated: u64,
    /// Held back so that later datagrams overtook them.
    pub reordered: u64,
    /// Dropped because the delay queue was full. Always zero in the counters of a single rule.
    pub overflowed: u64,
}

/// An active fault rule and its counters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultRule {
    /// The peer's address.
    pub peer: SocketAddr,
    /// The direction the rule applies to.
    pub direction: Direction,
    /// The faults to inject.
    pub fault: Fault,
    /// The faults injected since the rule was set.
    pub injected: Injected,
}

/// The range of the extra delay for a reordered datagram: long enough for later datagrams to overtake it,
/// short enough that QUIC does not declare it lost.
const REORDER_HOLD_MILLIS: (u64, u64) = (2, 10);

/// The maximum delay plus jitter, in milliseconds. A datagram delayed beyond QUIC's timeouts is as good as
/// lost, so configure loss instead.
pub const DELAY_MILLIS_MAX: u32 = 60_000;

/// A rule is invalid. The table is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum FaultError {
    /// A probability above one.
    #[error("a probability cannot exceed 1000 per mille")]
    Probability,
    /// A delay beyond [`DELAY_MILLIS_MAX`].
    #[error("delay plus jitter cannot exceed {DELAY_MILLIS_MAX} ms")]
    Delay,
    /// Inbound datagrams can only be dropped, by a cut or by random loss.
    #[error("inbound datagrams can only be dropped; delay, duplicate or reorder them at the sender")]
    InboundOnlyCutOrLoss,
}

/// The fate of one datagram on a faulty link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// Dropped because the link is cut.
    Cut,
    /// Dropped by random loss.
    Lost,
    /// Sent, possibly delayed or duplicated.
    Delivered {
        /// The delay; zero for none.
        after: Duration,
        /// The delay of the duplicate, if there is one.
        again_after: Option<Duration>,
        /// Whether `after` includes the extra delay for reordering.
        is_reordered: bool,
    },
}

impl Fate {
    /// Sent once, without delay.
    pub const UNTOUCHED: Fate =
        Fate::Delivered { after: Duration::ZERO, again_after: None, is_reordered: false };

    /// The delay of each copy that is sent.
    pub fn deliveries(self) -> impl Iterator<Item = Duration> {
        let copies = match self {
            Fate::Cut | Fate::Lost => [None, None],
            Fate::Delivered { after, again_after, .. } => [Some(after), again_after],
        };
        copies.into_iter().flatten()
    }
}

impl Fault {
    /// Drops all datagrams; valid for both directions.
    pub const CUT: Fault = Fault {
        cut: true,
        delay_ms: 0,
        jitter_ms: 0,
        loss_per_mille: 0,
        duplicate_per_mille: 0,
        reorder_per_mille: 0,
    };

    /// Decides what happens to one datagram. All randomness comes from `rng`.
    #[must_use]
    pub fn fate(&self, rng: &mut Rng) -> Fate {
        if self.cut {
            return Fate::Cut;
        }
        if rng.chance(self.loss_per_mille.into()) {
            return Fate::Lost;
        }
        let mut after = self.delay(rng);
        let is_reordered = rng.chance(self.reorder_per_mille.into());
        if is_reordered {
            after += Duration::from_millis(rng.between(REORDER_HOLD_MILLIS.0, REORDER_HOLD_MILLIS.1));
        }
        let again_after = rng.chance(self.duplicate_per_mille.into()).then(|| self.delay(rng));
        Fate::Delivered { after, again_after, is_reordered }
    }

    fn delay(&self, rng: &mut Rng) -> Duration {
        if self.delay_ms == 0 && self.jitter_ms == 0 {
            return Duration::ZERO;
        }
        let (mean, jitter) = (u64::from(self.delay_ms) * 1_000, u64::from(self.jitter_ms) * 1_000);
        Duration::from_micros(rng.between(mean.saturating_sub(jitter), mean + jitter))
    }

    /// Checks that the fault is valid for this direction.
    pub fn check(&self, direction: Direction) -> Result<(), FaultError> {
        let probabilities = [self.loss_per_mille, self.duplicate_per_mille, self.reorder_per_mille];
        if probabilities.into_iter().any(|probability| probability > 1_000) {
            return Err(FaultError::Probability);
        }
        if self.delay_ms.saturating_add(self.jitter_ms) > DELAY_MILLIS_MAX {
            return Err(FaultError::Delay);
        }
        let inbound_part = Fault { cut: self.cut, loss_per_mille: self.loss_per_mille, ..Fault::default() };
        if direction == Direction::Inbound && *self != inbound_part {
            return Err(FaultError::InboundOnlyCutOrLoss);
        }
        Ok(())
    }
}

impl Injected {
    /// Counts one datagram.
    pub fn count(&mut self, fate: Fate) {
        match fate {
            Fate::Cut => self.cut += 1,
            Fate::Lost => self.lost += 1,
            Fate::Delivered { after, again_after, is_reordered } => {
                self.delayed += u64::from(!after.is_zero());
                self.duplicated += u64::from(again_after.is_some());
                self.reordered += u64::from(is_reordered);
            }
        }
    }
}
