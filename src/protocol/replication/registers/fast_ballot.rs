//! Fast ballots, which choose a register's next state in one round trip.
//!
//! With three replicas, the proposer and any other replica are a majority. The second promise can therefore be made
//! where the state arrives:
//!
//! ```text
//! A          promises ballot b, syncs, and computes the next state from its own record
//! A ─▶ B, C  fast accept: that state, and the ballot of the state that it follows
//! B          if its record would have added nothing: promises b and accepts the state, syncs, and votes
//! A          stores the state after the first vote
//! ```
//!
//! The state is then exactly what an ordinary ballot would have proposed. If a replica has seen more, the
//! [proposer](super::proposer) starts an ordinary ballot. Until a replica has voted, the state rests on one promise, so
//! a chosen write can be lost if any of these rules is dropped:
//!
//! 1. A's promise is durable before the fast accept leaves.
//! 2. A stores the state only after a vote.
//! 3. The ordinary ballot that follows is a new one.
//! 4. B compares and stores in one step, in [`Record::apply`].
//! 5. B refuses under another slot digest, and while it rebuilds the slot.
//! 6. B shows the state to nobody until it is durable, not even in repair.

use starling_core::causality::{Proposal, Record};
use starling_core::consensus::Ballot;
use starling_core::ring::slot::Slot;
use starling_core::wire::client::Level;

use crate::replication::env::ReplicationEnv;
use crate::replication::quorum::Quorum;

/// Whether the write should start with a fast ballot. A failed one leaves the outcome unknown, so it needs a reachable
/// majority. A TTL needs a second replica's time before the state is computed.
pub(super) fn suits(key: &[u8], write: &Proposal, env: &ReplicationEnv<'_>) -> bool {
    let slot = env.node.slots.view.slot(Slot::of_key(key));
    let is_any_pair_a_majority =
        slot.quorum_sets().count() == 1 && slot.quorum_sets().all(|set| matches!(set.len(), 2 | 3));
    is_any_pair_a_majority
        && slot.is_replica(env.node.id)
        && env.node.slots.is_readable(key)
        && Quorum::of_writes(&slot, Level::Majority).is_possible(|replica| env.node.can_reach(replica))
        && !env.writes.is_promise_slow
        && !write.is_repetition()
        && !write.has_ttl()
}

/// Whether the ballot can stay fast, now that the local replica has merged its promise into `own`.
pub(super) fn goes_on(own: &Record, ballot: Ballot, write: &Proposal, env: &ReplicationEnv<'_>) -> bool {
    own.promised() == Some(ballot)
        // Otherwise even a replica with the same record would refuse.
        && own.adds_nothing_to(own.accepted(), own)
        && !(write.depends_on_values() && own.has_expiry())
        && write.applies_to(own, env.node.node_time())
}
