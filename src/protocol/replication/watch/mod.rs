//! Watches: the changes of keys, merged from the logs of their owners (change data capture).
//!
//! | file | job |
//! | --- | --- |
//! | `poll` | the coordinator's two rounds of questions |
//! | `cursor` | how far each log is read, and when changes may be lost |
//! | `versions` | which states of one key are reported |
//! | `state` | at the client: what to request next, and when a checkpoint is safe |
//! | `filter` | at the client: causal order, and duplicates |
//! | `expiries` | at the client: expiry timers |

mod cursor;
mod expiries;
mod filter;
mod poll;
mod state;
#[cfg(test)]
mod state_tests;
#[cfg(test)]
mod tests;
mod versions;

pub(super) use poll::Poll;
pub use state::WatchState;

use super::env::ReplicationEnv;
use crate::protocol::disk_tracker::DiskPurpose;
use crate::protocol::id::{Incarnation, NodeId, RequestId};
use crate::protocol::storage::history::HistoryQuery;
use crate::protocol::storage::op::{DiskRequest, Lsn};

/// A coordinator, perhaps this node, asked about the history of changes: passes that to the disk, unless the disk is behind.
pub fn read_history(
    from: NodeId,
    request: RequestId,
    directory: Option<Incarnation>,
    mut query: HistoryQuery,
    env: &mut ReplicationEnv<'_>,
) {
    if let HistoryQuery::Changes { after, .. } = &mut query
        && directory.is_some_and(|directory| directory != env.directory)
    {
        *after = Some(Lsn(0));
    }
    if !env.node.is_disk_behind() {
        env.node.ask_disk(DiskPurpose::History { from, request }, DiskRequest::History(query));
    }
}
