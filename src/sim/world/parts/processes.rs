//! The simulated operator: starts node processes, and reacts to their notices.
//!
//! The operator follows the documentation. A node that has lost its disk is recovered under its own name,
//! from what a majority of the other nodes knows about it. When a node leaves the ring, its host gets an
//! empty disk and rejoins as a new node with the same name. Every host is therefore a member again by the
//! end of a seeded run.

use std::time::Duration;

use starling_core::codec;
use starling_protocol::node::{Identity, Node};
use starling_protocol::output::{Notice, Output};
use starling_storage::op::MetaKey;

use super::backups::Backups;
use super::disk_faults::DiskFaults;
use crate::host::{self, CopyState, Process};
use crate::schedules::Trigger;
use crate::trace::About;
use crate::world::cluster::Event;
use crate::world::cluster::{Cluster, FOREVER};

/// How long a recovery waits before it asks the other nodes again.
const RETRY_RECOVERY_AFTER: Duration = Duration::from_millis(500);

/// Starts or recovers the node of a stopped host, and returns its first outputs. Returns an empty list if the
/// recovery has to wait for other nodes.
pub(crate) fn start(
    cluster: &mut Cluster,
    backups: &mut Backups,
    disk_faults: &mut DiskFaults,
    index: usize,
) -> Result<Vec<Output>, String> {
    disk_faults.maybe_lose_disk(cluster, index);
    backups.maybe_restore(cluster, index);
    disk_faults.maybe_corrupt_log(cluster, index);
    let host = &mut cluster.hosts[index];
    host.boot += 1;
    host.started_at = cluster.queue.now();
    host.clock.resume(cluster.queue.now());
    host.clock.restart(cluster.rng.below(1 << 40));
    let rng = cluster.rng.fork();
    let mut meta = disk_faults.open_disk(cluster, index)?;
    let mut known = None;
    // A member with an empty disk has lost its data.
    if let Some(id) = cluster.hosts[index].id.filter(|_| !meta.contains_key(&MetaKey::Identity)) {
        known = cluster.hosts.known_to_others(index, id);
        if known.is_some() {
            // A copy made before anything was durable is empty, like a lost disk.
            cluster.hosts[index].copied = CopyState::Original;
        } else if cluster.hosts.was_never_known(index, id) {
            forget_node(cluster, backups, index);
        } else {
            cluster.close_disk(index);
            cluster.queue.push_after(RETRY_RECOVERY_AFTER, Event::Start { host: index });
            return Ok(Vec::new());
        }
    }
    if let Some(node) = cluster.hosts[index].chosen_id.take() {
        let identity = Identity { node, name: cluster.hosts[index].config.name.clone() };
        meta.entry(MetaKey::Identity).or_insert_with(|| codec::encode(&identity).into());
    }
    #[cfg(feature = "planted-bugs")]
    let (meta, rng) = cluster.planted.alter_start(index, meta, rng);
    let host = &mut cluster.hosts[index];
    let (config, now) = (host.config.clone(), host.clock.now(cluster.queue.now()));
    host.started_monotonic = now.monotonic;
    let mut outputs = Vec::new();
    let node = match &known {
        Some(known) => Node::recover(config, known, now, rng, &mut outputs),
        None => Node::start(config, &meta, host.disk.end().unwrap_or_default(), now, rng, &mut outputs),
    };
    let node = node.map_err(|error| format!("failed to start: {error}"))?;
    cluster.checkers.observer.started(index, node.id());
    host.process = Some(Process::new(node));
    cluster.counts.starts += 1;
    cluster.hash_event(b's', index, cluster.hosts[index].boot);
    cluster.note(|| format!("{} starts", host::name(index)));
    Ok(outputs)
}

