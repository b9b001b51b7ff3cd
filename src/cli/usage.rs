//! The command line as a whole: the groups in `starling --help`, and suggestions for a mistyped command.

use clap::error::{ContextKind, ContextValue};
use clap::{Command, Error};
use starling_text::words::DESTRUCTIVE;

const GROUPS: [(&str, &[&str]); 6] = [
    ("Experiment", &["lab", "sim", "soak", "bench"]),
    (
        "Keys",
        &[
            "set",
            "get",
            "put",
            "delete",
            "list",
            "increment",
            "expire",
            "map",
            "transaction",
            "watch",
            "lease",
            "shell",
        ],
    ),
    ("Run a cluster", &["node", "invite", "service", "init", "members", "gateway"]),
    ("Inspect it", &["status", "top", "ring", "explain"]),
    ("Move data", &["import", "export", "backup", "restore"]),
    ("Set up", &["login", "logout", "cluster", "access", "token", "cert", "completions"]),
];

/// clap has no headings for subcommands, so the template lists them.
pub(crate) fn with_groups(program: Command) -> Command {
    let (heading, name) = (*program.get_styles().get_header(), *program.get_styles().get_literal());
    let mut template = "{about}\n\n{usage-heading} {usage}\n".to_owned();
    for (title, commands) in GROUPS {
        template += &format!("\n{heading}{title}:{heading:#}\n");
        for command in commands {
            let about =
                program.find_subcommand(command).and_then(Command::get_about).map(ToString::to_string);
            template += &format!("  {name}{command:<13}{name:#}{}\n", about.unwrap_or_default());
        }
    }
    program.help_template(format!("{template}\n{heading}Options:{heading:#}\n{{options}}{{after-help}}"))
}

pub(crate) fn without_destructive_suggestions(mut error: Error) -> Error {
    if let Some(ContextValue::Strings(mut names)) = error.remove(ContextKind::SuggestedSubcommand) {
        names.retain(|name| !DESTRUCTIVE.contains(&name.as_str()));
        if !names.is_empty() {
            error.insert(ContextKind::SuggestedSubcommand, ContextValue::Strings(names));
        }
    }
    error
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory, Parser};

    use super::*;
    use crate::Cli;

    #[test]
    fn every_command_is_in_one_group_and_fits_80_columns() {
        let (program, help) = (Cli::command(), with_groups(Cli::command()).render_help().to_string());
        for command in program.get_subcommands().filter(|command| !command.is_hide_set()) {
            let rows = Vec::from_iter(
                help.lines().filter(|line| line.starts_with(&format!("  {} ", command.get_name()))),
            );
            assert!(matches!(rows[..], [row] if row.len() < 80), "{}: {rows:?}", command.get_name());
        }
    }

    #[test]
    fn no_destructive_command_is_suggested() {
        let message = |word| {
            without_destructive_suggestions(Cli::try_parse_from(["starling", word]).unwrap_err()).to_string()
        };
        assert!(!message("store").contains("restore") && message("statsu").contains("'status'"));
    }
}
