//! The replica's side of a watch or a backup: reads the local log of changes.

use starling_core::id::{Incarnation, Lsn, NodeId, RequestId};
use starling_core::wire::history::HistoryQuery;
use starling_storage::op::DiskRequest;

use crate::disk_tracker::{DiskPurpose, ReplicaPurpose};
use crate::replication::env::ReplicationEnv;

/// Submits a history query from a coordinator, which may be this node, to the disk. The query is dropped if
/// the disk is overloaded.
pub fn read_history(
    from: NodeId,
    request: RequestId,
    directory: Option<Incarnation>,
    mut query: HistoryQuery,
    env: &mut ReplicationEnv<'_>,
) {
    // Under an older version, this node could still vote for decisions after its last page. Under a newer one, other nodes
    // may have chosen some without it.
    if matches!(query, HistoryQuery::Decisions { ring, .. } if ring != env.node.slots.view.version()) {
        return;
    }
    // The cursor refers to a disk that has since been replaced, so read the new log from its beginning.
    if let HistoryQuery::Changes { after, .. } = &mut query
        && directory.is_some_and(|directory| directory != env.directory)
    {
        *after = Some(Lsn(0));
    }
    if !env.node.is_disk_behind() {
        let purpose = DiskPurpose::Replica(ReplicaPurpose::History { from, request });
        env.node.ask_disk(purpose, DiskRequest::History(query));
    }
}
