//! Parses option values.

use starling_core::units;
use starling_core::wire::client::Level;

/// Parses a consistency level: `one`, `majority`, `all`, or a number.
pub(super) fn level(text: &str) -> Result<Level, String> {
    match text.to_lowercase().as_str() {
        "one" => Ok(Level::One),
        "majority" => Ok(Level::Majority),
        "all" => Ok(Level::All),
        _ => match text.parse() {
            Ok(count @ 1..) => Ok(Level::Count(count)),
            _ => Err(format!(
                "{text:?} is not a consistency level: use one, majority, all, or a positive number"
            )),
        },
    }
}

/// Parses a value size in bytes.
pub(super) fn bytes(text: &str) -> Result<usize, String> {
    // This limit is more than any node accepts.
    let size = usize::try_from(units::size(text)?).ok().filter(|size| *size <= 16 << 20);
    size.ok_or_else(|| format!("{text:?} is too large for a value: the maximum is 16MiB"))
}
