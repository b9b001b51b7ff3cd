//! Unmodified Redis libraries, and the recipes in the documentation.

use std::fs::{self, File};
use std::process::{Command, Stdio};

use super::{Gateway, Process};
use crate::lab::{TestLab, poll};
use crate::program::{Place, eventually, is_installed};

const CLIENTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/redis/clients");

fn has_python_libraries() -> bool {
    is_installed(
        &["python3", "-c", "import django, limits, redis"],
        "pip install -r tests/system/redis/clients/requirements.txt",
    )
}

fn has_node_libraries() -> bool {
    let require =
        format!("require('{CLIENTS}/node_modules/ioredis'); require('{CLIENTS}/node_modules/redis')");
    is_installed(&["node", "-e", &require], "npm ci --prefix tests/system/redis/clients")
}

/// A program that repeats its checks, and prints a line after each round, until its input is closed.
struct Workload {
    process: Process,
    place: Place,
}

impl Workload {
    fn start(program: &str, file: &str, gateways: &[Gateway]) -> Workload {
        let place = Place::new();
        let mut command = Command::new(program);
        command.current_dir(CLIENTS).arg(file).args(gateways.iter().map(|gateway| &gateway.url));
        command.stdin(Stdio::piped()).stdout(File::create(place.path("rounds")).unwrap());
        Workload { process: Process(command.spawn().unwrap()), place }
    }

    fn rounds(&self) -> usize {
        fs::read_to_string(self.place.path("rounds")).unwrap().lines().count()
    }
}

/// Waits until each workload has finished its current round and one more.
fn wait_for_a_full_round(workloads: &mut [Workload], phase: &str) {
    let before = Vec::from_iter(workloads.iter().map(Workload::rounds));
    for (workload, before) in workloads.iter_mut().zip(before) {
        eventually(&format!("a round {phase}"), || {
            assert_eq!(workload.process.0.try_wait().unwrap(), None, "a workload failed {phase}");
            workload.rounds() >= before + 2
        });
    }
}

#[test]
#[ignore = "runs in .ci/full"]
fn redis_libraries_see_no_errors_while_a_node_is_killed_or_partitioned() {
    let programs = [
        has_python_libraries().then_some(("python3", "workload.py")),
        has_node_libraries().then_some(("node", "workload.js")),
        has_node_libraries().then_some(("node", "counters.js")),
    ];
    if programs == [None; 3] {
        return;
    }
    let lab = TestLab::start(3);
    let gateways = ["concurrent", "ordered"].map(|mode| Gateway::start(&lab, &["--pipelines", mode]));
    let start = |(program, file)| Workload::start(program, file, &gateways);
    let mut workloads = Vec::from_iter(programs.into_iter().flatten().map(start));
    wait_for_a_full_round(&mut workloads, "without faults");
    for (fault, repair) in [("kill n1", "restart n1"), ("partition n2", "heal")] {
        lab.command(fault).ok();
        wait_for_a_full_round(&mut workloads, &format!("after {fault}"));
        lab.command(repair).ok();
        lab.command("wait").ok();
    }
    workloads.iter_mut().for_each(|workload| workload.process.0.stdin = None);
    for workload in &mut workloads {
        assert!(poll("a workload exits", || workload.process.0.try_wait().unwrap()).success());
    }
}

/// Runs the page's code blocks in one language as a single program. A comment `prints: TEXT` states a line of
/// its output.
fn run_recipes(language: &str, interpreter: &[&str]) {
    let page =
        fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/docs/applications/redis.md")).unwrap();
    let program: String =
        page.split("```").filter_map(|block| block.strip_prefix(&format!("{language}\n"))).collect();
    let expected = Vec::from_iter(program.lines().filter_map(|line| Some(line.split_once(" prints: ")?.1)));
    assert!(expected.len() >= 3, "{program}");
    let lab = TestLab::start(1);
    let printed = lab.command("redis").ok().out;
    let (variable, url) = printed.lines().next().unwrap().split_once('=').unwrap();
    let mut command = Command::new(interpreter[0]);
    let ran = command
        .args(&interpreter[1..])
        .arg(&program)
        .current_dir(CLIENTS)
        .env(variable, url)
        .output()
        .unwrap();
    assert!(ran.status.success(), "{}", String::from_utf8_lossy(&ran.stderr));
    assert_eq!(Vec::from_iter(String::from_utf8_lossy(&ran.stdout).lines()), expected);
}

#[test]
fn python_recipes_print_what_the_manual_shows() {
    if has_python_libraries() {
        run_recipes("python", &["python3", "-c"]);
    }
}

#[test]
fn node_recipes_print_what_the_manual_shows() {
    if has_node_libraries() {
        run_recipes("js", &["node", "--input-type=module", "-e"]);
    }
}
