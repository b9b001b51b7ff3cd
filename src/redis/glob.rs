//! The glob patterns of `KEYS` and `SCAN`: `*`, `?`, `[a-c]`, `[^a]`, and `\` to escape.

use bytes::Bytes;

use crate::error::{Error, Result};
use crate::limits::GLOB_BYTES_MAX;

pub(crate) struct Glob(Bytes);

impl Glob {
    pub(crate) fn any() -> Glob {
        Glob("*".into())
    }

    pub(crate) fn new(pattern: Bytes) -> Result<Glob> {
        if pattern.len() > GLOB_BYTES_MAX {
            return Err(Error::generic(format!("the pattern is longer than {GLOB_BYTES_MAX} bytes")));
        }
        Ok(Glob(pattern))
    }

    /// Text that every match starts with.
    pub(crate) fn literal_prefix(&self) -> Bytes {
        self.0.slice(..self.0.iter().take_while(|byte| !b"*?[\\".contains(byte)).count())
    }

    /// Backtracks only to the latest `*`, which is sufficient and avoids exponential time.
    pub(crate) fn matches(&self, mut text: &[u8]) -> bool {
        let mut pattern = &self.0[..];
        let mut latest_star = None;
        while let [byte, text_rest @ ..] = text {
            if let [b'*', rest @ ..] = pattern {
                // If the rest does not match here, the star consumes this byte and tries again.
                latest_star = Some((pattern, text_rest));
                pattern = rest;
            } else if let Some(rest) = match_byte(pattern, *byte) {
                (pattern, text) = (rest, text_rest);
            } else if let Some(retry) = latest_star {
                (pattern, text) = retry;
            } else {
                return false;
            }
        }
        pattern.iter().all(|byte| *byte == b'*')
    }
}

/// If the pattern's first element matches `byte`, returns the rest of the pattern.
fn match_byte(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    match pattern {
        [] => None,
        [b'?', rest @ ..] => Some(rest),
        [b'[', b'^', set @ ..] => match_set(set, byte, true),
        [b'[', set @ ..] => match_set(set, byte, false),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => (*literal == byte).then_some(rest),
    }
}

fn match_set(mut set: &[u8], byte: u8, is_negated: bool) -> Option<&[u8]> {
    let mut is_member = false;
    loop {
        let (from, to, rest) = match set {
            [b']', rest @ ..] | rest @ [] => return (is_member != is_negated).then_some(rest),
            [b'\\', literal, rest @ ..] => (literal, literal, rest),
            [from, b'-', to, rest @ ..] => (from.min(to), from.max(to), rest),
            [literal, rest @ ..] => (literal, literal, rest),
        };
        is_member |= (*from..=*to).contains(&byte);
        set = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wildcards_sets_and_escapes() {
        for (pattern, prefix, hit, miss) in [
            ("user:*", "user:", "user:", "user"),
            ("*a?c", "", "aabc", "abcd"),
            ("x[c-a][^0]", "x", "xb1", "xb0"),
            ("a\\*[\\]]", "a", "a*]", "ab]"),
        ] {
            let glob = Glob::new(pattern.into()).unwrap();
            assert_eq!(glob.literal_prefix(), prefix);
            assert!(glob.matches(hit.as_bytes()) && !glob.matches(miss.as_bytes()), "{pattern}");
        }
    }

    #[test]
    fn many_stars_do_not_take_exponential_time() {
        assert!(!Glob::new(("a*".repeat(200) + "b").into()).unwrap().matches(&[b'a'; 4_096]));
    }
}
