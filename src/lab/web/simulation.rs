//! Runs the simulator for the page, one run at a time.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde::Serialize;
use starling_check::scenario::Scenario;
use starling_sim::replay::{Progress, Replay};
use starling_sim::{Options, Recording};
use starling_text::to_line;

use super::tour::Tour;

/// Scenarios run with the same seed as their golden traces, the expected output that the tests compare
/// against.
const SEED: u64 = 1;

/// How long the simulation continues after a step that the user added, to show its effects.
const BRANCH_PAUSE: Duration = Duration::from_secs(15);

/// Limits on a run. The number of nodes is limited because the size of each replay frame is quadratic in it.
const NODES_MAX: usize = 30;
const CLIENTS_MAX: usize = 1_000;
const KEYS_MAX: usize = 100_000;
const MINUTES_MAX: usize = 10;
const OPERATIONS_MAX: usize = 100_000;
const LINES_MAX: usize = 2_000;

/// A finished run.
#[derive(Serialize)]
pub(super) struct Run {
    /// Set for a scenario run.
    tour: Option<Tour>,
    /// Set for a seed run: the command that reproduces it.
    command: Option<String>,
    #[serde(flatten)]
    replay: Replay,
}

/// The progress of the latest run.
#[derive(Default)]
pub(super) struct Simulator(Mutex<Arc<Progress>>);

/// Cancels a run when dropped. hyper drops the request's future if the client disconnects.
struct CancelOnDrop(Arc<Progress>);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.is_cancelled.store(true, Ordering::Relaxed);
    }
}

impl Simulator {
    /// Cancels the previous run, starts a new one, and returns its result as JSON.
    pub(super) async fn run(
        &self,
        simulate: impl FnOnce(&str, Arc<Progress>) -> Result<Run, String> + Send + 'static,
        text: String,
    ) -> Result<String, String> {
        let progress = Arc::<Progress>::default();
        let previous = std::mem::replace(&mut *self.latest(), Arc::clone(&progress));
        previous.is_cancelled.store(true, Ordering::Relaxed);
        let _cancel = CancelOnDrop(Arc::clone(&progress));
        async_std::task::spawn_blocking(move || Ok(to_line(&simulate(&text, progress)?))).await
    }

    /// The virtual time that the latest run has reached.
    pub(super) fn simulated_ms(&self) -> u64 {
        self.latest().simulated_ms.load(Ordering::Relaxed)
    }

    fn latest(&self) -> MutexGuard<'_, Arc<Progress>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Runs a scenario from its source text.
pub(super) fn scenario(text: &str, progress: Arc<Progress>) -> Result<Run, String> {
    play(text, Duration::ZERO, progress)
}

/// Runs the first part of a scenario, followed by steps that the user added.
pub(super) fn branch(text: &str, progress: Arc<Progress>) -> Result<Run, String> {
    play(text, BRANCH_PAUSE, progress)
}

fn play(text: &str, pause: Duration, progress: Arc<Progress>) -> Result<Run, String> {
    check_limit(text.lines().count(), LINES_MAX, "lines")?;
    let scenario = Scenario::parse(text).map_err(|error| error.to_string())?;
    check_limit(scenario.names().len(), NODES_MAX, "nodes")?;
    let replay = Replay::of_scenario(&scenario, SEED, pause, progress)?;
    Ok(Run { tour: Some(Tour::of(text, &scenario)), command: None, replay })
}

/// Runs a seed and watches `key`. If that is empty, watches the key of `--trace key=KEY`.
pub(super) fn seed(options: &Options, key: &str, progress: Arc<Progress>) -> Result<Run, String> {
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
    Ok(Run { tour: None, command: Some(options.command()), replay: Replay::of_seed(options, key, progress)? })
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
    fn small_seeds_run_and_large_ones_are_refused() {
        let run = |nodes, seconds| {
            let mut options = Options::new(7);
            (options.nodes, options.duration) = (Some(nodes), Duration::from_secs(seconds));
            seed(&options, "", Arc::default())
        };
        assert_eq!(run(1, 1).unwrap().command.unwrap(), "starling sim --seed 7 --nodes 1 --seconds 1");
        assert!(run(200, 1).err().unwrap().contains("limited to 30 nodes"));
        assert!(run(1, 99_999_999_999 * 60).err().unwrap().contains("10 minutes"));
    }
}
