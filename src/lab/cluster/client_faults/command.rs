//! The lab commands that set client faults. Scenarios and the simulator do not have them.

use std::fmt;
use std::time::Duration;

use starling_core::units::{self, Bare, Kind};
use starling_core::wire::client::ClientFault;

/// The usage and description of each command.
pub const COMMANDS: [(&str, &str); 4] = [
    ("lose-reply next [N]|10% [seed=N]|off", "execute clients' writes, but do not reply"),
    ("lose-request next [N]|10% [seed=N]|off", "neither execute clients' writes nor reply"),
    ("delay-reply 2s [next [N]|10% [seed=N]]|off", "execute clients' writes at once, but reply late"),
    (
        "kill-transaction before-commit|after-commit [next [N]|10% [seed=N]]|off",
        "stop a transaction's client at this step, and leave its locks to the nodes",
    ),
];

const DELAY_MAX: Duration = Duration::from_secs(60);

/// A fault, and the writes that it hits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Rule {
    pub fault: ClientFault,
    pub writes: Writes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Writes {
    /// This many, starting with the next one.
    Next(u32),
    /// A random share. The same seed picks the same positions in the sequence of writes.
    Share { per_mille: u16, seed: u64 },
}

impl Rule {
    /// Parses a command. Returns `None` if it is not one of [`COMMANDS`].
    #[must_use]
    pub fn parse(words: &[String]) -> Option<Result<Rule, String>> {
        let words: Vec<String> = words.iter().map(|word| word.to_lowercase()).collect();
        let (verb, rest) = words.split_first()?;
        let (usage, _) = COMMANDS.iter().find(|(usage, _)| usage.split(' ').next() == Some(verb))?;
        let rule = match verb.as_str() {
            "lose-reply" => writes(rest).map(|writes| Rule { fault: ClientFault::LoseReply, writes }),
            "lose-request" => writes(rest).map(|writes| Rule { fault: ClientFault::LoseRequest, writes }),
            "delay-reply" => delay(rest),
            _ => kill(rest),
        };
        Some(rule.map_err(|why| format!("{why}; usage: {usage}")))
    }

    /// Whether the rule has no effect, so that setting it only removes the previous rule.
    #[must_use]
    pub fn is_off(&self) -> bool {
        matches!(self.writes, Writes::Next(0) | Writes::Share { per_mille: 0, .. })
            || self.fault == ClientFault::DelayReply { millis: 0 }
    }

    /// Describes the effect of the command in one sentence.
    #[must_use]
    pub fn effect(&self) -> String {
        let mut noun = "write";
        let mut whose = (" from other clients", "; this prompt's writes are exempt");
        let (fault, name) = match self.fault {
            ClientFault::KillTransaction { has_committed } => {
                (noun, whose) = ("transaction", ("", ""));
                let step = if has_committed { "after" } else { "before" };
                (format!("abandoned just {step} the commit"), "kill-transaction")
            }
            ClientFault::LoseRequest => ("lost".to_owned(), "lose-request"),
            ClientFault::LoseReply => ("executed, but not answered".to_owned(), "lose-reply"),
            ClientFault::DelayReply { millis } => (format!("answered {millis} ms late"), "delay-reply"),
        };
        let writes = match self.writes {
            _ if self.is_off() => return format!("{name} is off"),
            Writes::Next(1) => format!("the next {noun}"),
            Writes::Next(count) => format!("the next {count} {noun}s"),
            Writes::Share { per_mille, .. } => format!("{}% of the {noun}s", f32::from(per_mille) / 10.0),
        };
        format!("{writes}{} will be {fault}{}", whose.0, whose.1)
    }
}

fn delay(words: &[String]) -> Result<Rule, String> {
    if words == ["off"] {
        return Ok(Rule { fault: ClientFault::DelayReply { millis: 0 }, writes: Writes::Next(0) });
    }
    let (text, rest) = units::take(Kind::Span, words).ok_or("missing a duration")?;
    let delay = units::span(&text, Bare::Millis)?;
    if delay > DELAY_MAX {
        return Err(format!("{text:?} is too long for a delay: the maximum is 1m"));
    }
    let writes = if rest.is_empty() { Writes::Share { per_mille: 1_000, seed: 0 } } else { writes(rest)? };
    Ok(Rule { fault: ClientFault::DelayReply { millis: delay.as_micros().div_ceil(1_000) as u32 }, writes })
}

fn kill(words: &[String]) -> Result<Rule, String> {
    let (step, rest) = words.split_first().ok_or("missing before-commit or after-commit")?;
    let (has_committed, writes) = match (step.as_str(), rest) {
        ("off", []) => (false, Writes::Next(0)),
        ("before-commit" | "after-commit", []) => (step == "after-commit", Writes::Next(1)),
        ("before-commit" | "after-commit", _) => (step == "after-commit", writes(rest)?),
        _ => return Err(format!("expected before-commit or after-commit, not {step:?}")),
    };
    Ok(Rule { fault: ClientFault::KillTransaction { has_committed }, writes })
}

