//! Parses the requests that have several keys.
//!
//! ```text
//! transaction if-value alice 100 if-absent closed set alice 70 delete draft stop-after=commit
//! consistent-get alice bob via n1
//! batch set alice 70 set bob 50
//! hold as backup
//! ```

use bytes::Bytes;
use starling_core::causality::Condition;
use starling_core::units::Kind;

use super::super::script::{ClientOperation, ClientRequest, StopAfter, Transaction};
use super::requests::DEADLINE;
use super::{Parsed, Word, Words, span};

pub(super) const VERBS: [&str; 4] = ["transaction", "batch", "consistent-get", "hold"];

const OPTIONS: [&str; 3] = ["via", "as", "deadline"];

const STOPS: &str = "primary, locks, commit or secondaries";

/// Parses the rest of a step whose verb is in `VERBS`.
pub(super) fn request(verb: &Word, words: &mut Words, names: &[String]) -> Parsed<ClientRequest> {
    let operation = match verb.text.as_str() {
        "transaction" | "batch" => ClientOperation::Transaction(clauses(verb, words)?),
        "hold" => ClientOperation::Hold,
        _ => ClientOperation::ConsistentGet { keys: keys(words)? },
    };
    let mut request = ClientRequest {
        client: None,
        via: None,
        deadline: DEADLINE,
        reads_first: false,
        repeat: None,
        operation,
    };
    while let Some(word) = words.next() {
        match (option_name(&word).as_str(), &mut request.operation) {
            ("via", _) => {
                let node = value(&word, words, "a node name")?;
                request.via = Some(words.node(&node, names)?);
            }
            ("as", _) => request.client = Some(value(&word, words, "a client name")?.text),
            ("deadline", _) => {
                let time = value(&word, words, "a time such as 2s")?;
                let text = words.with_unit(Kind::Span, time.text);
                request.deadline = span(&text).map_err(|message| words.error(time.column, &message))?;
            }
            ("stop-after", ClientOperation::Transaction(transaction)) => {
                let step = value(&word, words, STOPS)?.lowercase();
                transaction.stop_after = Some(match step.text.as_str() {
                    "primary" => StopAfter::Primary,
                    "locks" => StopAfter::Locks,
                    "commit" => StopAfter::Commit,
                    "secondaries" => StopAfter::Secondaries,
                    _ => {
                        return Err(
                            words.wrong(&step, &format!("is not a step of a transaction: use {STOPS}"))
                        );
                    }
                });
            }
            (_, ClientOperation::Transaction(_)) => {
                let what = "is not an option: only stop-after, via, as and deadline may follow the conditions and writes";
                return Err(words.wrong(&word, what));
            }
            _ => {
                return Err(words.wrong(&word, "is not an option: only via, as and deadline may follow"));
            }
        }
    }
    Ok(request)
}

/// Parses conditions and writes, up to the first option.
fn clauses(verb: &Word, words: &mut Words) -> Parsed<Transaction<String>> {
    let (mut conditions, mut writes) = (Vec::new(), Vec::new());
    while words.peek().is_some_and(|word| !is_option(word) && option_name(word) != "stop-after") {
        let clause = words.word("a condition or a write")?.lowercase();
        let mut word = |what: &str, usage: &str| {
            words.word(&format!("{what}, as in: {} {usage}", clause.text)).map(|word| word.text)
        };
        match clause.text.as_str() {
            "if-absent" => conditions.push((word("a key", "alice")?, Condition::Absent)),
            "if-value" => {
                let (key, value) = (word("a key", "alice 100")?, word("a value", "alice 100")?);
                conditions.push((key, Condition::Value(value.into())));
            }
            "set" => {
                writes.push((word("a key", "alice 70")?, Some(Bytes::from(word("a value", "alice 70")?))))
            }
            "delete" => writes.push((word("a key", "alice")?, None)),
            _ => {
                let what = "is not a condition or a write: use if-value KEY VALUE, if-absent KEY, set KEY VALUE or delete KEY";
                return Err(words.wrong(&clause, what));
            }
        }
    }
    match (verb.text == "batch", conditions.is_empty(), writes.is_empty()) {
        (false, true, _) => {
            Err(words.wrong(verb, "needs a condition: add if-value KEY VALUE or if-absent KEY"))
        }
        (true, false, _) | (true, _, true) => {
            Err(words.wrong(verb, "needs writes and no conditions, as in: batch set alice 70 delete bob"))
        }
        _ => Ok(Transaction { conditions, writes, stop_after: None }),
    }
}

/// Parses keys, up to the first option.
fn keys(words: &mut Words) -> Parsed<Vec<String>> {
    let mut keys = vec![words.word("one or more keys, as in: consistent-get alice bob")?.text];
    while words.peek().is_some_and(|word| !is_option(word) && !word.text.contains('=')) {
        keys.extend(words.next().map(|word| word.text));
    }
    Ok(keys)
}

fn is_option(word: &Word) -> bool {
    OPTIONS.contains(&option_name(word).as_str())
}

fn option_name(word: &Word) -> String {
    word.text.split('=').next().unwrap_or_default().to_lowercase()
}