/// Handles a node's notice. Returns the trigger that it fires, if any.
pub(crate) fn handle_notice(
    cluster: &mut Cluster,
    backups: &mut Backups,
    index: usize,
    notice: &Notice,
) -> Option<Trigger> {
    trace_notice(cluster, index, notice);
    let host = &mut cluster.hosts[index];
    match notice {
        Notice::Started => {
            let process = host.process.as_mut()?;
            process.has_started = true;
            let id = process.node.id();
            backups.node_started(index, &process.node);
            cluster.checkers.started(index, &process.node);
            cluster.hosts.set_id(index, id);
        }
        Notice::Issued(dot) => cluster.checkers.issued(index, *dot),
        Notice::DeletesExpired(_, operation) => cluster.checkers.observer.started_write(index, *operation),
        Notice::NewActor(_) => cluster.counts.amnesia += 1,
        Notice::Stopped => stopped(cluster, backups, index),
        Notice::Serving => {
            host.has_served = true;
            cluster.checkers.compare_views(&cluster.hosts);
            return Some(Trigger::Serves(index));
        }
        // A node must not report its recovery before its Paxos vote is restored. The operator may replace
        // another disk after this notice, and if too many nodes lack their votes at the same time, none of
        // the votes can be restored.
        Notice::Rebuilt { .. } if host.node().is_some_and(Node::has_forgotten_votes) => {
            cluster.report_malfunction(index, "reported its recovery before it could vote on the ring");
        }
        Notice::Rebuilt { .. } => {
            host.needs_rebuild = false;
            return Some(Trigger::Rebuilt(index));
        }
        Notice::Fenced { .. } => {
            cluster.crash_for_a_while(index, "exits because its node was recovered elsewhere");
            // The operator follows the error message: moves the directory aside and recovers the node.
            cluster.lose_disk(index);
        }
        // Some members do not know yet that the previous node with this name has left. The operator retries.
        Notice::NameTaken { .. } if cluster.swarm.changes_ring() => {
            cluster.crash_for_a_while(index, "exits because its name is taken");
        }
        Notice::NameTaken { .. } => {
            let what = format!("was told that its own name, {}, is taken", host::name(index));
            cluster.report_malfunction(index, &what);
        }
        Notice::Denied { .. } => denied(cluster, index),
        Notice::Retired { has_handed_over } => retired(cluster, backups, index, *has_handed_over),
        Notice::Ring(ring) => return Some(Trigger::of_stage(index, ring.stage())),
        Notice::Health { .. }
        | Notice::Trouble(_)
        | Notice::CorruptionFound { .. }
        | Notice::Rebuilding { .. } => {}
    }
    None
}

fn trace_notice(cluster: &mut Cluster, index: usize, notice: &Notice) {
    let about = match notice {
        // The exit that follows gets its own line in the trace.
        Notice::NameTaken { .. } | Notice::Retired { .. } => return,
        Notice::Started | Notice::Issued(_) | Notice::Health { .. } => About::Chatter,
        Notice::DeletesExpired(key, _) => About::Key(key),
        _ => About::All,
    };
    cluster.trace.line(cluster.now(), about, || {
        let what = match notice {
            Notice::Serving => "serves requests".to_owned(),
            Notice::Stopped => "has shut down cleanly".to_owned(),
            Notice::Ring(ring) => format!("has ring version {} ({})", ring.version().0, ring.stage().name()),
            Notice::NewActor(_) => "switches to a new actor".to_owned(),
            Notice::CorruptionFound { slots, .. } => format!("finds corruption; slots to rebuild: {slots}"),
            Notice::Rebuilding { slots_left, .. } => format!("is rebuilding; slots left: {slots_left}"),
            Notice::Rebuilt { records, .. } => format!("has finished rebuilding; records copied: {records}"),
            Notice::Fenced { .. } => "learns that another process has recovered its identity".to_owned(),
            Notice::Denied { .. } => "learns that its directory is a stale copy".to_owned(),
            Notice::Trouble(what) => format!("reports: {what}"),
            _ => format!("reports {notice:?}"),
        };
        format!("{} {what}", host::name(index))
    });
}

/// A node has shut down cleanly.
fn stopped(cluster: &mut Cluster, backups: &mut Backups, index: usize) {
    backups.maybe_copy_stopped(cluster, index);
    cluster.close_disk(index);
    #[cfg(feature = "planted-bugs")]
    cluster.planted.stopped(index, &mut cluster.hosts[index].disk);
    cluster.hosts[index].process = None;
    cluster.trace.disk_closed(index);
    let down = cluster.random_millis((1, 1_000));
    cluster.queue.push_after(down, Event::Start { host: index });
}

/// A node was told that its directory is a stale copy, and exits.
fn denied(cluster: &mut Cluster, index: usize) {
    let is_a_copy = cluster.hosts[index].copied != CopyState::Original;
    #[cfg(feature = "planted-bugs")]
    let is_a_copy = is_a_copy || cluster.planted.restores_backups();
    if !is_a_copy {
        let what = "was rejected as a stale copy, but runs from its own directory";
        return cluster.report_malfunction(index, what);
    }
    cluster.crash_for_a_while(index, "exits because its directory is stale");
    cluster.lose_disk(index);
}

/// A node has left the ring, and exits.
fn retired(cluster: &mut Cluster, backups: &mut Backups, index: usize, has_handed_over: bool) {
    let down = if cluster.hosts.are_scripted { FOREVER } else { cluster.down_time() };
    cluster.crash(index, down, "exits after leaving the ring");
    if has_handed_over {
        cluster.replace_disk(index);
    } else {
        cluster.lose_disk(index);
    }
    forget_node(cluster, backups, index);
}

/// Gives the host's next node a new identity.
fn forget_node(cluster: &mut Cluster, backups: &mut Backups, index: usize) {
    cluster.hosts.forget_node(index);
    cluster.checkers.starts.replaced(index);
    backups.discard(index);
}
