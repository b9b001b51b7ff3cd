//! Issues the dots that identify this node's writes.

use starling_core::causality::Dot;
use starling_core::config::CLOCK_SKEW_MAX;
use starling_core::id::Actor;
use starling_core::time::{HybridClock, Timestamp, WallTime};

use crate::output::Suspension;

/// The number of earlier actors to remember. Writes that started under them may still be acknowledged.
const FORMER_MAX: usize = 8;

/// How many bits of the actor id are used as that actor's timestamp offset. The offset is at most 1/64 ms.
const OFFSET_BITS: u32 = 10;

/// The node's current actor and its hybrid clock.
///
/// An actor must never forget its own writes. If the node turns out to have lost a record, or its hybrid
/// clock is too far ahead of the wall clock, the actor becomes *suspended* and stops issuing dots. The node
/// then generates a new actor, which can issue dots once it is durable.
#[derive(Debug)]
pub struct DotIssuer {
    actor: Actor,
    is_durable: bool,
    suspension: Option<Suspension>,
    clock: HybridClock,
    issued: Timestamp,
    /// This process's earlier actors, each with its last timestamp, oldest first.
    former: Vec<(Actor, Timestamp)>,
}

impl DotIssuer {
    /// Creates an issuer that issues no dots until [`became_durable`](DotIssuer::became_durable) is called.
    #[must_use]
    pub fn new(actor: Actor) -> DotIssuer {
        DotIssuer {
            actor,
            is_durable: false,
            suspension: None,
            clock: HybridClock::default(),
            issued: Timestamp::default(),
            former: Vec::new(),
        }
    }

    #[must_use]
    pub fn actor(&self) -> Actor {
        self.actor
    }

    /// Records that `actor` is durable. If it is the current actor, it may now issue dots.
    pub fn became_durable(&mut self, actor: Actor) {
        self.is_durable |= self.actor == actor;
    }

    /// Replaces the actor and its clock. The new actor may issue dots once it is durable.
    pub fn replace(&mut self, actor: Actor) {
        if self.former.len() == FORMER_MAX {
            self.former.remove(0);
        }
        self.former.push((self.actor, self.issued));
        *self = DotIssuer { former: std::mem::take(&mut self.former), ..DotIssuer::new(actor) };
    }

    /// Suspends the actor.
    pub fn doubt(&mut self, why: Suspension) {
        self.suspension = self.suspension.max(Some(why));
    }

    /// Why the actor has to be [replaced](DotIssuer::replace), if it does.
    #[must_use]
    pub fn suspension(&self) -> Option<Suspension> {
        self.suspension
    }

    /// Whether the actor has issued any dot.
    #[must_use]
    pub fn has_issued(&self) -> bool {
        self.issued != Timestamp::default()
    }

    /// Issues a new dot, unless the actor is suspended or not yet durable.
    ///
    /// If the wall clock has jumped back by more than the allowed skew, the actor becomes suspended. Continuing
    /// would be safe, but every write would carry a future timestamp until the wall clock caught up.
    pub fn issue(&mut self, wall: WallTime) -> Option<Dot> {
        if self.clock.is_ahead(wall, CLOCK_SKEW_MAX) {
            self.doubt(Suspension::ClockJump);
        }
        if self.suspension.is_some() || !self.is_durable {
            return None;
        }
        let mut at = self.clock.issue(wall);
        // The clock jumped to a new millisecond, or to a timestamp received from another node, and other
        // nodes' clocks may have jumped to the same timestamp. Conditional writes use a plain value's
        // timestamp as its version, so add a per-actor offset to keep concurrent writes from having the same
        // version.
        if at.0 > self.issued.0 + 1 {
            at = self.clock.skip(self.actor.0 >> (u64::BITS - OFFSET_BITS));
        }
        self.issued = at;
        Some(Dot { actor: self.actor, at })
    }

    /// Advances the clock towards a timestamp issued by another node, so that later writes get later
    /// timestamps.
    ///
    /// The clock moves ahead of the wall clock by at most half the allowed skew. If it moved by the full
    /// skew, the next dot would exceed the limit, and a peer with a fast clock would make this node replace
    /// its actor repeatedly.
    pub fn observe(&mut self, seen: Timestamp, wall: WallTime) {
        self.clock.observe(seen, wall, CLOCK_SKEW_MAX / 2);
    }

