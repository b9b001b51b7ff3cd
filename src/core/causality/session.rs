//! Sessions: operation ids that take up only one mark per client in a register.
//!
//! A record remembers its last [`OPERATIONS_MAX`](super::OPERATIONS_MAX) operations. On a hot key they span a
//! fraction of a second, which is less than a failover takes. But a client that runs one operation per key at
//! a time only ever retries its latest one. Each of its operations can therefore replace the mark of the one
//! before, as in Raft's client sessions (Ongaro, *Consensus: Bridging Theory and Practice*, section 6.3).
//!
//! ```text
//! OperationId { started, nonce: [ session id: 52 bits | sequence number: 12 bits ] }
//! ```

use std::time::Duration;

use super::OperationId;
use crate::rng::Rng;
use crate::time::WallTime;

/// The low bits of the nonce, which order the operations that a session starts in one millisecond.
const SEQUENCE_MASK: u64 = (1 << 12) - 1;

/// If node time falls further than this behind a session's last operation, a new session starts. Nodes
/// refuse operations from the future.
const AHEAD_MAX: Duration = Duration::from_secs(1);

/// Issues increasing operation ids that share a session id.
#[derive(Debug, Default)]
pub struct Session {
    last: Option<OperationId>,
}

impl Session {
    /// Returns the id of an operation that starts at node time `now`.
    pub fn next_operation(&mut self, now: WallTime, rng: &mut Rng) -> OperationId {
        let first_at = |started, nonce: u64| OperationId { started, nonce: nonce & !SEQUENCE_MASK };
        let next = match self.last.filter(|last| last.started <= now.plus(AHEAD_MAX)) {
            None => first_at(now, rng.bits()),
            Some(last) if last.started < now => first_at(now, last.nonce),
            Some(last) if last.nonce & SEQUENCE_MASK == SEQUENCE_MASK => {
                first_at(last.started.plus(Duration::from_millis(1)), last.nonce)
            }
            Some(last) => OperationId { nonce: last.nonce + 1, ..last },
        };
        *self.last.insert(next)
    }
}

/// Whether two operation ids come from the same [`Session`].
#[must_use]
pub fn is_same_session(one: OperationId, other: OperationId) -> bool {
    one.nonce & !SEQUENCE_MASK == other.nonce & !SEQUENCE_MASK
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_increase_while_the_clock_stalls_or_wavers() {
        let (mut session, mut rng) = (Session::default(), Rng::from_number(1));
        let times = [5_000; 10_000].into_iter().chain([4_900, 5_001, 6_000]);
        let ids: Vec<_> = times.map(|now| session.next_operation(WallTime(now), &mut rng)).collect();
        assert!(ids.is_sorted_by(|one, next| one < next && is_same_session(*one, *next)));
    }

    #[test]
    fn clock_that_jumps_back_starts_a_new_session() {
        let (mut session, mut rng) = (Session::default(), Rng::from_number(1));
        let [before, after] = [60_000, 5_000].map(|now| session.next_operation(WallTime(now), &mut rng));
        assert_eq!(after.started, WallTime(5_000));
        assert!(!is_same_session(before, after));
    }
}
