//! Build script. Embeds the commit hash in optimised builds of the binary, for `starling --version`.

use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=src/build.rs");
    // Debug builds go without, because every commit would rebuild the binary and its tests.
    let is_release = std::env::var("PROFILE").is_ok_and(|profile| profile == "release");
    if !is_release || std::env::var_os("CARGO_FEATURE_CLI").is_none() {
        return;
    }
    // Both fail outside a checkout, or without git.
    if let Some(commit) = git(&["rev-parse", "--short=10", "HEAD"]) {
        println!("cargo::rustc-env=STARLING_COMMIT={commit}");
    }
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
