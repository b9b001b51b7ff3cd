//! The command line. Its output and exit codes are stable; [`Failure`] lists the codes.
//!
//! Each module may use only those below it:
//!
//! | module | contents |
//! | --- | --- |
//! | `commands` | one module per command: its arguments, help and output |
//! | `prompt` | the interactive prompt of the shell and the lab |
//! | `cluster` | the state of a cluster: node statuses, ring changes, waiting for both |
//! | `requests` | runs operations on keys, and formats their results |
//! | `args` | flags that several commands share |
//! | `failure`, `output`, `file_watch` | exit codes; lines, tables and progress bars; reloading files |

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "this crate does real I/O")]

use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};

/// Shadows `std::eprintln!` throughout this crate, because the standard macro panics when stderr is closed.
macro_rules! eprintln {
    ($($text:tt)*) => { $crate::output::error_line(format_args!($($text)*)) };
}

mod args;
mod cluster;
mod commands;
mod executor;
mod expiry;
mod failure;
mod file_watch;
mod log;
mod open_files;
mod output;
mod private;
mod prompt;
mod requests;
mod usage;

use starling_job::watchdog::{WATCHDOG_COMMAND, WatchdogArgs};
use starling_transport::invitation::holds_invitation;
use starling_transport::pem::holds_private_key;

use self::commands::{
    access, backup, bench, cert, clusters, completions, delete, expire, explain, export, gateway, get,
    import, increment, init, invite, lab, lease, list, login, logout, man_pages, map, members, node, put,
    restore, ring, service, set, shell, sim, soak, status, token, top, transaction, watch,
};
use self::failure::{CommandResult, Failure};

/// A leaderless, replicated key-value store, with a lab for network partitions.
#[derive(Debug, Parser)]
#[command(
    name = "starling",
    version = starling_server::program_version(),
    max_term_width = 110,
    after_help = "\
Exit codes: 0 success, 1 failure, 2 usage error, 3 this node was removed or superseded and must not be \
restarted, 4 the condition of a write was not met.

Examples:
  # Start here: a local five-node cluster that you can partition and kill
  starling lab --dir ./lab

  # In another terminal
  starling set fruit apple --lab ./lab
  starling get fruit --lab ./lab"
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    Lab(Box<lab::LabArgs>),
    Init(init::InitArgs),
    Node(Box<node::NodeArgs>),
    Invite(invite::InviteArgs),
    Login(login::LoginArgs),
    Logout(logout::LogoutArgs),
    Cluster(clusters::ClusterArgs),
    Access(access::AccessCommand),
    Service(service::ServiceArgs),
    Gateway(gateway::GatewayArgs),
    Set(set::SetArgs),
    Put(put::PutArgs),
    Get(get::GetArgs),
    Delete(delete::DeleteArgs),
    Increment(increment::IncrementArgs),
    Expire(expire::ExpireArgs),
    Map(map::MapArgs),
    Transaction(transaction::TransactionArgs),
    Lease(lease::LeaseArgs),
    List(list::ListArgs),
    Watch(watch::WatchArgs),
    Shell(shell::ShellArgs),
    Import(import::ImportArgs),
    Export(export::ExportArgs),
    Backup(backup::BackupArgs),
    Restore(restore::RestoreArgs),
    Members(members::MembersArgs),
    Ring(ring::RingArgs),
    Status(status::StatusArgs),
    Top(top::TopArgs),
    Explain(explain::ExplainArgs),
    Bench(bench::BenchArgs),
    Sim(sim::SimArgs),
    Soak(Box<soak::SoakArgs>),
    Cert(cert::CertArgs),
    Token(token::TokenArgs),
    Completions(completions::CompletionsArgs),
    #[command(hide = true)]
    ManPages(man_pages::ManPagesArgs),
    /// Kill a lab's nodes if the lab process dies
    #[command(name = starling_lab::supervisor::COMMAND, hide = true)]
    LabSupervisor,
    /// Kill a job whose lease is no longer being renewed
    #[command(name = WATCHDOG_COMMAND, hide = true)]
    LeaseWatchdog(WatchdogArgs),
    /// Run a detached lab
    #[command(name = lab::DETACHED_LAB_COMMAND, hide = true)]
    DetachedLab(lab::DetachedLabArgs),
}

/// The entry point of the `starling` binary.
pub fn main() -> ExitCode {
    let parsed = usage::with_groups(Cli::command()).try_get_matches();
    let command = match parsed.and_then(|mut matches| Cli::from_arg_matches_mut(&mut matches)) {
        Ok(cli) => cli.command,
        // clap's message quotes the invalid argument, here a private key or an invitation. `Failure::report` hides
        // such a message.
        Err(error) if holds_private_key(&error.to_string()) || holds_invitation(&error.to_string()) => {
            return Failure::Usage(error.to_string()).report();
        }
        Err(error) if error.kind() == ErrorKind::DisplayHelp && is_put_value(std::env::args_os()) => {
            eprintln!("{error}");
            return Failure::Usage(
                "nothing was stored; for a value that looks like an option, write `starling put [OPTIONS] -- KEY VALUE`, or the same with set or map".to_owned(),
            )
            .report();
        }
        Err(error) => usage::without_destructive_suggestions(error).exit(),
    };
    if command.uses_network() {
        executor::restart_with_one_thread();
    }
    match command.run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(),
    }
}

