//! `starling sim --scenario FILE` and `starling lab --scenario FILE`, which run the same script in virtual
//! time and on real processes.

use std::path::{Path, PathBuf};

use serde::Serialize;
use starling_check::scenario::{Outcome, Scenario};
use starling_lab::cluster::Lab;
use starling_lab::scenario::run_scenario;
use starling_sim::Recording;
use starling_text::to_line;

use crate::failure::{Done, Failure};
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
    let bytes = std::fs::read(file).map_err(|error| named(&error))?;
    let text = decoded(bytes).map_err(|error| named(&error))?;
    Scenario::parse(&text).map_err(|error| named(&error))
}

/// Decodes a scenario file, which is UTF-8, or UTF-16 with a byte-order mark.
pub(super) fn decoded(bytes: Vec<u8>) -> Result<String, &'static str> {
    let from_bytes: fn([u8; 2]) -> u16 = match bytes.as_slice() {
        [0xff, 0xfe, ..] => u16::from_le_bytes,
        [0xfe, 0xff, ..] => u16::from_be_bytes,
        _ => return String::from_utf8(bytes).map_err(|_| "not valid UTF-8; save the file as UTF-8"),
    };
    let (units, rest) = bytes.as_chunks::<2>();
    let text = char::decode_utf16(units.iter().copied().map(from_bytes)).collect::<Result<String, _>>();
    text.ok().filter(|_| rest.is_empty()).ok_or("not valid UTF-16; save the file as UTF-8")
}

/// Runs a scenario in the simulator. With `trace`, the nodes' trace is printed after the report or written to
/// a file.
pub(crate) fn simulate(
    file: &Path,
    seed: u64,
    trace: Option<(Recording, Option<PathBuf>)>,
    json: bool,
) -> Done {
    let scenario = read(file)?;
    let recording = trace.as_ref().map(|(recording, _)| recording.clone()).unwrap_or_default();
    let outcome = starling_sim::run_scenario(&scenario, seed, recording, &mut |line| tell(line, json));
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
pub(crate) fn play_in(lab: &mut Lab, scenario: &Scenario, json: bool) -> Done {
    let outcome = run_scenario(scenario, lab, &mut |line| tell(line, json)).map_err(Failure::Failed)?;
    ended(&outcome, json)
}

fn tell(line: &str, json: bool) {
    if !json {
        output::line(line);
    }
}

fn ended(outcome: &Outcome, json: bool) -> Done {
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_scenarios_in_common_encodings() {
        let script = "nodes 3\r\nat 1s put a ä\r\n";
        let utf16 = |encode: fn(u16) -> [u8; 2]| {
            format!("\u{feff}{script}").encode_utf16().flat_map(encode).collect::<Vec<u8>>()
        };
        let marked = format!("\u{feff}{script}").into_bytes();
        let plain = Scenario::parse(&script.replace('\r', "")).unwrap();
        for bytes in [script.into(), marked, utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
            assert_eq!(Scenario::parse(&decoded(bytes).unwrap()), Ok(plain.clone()));
        }
        assert!(decoded(b"put a \xe4".to_vec()).unwrap_err().contains("UTF-8"));
        assert!(decoded(b"\xff\xfea".to_vec()).unwrap_err().contains("UTF-16"));
    }
}
