//! Fetches and interprets the statuses of nodes.

use std::time::Duration;

use futures_lite::future::block_on;
use starling_client::{Client, Name, Problem, Status};
use starling_core::ring::disk_space::DiskSpace;
use starling_core::wire::count::Count;

use crate::args::connection::ConnectionArgs;
use crate::args::connector::Connector;
use crate::failure::Failure;
use crate::output::duration_text;
use crate::output::node_names::natural_order;
use crate::requests::session::ask_problem;

/// A connector with a short default deadline, because every report has to wait out the deadline if a
/// node is down.
pub(crate) fn connector(connection: &ConnectionArgs) -> Result<Connector, Failure> {
    let mut connector = connection.for_administration().or_defaults()?.connector()?;
    connector.options.deadlines.request = connection.deadline.unwrap_or(Duration::from_secs(2));
    Ok(connector)
}

/// Each node's status, or the error from querying it.
pub(crate) type Answers = Vec<(Name, Result<Status, Problem>)>;

/// Queries the named nodes for their status in parallel. The result is in natural order: n2 before n10.
pub(crate) fn ask_nodes(client: &Client, names: Vec<Name>) -> Answers {
    let asked: Vec<_> = names
        .into_iter()
        .map(|name| {
            let client = client.clone();
            let asked = name.clone();
            (name, async_std::task::spawn(async move { client.status(&asked).await.map_err(ask_problem) }))
        })
        .collect();
    let mut answers: Vec<_> = asked.into_iter().map(|(name, task)| (name, block_on(task))).collect();
    answers.sort_by_key(|(name, _)| natural_order(name.as_str()));
    answers
}

/// Queries the status of the reachable members only, because a query to a dead member would block until the
/// deadline.
pub(crate) fn ask_reachable(client: &Client) -> Answers {
    let members = client.members().into_iter().filter(|member| member.reachable);
    ask_nodes(client, members.map(|member| member.entry.name).collect())
}

/// A short description of the node's state, such as `serving`.
pub(crate) fn state(status: &Status) -> String {
    let state = match (status.why_not_serving(), status.count(Count::SlotsRefilling)) {
        (Some(waiting), _) => waiting.to_owned(),
        (None, Some(slots @ 1..)) => format!("refilling {slots} slots"),
        (None, _) if has_lost_ring_vote(status) => "restoring its ring vote".to_owned(),
        (None, _) if let Some(slots @ 1..) = status.count(Count::SlotsUnconfirmed) => {
            format!("serving in part: {slots} slots wait for other replicas to confirm their data")
        }
        (None, _) => "serving".to_owned(),
    };
    let note = disk_full_note(status).or_else(|| slow_disk_note(status)).or_else(|| space_wait_note(status));
    note.map_or(state.clone(), |note| format!("{state}, {note}"))
}

/// A note that a ring change or this node's admission waits for space on its disk.
pub(crate) fn space_wait_note(status: &Status) -> Option<String> {
    let free = status.count(Count::DiskFreeBytes)? >> 20;
    if status.count(Count::RingCopyingPaused) > Some(0) {
        return Some(format!("has paused copying: only {free} MiB of disk space are free"));
    }
    let needed = status.count(Count::RingJoinNeedsBytes).filter(|bytes| *bytes > 0)?.div_ceil(1 << 20);
    Some(format!("cannot join: it needs about {needed} MiB of free disk space, but has {free} MiB"))
}

/// The node's disk; `None` if the node does not report it.
pub(crate) fn disk_space(status: &Status) -> Option<DiskSpace> {
    Some(DiskSpace {
        free_bytes: status.count(Count::DiskFreeBytes)?,
        floor_bytes: status.count(Count::DiskFreeFloorBytes)?,
        data_bytes: data_bytes(status),
    })
}

/// The size of the node's records, including those that it has not flushed yet.
pub(crate) fn data_bytes(status: &Status) -> u64 {
    [Count::LiveBytes, Count::MemtableBytes].into_iter().filter_map(|count| status.count(count)).sum()
}

/// A note that the node refuses writes because its disk is nearly full; `None` if it accepts writes.
pub(crate) fn disk_full_note(status: &Status) -> Option<String> {
    status.count(Count::DiskRefusesWrites).filter(|refuses| *refuses > 0)?;
    if status.count(Count::DiskFreeBytes) > status.count(Count::DiskFreeFloorBytes) {
        return Some("refuses writes: its file system has almost no free inodes".to_owned());
    }
    let mebibytes = |count| status.count(count).unwrap_or(0) >> 20;
    Some(format!(
        "refuses writes: {} MiB of disk free, below the minimum of {} MiB",
        mebibytes(Count::DiskFreeBytes),
        mebibytes(Count::DiskFreeFloorBytes)
    ))
}

fn slow_disk_note(status: &Status) -> Option<String> {
    let micros =
        status.count(Count::LogSyncLatestMicros).filter(|_| status.count(Count::DiskSlow) == Some(1))?;
    Some(format!("slow disk: a sync takes {}", duration_text(micros / 1_000)))
}

fn has_lost_ring_vote(status: &Status) -> bool {
    status.count(Count::RingVoteLost) > Some(0)
}

pub(crate) fn is_well(status: &Status) -> bool {
    let is_rebuilding = status.count(Count::SlotsRefilling).is_some_and(|slots| slots > 0);
    let is_recovering = is_rebuilding || has_lost_ring_vote(status);
    status.waiting_for.is_none()
        && status.count(Count::SlotsUnconfirmed).is_none_or(|slots| slots == 0)
        && !is_recovering
        && disk_full_note(status).or_else(|| slow_disk_note(status)).is_none()
}

/// The sum of a count over the nodes that report it.
pub(crate) fn total(answers: &Answers, count: Count) -> u64 {
    answers.iter().filter_map(|(_, answer)| answer.as_ref().ok()?.count(count)).sum()
}
