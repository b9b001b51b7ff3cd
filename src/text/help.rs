//! The help for requests, which both prompts share. It fits 80 columns.

use crate::verbs::{Dialect, VERBS, Verb};

const WIDTH: usize = 79;

/// How each option is written, and what it does.
const OPTIONS: &[(&str, &str)] = &[
    ("r=LEVEL", "replicas that must reply: one, majority (default), all, or N"),
    ("w=LEVEL", "replicas that must store it: one, majority (default), all, or N"),
    ("sloppy", "count hints on other nodes towards w"),
    ("strict", "count only the key's replicas towards w"),
    ("ttl=10m", "make the value expire"),
    ("context=C", "replace what a get returned with C; `last` is the latest one"),
    ("if-absent", "write only if the key has no value"),
    ("if-value=OLD", "write only if the key has this value"),
    ("if-version=N", "write only if the key has this version"),
    ("atomic", "be linearizable, as a majority get is without atomic=false"),
    ("latest", "show only the sibling with the newest timestamp"),
    ("show-context", "print the context even if there are no siblings"),
    ("from=KEY", "start at this key"),
    ("to=KEY", "stop before this key"),
    ("after=KEY", "continue after this key"),
    ("reverse", "list in descending order"),
    ("limit=N", "list at most N keys"),
    ("values", "show the values too"),
    ("count", "show only the number of keys"),
    ("consistent", "list up to 10,000 keys as they were at one instant"),
    ("via=NAME", "send the request to this node, to see the cluster as it does"),
    ("as NAME", "name the client, whose writes replace what it has seen"),
    ("deadline=2s", "give up after this long"),
];

/// Describes the verbs that start with this word, with all their options; `None` if there are none.
#[must_use]
pub fn of_verb(word: &str, dialect: Dialect) -> Option<String> {
    let is_meant =
        |verb: &&Verb| verb.name.split(' ').next().is_some_and(|first| first.eq_ignore_ascii_case(word));
    let verbs = Vec::from_iter(VERBS.iter().filter(is_meant));
    let mut lines = Vec::from_iter(verbs.iter().map(|verb| entry(verb.usage, verb.meaning)));
    let is_accepted = |form: &str| verbs.iter().any(|verb| verb.options(dialect).contains(&name_of(form)));
    let options = OPTIONS.iter().filter(|(form, _)| is_accepted(form));
    lines.push(String::new());
    lines.extend(options.map(|(form, meaning)| format!("  {form:<14}{meaning}")));
    (!verbs.is_empty()).then(|| lines.join("\n"))
}

/// A command's usage, wrapped, and below it what the command does.
#[must_use]
pub fn entry(usage: &str, meaning: &str) -> String {
    let mut lines = vec![String::new()];
    for word in usage.split_inclusive(' ') {
        match lines.last_mut() {
            Some(line) if line.len() + word.len() <= WIDTH => line.push_str(word),
            _ => lines.push(format!("        {word}")),
        }
    }
    lines.push(format!("  {meaning}"));
    Vec::from_iter(lines.iter().map(|line| line.trim_end())).join("\n")
}

fn name_of(form: &str) -> &str {
    form.split(['=', ' ']).next().unwrap_or(form)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_option_is_explained_on_one_screen() {
        for verb in VERBS {
            let help = of_verb(name_of(verb.name), Dialect::Lab).unwrap();
            assert!(help.lines().count() < 24 && help.lines().all(|line| line.len() <= WIDTH), "{help}");
            for option in verb.options(Dialect::Lab) {
                assert!(help.lines().any(|line| name_of(line.trim_start()) == option), "{option} in {help}");
            }
        }
    }
}
