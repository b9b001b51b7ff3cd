//! Fetches and interprets the statuses of nodes.

use std::time::Duration;

use futures_lite::future::block_on;
use starling_client::{Client, Name, Problem, Status};
use starling_core::ring::disk_space::DiskSpace;

use crate::args::connection::ConnectionArgs;
use crate::args::connector::Connector;
use crate::failure::Failure;
use crate::output::duration_text;
use crate::output::node_names::natural_order;
use crate::requests::session::ask_problem;

/// A connector with a short default deadline, because every report has to wait out the deadline if a
/// node is down.
pub(crate) fn connector(connection: &ConnectionArgs) -> Result<Connector, Failure> {
    let mut connector = connection.clone().or_defaults()?.connector()?;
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
    let state = match (&status.waiting_for, counter(status, "slots_refilling")) {
        (Some(waiting), _) => waiting.clone(),
        (None, Some(slots @ 1..)) => format!("refilling {slots} slots"),
        (None, _) if has_lost_ring_vote(status) => "restoring its ring vote".to_owned(),
        (None, _) => "serving".to_owned(),
    };
    let note = disk_full_note(status).or_else(|| slow_disk_note(status)).or_else(|| space_wait_note(status));
    note.map_or(state.clone(), |note| format!("{state}, {note}"))
}

/// A note that a ring change or this node's admission waits for space on its disk.
pub(crate) fn space_wait_note(status: &Status) -> Option<String> {
    let free = counter(status, "disk_free_bytes")? >> 20;
    if counter(status, "ring_copying_paused") > Some(0) {
        return Some(format!("has paused copying: only {free} MiB of disk space are free"));
    }
    let needed = counter(status, "ring_join_needs_bytes").filter(|bytes| *bytes > 0)?.div_ceil(1 << 20);
    Some(format!("cannot join: it needs about {needed} MiB of free disk space, but has {free} MiB"))
}

/// The node's disk; `None` if the node does not report it.
pub(crate) fn disk_space(status: &Status) -> Option<DiskSpace> {
    Some(DiskSpace {
        free_bytes: counter(status, "disk_free_bytes")?,
        floor_bytes: counter(status, "disk_free_floor_bytes")?,
        data_bytes: data_bytes(status),
    })
}

/// The size of the node's records, including those that it has not flushed yet.
pub(crate) fn data_bytes(status: &Status) -> u64 {
    ["live_bytes", "memtable_bytes"].into_iter().filter_map(|name| counter(status, name)).sum()
}

/// A note that the node refuses writes because its disk is nearly full; `None` if it accepts writes.
pub(crate) fn disk_full_note(status: &Status) -> Option<String> {
    counter(status, "disk_refuses_writes").filter(|refuses| *refuses > 0)?;
    if counter(status, "disk_free_bytes") > counter(status, "disk_free_floor_bytes") {
        return Some("refuses writes: its file system has almost no free inodes".to_owned());
    }
    let mebibytes = |name| counter(status, name).unwrap_or(0) >> 20;
    Some(format!(
        "refuses writes: {} MiB of disk free, below the minimum of {} MiB",
        mebibytes("disk_free_bytes"),
        mebibytes("disk_free_floor_bytes")
    ))
}

fn slow_disk_note(status: &Status) -> Option<String> {
    let micros =
        counter(status, "log_sync_latest_micros").filter(|_| counter(status, "disk_slow") == Some(1))?;
    Some(format!("slow disk: a sync takes {}", duration_text(micros / 1_000)))
}

fn has_lost_ring_vote(status: &Status) -> bool {
    counter(status, "ring_vote_lost") > Some(0)
}

pub(crate) fn is_well(status: &Status) -> bool {
    let is_rebuilding = counter(status, "slots_refilling").is_some_and(|slots| slots > 0);
    let is_recovering = is_rebuilding || has_lost_ring_vote(status);
    status.waiting_for.is_none()
        && !is_recovering
        && disk_full_note(status).or_else(|| slow_disk_note(status)).is_none()
}

/// Looks up a metric by name.
pub(crate) fn counter(status: &Status, name: &str) -> Option<u64> {
    status.counts.iter().find(|(known, _)| known == name).map(|(_, count)| *count)
}
