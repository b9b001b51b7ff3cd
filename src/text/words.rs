//! Splits lines into words, and multi-line text into commands.

use crate::verbs::Verb;

/// All of Starling's prompts, which are stripped from pasted lines.
const PROMPTS: [&str; 2] = ["lab>", "starling>"];

/// Commands that end a process or delete data. A user who follows a suggestion must not be surprised by that.
pub const DESTRUCTIVE: [&str; 10] =
    ["delete", "exit", "kill", "leave", "quit", "remove", "replace", "restore", "stop", "wipe"];

/// Strips a pasted prompt from the start of a line.
pub fn without_prompt(line: &str) -> &str {
    let line = line.trim();
    PROMPTS.iter().find_map(|prompt| line.strip_prefix(prompt)).map_or(line, str::trim_start)
}

/// Splits a line as a shell does, with quotes, backslashes and comments. A `#` at the start of a word starts
/// a comment, unless that word is the key or value of an operation, as in `put color #ff0000`. A `#` on its
/// own always starts a comment.
pub fn split(line: &str) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    let mut rest = line;
    while !rest.is_empty() {
        let (command, length) = first_command(rest);
        words.extend(shell_words::split(&command).map_err(|_| "unterminated quote".to_owned())?);
        rest = &rest[length..];
    }
    Ok(words)
}

/// Splits a text into commands, one per line. A quoted line feed does not end a command.
pub fn commands(text: &str) -> Vec<&str> {
    let mut commands = Vec::new();
    let mut rest = text.trim();
    while !rest.is_empty() {
        let length = match rest.starts_with('{') {
            true => rest.find('\n').unwrap_or(rest.len()),
            false => first_command(rest).1,
        };
        commands.push(rest[..length].trim_end());
        rest = rest[length..].trim_start();
    }
    commands
}

/// Finds the first command, which ends at the first unquoted line feed. Returns the command without its
/// comment, and the length consumed, including the comment. A `#` at the start of a key or value is escaped
/// with a backslash, because `shell_words` would treat it as a comment.
fn first_command(text: &str) -> (String, usize) {
    let mut first_words = text.split('\n').next().unwrap_or_default().split_whitespace();
    let mut arguments = first_words.next().and_then(Verb::named).map_or(0, |verb| verb.arguments);
    if arguments > 0 && first_words.next() == Some("--") {
        arguments += 1;
    }
    let mut command = String::new();
    let (mut quote, mut is_escaped, mut is_in_word, mut words) = (None, false, false, 0);
    for (at, c) in text.char_indices() {
        let is_plain = quote.is_none() && !is_escaped;
        if is_plain && c == '\n' {
            return (command, at + 1);
        }
        if is_plain && c == '#' && !is_in_word {
            let is_alone = text[at + 1..].chars().next().is_none_or(char::is_whitespace);
            if is_alone || !(1..=arguments).contains(&words) {
                let length = text[at..].find('\n').map_or(text.len(), |end| at + end + 1);
                return (command, length);
            }
            command.push('\\');
        }
        command.push(c);
        // A backslash followed by a line feed continues the line. The pair does not start or end a word.
        let continues_line = if is_escaped { c == '\n' } else { is_plain && text[at..].starts_with("\\\n") };
        if !continues_line {
            let is_blank = is_plain && matches!(c, ' ' | '\t');
            words += usize::from(!is_blank && !is_in_word);
            is_in_word = !is_blank;
        }
        match (quote, c) {
            _ if is_escaped => is_escaped = false,
            (None | Some('"'), '\\') => is_escaped = true,
            (None, '\'' | '"') => quote = Some(c),
            (Some(open), _) if c == open => quote = None,
            _ => {}
        }
    }
    (command, text.len())
}

