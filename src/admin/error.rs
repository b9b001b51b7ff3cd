//! The errors of commands.

use starling_core::wire::client::{Code, Problem};

/// The error's message says what has happened, and what to do.
pub type Result<T> = std::result::Result<T, Problem>;

pub(crate) fn failed(message: impl Into<String>) -> Problem {
    Problem::new(Code::BadRequest, message)
}