/// An option's value, which follows `=` or is the next word.
fn value(option: &Word, words: &mut Words, what: &str) -> Parsed<Word> {
    match option.text.split_once('=') {
        Some((name, value)) => {
            Ok(Word { column: option.column + name.chars().count() + 1, text: value.to_owned() })
        }
        None => words.word(what),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use proptest::prelude::*;

    use super::*;
    use crate::Scenario;
    use crate::script::StepAction;

    fn request(step: &str) -> ClientRequest {
        match Scenario::parse(&format!("then {step}")).unwrap().steps.remove(0).action {
            StepAction::Request(request) => request,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn parses_clauses_and_options() {
        let parsed = request(
            "Transaction IF-VALUE a 1 set a 'two words' if-absent b delete c Stop-After=Commit via N2 as bob deadline=2 s",
        );
        let transaction = Transaction {
            conditions: vec![("a".into(), Condition::Value("1".into())), ("b".into(), Condition::Absent)],
            writes: vec![("a".into(), Some("two words".into())), ("c".into(), None)],
            stop_after: Some(StopAfter::Commit),
        };
        assert_eq!(parsed.operation, ClientOperation::Transaction(transaction));
        assert_eq!(
            (parsed.via.as_deref(), parsed.client.as_deref(), parsed.deadline),
            (Some("n2"), Some("bob"), Duration::from_secs(2))
        );
        let parsed = request("consistent-get a b via=n1");
        assert_eq!(parsed.operation, ClientOperation::ConsistentGet { keys: vec!["a".into(), "b".into()] });
        assert_eq!(parsed.via.as_deref(), Some("n1"));
    }

    #[test]
    fn errors_say_what_to_write() {
        for (step, reason) in [
            ("transaction", "column 6: \"transaction\" needs a condition: add if-value KEY VALUE"),
            ("transaction set a 1", "needs a condition"),
            ("batch if-absent a set a 1", "needs writes and no conditions"),
            ("hold a", "\"a\" is not an option"),
            ("transaction if-value a", "expected a value, as in: if-value alice 100"),
            ("transaction if-absent a delete", "expected a key, as in: delete alice"),
            (
                "transaction if-value=1 set a 2",
                "column 18: \"if-value=1\" is not a condition or a write: use if-value KEY",
            ),
            ("transaction if-absent a via n1 set a 1", "\"set\" is not an option: only stop-after, via"),
            ("transaction if-absent a stop-after", "expected primary, locks, commit or secondaries"),
            (
                "transaction if-absent a stop-after=vote",
                "column 41: \"vote\" is not a step of a transaction: use primary",
            ),
            ("transaction if-absent a via n9", "\"n9\" is not a node"),
            ("transaction if-absent a deadline=soon", "\"soon\" is not a valid duration"),
            ("transaction if-absent a\nexpect locked", "does not apply to transaction, only to explain"),
            ("consistent-get", "expected one or more keys, as in: consistent-get alice bob"),
            ("consistent-get a b r=one", "\"r=one\" is not an option: only via, as and deadline"),
            ("get a\nexpect stopped", "does not apply to get, only to transaction"),
            ("explain a\nexpect unlocked", "add via n1 to the explain"),
            ("get a\nexpect waits", "expected a time such as 100ms"),
        ] {
            let error = Scenario::parse(&format!("then {step}")).unwrap_err().to_string();
            assert!(error.contains(reason), "{step}: {error}");
        }
    }

    proptest! {
        #![proptest_config(starling_core::rng::seeded_cases(1_024))]

        #[test]
        fn any_words_give_a_step_or_an_error_on_their_line(
            step in "(transaction|batch|consistent-get)( (if-value|if-absent|set|delete|stop-after=?|via=?|as|deadline=?|commit|n1|2s|'|=|\\PC{0,2}){1,2}){0,9}"
        ) {
            match Scenario::parse(&format!("then {step}")) {
                Ok(scenario) => prop_assert!(!scenario.used_keys().is_empty()),
                Err(error) => prop_assert!(error.line == 1 && error.column <= step.chars().count() + 7, "{error}"),
            }
        }

        /// Keys and values may be spelled like the clauses and options.
        #[test]
        fn clauses_keep_their_keys_and_values(
            clauses in prop::collection::vec((0..4, "set|via|as|stop-after=locks|[a-z =#]{1,4}", "delete|deadline|[a-z =#]{0,4}"), 0..6)
        ) {
            let mut text = "transaction if-absent first".to_owned();
            let (mut conditions, mut writes) = (vec![("first".to_owned(), Condition::Absent)], Vec::new());
            for (kind, key, value) in clauses {
                let clause = ["if-absent", "delete", "if-value", "set"][kind as usize];
                text += &format!(" {clause} '{key}'");
                if kind >= 2 {
                    text += &format!(" '{value}'");
                }
                match clause {
                    "if-absent" => conditions.push((key, Condition::Absent)),
                    "if-value" => conditions.push((key, Condition::Value(value.into()))),
                    _ => writes.push((key, (clause == "set").then(|| value.into()))),
                }
            }
            let expected = Transaction { conditions, writes, stop_after: None };
            prop_assert_eq!(request(&text).operation, ClientOperation::Transaction(expected));
        }
    }
}