/// Suggests known words that are similar to `word`, as a suffix for an error message. Empty if there are
/// none, other than [destructive](DESTRUCTIVE) ones.
pub fn did_you_mean<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> String {
    let word = word.to_lowercase();
    let length = word.chars().count();
    let allowed = (length / 3).clamp(1, 2);
    let is_near = |far: usize| far <= allowed && far < length;
    let near =
        |name: &'a str| Some((strsim::osa_distance(&word, name), name)).filter(|(far, _)| is_near(*far));
    let near: Vec<_> =
        known.into_iter().filter(|name| !DESTRUCTIVE.contains(name)).filter_map(near).collect();
    let best = near.iter().map(|(far, _)| *far).min();
    let names: Vec<_> = near.iter().filter(|(far, _)| Some(*far) == best).map(|(_, name)| *name).collect();
    if names.is_empty() { String::new() } else { format!(" (did you mean {}?)", names.join(" or ")) }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn words(line: &str) -> Vec<String> {
        split(line).unwrap()
    }

    #[test]
    fn pasted_prompt_is_stripped_from_a_line() {
        for line in ["get k", "lab> get k", " lab>get k ", "starling> get k"] {
            assert_eq!(without_prompt(line), "get k", "{line}");
        }
        assert_eq!(without_prompt("put lab> x"), "put lab> x");
    }

    #[test]
    fn key_or_value_may_begin_with_a_hash() {
        assert_eq!(words("put color #ff0000"), ["put", "color", "#ff0000"]);
        assert_eq!(words("put 'a #b' c#d \"#\""), ["put", "a #b", "c#d", "#"]);
        assert_eq!(words("get k # why not"), ["get", "k"]);
        assert_eq!(words("# all of it"), [""; 0]);
        assert_eq!(words("put -- #k #v #why"), ["put", "--", "#k", "#v"]);
        assert!(split("put 'open").is_err());
    }

    #[test]
    fn other_hashes_begin_comments_which_may_contain_quotes() {
        assert_eq!(words("put color #ff0000 w=one #let's see"), ["put", "color", "#ff0000", "w=one"]);
        assert_eq!(words("heal #let's go on"), ["heal"]);
        assert_eq!(words("#it's all a comment"), [""; 0]);
        assert_eq!(words("ring #note"), ["ring"]);
        assert_eq!(words("ring '#key'"), ["ring", "#key"]);
    }

    #[test]
    fn line_continuation_does_not_start_a_word() {
        assert_eq!(words("put color \\\n#ff0000"), ["put", "color", "#ff0000"]);
        assert_eq!(words("\\\n#'\n'\n'"), ["\n"]);
    }

    #[test]
    fn text_has_one_command_per_line_except_in_quotes() {
        let text =
            "#it's a comment\nput k 'two\n\nlines' # don't\n\n{\"op\":\"get\",\"key\":\"it's\"}\nget k\n";
        let found =
            ["#it's a comment", "put k 'two\n\nlines' # don't", r#"{"op":"get","key":"it's"}"#, "get k"];
        assert_eq!(commands(text), found);
        assert_eq!(commands("get a\nput k 'open\nget b"), ["get a", "put k 'open\nget b"]);
    }

    #[test]
    fn similar_words_are_suggested() {
        let known = ["status", "stop", "help", "heal"];
        assert_eq!(did_you_mean("stauts", known), " (did you mean status?)");
        assert_eq!(did_you_mean("STATUSS", known), " (did you mean status?)");
        assert_eq!(did_you_mean("top", known), "", "stop deletes a lab");
        assert_eq!(did_you_mean("hel", known), " (did you mean help or heal?)");
        assert_eq!(did_you_mean("frobnicate", known), "");
    }

    proptest! {
        #![proptest_config(starling_core::rng::seeded_cases(256))]

        #[test]
        fn words_are_split_as_in_a_shell(line in "[a-c #\"'\\\\\n]{0,12}") {
            prop_assert_eq!(split(&line).ok(), shell_words::split(&line).ok());
        }
    }
}
