//! The lab's help, and its advice for unknown commands.

use std::path::Path;

use starling_scenario::command;
use starling_text::help::{entry, of_verb};
use starling_text::verbs::{self, Dialect, Verb};
use starling_text::words::did_you_mean;

use super::load;
use crate::cluster::client_faults::command as client_faults;

/// With the prompt, it fits a terminal of 80 by 24.
pub(super) const OVERVIEW: &str = "\
Keys     set KEY VALUE            store a value
         get KEY                  read it
         explain KEY              show every replica's copy
         with w=one, r=all        choose how many replicas must answer
         with via=n1              choose the node that gets the request
         also put, delete, list, increment, expire, map, transaction
Network  partition n1,n2 | n3     drop all traffic between the groups
         heal                     remove all faults
         also cut, delay, loss, duplicate, reorder, rtt
Nodes    status                   show processes, health and faults
         kill n2, restart n2      crash a node, and start it again
         wait                     wait until the running nodes see each other
         also pause, resume, clock, wipe, backup, restore, rolling-restart
Ring     ring [KEY], members      show who stores what, and who is up
         also add, leave, remove, replace, replicas
Clients  load on                  read and write in the background
         also http, redis, lose-reply, lose-request, delay-reply,
         kill-transaction
Lab      web                      serve the lab's web page
         save FILE                turn this session into a scenario
         help COMMAND             explain a command and its options
         stop                     exit; a lab without --dir is deleted";

/// The usage and description of the commands that scenarios and `starling shell` do not have.
const OTHERS: &[(&str, &str)] = &[
    client_faults::COMMANDS[0],
    client_faults::COMMANDS[1],
    client_faults::COMMANDS[2],
    client_faults::COMMANDS[3],
    ("rolling-restart", "restart the nodes one at a time, waiting for each to catch up"),
    ("members [n1|matrix]", "show the members as n1 sees them, or as every node does"),
    ("ring [KEY]", "show each node's share of the ring, or the replicas of a key"),
    (load::USAGE, "read and write in the background, and count failed requests and lost writes"),
    ("web [PORT]", "serve the lab's web page and print its URL"),
    ("http", "print a token and the node URLs as shell variables, for HTTP clients"),
    ("redis [ordered|concurrent]", "start a Redis gateway in this pipeline mode, and print its URL"),
    ("save FILE", "write the commands so far as a scenario, and expect their stable results"),
    ("help [COMMAND]", "list the commands, or explain one"),
];

fn usages() -> impl Iterator<Item = (&'static str, &'static str)> {
    command::VERBS.iter().map(|(_, usage, meaning)| (*usage, *meaning)).chain(OTHERS.iter().copied())
}

/// The names of all commands, for completion.
pub fn command_names() -> Vec<&'static str> {
    let usages = usages().map(|(usage, _)| usage).chain(verbs::VERBS.iter().map(|verb| verb.name));
    let mut names = Vec::from_iter(usages.filter_map(|usage| usage.split(' ').next()));
    names.dedup();
    names
}

/// The help for a command, whose name is in lower case.
pub(super) fn of_command(name: &str) -> Option<String> {
    let other = usages().find(|(usage, _)| usage.split(' ').next() == Some(name));
    of_verb(name, Dialect::Lab).or(other.map(|(usage, meaning)| entry(usage, meaning)))
}

/// The error for a word that is not a command. `dir` is the lab's directory.
pub(super) fn unknown_command(word: &str, dir: &Path) -> String {
    let dir = shell_words::quote(&dir.to_string_lossy()).into_owned();
    let advice = match word.to_lowercase().as_str() {
        _ if let Some(verb) = Verb::known_elsewhere_as(word) => format!("here it is called `{verb}`"),
        "start" | "revive" => "`restart n2` starts a node again, and `add` starts a new one".to_owned(),
        "isolate" | "split" => "`partition n1` isolates a node".to_owned(),
        "sleep" => "`wait` waits until the nodes see each other; in a scenario, `at 5s` sets a step's time"
            .to_owned(),
        "log" | "logs" => format!("each node has a log file, such as {dir}/n1/log"),
        "top" | "watch" | "bench" | "import" | "export" | "lease" => {
            format!("run `starling {} --lab {dir}` in another terminal", word.to_lowercase())
        }
        _ => {
            return format!(
                "unknown command {word:?}{}; `help` lists the commands",
                did_you_mean(word, command_names())
            );
        }
    };
    format!("unknown command {word:?}; {advice}")
}

#[cfg(test)]
mod tests {
    use starling_text::words::DESTRUCTIVE;

    use super::*;

    #[test]
    fn every_command_is_in_the_help_and_fits_the_screen() {
        let fits = |text: &str| text.lines().count() <= 22 && text.lines().all(|line| line.len() < 80);
        assert!(fits(OVERVIEW));
        for name in command_names() {
            assert!(OVERVIEW.split([' ', ',', '\n']).any(|word| word == name), "{name}");
            assert!(fits(&of_command(name).unwrap()), "{name}");
        }
    }

    #[test]
    fn guesses_lead_to_the_real_word_and_typos_never_to_a_destructive_one() {
        let advice = |word: &str| unknown_command(word, Path::new("lab"));
        let guesses = [("start", "restart"), ("DEL", "delete"), ("keys", "list"), ("incr", "increment")];
        let others = [
            ("isolate", "partition"),
            ("sleep", "wait"),
            ("logs", "n1/log"),
            ("top", "starling top"),
            ("hael", "heal"),
        ];
        for (guess, real) in guesses.into_iter().chain(others) {
            assert!(advice(guess).contains(real), "{}", advice(guess));
        }
        for name in DESTRUCTIVE {
            assert!(!advice(&format!("x{name}")).contains(&format!(" {name}")), "{name}");
        }
    }
}
