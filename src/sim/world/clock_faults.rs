//! Wrong wall clocks.

use std::time::Duration;

use starling_check::history::History;
use starling_core::config::CLOCK_SKEW_MAX;
use starling_core::time::Moment;

use super::cluster::Cluster;
use super::event_queue::Event;
use crate::faults::{FaultKind, clock_error};
use crate::host;

/// The host with the [one wrong clock](FaultKind::WrongClock). It is one of the initial members.
const WRONG: usize = 1;

/// How often to check whether the nodes have followed a step.
const LOOK_EVERY: Duration = Duration::from_millis(250);

/// In half of the runs with one wrong clock, its host boots with it.
pub(super) fn set_initial_clocks(cluster: &mut Cluster) {
    if cluster.swarm.kinds.contains(&FaultKind::WrongClock) {
        let (off_ms, is_wrong) = (clock_error(&mut cluster.rng), cluster.rng.chance(500));
        if is_wrong && cluster.inject(FaultKind::WrongClock) {
            set_wrong_clock(cluster, off_ms);
        }
    }
}

pub(super) fn jump(cluster: &mut Cluster, host: usize, by_ms: i64) {
    cluster.note(|| format!("the wall clock of {} jumps by {by_ms} ms", host::name(host)));
    cluster.hosts[host].clock.jump(by_ms);
}

/// Does nothing in a cluster that is too small for the other clocks to be a majority.
pub(super) fn set_wrong_clock(cluster: &mut Cluster, off_ms: i64) {
    if cluster.hosts.len() >= 3 {
        let [right, wrong] = [0, WRONG].map(|host| cluster.hosts[host].clock.offset_ms());
        jump(cluster, WRONG, right + off_ms - wrong);
    }
}

/// Makes all clocks jump.
pub(super) fn step(cluster: &mut Cluster, history: &mut History, by_ms: i64) {
    cluster.note(|| format!("all wall clocks jump by {by_ms} ms"));
    cluster.hosts.iter_mut().for_each(|host| host.clock.jump(by_ms));
    if history.time_steps.last().is_none_or(|(_, followed)| *followed != Moment::NEVER) {
        history.time_steps.push((cluster.now(), Moment::NEVER));
        cluster.queue.push_after(LOOK_EVERY, Event::StepCheck);
    }
}

/// Ends the latest step in the history once every running node has followed it.
pub(super) fn check_step(cluster: &mut Cluster, history: &mut History) {
    let now = cluster.now();
    let lag_ms = |host: &host::Host| host.client_time(now).0.abs_diff(host.clock.now(now).wall.0);
    if cluster.hosts.iter().any(|host| u128::from(lag_ms(host)) > CLOCK_SKEW_MAX.as_millis()) {
        cluster.queue.push_after(LOOK_EVERY, Event::StepCheck);
    } else if let Some((_, followed)) = history.time_steps.last_mut() {
        *followed = now;
    }
}

/// The operator corrects all clocks, if several of them are too far apart.
pub(super) fn correct(cluster: &mut Cluster) {
    if !cluster.swarm.clocks_agree_within(CLOCK_SKEW_MAX.as_millis() as u64) {
        cluster.note(|| "all wall clocks are corrected".to_owned());
        cluster.hosts.iter_mut().for_each(|host| host.clock.jump(-host.clock.offset_ms()));
    }
}
