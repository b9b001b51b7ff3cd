//! The lab's `rolling-restart` command.

use std::time::{Duration, Instant};

use super::frontend::Frontend;
use crate::cluster::Lab;

/// Timeouts for the cluster to catch up. The first applies before any node is restarted, and the second after
/// each restart.
const WAIT: (Duration, Duration) = (Duration::from_secs(90), Duration::from_secs(600));

/// Restarts the nodes one at a time, waiting for the cluster to catch up before each.
pub(super) fn run(lab: &mut Lab, frontend: &dyn Frontend) -> Result<Vec<String>, String> {
    if let Some(name) = absent_member(lab) {
        return Err(format!("{name} is not running: restart it first, or two nodes would be down at once"));
    }
    wait(lab, frontend, WAIT.0).map_err(|why| format!("no node was restarted: {why}"))?;
    let mut lines = Vec::new();
    for name in lab.members() {
        if lab.is_interrupted() {
            return Err(format!("interrupted before restarting {name}"));
        }
        let began = Instant::now();
        lab.restart(std::slice::from_ref(&name))?;
        wait(lab, frontend, WAIT.1).map_err(|why| format!("aborted after restarting {name}: {why}"))?;
        lines.push(format!("{name} restarted; caught up after {:.1} s", began.elapsed().as_secs_f64()));
    }
    Ok(lines)
}

fn wait(lab: &mut Lab, frontend: &dyn Frontend, span: Duration) -> Result<(), String> {
    frontend.wait_until_caught_up(lab.connect_options(lab.record().addresses())?, span, &mut || {
        lab.publish_layout();
        !lab.is_interrupted() && absent_member(lab).is_none()
    })
}

fn absent_member(lab: &mut Lab) -> Option<String> {
    let down = lab.down();
    lab.members().into_iter().find(|name| down.contains(name))
}
