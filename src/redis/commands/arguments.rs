//! Parsers for the arguments that several commands share.

use bytes::Bytes;

use crate::error::{Error, Result, excerpt};
use crate::resp::parse_integer;

pub(crate) fn integer(argument: &[u8]) -> Result<i64> {
    parse_integer(argument).ok_or(Error::NOT_AN_INTEGER)
}

/// An option or a subcommand in upper case, for matching.
pub(crate) fn keyword(argument: &[u8]) -> String {
    excerpt(argument).to_ascii_uppercase()
}

/// Splits arguments into groups of `size`, such as pairs of a field and its value.
pub(crate) fn groups<'a>(
    arguments: &'a [Bytes],
    size: usize,
    command: &str,
) -> Result<std::slice::Chunks<'a, Bytes>> {
    if arguments.len().is_multiple_of(size) { Ok(arguments.chunks(size)) } else { Err(Error::arity(command)) }
}

/// Accepts an optional `SYNC` or `ASYNC`. The gateway always finishes a flush before it replies.
pub(crate) fn flush_mode(arguments: &[Bytes]) -> Result<()> {
    match arguments {
        [] => Ok(()),
        [mode] if matches!(&*keyword(mode), "SYNC" | "ASYNC") => Ok(()),
        _ => Err(Error::SYNTAX),
    }
}
