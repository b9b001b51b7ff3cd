//! The parts of a write that are special for map edits.
//!
//! An edit can remove only entries that the local replica has. If the client's context covers more, the
//! coordinator catches up from a majority. For an exact context it then tries all replicas. Unless there may be
//! hints, whatever none of them has was garbage-collected or lost, so the edit then goes ahead.

use std::time::Duration;

use starling_core::causality::MapWrite;
use starling_core::wire::client::{Code, Level, MapEdit, Problem, Write};

use crate::replication::env::ReplicationEnv;

/// How long after its expiry an edit drops an entry. The other nodes' time may be slightly behind.
const EXPIRY_GRACE: Duration = Duration::from_secs(2);

/// The instructions for the local disk.
pub(super) fn write_of(
    write: &Write,
    edit: &MapEdit,
    has_read_all: bool,
    env: &mut ReplicationEnv<'_>,
) -> Box<MapWrite> {
    let node = &mut env.node;
    let slot = node.slots.of_key(&write.key);
    let (own, time) = (node.id, node.time());
    let stale = slot
        .read_set()
        .iter()
        .filter(|peer| **peer != own && node.peers.needs_report(**peer, node.now.monotonic));
    node.reports.unmeasured.extend(stale);
    Box::new(MapWrite {
        target: edit.target.clone(),
        value: edit.value.clone(),
        expires: write.expires(),
        needs_whole_context: edit.is_exact && edit.name().is_some() && !has_read_all,
        expired_by: node.peers.expired_by(&slot, (own, time.if_known())).min(time.now.minus(EXPIRY_GRACE)),
    })
}

/// How many replicas a coordinator reads before a write. An edit that has read more than a majority may have seen
/// an entry that a majority lacks.
pub(super) fn read_level(write: &Write, env: &ReplicationEnv<'_>) -> Level {
    let replicas = env.node.slots.of_key(&write.key).quorum_sets().next().map_or(0, <[_]>::len);
    let has_own_read = !write.sloppy && write.mutation.as_map_edit().is_some_and(|edit| !edit.is_exact);
    if has_own_read && write.w.of(replicas) > Level::Majority.of(replicas) {
        write.w
    } else {
        Level::Majority
    }
}

/// The error for a write whose coordinator cannot catch up, or `None` if the write can do without that.
pub(super) fn cannot_catch_up(write: &Write, cause: &Problem, env: &ReplicationEnv<'_>) -> Option<Problem> {
    let edit = write.mutation.as_map_edit().filter(|edit| edit.name().is_some())?;
    if edit.is_exact {
        return Some(still_behind(env));
    }
    // A majority edit must remove every committed value of its field.
    let is_majority = |replicas: &[_]| write.w.of(replicas.len()) >= Level::Majority.of(replicas.len());
    (!write.sloppy && env.node.slots.of_key(&write.key).quorum_sets().any(is_majority)).then(|| cause.clone())
}

/// Whether a node other than the key's replicas may have a write that they all lack: a hint holder, or a former or
/// future replica.
pub(super) fn may_be_elsewhere(key: &[u8], env: &ReplicationEnv<'_>) -> bool {
    let slot = env.node.slots.of_key(key);
    env.node.slots.view.is_changing()
        || env.hint_holders.holders(slot.slot).any(|node| !slot.is_replica(node))
}

/// The error for an edit that has to wait for the writes in its context.
pub(super) fn still_behind(env: &ReplicationEnv<'_>) -> Problem {
    let message = format!(
        "{} is missing writes that the context covers, and cannot fetch them now; try again later, or read the \
         map again",
        env.node.peers.name(env.node.id)
    );
    Problem::new(Code::Unavailable, message)
}

/// Checks the lengths of an edit's field names.
pub(super) fn check_names(edit: &MapEdit, bytes_max: usize) -> Result<(), Problem> {
    let mut names = edit.items().iter().flat_map(|item| &item.field).chain(edit.name());
    match names.find(|name| name.is_empty() || name.len() > bytes_max) {
        None => Ok(()),
        Some(name) => {
            let message = format!("a field's name must have 1 to {bytes_max} bytes, not {}", name.len());
            Err(Problem::new(Code::BadKey, message))
        }
    }
}
