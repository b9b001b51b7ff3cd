//! `starling transaction`.

use clap::{Arg, ArgAction, ArgMatches, Command};
use starling_text::request::{Operation, Options};
use starling_text::transaction::{CLAUSES, parse_words};

use crate::args::connection::ConnectionArgs;
use crate::failure::{CommandResult, Failure};
use crate::output::OutputOptions;
use crate::requests::oneshot;

/// Check and change several keys at one instant
#[derive(Debug, clap::Args)]
#[command(after_help = "\
If all conditions hold, the actions take effect together and in the order given. Every flag of a condition or an action can \
be repeated. If a condition fails, nothing changes: the command prints the values of the compared keys, and exits with code 4.

A transaction needs a majority of each key's replicas, and turns the keys that it writes into registers. It may have \
10,000 keys. To only read several keys, `starling get --consistent` is cheaper.

Examples:
  # Claim an address and create its user, or do neither
  starling transaction --if-absent email:ada --set email:ada u1 \\
      --set user:u1 Ada --lab ./lab

  # Move 30 from one balance to another
  starling transaction --if-value alice 100 --increment alice -30 \\
      --increment bob 30 --lab ./lab

  # Store a value that expires, and delete another
  starling transaction --set session:4 token --expire session:4 10m \\
      --delete invite:4 --lab ./lab")]
pub(crate) struct TransactionArgs {
    #[command(flatten)]
    clauses: ClauseWords,
    #[command(flatten)]
    shown: OutputOptions,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// The conditions and actions as at a prompt. Derived fields would lose the order among different flags.
#[derive(Debug)]
struct ClauseWords(Vec<String>);

impl clap::Args for ClauseWords {
    fn augment_args(command: Command) -> Command {
        command.args(CLAUSES.map(|(name, arguments, meaning)| {
            let flag = Arg::new(name).long(name).help(meaning).action(ArgAction::Append);
            flag.num_args(arguments.len()).value_names(arguments).allow_negative_numbers(true)
        }))
    }

    fn augment_args_for_update(command: Command) -> Command {
        ClauseWords::augment_args(command)
    }
}

impl clap::FromArgMatches for ClauseWords {
    fn from_arg_matches(matches: &ArgMatches) -> Result<ClauseWords, clap::Error> {
        let mut clauses = Vec::new();
        for (name, arguments, _) in CLAUSES {
            let positions = matches.indices_of(name).into_iter().flatten().step_by(arguments.len());
            let occurrences = matches.get_occurrences::<String>(name).into_iter().flatten();
            let words = occurrences
                .map(|values| Vec::from_iter([name.to_owned()].into_iter().chain(values.cloned())));
            clauses.extend(positions.zip(words));
        }
        clauses.sort_unstable();
        Ok(ClauseWords(clauses.into_iter().flat_map(|(_, words)| words).collect()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        ClauseWords::from_arg_matches(matches).map(|words| *self = words)
    }
}

impl TransactionArgs {
    pub(crate) fn run(self) -> CommandResult {
        let (clauses, _) = parse_words(&self.clauses.0, self.shown.base64).map_err(Failure::Usage)?;
        oneshot::run_operations(
            &self.connection,
            self.shown,
            &[Operation::transaction(clauses, Options::default())],
        )
    }
}
