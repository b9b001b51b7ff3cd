//! Command errors and their exit codes.

use std::fmt::Display;
use std::process::ExitCode;

use starling_core::wire::client::Problem;
use starling_transport::invitation::holds_invitation;
use starling_transport::pem::holds_private_key;

/// Printed instead of a message that contains a private key.
const WITHHELD: &str = "the error message is hidden because it contains a private key. Save the key in a \
                        file that only you can read, and pass the file name instead (--key FILE): \
                        command-line arguments are visible to every user of this machine";

/// Printed instead of a message that contains an invitation's secret.
const MISPLACED_INVITATION: &str = "an invitation belongs in a variable: `STARLING_INVITE=TEXT starling node`, or `STARLING_INVITE=TEXT starling login`";

/// Why a command failed.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// A general failure; exit code 1. The message is printed to stderr.
    Failed(String),
    /// A general failure that has already been reported; exit code 1.
    AlreadyReported,
    /// A usage error; exit code 2.
    Usage(String),
    /// The condition of a write was not met, which has already been reported; exit code 4.
    NotDone,
    /// `starling lease` exits with this code. It is the exit code of the command that ran under the lease, or
    /// 125 if the lease could not be acquired or was lost.
    Command(u8),
    /// This node was removed from the cluster or superseded by another process, and must not be restarted.
    /// The exit code is 3, and `deploy/starling@.service` does not restart a node that exits with it.
    Superseded(String),
}

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Failure {
        Failure::Failed(problem.message)
    }
}

impl Failure {
    /// An error with exit code 1.
    pub(crate) fn failed(why: impl Display) -> Failure {
        Failure::Failed(why.to_string())
    }

    /// Prints the message, unless it was already reported, and returns the exit code.
    pub(crate) fn report(self) -> ExitCode {
        let (message, code) = match self {
            Failure::Failed(message) => (message, 1),
            Failure::AlreadyReported => return ExitCode::from(1),
            Failure::NotDone => return ExitCode::from(4),
            Failure::Command(code) => return ExitCode::from(code),
            Failure::Usage(message) => (message, 2),
            Failure::Superseded(message) => (message, 3),
        };
        let shown = match &message {
            message if holds_private_key(message) => WITHHELD,
            message if holds_invitation(message) => MISPLACED_INVITATION,
            message => message,
        };
        eprintln!("starling: {shown}");
        ExitCode::from(code)
    }
}

impl From<starling_bulk::Error> for Failure {
    fn from(error: starling_bulk::Error) -> Failure {
        match error {
            starling_bulk::Error::Failed(message) => Failure::Failed(message),
            starling_bulk::Error::Usage(message) => Failure::Usage(message),
        }
    }
}

pub(crate) type CommandResult = Result<(), Failure>;
