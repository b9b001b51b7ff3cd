//! Tab completion at the prompts, for commands, options, option values and node names.

use std::cell::Cell;

use rustyline::completion::Completer;
use rustyline::hint::Hinter;
use rustyline::{Context, Helper, Highlighter, Validator};
use starling_text::verbs::{Dialect, Verb, is_flag};

/// The completion candidates, and the state of the line being edited.
#[derive(Helper, Highlighter, Validator)]
pub(crate) struct Completion {
    commands: Vec<&'static str>,
    nodes: Vec<String>,
    is_empty: Cell<bool>,
    on_display: Box<dyn Fn() + Send>,
}

impl Completion {
    /// The first word completes to `commands`, and later words to options or to `nodes`.
    pub(crate) fn new(commands: Vec<&'static str>, nodes: Vec<String>) -> Completion {
        Completion { commands, nodes, is_empty: Cell::new(true), on_display: Box::new(|| {}) }
    }

    /// Sets a callback that runs when the editor first draws the line and after every edit.
    pub(super) fn on_display(&mut self, call: impl Fn() + Send + 'static) {
        self.on_display = Box::new(call);
    }

    pub(super) fn line_is_empty(&self) -> bool {
        self.is_empty.get()
    }

    /// The candidates for the word before the cursor, and the position where it begins.
    fn candidates(&self, before: &str) -> (usize, Vec<String>) {
        let begin = |separators: &[char]| before.rfind(separators).map_or(0, |at| at + 1);
        let all = |words: &[&str]| words.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>();
        let start = begin(&[' ']);
        let earlier = Vec::from_iter(before[..start].split_whitespace());
        match earlier[..] {
            [] => return (start, all(&self.commands)),
            [command] if command.eq_ignore_ascii_case("map") => {
                return (start, all(&["put", "remove", "get"]));
            }
            _ => {}
        }
        let Some((verb, arguments)) = Verb::split(&earlier) else {
            return (begin(&[' ', ',', '|', '>']), self.nodes.clone());
        };
        if arguments.len() < verb.arguments {
            // The word is a key or a value, which cannot be completed.
            return (start, Vec::new());
        }
        match before[start..].split_once('=') {
            None => {
                let spelled = verb.options(Dialect::Prompt).into_iter().map(|name| match is_flag(name) {
                    true => name.to_owned(),
                    false => format!("{name}="),
                });
                (start, spelled.collect())
            }
            Some((name, _)) => {
                let values = match name.trim_start_matches('-').to_lowercase().as_str() {
                    "via" => self.nodes.clone(),
                    "w" | "r" => all(&["one", "majority", "all"]),
                    "context" => all(&["last"]),
                    _ => Vec::new(),
                };
                (start + name.len() + 1, values)
            }
        }
    }
}

impl Completer for Completion {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        position: usize,
        _context: &Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        let before = &line[..position];
        let (start, mut candidates) = self.candidates(before);
        let word = before[start..].to_lowercase();
        candidates.retain(|candidate| candidate.to_lowercase().starts_with(&word));
        Ok((start, candidates))
    }
}

/// Never returns a hint. It is implemented only because the editor asks for a hint on every redraw, which
/// lets us observe the line.
impl Hinter for Completion {
    type Hint = String;

    fn hint(&self, line: &str, _position: usize, _context: &Context<'_>) -> Option<String> {
        self.is_empty.set(line.trim().is_empty());
        (self.on_display)();
        None
    }
}

#[cfg(test)]
mod tests {
    use rustyline::history::DefaultHistory;

    use super::*;

    fn complete(line: &str) -> (usize, Vec<String>) {
        let completion = Completion::new(vec!["pause", "partition", "put"], vec!["n1".into(), "n2".into()]);
        let history = DefaultHistory::new();
        completion.complete(line, line.len(), &Context::new(&history)).unwrap()
    }

    fn words(words: &[&str]) -> Vec<String> {
        words.iter().map(|word| (*word).to_owned()).collect()
    }

    #[test]
    fn first_word_completes_to_commands_and_later_ones_to_nodes() {
        assert_eq!(complete("pa"), (0, words(&["pause", "partition"])));
        assert_eq!(complete("PAU"), (0, words(&["pause"])));
        assert_eq!(complete("partition n1,n"), (13, words(&["n1", "n2"])));
        assert_eq!(complete("partition n1|N"), (13, words(&["n1", "n2"])));
    }

    #[test]
    fn operations_complete_to_their_options_and_values() {
        assert_eq!(complete("get "), (4, words(&[])), "keys are not completed");
        assert_eq!(complete("put n"), (4, words(&[])));
        assert_eq!(complete("put k v c"), (8, words(&["context="])));
        assert_eq!(complete("put k v s"), (8, words(&["sloppy", "strict"])));
        assert_eq!(complete("put k v context="), (16, words(&["last"])));
        assert_eq!(complete("put k v via="), (12, words(&["n1", "n2"])));
        assert_eq!(complete("get k r=m"), (8, words(&["majority"])));
        assert_eq!(complete("get k deadline="), (15, words(&[])));
    }
}
