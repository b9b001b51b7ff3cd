//! Watches: a stream of changes to keys, merged from the replicas' logs (change data capture).
//!
//! Without a leader, there is no single log to follow. A watch's cursor instead holds a position in every
//! member's log. The client polls any node. That node reads the logs from those positions, filters out
//! entries that only repeat old states (repairs, for example), and returns the remaining changes with a new
//! cursor. If the logs do not determine a key's state, the key is *undecided*, and the client reads it from a
//! majority. This module is the coordinator's side; the client's side is `src/client/watch.rs`.
//!
//! | file | purpose |
//! | --- | --- |
//! | `poll` | the two rounds of requests in a poll |
//! | `cursor` | log positions, and detecting lost changes |
//! | `versions` | which states of a key to report |
//! | `registers` | which states of a register were chosen |
//! | `steady` | whether a replica's log holds votes or copies |

mod cursor;
mod poll;
mod registers;
mod steady;
#[cfg(test)]
mod tests;
mod versions;

use starling_core::id::{Incarnation, Lsn, NodeId, RequestId};
use starling_core::wire::history::HistoryQuery;

use super::env::ReplicationEnv;
use crate::disk_tracker::DiskPurpose;
use crate::storage::op::DiskRequest;
pub(super) use poll::Poll;
pub use steady::SteadyPeriod;

/// Submits a history query from a coordinator, which may be this node, to the disk. The query is dropped if
/// the disk is overloaded.
pub fn read_history(
    from: NodeId,
    request: RequestId,
    directory: Option<Incarnation>,
    mut query: HistoryQuery,
    env: &mut ReplicationEnv<'_>,
) {
    // The cursor refers to a disk that has since been replaced, so read the new log from its beginning.
    if let HistoryQuery::Changes { after, .. } = &mut query
        && directory.is_some_and(|directory| directory != env.directory)
    {
        *after = Some(Lsn(0));
    }
    if !env.node.is_disk_behind() {
        env.node.ask_disk(DiskPurpose::History { from, request }, DiskRequest::History(query));
    }
}
