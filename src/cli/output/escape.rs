//! Escapes control characters, so that stored or remote text cannot drive the user's terminal.

use std::borrow::Cow;
use std::fmt::Write;

/// The escape sequences for the styles that tables and the node's log use.
const STYLES: [&str; 12] = [
    "\x1b[0m",
    "\x1b[1m",
    "\x1b[2m",
    "\x1b[3m",
    "\x1b[31m",
    "\x1b[32m",
    "\x1b[33m",
    "\x1b[34m",
    "\x1b[35m",
    "\x1b[39m",
    "\x1b[38;5;9m",
    "\x1b[38;5;10m",
];

/// Escapes control characters as `\u001b` and so on, which keeps JSON valid and its meaning unchanged. Tabs
/// and line endings are kept.
pub(crate) fn controls(text: &str) -> Cow<'_, str> {
    escape(text, &[])
}

/// Like [`controls`], for output that has been styled already.
pub(crate) fn controls_except_styles(text: &str) -> Cow<'_, str> {
    escape(text, &STYLES)
}

/// Removes the styles, and nothing else.
pub(crate) fn without_styles(text: &str) -> String {
    STYLES.iter().fold(text.to_owned(), |text, style| text.replace(style, ""))
}

fn escape<'a>(text: &'a str, allowed: &[&str]) -> Cow<'a, str> {
    if !text.contains(is_unsafe) {
        return Cow::Borrowed(text);
    }
    let mut escaped = String::with_capacity(text.len());
    for (at, c) in text.char_indices() {
        if is_unsafe(c) && !allowed.iter().chain(&["\r\n"]).any(|sequence| text[at..].starts_with(sequence)) {
            let _ = write!(escaped, "\\u{:04x}", u32::from(c));
        } else {
            escaped.push(c);
        }
    }
    Cow::Owned(escaped)
}

/// C0 and C1 controls, DEL, and the bidirectional controls that reorder the text after them.
fn is_unsafe(c: char) -> bool {
    c.is_control() && !matches!(c, '\n' | '\t')
        || matches!(c, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped_except_known_styles() {
        assert_eq!(controls("ä\tb\r\nc\n"), "ä\tb\r\nc\n");
        assert_eq!(controls("\x1b[1m\r\x7f\u{9b}\u{202e}"), r"\u001b[1m\u000d\u007f\u009b\u202e");
        assert_eq!(controls_except_styles("\x1b[1m\x1b[8m\x1b[2J"), "\x1b[1m\\u001b[8m\\u001b[2J");
        assert_eq!(without_styles("\x1b[1ma\x7f\x1b[0m"), "a\x7f");
    }

    #[test]
    fn escaped_json_decodes_to_the_same_text() {
        let text = String::from_iter('\0'..'\u{2100}');
        let json = serde_json::to_string(&text).unwrap();
        assert_eq!(serde_json::from_str::<String>(&controls(&json)).unwrap(), text);
    }
}