    /// Whether an acknowledgement proves that a replica has merged the write `dot`. `entry` is the replica's
    /// context entry for the dot's actor. Two cases are rejected:
    ///
    /// * The entry is below the dot. Merging never lowers an entry, so the record was not merged.
    /// * The actor is one of this node's, and the entry is above every timestamp that the actor has issued.
    ///   Either this node has lost writes, or a second process is using its identity. In both cases the
    ///   replica may have discarded the write as already superseded. This cannot be checked for other nodes'
    ///   actors.
    pub fn accepts_ack(&mut self, dot: Dot, entry: Timestamp) -> bool {
        if entry < dot.at {
            return false;
        }
        if dot.actor == self.actor {
            let is_unknown = entry > self.issued;
            if is_unknown {
                self.doubt(Suspension::LostWrite);
            }
            return !is_unknown;
        }
        self.former.iter().all(|(former, issued)| *former != dot.actor || entry <= *issued)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const WALL: WallTime = WallTime(1_000_000);

    fn ready() -> DotIssuer {
        let mut dots = DotIssuer::new(Actor(1));
        dots.became_durable(Actor(1));
        dots
    }

    #[test]
    fn no_dot_is_issued_before_the_actor_is_durable() {
        let mut dots = DotIssuer::new(Actor(1));
        assert_eq!(dots.issue(WALL), None);
        dots.became_durable(Actor(9));
        assert_eq!(dots.issue(WALL), None);
        dots.became_durable(Actor(1));
        assert_eq!(dots.issue(WALL), Some(Dot { actor: Actor(1), at: Timestamp::at(WALL) }));
        dots.replace(Actor(2));
        dots.became_durable(Actor(1));
        assert_eq!(dots.issue(WALL), None);
    }

    #[test]
    fn concurrent_writes_on_two_nodes_have_different_timestamps() {
        let [one, other] = [Actor(0x1234 << 48), Actor(0xabcd << 48)].map(|actor| {
            let mut dots = DotIssuer::new(actor);
            dots.became_durable(actor);
            let first = [dots.issue(WALL), dots.issue(WALL)];
            dots.observe(Timestamp::at(WallTime(WALL.0 + 100)), WALL);
            [first[0], first[1], dots.issue(WALL)].map(|dot| dot.unwrap().at)
        });
        assert!(
            one.is_sorted_by(|a, b| a < b) && one.iter().all(|at| !other.contains(at)),
            "{one:?} {other:?}"
        );
    }

    #[test]
    fn backward_clock_jump_invalidates_the_actor() {
        let mut dots = ready();
        assert!(dots.issue(WALL).is_some());
        let back = WallTime(WALL.0 - 501);
        assert_eq!((dots.issue(back), dots.suspension().is_some()), (None, true));
        dots.replace(Actor(2));
        dots.became_durable(Actor(2));
        assert_eq!(dots.issue(back), Some(Dot { actor: Actor(2), at: Timestamp::at(back) }));
    }

    #[test]
    fn peer_with_a_fast_clock_does_not_invalidate_the_actor() {
        let mut dots = ready();
        for _ in 0..1_000 {
            dots.observe(Timestamp::at(WallTime(WALL.0 + 3_600_000)), WALL);
            assert!(dots.issue(WALL).is_some());
        }
        assert!(dots.suspension().is_none());
    }

    #[test]
    fn ack_above_the_last_issued_timestamp_is_rejected_and_invalidates_the_actor() {
        let mut dots = ready();
        let issued = dots.issue(WALL).map(|dot| dot.at).unwrap();
        let dot = Dot { actor: Actor(1), at: issued };
        assert!(dots.accepts_ack(dot, issued));
        assert!(dots.suspension().is_none());
        assert!(!dots.accepts_ack(dot, Timestamp(issued.0 + 1)));
        assert!(dots.suspension().is_some());
    }

    #[test]
    fn ack_below_the_dot_is_rejected_for_every_actor() {
        let mut dots = ready();
        let own = dots.issue(WALL).unwrap();
        for dot in [own, Dot { actor: Actor(7), at: Timestamp(5) }] {
            assert!(!dots.accepts_ack(dot, Timestamp(dot.at.0 - 1)));
            assert!(dots.accepts_ack(dot, dot.at));
        }
        // Other nodes may have issued later timestamps since.
        assert!(dots.accepts_ack(Dot { actor: Actor(7), at: Timestamp(5) }, Timestamp(1_000)));
        assert!(dots.suspension().is_none());
    }

    #[test]
    fn ack_for_an_earlier_actor_does_not_invalidate_the_current_actor() {
        let mut dots = ready();
        let issued = dots.issue(WALL).map(|dot| dot.at).unwrap();
        dots.replace(Actor(2));
        let dot = Dot { actor: Actor(1), at: issued };
        assert!(dots.accepts_ack(dot, issued));
        assert!(!dots.accepts_ack(dot, Timestamp(issued.0 + 1)));
        assert!(dots.suspension().is_none());
    }
}
