//! Runs scenarios and seeds for the page, within limits that keep the result small enough to show.

use std::time::Duration;

use serde::Serialize;
use starling_scenario::Scenario;
use starling_scenario::command::Command;
use starling_scenario::script::{Step, StepAction};
use starling_sim::replay::{Replay, ReplayOptions};
use starling_sim::{Options, Recording};

use crate::tour::Tour;

/// Scenarios run with the same seed as their golden traces, the expected output that the tests compare
/// against.
const SEED: u64 = 1;

/// How long the simulation continues after a step that the user added, to show its effects. It
/// includes a round of anti-entropy.
const BRANCH_PAUSE: Duration = Duration::from_secs(40);

/// Limits on a run. The number of nodes is limited because the size of each replay frame is quadratic in it.
const NODES_MAX: usize = 30;
const CLIENTS_MAX: usize = 1_000;
const KEYS_MAX: usize = 100_000;
const MINUTES_MAX: usize = 10;
const OPERATIONS_MAX: usize = 100_000;
const LINES_MAX: usize = 2_000;

/// A finished run.
#[derive(Serialize)]
pub(crate) struct Run {
    /// Set for a scenario run.
    pub(crate) tour: Option<Tour>,
    /// Set for a seed run: the command that reproduces it.
    command: Option<String>,
    #[serde(flatten)]
    pub(crate) replay: Replay,
}

/// Runs a scenario from its source text.
pub(crate) fn scenario(text: &str, replay_options: ReplayOptions) -> Result<Run, String> {
    play(text, Duration::ZERO, replay_options)
}

/// Runs the first part of a scenario, followed by steps that the user added.
///
/// If the branch adds a different number of nodes than the original, they may get other IDs, and so another ring.
pub(crate) fn branch(text: &str, replay_options: ReplayOptions) -> Result<Run, String> {
    play(text, BRANCH_PAUSE, replay_options)
}

fn play(text: &str, pause: Duration, replay_options: ReplayOptions) -> Result<Run, String> {
    let in_line = |line: usize, error| format!("line {line}: {error}");
    check_limit(text.lines().count(), LINES_MAX, "lines").map_err(|error| in_line(LINES_MAX + 1, error))?;
    let scenario = Scenario::parse(text).map_err(|error| error.to_string())?;
    check_limit(scenario.names().len(), NODES_MAX, "nodes")
        .map_err(|error| in_line(last_new_node(text, &scenario), error))?;
    let tour = Tour::of(text, &scenario);
    tour.check()?;
    let replay = Replay::of_scenario(&scenario, SEED, pause, replay_options)?;
    Ok(Run { tour: Some(tour), command: None, replay })
}

/// The line that brings in the scenario's last node.
fn last_new_node(text: &str, scenario: &Scenario) -> usize {
    let adds =
        |step: &&Step| matches!(step.action, StepAction::Command(Command::Add(..) | Command::Replace(..)));
    let header =
        || text.lines().position(|line| line.to_lowercase().split_whitespace().next() == Some("nodes"));
    scenario.steps.iter().rfind(adds).map_or_else(|| header().unwrap_or(0) + 1, |step| step.line)
}

/// Runs a seed and watches `key`. If that is empty, watches the key of `--trace key=KEY`.
pub(crate) fn seed(options: &Options, key: &str, replay_options: ReplayOptions) -> Result<Run, String> {
    check_limit(options.nodes.unwrap_or(0).into(), NODES_MAX, "nodes")?;
    check_limit(options.clients.unwrap_or(0) as usize, CLIENTS_MAX, "clients")?;
    check_limit(options.keys.unwrap_or(0) as usize, KEYS_MAX, "keys")?;
    check_limit(options.duration.as_secs().div_ceil(60) as usize, MINUTES_MAX, "minutes of faults")?;
    check_limit(
        options.rate.unwrap_or(0) as usize * options.duration.as_secs() as usize,
        OPERATIONS_MAX,
        "operations",
    )?;
    let key = match &options.recording {
        _ if !key.is_empty() => key.to_owned().into(),
        Recording::Key(key) => key.clone(),
        // The hottest key of the simulated clients.
        _ => "k0".into(),
    };
    Ok(Run {
        tour: None,
        command: Some(options.command()),
        replay: Replay::of_seed(options, key, replay_options)?,
    })
}

fn check_limit(count: usize, max: usize, what: &str) -> Result<(), String> {
    if count > max {
        return Err(format!(
            "the web page is limited to {max} {what}, but this run has {count}; use `starling sim` instead"
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_error_in_a_file_names_its_line() {
        for (text, line) in [
            ("# Title\nnodes 40\nthen heal", 2),
            ("nodes 30\nthen add\nthen heal", 2),
            ("nodes 2\nzones a,b,c\n\nthen heal", 2),
            ("nodes 4\nzones a,b\nreplicas 2\nkey k owned by n1,n3\nthen get k", 4),
            ("# Title\n\n# Choose: W?\n# (w=one) 1\n# (w=all) 3\nthen put k v", 6),
            (&"then heal\n".repeat(LINES_MAX + 5), LINES_MAX + 1),
        ] {
            let error = scenario(text, ReplayOptions::default()).err().unwrap();
            assert_eq!(error.split([':', ',']).next(), Some(&*format!("line {line}")), "{error}");
        }
    }

    #[test]
    fn small_seeds_run_and_large_ones_are_refused() {
        let run = |nodes, seconds| {
            let mut options = Options::new(7);
            (options.nodes, options.duration) = (Some(nodes), Duration::from_secs(seconds));
            seed(&options, "", ReplayOptions::default())
        };
        assert_eq!(run(1, 1).unwrap().command.unwrap(), "starling sim --seed 7 --nodes 1 --seconds 1");
        assert!(run(200, 1).err().unwrap().contains("limited to 30 nodes"));
        assert!(run(1, 99_999_999_999 * 60).err().unwrap().contains("10 minutes"));
    }
}
