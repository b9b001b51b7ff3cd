//! Parsers for the arguments that several commands share.

use std::ops::Range;

use bytes::Bytes;

use crate::error::{Error, Result, excerpt};
use crate::glob::Glob;
use crate::resp::{Reply, parse_float, parse_integer};

pub(crate) fn integer(argument: &[u8]) -> Result<i64> {
    parse_integer(argument).ok_or(Error::NOT_AN_INTEGER)
}

pub(crate) fn float(argument: &[u8]) -> Result<f64> {
    parse_float(argument).ok_or(Error::NOT_A_FLOAT)
}

/// An integer that is not negative.
pub(crate) fn count(argument: &[u8]) -> Result<usize> {
    let count = parse_integer(argument).and_then(|count| usize::try_from(count).ok());
    count.ok_or(Error::fixed("ERR value is out of range, must be positive"))
}

/// The optional count of a command that pops.
pub(crate) fn optional_count(arguments: &[Bytes]) -> Result<Option<usize>> {
    if arguments.len() > 1 {
        Err(Error::SYNTAX)
    } else {
        arguments.first().map(|text| count(text)).transpose()
    }
}

/// An integer whose sign selects a variant of the command, so it must have a negation.
pub(crate) fn signed_count(argument: &[u8]) -> Result<i64> {
    let error =
        || Error::generic(format!("value is out of range, value must between -{0} and {0}", i64::MAX));
    Some(integer(argument)?).filter(|count| *count != i64::MIN).ok_or_else(error)
}

/// The positions from `first` to `last` in a collection. Both are inclusive, and negative ones count from the end.
pub(crate) fn positions(first: i64, last: i64, length: usize) -> Range<usize> {
    let length = length as i64;
    let offset = |index: i64| if index < 0 { length + index } else { index };
    let start = offset(first).clamp(0, length);
    start as usize..offset(last).saturating_add(1).clamp(start, length) as usize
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

pub(crate) fn cursor(argument: &[u8]) -> Result<u64> {
    str::from_utf8(argument).ok().and_then(|text| text.parse().ok()).ok_or(Error::fixed("ERR invalid cursor"))
}

pub(crate) struct ScanOptions {
    pub(crate) glob: Glob,
    pub(crate) count: Option<usize>,
    pub(crate) type_name: Option<String>,
}

impl ScanOptions {
    pub(crate) fn parse(arguments: &[Bytes]) -> Result<ScanOptions> {
        let mut options = ScanOptions { glob: Glob::any(), count: None, type_name: None };
        for option in arguments.chunks(2) {
            match (&*keyword(&option[0]), option.get(1)) {
                ("MATCH", Some(pattern)) => options.glob = Glob::new(pattern.clone())?,
                ("COUNT", Some(number)) if let count @ 1.. = integer(number)? => {
                    options.count = Some(count as usize)
                }
                ("TYPE", Some(name)) => options.type_name = Some(keyword(name).to_lowercase()),
                _ => return Err(Error::SYNTAX),
            }
        }
        Ok(options)
    }
}

/// Answers `HSCAN`, `SSCAN` or `ZSCAN` with a single page, as Redis does for a small collection. `members` are
/// the names to match, each with its value or score.
pub(crate) fn scan_collection(
    arguments: &[Bytes],
    members: Result<impl IntoIterator<Item = (Bytes, Option<Bytes>)>>,
) -> Result<Reply> {
    cursor(&arguments[0])?;
    let members = members?.into_iter();
    let ScanOptions { glob, type_name: None, .. } = ScanOptions::parse(&arguments[1..])? else {
        return Err(Error::SYNTAX);
    };
    let matches = members.filter(|(name, _)| glob.matches(name));
    Ok(Reply::array([
        Reply::text(0),
        Reply::array(matches.flat_map(|(name, value)| [Some(name), value]).flatten()),
    ]))
}
