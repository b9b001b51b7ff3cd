//! Build script. Embeds the commit hash for `starling --version`, and the scenarios for the lab's tours.

use std::path::PathBuf;
use std::process::Command;

const SCENARIOS: &str = "tests/scenarios";

fn main() -> std::io::Result<()> {
    name_version();
    list_scenarios()
}

/// Generates an array with the name and text of every scenario.
fn list_scenarios() -> std::io::Result<()> {
    println!("cargo::rerun-if-changed={SCENARIOS}");
    let mut scenarios = Vec::new();
    for entry in std::fs::read_dir(SCENARIOS)? {
        let entry = entry?;
        if let Some(name) = entry
            .file_name()
            .to_string_lossy()
            .strip_suffix(".scenario")
            .filter(|name| !name.starts_with('.'))
        {
            scenarios
                .push((name.to_owned(), String::from_utf8_lossy(&std::fs::read(entry.path())?).into_owned()));
        }
    }
    scenarios.sort();
    let out = PathBuf::from(std::env::var_os("OUT_DIR").unwrap_or_default());
    std::fs::write(out.join("scenarios.rs"), format!("{scenarios:?}"))
}

fn name_version() {
    let version = std::env::var("CARGO_PKG_VERSION").unwrap_or_default();
    // Outside a checkout, or without git, fall back to the bare version.
    let commit = git(&["rev-parse", "--short=10", "HEAD"]);
    let suffix = commit.map_or(String::new(), |commit| format!(" ({commit})"));
    println!("cargo::rustc-env=STARLING_VERSION={version}{suffix}");
    println!("cargo::rerun-if-changed=src/cli/build.rs");
    // This file changes with every commit, checkout and reset.
    if let Some(log) = git(&["rev-parse", "--git-path", "logs/HEAD"]) {
        println!("cargo::rerun-if-changed={log}");
    }
}

fn git(arguments: &[&str]) -> Option<String> {
    let output =
        Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
