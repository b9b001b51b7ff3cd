//! `starling completions`.

use clap_complete::Shell;

use crate::failure::CommandResult;

/// Print a shell completion script
#[derive(Debug, clap::Args)]
#[command(after_help = "\
Examples:
  starling completions bash \\
      > ~/.local/share/bash-completion/completions/starling
  starling completions zsh > ~/.zfunc/_starling
  starling completions fish > ~/.config/fish/completions/starling.fish")]
pub(crate) struct CompletionsArgs {
    /// Shell to generate the script for
    shell: Shell,
}

impl CompletionsArgs {
    pub(crate) fn run(self, mut program: clap::Command) -> CommandResult {
        let mut text = Vec::new();
        clap_complete::generate(self.shell, &mut program, "starling", &mut text);
        crate::output::line(String::from_utf8_lossy(&text).trim_end());
        Ok(())
    }
}
