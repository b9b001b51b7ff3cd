//! Changes the members and the replication factor while the cluster keeps serving requests.
//!
//! Quorums only overlap if all nodes agree on who the replicas are, so the ring is not left to gossip. It is
//! a sequence of [numbered versions](starling_core::ring::version), each chosen by consensus. A change takes
//! three versions: *preparing*, in which new replicas copy their data; *joint*, in which requests need both
//! an old and a new quorum; and *stable* again.
//!
//! * [`Agreement`] runs Paxos among the members of each version to choose the next one, and distributes the
//!   result to every node.
//! * [`ChangeLeader`] polls the nodes and proposes each step once they are ready for it.
//! * [`RingManager`] owns both on each node, and asks to join while the node is outside the ring.
//! * [`Synchronisation`] tracks the data that one node must fetch before it is ready.

mod agreement;
mod capacity;
mod env;
mod guards;
mod joiner;
mod leader;
mod manager;
#[cfg(feature = "planted-bugs")]
mod planted;
mod progress;
mod synchronisation;

pub use agreement::{Agreement, SavedRing};
pub use env::{Effect, LeaderEnv, PersistToken, RingEnv};
pub use leader::ChangeLeader;
pub use manager::RingManager;
pub use progress::ProgressReport;
pub use synchronisation::Synchronisation;
