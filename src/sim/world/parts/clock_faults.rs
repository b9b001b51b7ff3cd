//! Wrong wall clocks, and paused virtual machines.

use std::time::Duration;

use starling_check::history::History;
use starling_core::config::CLOCK_SKEW_MAX;
use starling_core::id::NodeId;
use starling_core::ring::slot::Slot;
use starling_core::time::Moment;
use starling_protocol::node::Node;

use crate::faults::{FaultKind, clock_error};
use crate::host;
use crate::world::cluster::{Cluster, Event};

/// The host with the [one wrong clock](FaultKind::WrongClock). It is one of the initial members.
const WRONG: usize = 1;

/// While clocks differ or jump by less than this, retries are deduplicated.
pub(crate) const RETRIES_EXACT_WITHIN_MS: u64 = 40_000;

/// How often to check whether the nodes have followed a step.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// In half of the runs with one wrong clock, its host boots with it.
pub(crate) fn set_initial_clocks(cluster: &mut Cluster) {
    if cluster.swarm.kinds.contains(&FaultKind::WrongClock) {
        let (off_ms, is_wrong) = (clock_error(&mut cluster.rng), cluster.rng.chance(500));
        if is_wrong && cluster.inject(FaultKind::WrongClock) {
            set_wrong_clock(cluster, off_ms);
        }
    }
}

pub(crate) fn jump(cluster: &mut Cluster, host: usize, by_ms: i64) {
    for host in cluster.hosts.of_machine(host) {
        cluster.note(|| format!("the wall clock of {} jumps by {by_ms} ms", host::name(host)));
        cluster.hosts[host].clock.jump(by_ms);
    }
}

/// Pauses the machine with the one wrong clock. Does nothing if it may hold half of a key's replicas.
pub(crate) fn pause_virtual_machine(cluster: &mut Cluster, span: Duration, is_corrected: bool) {
    let is_minority = cluster.hosts.len() >= 3
        && cluster.fewest_replicas() >= 3
        && (!cluster.hosts.zones_are_machines || cluster.replicas.get() == 3);
    for host in if is_minority { cluster.hosts.of_machine(WRONG) } else { Vec::new() } {
        cluster.note(|| format!("the clocks of {} stop", host::name(host)));
        cluster.hosts[host].clock.stop(cluster.queue.now(), is_corrected);
        cluster.pause(host, span);
    }
}

/// Follows a virtual machine that resumed at `since`, until its node time is right again. Only a replica that knows
/// the time can contradict it, so nothing is promised about expiry if another replica has not known it meanwhile.
pub(crate) fn check_resumed(cluster: &mut Cluster, history: &mut History, since: Moment) {
    let (now, machine, hosts) = (cluster.now(), cluster.hosts.of_machine(WRONG), &cluster.hosts);
    let is_unsure = |host: &host::Host| {
        let time = |node: &Node| node.membership().time(host.clock.now(now));
        host.started_at >= since || host.node().is_some_and(|node| !time(node).is_known())
    };
    let resumed = Vec::from_iter(machine.iter().filter_map(|index| hosts[*index].id));
    let unsure = hosts.iter().filter(|host| is_unsure(host)).filter_map(|host| host.id);
    let unsure = Vec::from_iter(unsure.filter(|node| !resumed.contains(node)));
    if let Some(view) = hosts.newest_view().filter(|_| !unsure.is_empty()) {
        let is_held_by = |slot, nodes: &[NodeId]| view.holders(slot).iter().any(|node| nodes.contains(node));
        let slots = Slot::all().filter(|slot| is_held_by(*slot, &resumed) && is_held_by(*slot, &unsure));
        history.lagging_quorums.push((slots.collect(), since, now + LOOK_EVERY + LOOK_EVERY));
    }
    let lag_ms = |index: &usize| hosts[*index].client_time(now).0.abs_diff(hosts[0].clock.now(now).wall.0);
    let is_behind = |index: &&usize| u128::from(lag_ms(index)) > CLOCK_SKEW_MAX.as_millis();
    let behind = Vec::from_iter(machine.iter().filter(is_behind).filter_map(|index| hosts[*index].node()));
    history.lost_time.extend(behind.iter().map(|node| (node.id(), now, now + LOOK_EVERY)));
    if !behind.is_empty() {
        cluster.queue.push_after(LOOK_EVERY, Event::ResumeCheck { since });
    }
}

/// Does nothing in a cluster that is too small for the other clocks to be a majority.
pub(crate) fn set_wrong_clock(cluster: &mut Cluster, off_ms: i64) {
    if cluster.hosts.len() >= 3 {
        let [right, wrong] = [0, WRONG].map(|host| cluster.hosts[host].clock.offset_ms());
        jump(cluster, WRONG, right + off_ms - wrong);
    }
}

/// Makes all clocks jump.
pub(crate) fn step(cluster: &mut Cluster, history: &mut History, by_ms: i64) {
    cluster.note(|| format!("all wall clocks jump by {by_ms} ms"));
    cluster.hosts.iter_mut().for_each(|host| host.clock.jump(by_ms));
    cluster.stepped_ms += by_ms.unsigned_abs();
    history.retries_are_exact &= cluster.stepped_ms < RETRIES_EXACT_WITHIN_MS;
    if history.time_steps.last().is_none_or(|(_, followed)| *followed != Moment::NEVER) {
        history.time_steps.push((cluster.now(), Moment::NEVER));
        cluster.queue.push_after(LOOK_EVERY, Event::StepCheck);
    }
}

/// Ends the latest step in the history once every running node has followed it.
pub(crate) fn check_step(cluster: &mut Cluster, history: &mut History) {
    let now = cluster.now();
    let lag_ms = |host: &host::Host| host.client_time(now).0.abs_diff(host.clock.now(now).wall.0);
    if cluster.hosts.iter().any(|host| u128::from(lag_ms(host)) > CLOCK_SKEW_MAX.as_millis()) {
        cluster.queue.push_after(LOOK_EVERY, Event::StepCheck);
    } else if let Some((_, followed)) = history.time_steps.last_mut() {
        *followed = now;
    }
}

/// The operator corrects all clocks, if several of them are too far apart.
pub(crate) fn correct(cluster: &mut Cluster) {
    if !cluster.swarm.clocks_agree_within(CLOCK_SKEW_MAX.as_millis() as u64) {
        cluster.note(|| "all wall clocks are corrected".to_owned());
        cluster.hosts.iter_mut().for_each(|host| host.clock.jump(-host.clock.offset_ms()));
    }
}
