//! Testing an application in a lab: `--exec`, `--chaos` and client faults.

mod chaos;
mod client_faults;
mod exec;
mod wallet;

use std::path::Path;
use std::process::Command;

use crate::program::{Place, Ran};

/// `starling lab ARGUMENTS`, with `starling` on its `PATH` and its temporary files in `place`.
fn lab(place: &Place, arguments: &[&str]) -> Command {
    let binaries = Path::new(env!("CARGO_BIN_EXE_starling")).parent().unwrap().display();
    std::fs::create_dir_all(place.path("tmp")).unwrap();
    let mut command = place.command(&[&["lab"], arguments].concat());
    command.env("PATH", format!("{binaries}:{}", std::env::var("PATH").unwrap()));
    command.env("TMPDIR", place.path("tmp")).env("no_proxy", "*").current_dir(place.path(""));
    command
}

fn run(command: &mut Command) -> Ran {
    let output = command.output().unwrap();
    let text = |bytes| String::from_utf8(bytes).unwrap();
    Ran { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
}
