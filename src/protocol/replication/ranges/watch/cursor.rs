//! Advances a watch's cursor, and detects when changes may have been lost.
//!
//! A committed write is in the logs of a majority of its replicas. So no change is lost as long as the watch
//! reads the logs of a majority of every slot's replicas without a *gap*, that is, without skipping any part
//! of them.

use std::collections::BTreeMap;

use starling_core::causality::OPERATION_LIFETIME;
use starling_core::id::{Incarnation, Lsn, NodeId};
use starling_core::ring::replica_sets::RingQuorum;
use starling_core::ring::replicas::Replicas;
use starling_core::ring::view::RingView;
use starling_core::time::WallTime;
use starling_core::wire::changes::{LogCursor, WatchCursor};
use starling_core::wire::client::Level;
use starling_core::wire::history::HistoryPage;

/// The number of ring versions that it takes a node to join and to leave again.
const VERSIONS_OF_A_STAY: u64 = 6;

/// The page returned by each member that has replied, with the id of its data directory.
pub(super) type Pages = BTreeMap<NodeId, (Incarnation, HistoryPage)>;

/// The cursor's position in a member's log. The log of a newly joined member is read from the beginning.
pub(super) fn of_member(cursor: &WatchCursor, member: NodeId) -> LogCursor {
    let beginning = LogCursor { directory: None, position: Some(Lsn(0)), gap_at: None };
    cursor.logs.get(&member).copied().unwrap_or(beginning)
}

/// A cursor at the current end of every log.
pub(super) fn at_present(view: &RingView, pages: &Pages, now: WallTime) -> WatchCursor {
    let log = |member| match pages.get(&member) {
        Some((directory, page)) => {
            LogCursor { directory: Some(*directory), position: Some(page.end), gap_at: None }
        }
        None => LogCursor { directory: None, position: None, gap_at: Some(now) },
    };
    let logs = view.members().map(|member| (member, log(member))).collect();
    let most_replicas = above_default(replica_count(view));
    let (cluster, ring) = (view.cluster(), view.version());
    WatchCursor { cluster, ring, caught_up_at: now, logs, most_replicas, undecided_through: None }
}

/// The number of replicas per slot. During a ring change, the old number.
fn replica_count(view: &RingView) -> usize {
    view.ring().replicas().get().min(view.ring().members().len())
}

/// An upper bound for the replica counts that the watch has seen. If the cursor states none, the bound is three,
/// or the number of members if that is less.
fn peak_replica_count(cursor: &WatchCursor, view: &RingView) -> usize {
    let is_joining = |node| view.ring().member(node).is_none() && view.members().any(|member| member == node);
    let members = cursor.logs.keys().filter(|node| !is_joining(**node));
    cursor.most_replicas.map_or_else(|| members.take(Replicas::THREE.get()).count(), usize::from)
}

/// A replica count in the form of [`WatchCursor::most_replicas`].
fn above_default(replicas: usize) -> Option<u8> {
    u8::try_from(replicas).ok().filter(|_| replicas > Replicas::THREE.get())
}

/// Whether a ring since the cursor may have given a slot fewer replicas than it has now (`watch_after_more_replicas`), or
/// replicas that have left again (`watch_after_a_short_stay`). The logs of today's majorities may then lack its deletes.
fn may_have_had_other_quorums(old: &WatchCursor, view: &RingView) -> bool {
    let (versions, past) = (view.version().0.saturating_sub(old.ring.0), view.past());
    (versions > 0 && (past.has_changed_replicas || old.logs.len() < view.fewest_replicas()))
        || (versions >= VERSIONS_OF_A_STAY && past.has_former_members)
}