fn writes(words: &[String]) -> Result<Writes, String> {
    match Vec::from_iter(words.iter().map(String::as_str))[..] {
        ["off"] => return Ok(Writes::Next(0)),
        ["next"] => return Ok(Writes::Next(1)),
        ["next", count] => {
            return count
                .parse()
                .map(Writes::Next)
                .map_err(|_| format!("{count:?} is not a number of writes"));
        }
        ["next", _, word, ..] | ["off", word, ..] => return Err(format!("unexpected argument {word:?}")),
        _ => {}
    }
    let (share, rest) = units::take(Kind::Share, words).ok_or("missing `next` or a percentage")?;
    if share.parse::<u32>().is_ok_and(|number| number > 0) {
        return Err(format!("{share} is ambiguous: write `next {share}` or `{share}%`"));
    }
    let per_mille = units::per_mille(&share)?;
    let seed = match rest {
        [] => 0,
        [word] if let Some(seed) = word.strip_prefix("seed=") => {
            seed.parse().map_err(|_| format!("invalid seed {seed:?}: expected a whole number"))?
        }
        [.., word] => return Err(format!("unexpected argument {word:?}")),
    };
    Ok(Writes::Share { per_mille, seed })
}

/// Formats the rule as the command that sets it.
impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.fault {
            ClientFault::LoseRequest => write!(f, "lose-request")?,
            ClientFault::LoseReply => write!(f, "lose-reply")?,
            ClientFault::DelayReply { millis } => write!(f, "delay-reply {millis}ms")?,
            ClientFault::KillTransaction { has_committed: false } => {
                write!(f, "kill-transaction before-commit")?
            }
            ClientFault::KillTransaction { has_committed: true } => {
                write!(f, "kill-transaction after-commit")?
            }
        }
        match self.writes {
            Writes::Next(count) => write!(f, " next {count}"),
            Writes::Share { per_mille, seed } => {
                write!(f, " {}%", f32::from(per_mille) / 10.0)?;
                if seed == 0 { Ok(()) } else { write!(f, " seed={seed}") }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(line: &str) -> Option<Result<Rule, String>> {
        Rule::parse(&Vec::from_iter(line.split_whitespace().map(str::to_owned)))
    }

    #[test]
    fn accepts_any_case_and_spacing() {
        for (line, canonical) in [
            ("LOSE-REPLY Next", "lose-reply next 1"),
            ("lose-request 0.5 % seed=9", "lose-request 0.5% seed=9"),
            ("delay-reply 1.5 s", "delay-reply 1500ms 100%"),
            ("kill-transaction After-Commit", "kill-transaction after-commit next 1"),
            ("delay-reply 200 next 3", "delay-reply 200ms next 3"),
        ] {
            assert_eq!(parse(line).unwrap().unwrap().to_string(), canonical);
        }
        assert_eq!(parse("loss 5%"), None);
    }

    #[test]
    fn refuses_invalid_rules_with_the_usage() {
        for (line, why) in [
            ("lose-reply", "missing `next` or a percentage"),
            ("lose-reply 3", "write `next 3` or `3%`"),
            ("lose-reply 101%", "not a valid percentage"),
            ("lose-reply next -1", "not a number of writes"),
            ("lose-request next 1 n2", "unexpected argument \"n2\""),
            ("lose-request 5% seed=x", "invalid seed"),
            ("delay-reply", "missing a duration"),
            ("delay-reply 2m", "the maximum is 1m"),
        ] {
            let error = parse(line).unwrap().unwrap_err();
            assert!(error.contains(why) && error.contains("usage: "), "{line}: {error}");
        }
    }

    proptest! {
        #![proptest_config(starling_core::rng::seeded_cases(2_048))]

        #[test]
        fn any_line_is_refused_or_round_trips(
            verb in "lose-reply|lose-request|kill-transaction( before-commit| after-commit)?|delay-reply( [0-9]{1,5}(us|ms|s)?)?",
            rest in "( (next|off|%|[0-9]{1,11}|[0-9]{1,2}(\\.[0-9])?%( seed=[0-9]{1,21})?|\\PC{1,3})){0,3}",
        ) {
            match parse(&format!("{verb}{rest}")).unwrap() {
                Ok(rule) => prop_assert_eq!(parse(&rule.to_string()), Some(Ok(rule))),
                Err(error) => prop_assert!(error.contains("usage: ")),
            }
        }
    }
}
