//! `starling sim --scenario FILE` and `starling lab --scenario FILE`, which run the same script in virtual
//! time and on real processes.

use std::path::{Path, PathBuf};

use serde::Serialize;
use starling_lab::cluster::Lab;
use starling_lab::scenario::run_scenario;
use starling_scenario::{Outcome, Scenario, decode};
use starling_sim::Recording;
use starling_text::to_line;
use starling_transport::small_file;

use crate::failure::{CommandResult, Failure};
use crate::output;

/// The result of a scenario as JSON.
#[derive(Serialize)]
struct OutcomeJson {
    ok: bool,
    held: usize,
    failures: Vec<String>,
    violations: Vec<String>,
    story: Vec<String>,
}

/// Parses the scenario in a file.
pub(crate) fn read(file: &Path) -> Result<Scenario, Failure> {
    let named = |why: &dyn std::fmt::Display| Failure::Failed(format!("{}: {why}", file.display()));
    let bytes = small_file::read(file).map_err(|error| named(&error))?;
    let text = decode(bytes).map_err(|error| named(&error))?;
    Scenario::parse(&text).map_err(|error| named(&error))
}

/// Runs a scenario in the simulator. With `trace`, the nodes' trace is printed after the report or written to
/// a file.
pub(crate) fn simulate(
    file: &Path,
    seed: u64,
    trace: Option<(Recording, Option<PathBuf>)>,
    json: bool,
) -> CommandResult {
    let scenario = read(file)?;
    let recording = trace.as_ref().map(|(recording, _)| recording.clone()).unwrap_or_default();
    let outcome = starling_sim::run_scenario(&scenario, seed, recording, &mut |line| print_line(line, json));
    match trace {
        Some((_, Some(file))) => {
            let text = outcome.timeline.join("\n") + "\n";
            std::fs::write(&file, text)
                .map_err(|error| Failure::Failed(format!("cannot write {}: {error}", file.display())))?;
        }
        Some((_, None)) if !json => {
            output::line("");
            outcome.timeline.iter().for_each(|line| output::line(line));
        }
        _ => {}
    }
    ended(&outcome, json)
}

/// Runs a scenario on a lab that has just been started.
pub(crate) fn play_in(lab: &mut Lab, scenario: &Scenario, json: bool) -> CommandResult {
    let outcome = run_scenario(scenario, lab, &mut |line| print_line(line, json)).map_err(Failure::Failed)?;
    ended(&outcome, json)
}

fn print_line(line: &str, json: bool) {
    if !json {
        output::line(line);
    }
}

fn ended(outcome: &Outcome, json: bool) -> CommandResult {
    if json {
        output::line(&to_line(&OutcomeJson {
            ok: outcome.is_ok(),
            held: outcome.held,
            failures: outcome.failures.clone(),
            violations: outcome.violations.iter().map(ToString::to_string).collect(),
            story: outcome.lines.clone(),
        }));
    }
    if outcome.is_ok() {
        return Ok(());
    }
    for failure in &outcome.failures {
        eprintln!("starling: {failure}");
    }
    Err(Failure::AlreadyReported)
}
