//! Tracks the part of this node's log in which every state of a register is a Paxos vote.
//!
//! A replica that is being rebuilt, or that is acquiring a slot, has none of the promises that Paxos relies on. It may
//! log a copy of a proposal that was discarded long ago, and the entry looks exactly like a vote. Only the replica can
//! tell the difference, so it says in each page of its log whether it was *steady*.

use starling_core::id::Lsn;
use starling_core::ring::version::RingVersion;

/// The period in which this node has been steady: running, with all its records, under one stable ring version.
///
/// Each method takes that version, or `None` if the node is not steady now.
#[derive(Debug)]
pub struct SteadyPeriod {
    ring: Option<RingVersion>,
    /// The last register state that was logged before the period began.
    after: Lsn,
    last_logged: Lsn,
}

impl SteadyPeriod {
    /// For a node that starts with a log that ends at `end`. Nothing is known about its earlier entries.
    #[must_use]
    pub fn new(end: Lsn) -> SteadyPeriod {
        SteadyPeriod { ring: None, after: end, last_logged: end }
    }

    /// Notes that the node has logged a state of a register.
    pub fn on_logged(&mut self, ring: Option<RingVersion>, lsn: Lsn) {
        self.update(ring);
        self.last_logged = lsn;
    }

    /// Whether the node has been steady for every register state that it logged after this position.
    pub fn covers(&mut self, ring: Option<RingVersion>, position: Lsn) -> bool {
        self.update(ring);
        ring.is_some() && position >= self.after
    }

    fn update(&mut self, ring: Option<RingVersion>) {
        if ring != self.ring {
            (self.ring, self.after) = (ring, self.last_logged);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restart_rebuild_and_ring_change_each_begin_a_new_period() {
        let (first, second) = (Some(RingVersion::FIRST), Some(RingVersion::FIRST.next()));
        let mut period = SteadyPeriod::new(Lsn(3));
        let start = |period: &mut SteadyPeriod, ring| (0..20).find(|lsn| period.covers(ring, Lsn(*lsn)));
        period.on_logged(first, Lsn(5));
        assert_eq!(start(&mut period, first), Some(3));
        period.on_logged(None, Lsn(7));
        assert_eq!(start(&mut period, None), None);
        period.on_logged(first, Lsn(9));
        assert_eq!(start(&mut period, first), Some(7));
        assert_eq!(start(&mut period, second), Some(9));
    }
}