/// Whether `--help` or `-h` appears where `set` or `put` expects its value. A script that stores arbitrary
/// values must get an error in that case, because nothing was stored.
fn is_put_value(arguments: impl Iterator<Item = OsString>) -> bool {
    let text =
        |argument: OsString| if argument == "--help" || argument == "-h" { "text".into() } else { argument };
    let command = Cli::try_parse_from(arguments.map(text)).map(|cli| cli.command);
    matches!(command, Ok(Command::Set(_) | Command::Put(_)))
        || matches!(command, Ok(Command::Map(map)) if map.is_edit())
}

impl Command {
    /// Whether the command opens QUIC connections.
    fn uses_network(&self) -> bool {
        !matches!(
            self,
            Command::Sim(_)
                | Command::Init(_)
                | Command::ManPages(_)
                | Command::Cert(_)
                | Command::Logout(_)
                | Command::Cluster(_)
                | Command::Service(_)
                | Command::Completions(_)
                | Command::LabSupervisor
                | Command::LeaseWatchdog(_)
        )
    }

    fn run(self) -> CommandResult {
        match self {
            Command::Lab(args) => args.run(),
            Command::Init(args) => args.run(),
            Command::ManPages(args) => args.run(Cli::command()),
            Command::Node(args) => args.run(),
            Command::Invite(args) => args.run(),
            Command::Login(args) => args.run(),
            Command::Logout(args) => args.run(),
            Command::Cluster(args) => args.run(),
            Command::Access(args) => args.run(),
            Command::Service(args) => args.run(),
            Command::Gateway(args) => args.run(),
            Command::Set(args) => args.run(),
            Command::Put(args) => args.run(),
            Command::Get(args) => args.run(),
            Command::Delete(args) => args.run(),
            Command::Increment(args) => args.run(),
            Command::Expire(args) => args.run(),
            Command::Transaction(args) => args.run(),
            Command::Map(args) => args.run(),
            Command::Lease(args) => args.run(),
            Command::LeaseWatchdog(args) => lease::run_watchdog(&args),
            Command::List(args) => args.run(),
            Command::Watch(args) => args.run(),
            Command::Shell(args) => args.run(),
            Command::Import(args) => args.run(),
            Command::Export(args) => args.run(),
            Command::Backup(args) => args.run(),
            Command::Restore(args) => args.run(),
            Command::Members(args) => args.run(),
            Command::Ring(args) => args.run(),
            Command::Status(args) => args.run(),
            Command::Top(args) => args.run(),
            Command::Explain(args) => args.run(),
            Command::Bench(args) => args.run(),
            Command::Sim(args) => args.run(),
            Command::Soak(args) => args.run(),
            Command::Cert(args) => args.run(),
            Command::Token(args) => args.run(),
            Command::Completions(args) => args.run(Cli::command()),
            Command::LabSupervisor => {
                starling_lab::supervisor::run(std::io::stdin().lock());
                Ok(())
            }
            Command::DetachedLab(args) => args.run(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clap_definitions_are_valid() {
        Cli::command().debug_assert();
    }

    #[test]
    fn every_command_has_examples() {
        for command in Cli::command().get_subcommands().filter(|command| !command.is_hide_set()) {
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert!(help.contains("Examples:"), "{}", command.get_name());
            assert!(command.get_about().is_some(), "{}", command.get_name());
        }
    }

    #[test]
    fn examples_fit_in_80_columns() {
        let mut commands = vec![Cli::command()];
        while let Some(command) = commands.pop() {
            let help = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            for line in help.lines().filter(|line| line.starts_with(' ')) {
                assert!(line.chars().count() <= 80, "clap would wrap this example: {line}");
            }
            commands.extend(command.get_subcommands().cloned());
        }
    }

    #[test]
    fn help_flag_in_place_of_a_put_value_is_detected() {
        let is_put_value = |line: &str| is_put_value(line.split(' ').map(OsString::from));
        assert!(is_put_value("starling set k --help") && is_put_value("starling put --w all k -h --json"));
        for line in
            ["starling put --help", "starling put --w all --help", "starling get --help", "starling --help"]
        {
            assert!(!is_put_value(line), "{line}");
        }
    }

    #[test]
    fn command_lines_are_accepted_or_refused() {
        let parse = |line: &str| Cli::try_parse_from(line.split(' ')).map(|_| ());
        for line in [
            "starling put k v --w all --sloppy --json --connect 127.0.0.1:1,127.0.0.1:2",
            "starling get k --r one --atomic --latest --via n2 --lab d --deadline 2s",
            "starling get -k --ca a --cert b --key c",
            "starling delete k --context -_8B",
            "starling shell --json --lab d",
            "starling node --data d --seed 127.0.0.1:1 --seed 127.0.0.1:2 --found 3 --log-format json --log debug",
            "starling node --data d --bootstrap 3",
            "starling lab --dir d kill n2",
            "starling lab --nodes 3 --dir d --detach",
            "starling ring k --json --lab d",
        ] {
            assert!(parse(line).is_ok(), "{line}: {:?}", parse(line));
        }
        for line in [
            "starling get k --ca a",
            "starling get k --lab d --connect 127.0.0.1:1",
            "starling get k --lab d --cluster c",
            "starling put k",
            "starling get k --r none",
            "starling get k --context x",
            "starling put k v --context %%",
            "starling node --log-format xml",
            "starling frobnicate",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
