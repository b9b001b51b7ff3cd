//! One line of a trace.

use std::fmt;

use starling_core::time::Moment;

use super::super::clock;

/// One line of a trace.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Line {
    /// When, in virtual time.
    pub at: Moment,
    /// The node or client, such as `n1`, or both ends, such as `c1 -> n1`. Empty for the whole cluster.
    pub who: String,
    pub topic: Topic,
    /// The description.
    pub text: String,
}

/// The topic of a line.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    /// A fault, a start, a stop.
    Fault,
    /// A client request.
    Asked,
    /// A response to a client.
    Answered,
    /// A message, when it is sent.
    Sent,
    /// A message, when it arrives.
    Received,
    /// A disk reply.
    Disk,
    /// Anything else.
    Other,
}

impl Line {
    /// Builds a line from `text`. A leading node or client name becomes `who`.
    pub(super) fn with_subject(at: Moment, topic: Topic, text: String) -> Line {
        let is_name = |word: &str| {
            let number = word.strip_prefix(['n', 'c']).unwrap_or("");
            !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())
        };
        match text.split_once(' ') {
            Some((who, what)) if is_name(who) => {
                Line { at, who: who.to_owned(), topic, text: what.to_owned() }
            }
            _ => Line { at, who: String::new(), topic, text },
        }
    }
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}  {:<10} {}", clock::show(self.at), self.who, self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn subject_has_its_own_column() {
        let line =
            |text: &str| Line::with_subject(Moment(1_500_000), Topic::Fault, text.to_owned()).to_string();
        assert_eq!(line("n12 starts"), "  1.500000  n12        starts");
        assert_eq!(line("cut for 3s: n1 | n2"), "  1.500000             cut for 3s: n1 | n2");
        assert_eq!(line("nobody starts"), "  1.500000             nobody starts");
    }
}
