//! Runs each scenario in `tests/scenarios`, and compares its report with the trace in `tests/golden/traces`.
//!
//! `cargo test -p starling-kv-sim --test scenarios NAME` runs one. `STARLING_BLESS=1` rewrites the traces; review
//! the diff before committing it.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use libtest_mimic::{Arguments, Failed, Trial};
use starling_scenario::Scenario;
use starling_sim::{Recording, run_scenario};

const SCENARIOS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/scenarios");
const TRACES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../tests/golden/traces");

/// The seed of the golden traces, which is also the binary's default.
const SEED: u64 = 1;

/// The same allocator as the binary, which makes the simulator faster.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> std::io::Result<ExitCode> {
    let mut trials = Vec::new();
    for entry in std::fs::read_dir(SCENARIOS)? {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "scenario") {
            let name = path.file_stem().unwrap_or_default().to_string_lossy().into_owned();
            let trace = PathBuf::from(format!("{TRACES}/{name}.trace"));
            trials.push(Trial::test(name, move || check(&path, &trace)));
        }
    }
    assert!(trials.len() >= 16, "only {} scenarios found", trials.len());
    trials.sort_by(|one, other| one.name().cmp(other.name()));
    Ok(libtest_mimic::run(&Arguments::from_args(), trials).exit_code())
}

fn check(scenario: &Path, trace: &Path) -> Result<(), Failed> {
    let scenario = Scenario::parse(&std::fs::read_to_string(scenario)?)?;
    let outcome = run_scenario(&scenario, SEED, Recording::Nothing, &mut |_| {});
    let report = outcome.lines.join("\n") + "\n";
    if !outcome.is_ok() {
        return Err(report.into());
    }
    if std::env::var_os("STARLING_BLESS").is_some() {
        std::fs::write(trace, &report)?;
    }
    let expected = std::fs::read_to_string(trace).unwrap_or_default();
    if expected == report {
        return Ok(());
    }
    let at = expected.lines().zip(report.lines()).take_while(|(one, other)| one == other).count();
    let line = |text: &str| text.lines().nth(at).unwrap_or("(the end)").to_owned();
    Err(format!(
        "the report differs from its trace at line {}; STARLING_BLESS=1 rewrites the trace\nwas: {}\nnow: {}",
        at + 1,
        line(&expected),
        line(&report)
    )
    .into())
}
