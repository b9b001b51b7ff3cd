//! Keeps a majority write from committing on a key whose kind does not allow it, such as a put to a counter.
//!
//! The local replica refuses such a write, unless it has missed the write that gave the key its kind. Reading a majority
//! before every write would double its round trips. So there are two rules:
//!
//! * A coordinator that [may have missed writes](must_read) reads first, and so refuses the write (`kinds_after_a_partition`).
//! * It cannot know of a message that has only just been lost. So the other replicas [check the kind](check_of) too, and do
//!   not acknowledge the write. It is in the coordinator's log by then, and ends as *unknown* (`kinds_after_a_lost_message`).

use starling_core::causality::{KindCheck, WriteKind};
use starling_core::id::NodeId;
use starling_core::wire::client::{Level, Mutation, Write};

use crate::replication::env::ReplicationEnv;

/// The check that the other replicas make. A write needs none if its client has just read a majority.
pub(crate) fn check_of(write: &Write, env: &ReplicationEnv<'_>) -> Option<KindCheck> {
    let kind = match &write.mutation {
        Mutation::Put { .. } => WriteKind::Put,
        Mutation::Delete { .. } => WriteKind::Delete,
        Mutation::Increment { .. } => WriteKind::Increment,
        Mutation::Map(edit) if edit.name().is_some() => WriteKind::MapEdit,
        Mutation::Map(_)
        | Mutation::PutIf { .. }
        | Mutation::DeleteIf { .. }
        | Mutation::Fetch
        | Mutation::Replace(_)
        | Mutation::Step(_) => {
            return None;
        }
    };
    let is_majority = |replicas: &[NodeId]| write.w.of(replicas.len()) >= Level::Majority.of(replicas.len());
    let is_checked =
        !write.has_read && !write.sloppy && env.node.slots.of_key(&write.key).quorum_sets().all(is_majority);
    is_checked.then_some(KindCheck { write: kind, started: write.operation.started })
}

/// Whether a write needs the check, and the local replica may be missing writes that another one has coordinated.
pub(crate) fn must_read(write: &Write, env: &ReplicationEnv<'_>) -> bool {
    let has_missed = |replica: &NodeId| match env.node.can_reach(*replica) {
        true => env.unrepaired.contains(replica),
        false => env.node.peers.is_alive(*replica),
    };
    env.node.slots.of_key(&write.key).read_set().iter().any(has_missed) && check_of(write, env).is_some()
}
