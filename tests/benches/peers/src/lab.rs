//! A detached lab, and `starling bench` runs against it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

use crate::Error;
use crate::servers::data_folder;

/// A running lab, stopped on drop.
pub(crate) struct Lab {
    program: PathBuf,
    folder: TempDir,
}

/// The result of one benchmark.
pub(crate) struct Figures {
    pub(crate) per_second: f64,
    pub(crate) failed_per_second: f64,
    /// CPU time across all nodes, per successful operation.
    pub(crate) cpu_micros: f64,
    pub(crate) p99_millis: f64,
}

impl Lab {
    pub(crate) fn start(program: &Path, nodes: u32) -> Result<Lab, Error> {
        let lab = Lab { program: program.canonicalize()?, folder: data_folder()? };
        lab.command(&format!("--nodes {nodes} --detach"))?;
        Ok(lab)
    }

    /// The working directory for commands.
    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Runs a lab command.
    pub(crate) fn command(&self, words: &str) -> Result<String, Error> {
        self.starling(&format!("lab --dir lab {words}"))
    }

    /// Runs `starling` and returns its output.
    pub(crate) fn starling(&self, words: &str) -> Result<String, Error> {
        let output =
            Command::new(&self.program).args(words.split_whitespace()).current_dir(&self.folder).output()?;
        let [out, errors] =
            [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes).into_owned());
        if output.status.success() { Ok(out) } else { Err(format!("starling {words}: {errors}{out}").into()) }
    }

    pub(crate) fn bench(&self, mix: &str, flags: &str) -> Result<Figures, Error> {
        let result: Value =
            serde_json::from_str(&self.starling(&format!("bench --lab lab --json --mix {mix} {flags}"))?)?;
        let number = |path: &str| {
            result.pointer(path).and_then(Value::as_f64).ok_or(format!("the result has no {path}"))
        };
        let (done, failed) = (number("/operations")?, number("/failed")?);
        Ok(Figures {
            per_second: number("/per_second")?,
            failed_per_second: failed / number("/seconds")?,
            cpu_micros: number("/nodes_cpu_us_per_operation")? * (done + failed) / done,
            p99_millis: number(&format!("/{mix}/p99_us"))? / 1e3,
        })
    }

    /// The highest value of a status counter on any node.
    pub(crate) fn count(&self, name: &str) -> Result<u64, Error> {
        let status = self.starling("status --lab lab --json")?;
        let of_node = |line| serde_json::from_str::<Value>(line).ok()?["counts"][name].as_u64();
        Ok(status.lines().filter_map(of_node).max().unwrap_or(0))
    }

    /// How many times any node has suspected another.
    pub(crate) fn suspicions(&self) -> Result<usize, Error> {
        let logs = fs::read_dir(self.folder().join("lab"))?
            .filter_map(|node| fs::read_to_string(node.ok()?.path().join("log")).ok());
        Ok(logs.map(|log| log.matches("Suspect").count()).sum())
    }
}

impl Drop for Lab {
    fn drop(&mut self) {
        // The data is not needed, so the nodes need not flush it.
        for command in ["kill all", "stop"] {
            if let Err(error) = self.command(command) {
                eprintln!("{error}");
            }
        }
    }
}