/// Returns the cursor after these pages, which were requested at `now`, or `None` if changes may have been
/// lost.
pub(super) fn advance(
    old: &WatchCursor,
    view: &RingView,
    pages: &Pages,
    now: WallTime,
) -> Option<WatchCursor> {
    let log = |member| {
        let log = of_member(old, member);
        let Some((directory, page)) = pages.get(&member) else { return log };
        let gap_at = if page.has_gap { Some(now) } else { log.gap_at };
        planted!(WatchIgnoresGaps => let gap_at = log.gap_at);
        LogCursor { directory: Some(*directory), position: Some(page.through), gap_at }
    };
    let logs: BTreeMap<NodeId, LogCursor> = view.members().map(|member| (member, log(member))).collect();
    let is_whole = |member| logs.get(&member).is_some_and(|log| log.gap_at.is_none());
    let quorum = RingQuorum::new(view.replica_sets(), Level::Majority);
    if old.cluster != view.cluster() || !quorum.is_possible(is_whole) {
        return None;
    }
    // When a member leaves or loses its disk, its records are copied to another node and so reappear in that
    // node's log. Tombstones that were garbage-collected do not reappear, but a tombstone is kept until at
    // least `OPERATION_LIFETIME` after its delete started. So a watch can miss a delete only if more than
    // that lifetime has passed since it last caught up.
    let is_long_ago = |time: WallTime| time.plus(OPERATION_LIFETIME) < now;
    let is_unreadable = |(member, was): &(&NodeId, &LogCursor)| {
        !is_whole(**member) || (was.directory.is_some() && was.directory != logs[*member].directory)
    };
    if is_long_ago(old.caught_up_at)
        && (may_have_had_other_quorums(old, view)
            || old.logs.iter().filter(is_unreadable).count() > view.fewest_replicas() / 2)
    {
        return None;
    }
    let is_at_end = |member| pages.get(&member).is_some_and(|(_, page)| page.through == page.end);
    // A poll that sees only a minority of the votes for a register's state cannot report it; a later poll
    // does. If the replica count has halved, that minority can be all of the current replicas, and only the logs
    // of the former ones show that the state was chosen (`watch_after_a_voter_left`).
    let (peak, replicas) = (peak_replica_count(old, view), replica_count(view));
    let may_have_halved = old.ring != view.version() && 2 * replicas <= peak;
    if may_have_halved && old.logs.iter().any(|log| is_unreadable(&log) || !is_at_end(*log.0)) {
        return None;
    }
    // An uncommitted write can be left on a former replica. If that node gets the slot back as its only replica, the
    // write becomes visible although no log has a new entry (`watch_with_one_replica`).
    if old.ring != view.version() && replicas == 1 && view.ring().members().len() > 1 {
        return None;
    }
    let is_caught_up = quorum.is_possible(|member| is_whole(member) && is_at_end(member));
    let most_replicas = above_default(if may_have_halved { replicas } else { peak.max(replicas) });
    let caught_up_at = if is_caught_up { now } else { old.caught_up_at };
    Some(WatchCursor { ring: view.version(), caught_up_at, logs, most_replicas, ..*old })
}

/// Moves the cursor back to a position in a member's log. The next entry is a write that was made at `written`.
pub(super) fn stay_at(
    cursor: &mut WatchCursor,
    old: &WatchCursor,
    member: NodeId,
    position: Lsn,
    written: WallTime,
) {
    cursor.logs.entry(member).and_modify(|log| log.position = Some(position));
    cursor.caught_up_at = cursor.caught_up_at.min(written.max(old.caught_up_at));
}

/// Forgets old gaps once the watch has caught up: the writes in them have finished by then, and the watch has read
/// the committed ones from other replicas.
pub(super) fn forget_gaps(cursor: &mut WatchCursor, old: &WatchCursor) {
    let caught_up_at = cursor.caught_up_at;
    for log in cursor.logs.values_mut().filter(|log| log.position.is_some()) {
        log.gap_at
            .take_if(|at| caught_up_at != old.caught_up_at && at.plus(OPERATION_LIFETIME) < caught_up_at);
    }
}
