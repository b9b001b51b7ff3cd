//! Inline commands: a line of words, as typed into telnet or sent by a health check.

use bytes::Bytes;

/// Splits a line into words. Returns `None` if its quotes are unbalanced.
pub(super) fn split(line: &[u8]) -> Option<Vec<Bytes>> {
    let mut words = Vec::new();
    let mut rest = line.trim_ascii_start();
    while !rest.is_empty() {
        let is_plain = |byte: &&u8| !byte.is_ascii_whitespace() && !b"\"'".contains(byte);
        let mut word: Vec<u8> = rest.iter().take_while(is_plain).copied().collect();
        rest = &rest[word.len()..];
        if let [quote @ (b'"' | b'\''), quoted @ ..] = rest {
            rest = unquote(*quote, quoted, &mut word)?;
        }
        words.push(word.into());
        rest = rest.trim_ascii_start();
    }
    Some(words)
}

/// Appends the text before the closing quote to `word`, and returns the text after it.
fn unquote<'a>(quote: u8, mut text: &'a [u8], word: &mut Vec<u8>) -> Option<&'a [u8]> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    loop {
        let (byte, rest) = match (quote, text) {
            (_, []) => return None,
            (_, [byte, rest @ ..]) if *byte == quote => {
                return rest.first().is_none_or(u8::is_ascii_whitespace).then_some(rest);
            }
            (b'"', [b'\\', b'x', high, low, rest @ ..])
                if let Some((high, low)) = digit(high).zip(digit(low)) =>
            {
                ((high * 16 + low) as u8, rest)
            }
            (b'"', [b'\\', b'n', rest @ ..]) => (b'\n', rest),
            (b'"', [b'\\', b'r', rest @ ..]) => (b'\r', rest),
            (b'"', [b'\\', b't', rest @ ..]) => (b'\t', rest),
            (b'"', [b'\\', b'a', rest @ ..]) => (0x07, rest),
            (b'"', [b'\\', b'b', rest @ ..]) => (0x08, rest),
            (b'"', [b'\\', byte, rest @ ..]) | (_, [b'\\', byte @ b'\'', rest @ ..] | [byte, rest @ ..]) => {
                (*byte, rest)
            }
        };
        word.push(byte);
        text = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_group_words_and_double_quotes_have_escapes() {
        let words = split(br#" set  "a b\x41\n\"" 'c\n\'' x"y z" "" "#).unwrap();
        assert_eq!(words, ["set", "a bA\n\"", "c\\n'", "xy z", ""]);
        for line in ["get \"a", "get 'a'b", "get \"a\\"] {
            assert_eq!(split(line.as_bytes()), None, "{line}");
        }
    }
}
