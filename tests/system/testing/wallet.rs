//! The application in `docs/applications/testing.md`.

use std::fs;

use super::{lab, run};
use crate::program::{Place, is_installed};

const ROOT: &str = env!("CARGO_MANIFEST_DIR");

fn has_libraries() -> bool {
    is_installed(
        &["python3", "-c", "import pytest, redis"],
        "pip install -r tests/system/redis/clients/requirements.txt",
    )
}

/// Runs both versions through one test file. Only the buggy one must fail, with a balance that is too high.
fn check(flags: &[&str], file: &str, expected_balance: u32) {
    if !has_libraries() {
        return;
    }
    let place = Place::new();
    let pytest = format!("python3 -B -m pytest -p no:cacheprovider -q --tb=line {file}");
    // On a busy machine, a run may fall between two rounds of the chaos schedule.
    let line = format!("for run in $(seq 20); do {pytest} || exit; done");
    let mut command = lab(&place, &[flags, &["--exec", &line]].concat());
    let ran = run(command.current_dir(format!("{ROOT}/tests/examples/wallet")));
    assert!(ran.code == Some(1) && ran.out.contains("1 failed, 1 passed"), "{ran:#?}");
    assert!(ran.out.lines().any(|line| line.starts_with("FAILED") && line.contains("[buggy]")), "{ran:#?}");
    let balance = ran.out.split_once("assert ").and_then(|(_, rest)| rest.split(' ').next()?.parse().ok());
    assert!(balance > Some(expected_balance), "{ran:#?}");
}

#[test]
fn chaos_finds_the_retry_bug_and_the_fix_survives_it() {
    check(&["--chaos", "7"], "test_wallet.py", 200);
}

#[test]
fn one_lost_reply_finds_the_retry_bug_and_the_fix_survives_it() {
    check(&["--nodes", "1"], "test_lost_reply.py", 10);
}

#[test]
fn transfers_and_sign_ups_survive_chaos() {
    if has_libraries() {
        let line = "for run in 1 2 3; do python3 -B -m pytest -p no:cacheprovider -q test_transfers.py || exit; done";
        let place = Place::new();
        let ran = run(lab(&place, &["--chaos", "7", "--exec", line])
            .current_dir(format!("{ROOT}/tests/examples/wallet")));
        assert_eq!(ran.ok().out.matches("2 passed").count(), 3);
    }
}

#[test]
fn python_on_the_page_is_taken_from_the_tested_files() {
    let read = |path: &str| fs::read_to_string(format!("{ROOT}/{path}")).unwrap();
    let files = ["wallet.py", "test_wallet.py", "test_lost_reply.py"];
    let source = files.map(|file| read(&format!("tests/examples/wallet/{file}"))).concat();
    let page = read("docs/applications/testing.md");
    let blocks = Vec::from_iter(page.split("```").filter_map(|block| block.strip_prefix("python\n")));
    assert!(blocks.len() >= 3);
    for excerpt in blocks.iter().flat_map(|block| block.split("\n\n\n")) {
        assert!(source.contains(excerpt), "{excerpt}");
    }
}
