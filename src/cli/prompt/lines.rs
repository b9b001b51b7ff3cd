//! Reads input lines: with a prompt, history and completion on a terminal, as plain lines otherwise.

use std::io::{BufRead, BufReader, Stdin};

use super::completion::Completion;
use super::editor::{Prompt, PromptText};
use super::terminal::Terminal;
use crate::failure::Failure;

/// One line of input.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Line {
    /// The text of the line, without its line feed.
    Text(String),
    /// A line that is too long or is not UTF-8, with the error message.
    Bad(String),
}

/// The maximum length of a non-interactive line; longer lines are skipped. It is twice the size that the
/// largest allowed value has in JSON when every character is escaped.
const LINE_BYTES_MAX: usize = 16 << 20;

/// The source of input lines.
pub(crate) enum LineReader {
    /// The prompt on a terminal.
    Prompt(Box<Prompt>),
    /// A pipe or a file.
    Plain(BufReader<Stdin>),
    /// Reading standard input failed; there are no further lines.
    Failed,
}

impl LineReader {
    /// Standard input, with a prompt if it is a terminal.
    pub(crate) fn standard_input(
        terminal: Option<Terminal>,
        text: PromptText,
        completion: Completion,
    ) -> Result<LineReader, Failure> {
        Ok(match terminal {
            Some(terminal) => LineReader::Prompt(Box::new(Prompt::new(terminal, text, completion)?)),
            None => LineReader::Plain(BufReader::new(std::io::stdin())),
        })
    }

    /// The next line; `None` at the end.
    pub(crate) fn next(&mut self) -> Option<Line> {
        match self {
            LineReader::Prompt(prompt) => prompt.next().map(Line::Text),
            LineReader::Plain(reader) => read_plain(reader).unwrap_or_else(|error| {
                *self = LineReader::Failed;
                Some(Line::Bad(format!("cannot read standard input: {error}")))
            }),
            LineReader::Failed => None,
        }
    }
}

fn read_plain(reader: &mut impl BufRead) -> std::io::Result<Option<Line>> {
    let mut line = Vec::new();
    let mut too_long = false;
    loop {
        let chunk = match reader.fill_buf() {
            Ok(chunk) => chunk,
            Err(error) if error.kind() == std::io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(error),
        };
        if chunk.is_empty() {
            if line.is_empty() && !too_long {
                return Ok(None);
            }
            break;
        }
        let end = chunk.iter().position(|byte| *byte == b'\n');
        let taken = end.unwrap_or(chunk.len());
        too_long |= line.len() + taken > LINE_BYTES_MAX;
        if !too_long {
            line.extend_from_slice(&chunk[..taken]);
        }
        let consumed = taken + usize::from(end.is_some());
        reader.consume(consumed);
        if end.is_some() {
            break;
        }
    }
    if too_long {
        return Ok(Some(Line::Bad(format!("the line is longer than {LINE_BYTES_MAX} bytes"))));
    }
    Ok(Some(match String::from_utf8(line) {
        // Some programs begin their output with a byte-order mark.
        Ok(text) => Line::Text(text.strip_prefix('\u{feff}').map(str::to_owned).unwrap_or(text)),
        Err(_) => Line::Bad(
            "the line is not valid UTF-8; pass binary data as {\"base64\":..} or with --base64".to_owned(),
        ),
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all(bytes: &[u8]) -> Vec<Line> {
        let mut reader = BufReader::with_capacity(4, bytes);
        std::iter::from_fn(|| read_plain(&mut reader).unwrap()).collect()
    }

    #[test]
    fn lines_end_at_line_feeds_and_at_the_end_of_input() {
        let text = |text: &str| Line::Text(text.to_owned());
        assert_eq!(all(b"put a 1\n\nget a"), [text("put a 1"), text(""), text("get a")]);
        assert_eq!(all(b""), []);
        assert_eq!(all("\u{feff}get a\n".as_bytes()), [text("get a")]);
    }

    #[test]
    fn invalid_lines_are_skipped_whole() {
        let mut bytes = vec![b'x'; LINE_BYTES_MAX + 1];
        bytes.extend_from_slice(b"\n\xff\nget a\n");
        let lines = all(&bytes);
        assert!(matches!(&lines[0], Line::Bad(why) if why.contains("longer")));
        assert!(matches!(&lines[1], Line::Bad(why) if why.contains("UTF-8")));
        assert_eq!(lines[2], Line::Text("get a".to_owned()));
    }
}
