//! `starling lab --chaos`.

use std::fs::{self, File};
use std::process::Stdio;

use starling::lab::soak::chaos::schedule;

use super::lab;
use crate::program::{Place, eventually};

/// Runs a lab until it has begun its fourth step, then closes its input. Returns the exit code and stderr.
fn run_four_steps(arguments: &[&str]) -> (Option<i32>, String) {
    let place = Place::new();
    let mut command = lab(&place, &[&["--nodes", "3", "--chaos", "2"], arguments].concat());
    let mut child =
        command.stdin(Stdio::piped()).stderr(File::create(place.path("err")).unwrap()).spawn().unwrap();
    let printed = || fs::read_to_string(place.path("err")).unwrap();
    eventually("four steps are printed", || steps(&printed()).len() >= 4);
    (child.wait().unwrap().code(), printed())
}

fn steps(printed: &str) -> Vec<&str> {
    printed.lines().filter(|line| line.starts_with("chaos")).take(4).collect()
}

#[test]
fn same_seed_prints_the_same_schedule_with_and_without_exec() {
    let alone = std::thread::spawn(|| run_four_steps(&[]));
    let line = "starling lab status >&2; cat; exit 5";
    let ((code, printed), (code_alone, printed_alone)) =
        (run_four_steps(&["--exec", line]), alone.join().unwrap());
    assert_eq!((code, code_alone), (Some(5), Some(0)));
    assert_eq!(steps(&printed), steps(&printed_alone));
    let planned = Vec::from_iter(schedule(2, ["n1", "n2", "n3"].map(str::to_owned).into()).take(4));
    for (line, step) in steps(&printed).iter().zip(&planned) {
        assert!(line.ends_with(&format!("s  {}", step.command)), "{printed}");
    }
    assert!(printed.contains("client faults: lose-reply"), "the first fault precedes the command: {printed}");
    assert!(
        printed.contains(&format!("starling lab --nodes 3 --replicas 3 --chaos 2 --exec '{line}'")),
        "{printed}"
    );
}
