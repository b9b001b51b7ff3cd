//! The backslash escapes with which PostgreSQL, MySQL, ClickHouse and jq write tab-separated text.

use std::borrow::Cow;

use memchr::memchr;

use super::record::{Fault, excerpt};

/// A cell that is SQL's NULL.
pub(super) const NULL: &[u8] = br"\N";

const CHOOSE: &str = "pass --escapes decode if the file has \\n for a line break and \\\\ for a backslash, as \
    PostgreSQL, MySQL and jq write it, or --escapes keep if its backslashes are ordinary text";

/// The byte that a backslash followed by `letter` represents.
fn meaning(letter: u8) -> Option<u8> {
    Some(match letter {
        b'\\' | b'\'' => letter,
        b'0' => 0,
        b'b' => 0x08,
        b't' => b'\t',
        b'n' => b'\n',
        b'v' => 0x0b,
        b'f' => 0x0c,
        b'r' => b'\r',
        _ => return None,
    })
}

/// Refuses a cell that has one meaning with escapes, and another without.
pub(super) fn check_unambiguous(cell: &[u8]) -> Result<(), Fault> {
    let is_escape = |at: usize| cell.get(at + 1).copied().and_then(meaning).is_some();
    if cell == NULL || memchr::memchr_iter(b'\\', cell).any(is_escape) {
        return Err(Fault::new(r"a backslash may start an escape, such as \n").advise(CHOOSE).general());
    }
    Ok(())
}

/// Refuses a cell that may end with an escaped delimiter or line break, as MySQL's `INTO OUTFILE` writes them. The
/// text after it would be misread as another cell or record.
pub(super) fn check_complete(cell: &[u8], is_decoded: bool) -> Result<(), Fault> {
    if cell.iter().rev().take_while(|byte| **byte == b'\\').count() % 2 == 0 {
        return Ok(());
    }
    let why = "a cell ends with a backslash, which may escape the delimiter or line break after it. An import reads \
               those only as \\t and \\n";
    let advice = (!is_decoded).then_some("if the file's backslashes are ordinary text, pass --escapes keep");
    Err(Fault { advice, ..Fault::new(why).fatal_if(true) })
}

pub(super) fn decode(cell: &[u8]) -> Result<Cow<'_, [u8]>, Fault> {
    if cell == NULL {
        return Err(Fault::new(r"the key or value is NULL (\N)"));
    }
    let (mut decoded, mut rest) = (Vec::new(), cell);
    while let Some(at) = memchr(b'\\', rest) {
        let unknown = || Fault::new(format!("unknown escape at {}", excerpt(&rest[at..])));
        let byte = rest.get(at + 1).copied().and_then(meaning).ok_or_else(unknown)?;
        decoded.extend_from_slice(&rest[..at]);
        decoded.push(byte);
        rest = &rest[at + 2..];
    }
    if decoded.is_empty() {
        return Ok(cell.into());
    }
    decoded.extend_from_slice(rest);
    Ok(decoded.into())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(starling_core::rng::seeded_cases(500))]

        #[test]
        fn escaped_text_is_decoded_and_never_passes_as_plain(text in "[\\\\\n\r\t\0nNt0ä]{0,8}") {
            let pairs = [("\\", r"\\"), ("\n", r"\n"), ("\r", r"\r"), ("\t", r"\t"), ("\0", r"\0")];
            let escaped = pairs.iter().fold(text.clone(), |text, (from, to)| text.replace(from, to));
            prop_assert_eq!(&*decode(escaped.as_bytes()).unwrap(), text.as_bytes());
            prop_assert_eq!(check_unambiguous(escaped.as_bytes()).is_ok(), escaped == text);
            prop_assert!(check_complete(escaped.as_bytes(), true).is_ok());
        }
    }
}
