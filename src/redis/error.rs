//! Error replies. Clients choose an exception type by the first word, and some match the whole text, so
//! errors that Redis also has use its wording.

use std::borrow::Cow;
use std::fmt::Display;

use starling_client::{Code, Problem, ReadError, Reason, WriteError};

pub(crate) type Result<T> = std::result::Result<T, Error>;

/// The code of a temporary failure without effect. Redis has no such code, so no client retries it by itself.
const NOT_APPLIED: &str = "NOTAPPLIED";

/// The start of the error for a request that is beyond the limits of a transaction.
const TOO_MUCH: &str = "ERR too large to be atomic, so nothing was changed:";

/// The text of an error reply, starting with its code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Error(pub(crate) Cow<'static, str>);

impl Error {
    pub(crate) const SYNTAX: Error = Error::fixed("ERR syntax error");
    pub(crate) const NOT_AN_INTEGER: Error = Error::fixed("ERR value is not an integer or out of range");
    pub(crate) const NOT_A_FLOAT: Error = Error::fixed("ERR value is not a valid float");
    pub(crate) const OVERFLOW: Error = Error::fixed("ERR increment or decrement would overflow");
    pub(crate) const WRONG_TYPE: Error =
        Error::fixed("WRONGTYPE Operation against a key holding the wrong kind of value");
    pub(crate) const IS_A_MAP: Error =
        Error::fixed("WRONGTYPE the key holds a Starling map; use `starling map`, HTTP or the Rust library");
    pub(crate) const VALUE_TOO_LARGE: Error =
        Error::fixed("ERR the value would exceed the cluster's size limit");
    pub(crate) const REPLY_TOO_LARGE: Error =
        Error::fixed("ERR the command was executed, but its reply exceeds the limit of 64 MiB");

    pub(crate) const fn fixed(text: &'static str) -> Error {
        Error(Cow::Borrowed(text))
    }

    pub(crate) fn new(code: &str, message: impl Display) -> Error {
        Error(format!("{code} {message}").into())
    }

    pub(crate) fn generic(message: impl Display) -> Error {
        Error::new("ERR", message)
    }

    pub(crate) fn arity(command: &str) -> Error {
        Error::generic(format!("wrong number of arguments for '{command}' command"))
    }

    /// Turns the failure of one part into the failure of a command that may have changed other keys.
    pub(crate) fn partial(self) -> Error {
        const PARTIAL: &str = "UNKNOWN some of the keys may have changed. Others failed with:";
        if self.0.starts_with(PARTIAL) { self } else { Error::new(PARTIAL, self.0) }
    }

    pub(crate) fn is_too_much(&self) -> bool {
        self.0.starts_with(TOO_MUCH)
    }

    /// The text after the code.
    pub(crate) fn message(&self) -> &str {
        self.0.split_once(' ').unwrap_or_default().1
    }

    /// If the failure is temporary and had no effect, the same error with a code that makes clients retry.
    pub(crate) fn as_try_again(&self) -> Option<Error> {
        Some(Error::new("TRYAGAIN", self.0.strip_prefix(NOT_APPLIED)?.strip_prefix(' ')?))
    }

    pub(crate) fn is_temporary(&self) -> bool {
        matches!(self.code(), NOT_APPLIED | "UNKNOWN")
    }

    pub(crate) fn code(&self) -> &str {
        self.0.split(' ').next().unwrap_or_default()
    }

    /// A request that had no effect.
    fn not_applied(problem: &Problem, message: impl Display) -> Error {
        let code = match problem.code {
            _ if problem.is(&Reason::TooMuchAtOnce) => return Error::new(TOO_MUCH, &problem.message),
            Code::Unavailable
            | Code::Timeout
            | Code::Overloaded
            | Code::NotReady
            | Code::RingChanged
            | Code::RecordLost
            | Code::OperationExpired
            | Code::Connection => NOT_APPLIED,
            Code::Forbidden => "NOPERM",
            Code::ValueTooLarge => return Error::VALUE_TOO_LARGE,
            _ if problem.is(&Reason::KeyIsAMap) => return Error::IS_A_MAP,
            _ => "ERR",
        };
        Error::new(code, message)
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Error {
        Error::not_applied(error.problem(), &error)
    }
}

impl From<WriteError> for Error {
    fn from(error: WriteError) -> Error {
        match &error {
            WriteError::NotApplied { problem } => Error::not_applied(problem, &error),
            // Redis has no such code, so no client retries the command by itself.
            WriteError::Unknown(_) => Error::new("UNKNOWN", error),
        }
    }
}

/// The start of a client's argument, for quoting in an error.
pub(crate) fn excerpt(argument: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(&argument[..argument.len().min(128)])
}

#[cfg(test)]
mod tests {
    use starling_client::UnknownOutcome;

    use super::*;

    #[test]
    fn only_a_write_without_effect_invites_a_retry() {
        let problem = Problem::new(Code::Timeout, "too slow");
        let not_applied = Error::from(WriteError::NotApplied { problem: problem.clone() });
        assert!(not_applied.0.starts_with("NOTAPPLIED "));
        assert!(not_applied.as_try_again().unwrap().0.starts_with("TRYAGAIN "));
        assert_eq!(not_applied.partial().as_try_again(), None);
        let unknown = UnknownOutcome { problem, dot: None, acks: Vec::new(), attempts: 1 };
        assert!(Error::from(WriteError::Unknown(Box::new(unknown))).0.starts_with("UNKNOWN "));
    }
}
