//! `starling man-pages`, a hidden command for packagers.

use std::path::PathBuf;

use crate::failure::{CommandResult, Failure};

/// Write a man page for each command
#[derive(Debug, clap::Args)]
pub(crate) struct ManPagesArgs {
    /// An existing directory
    directory: PathBuf,
}

impl ManPagesArgs {
    pub(crate) fn run(self, program: clap::Command) -> CommandResult {
        clap_mangen::generate_to(program, &self.directory).map_err(|error| {
            Failure::Failed(format!("cannot write to {}: {error}", self.directory.display()))
        })
    }
}
