//! The [clauses](Clauses) of a transaction, as words and as JSON.
//!
//! ```text
//! if-version leader 7 set config v2 delete draft
//! {"if":[{"key":"leader","version":7}],"then":[{"op":"set","key":"config","value":"v2"},{"op":"delete","key":"draft"}]}
//! ```

use serde::Deserialize;
use serde_json::Value;
use starling_core::causality::Condition;
use starling_core::clauses::{Clauses, KeyAction};

use crate::{Text, parse_bytes, parse_number, parse_ttl, parse_ttl_or_never, parse_version};

/// Each clause's name, arguments and meaning.
pub const CLAUSES: [(&str, &[&str], &str); 8] = [
    ("if-absent", &["KEY"], "Require that the key has no value"),
    ("if-value", &["KEY", "VALUE"], "Require that the key has this value"),
    ("if-version", &["KEY", "NUMBER"], "Require that the key has this version"),
    ("get", &["KEY"], "Read the key"),
    ("set", &["KEY", "VALUE"], "Replace the key's value, and remove its TTL"),
    ("delete", &["KEY"], "Delete the key"),
    ("increment", &["KEY", "NUMBER"], "Add a number, which may be negative"),
    ("expire", &["KEY", "TTL"], "Set the key's TTL, such as 10m, or remove it with `never`"),
];

const NO_ACTION: &str = "a transaction needs at least one get, set, delete, increment or expire";

/// Parses the clauses at the front of `words`, and returns the other words too.
pub fn parse_words(mut words: &[String], base64: bool) -> Result<(Clauses, &[String]), String> {
    let mut clauses = Clauses::default();
    let is_clause = |word: &str, name: &str| word.trim_start_matches("--").eq_ignore_ascii_case(name);
    while let [word, rest @ ..] = words
        && let Some((name, wanted, _)) = CLAUSES.iter().find(|(name, ..)| is_clause(word, name))
    {
        let arguments;
        (arguments, words) = rest
            .split_at_checked(wanted.len())
            .ok_or_else(|| format!("expected {name} {}", wanted.join(" ")))?;
        let key = parse_bytes(&arguments[0], base64)?;
        let value = || parse_bytes(&arguments[1], base64);
        match *name {
            "if-absent" => clauses.conditions.push((key, Condition::Absent)),
            "if-value" => clauses.conditions.push((key, Condition::Value(value()?))),
            "if-version" => clauses.conditions.push((key, Condition::Version(parse_version(&arguments[1])?))),
            "get" => clauses.actions.push((key, KeyAction::Get)),
            "set" => clauses.actions.push((key, KeyAction::Set { value: value()?, ttl: None })),
            "delete" => clauses.actions.push((key, KeyAction::Delete)),
            "increment" => clauses
                .actions
                .push((key, KeyAction::Increment { by: parse_number(&arguments[1])?, ttl: None })),
            _ => clauses.actions.push((key, KeyAction::Expire(parse_ttl_or_never(&arguments[1])?))),
        }
    }
    match words.first() {
        _ if !clauses.actions.is_empty() => Ok((clauses, words)),
        Some(word) => Err(format!("{NO_ACTION} before {word:?}")),
        None => Err(NO_ACTION.to_owned()),
    }
}

/// A transaction as a JSON object.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ClausesJson {
    #[serde(default, rename = "if")]
    conditions: Vec<ConditionJson>,
    then: Vec<ActionJson>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ConditionJson {
    key: Text,
    absent: Option<bool>,
    value: Option<Text>,
    version: Option<Value>,
}

/// An operation of an HTTP batch.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ActionJson {
    op: String,
    key: Text,
    value: Option<Text>,
    by: Option<i64>,
    ttl: Option<String>,
    if_version: Option<Value>,
    if_absent: Option<bool>,
}

impl ClausesJson {
    pub fn into_clauses(self) -> Result<Clauses, String> {
        let mut clauses = Clauses::default();
        for (index, condition) in self.conditions.into_iter().enumerate() {
            condition.add_to(&mut clauses).map_err(|why| format!("if[{index}]: {why}"))?;
        }
        for (index, action) in self.then.into_iter().enumerate() {
            action.add_to(&mut clauses).map_err(|why| format!("then[{index}]: {why}"))?;
        }
        if clauses.actions.is_empty() { Err(NO_ACTION.to_owned()) } else { Ok(clauses) }
    }
}

impl ConditionJson {
    fn add_to(self, clauses: &mut Clauses) -> Result<(), String> {
        let condition = match (self.absent, self.value, self.version) {
            (Some(true), None, None) => Condition::Absent,
            (None, Some(value), None) => Condition::Value(value.into_bytes()?),
            (None, None, Some(version)) => version_in(&version)?,
            _ => {
                return Err(
                    r#"a condition needs exactly one of "absent":true, "value" and "version""#.to_owned()
                );
            }
        };
        clauses.conditions.push((self.key.into_bytes()?, condition));
        Ok(())
    }
}

impl ActionJson {
    fn add_to(self, clauses: &mut Clauses) -> Result<(), String> {
        let (key, ttl) = (self.key.into_bytes()?, || self.ttl.as_deref().map(parse_ttl).transpose());
        let action = match (self.op.as_str(), self.value, self.by, &self.ttl) {
            ("get", None, None, None) => KeyAction::Get,
            ("set", Some(value), None, _) => KeyAction::Set { value: value.into_bytes()?, ttl: ttl()? },
            ("delete", None, None, None) => KeyAction::Delete,
            ("increment", None, by, _) => KeyAction::Increment { by: by.unwrap_or(1), ttl: ttl()? },
            ("expire", None, None, Some(ttl)) => KeyAction::Expire(parse_ttl_or_never(ttl)?),
            _ => {
                return Err(r#""op" must be get, delete, set with "value" and perhaps "ttl", increment with perhaps "by" and "ttl", or expire with "ttl""#.to_owned());
            }
        };
        let absent = (self.if_absent == Some(true)).then_some(Condition::Absent);
        let version = self.if_version.as_ref().map(version_in).transpose()?;
        clauses
            .conditions
            .extend(absent.into_iter().chain(version).map(|condition| (key.clone(), condition)));
        clauses.actions.push((key, action));
        Ok(())
    }
}

/// Results show a version as a string, but a number is accepted too.
fn version_in(version: &Value) -> Result<Condition, String> {
    parse_version(version.to_string().trim_matches(['"', '\\'])).map(Condition::Version)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::words::split;

    fn of_json(json: &str) -> Result<Clauses, String> {
        serde_json::from_str::<ClausesJson>(json).map_err(|error| error.to_string())?.into_clauses()
    }

    #[test]
    fn words_and_json_give_the_same_clauses() {
        let words = split(
            "IF-VALUE a set --if-version b 7 if-absent c set c get delete a increment n -2 expire b never get n via=n1",
        );
        let words = words.unwrap();
        let json = r#"{"if":[{"key":"a","value":"set"},{"key":"b","version":"7"}],"then":[
            {"op":"set","key":"c","value":"get","if_absent":true},{"op":"delete","key":{"base64":"YQ=="}},
            {"op":"increment","key":"n","by":-2},{"op":"expire","key":"b","ttl":"never"},{"op":"get","key":"n"}]}"#;
        let clauses = of_json(json).unwrap();
        assert_eq!((clauses.conditions.len(), clauses.actions.len()), (3, 5));
        assert_eq!(parse_words(&words, false), Ok((clauses, &words[words.len() - 1..])));
    }

    #[test]
    fn errors_name_the_clause() {
        for (json, why) in [
            (r#"{"then":[]}"#, NO_ACTION),
            (r#"{"if":[{"key":"a"}],"then":[]}"#, "if[0]: a condition needs exactly one"),
            (r#"{"if":[{"key":"a","absent":false}],"then":[]}"#, "if[0]: a condition needs exactly one"),
            (r#"{"then":[{"op":"get","key":"a"},{"op":"set","key":"a"}]}"#, "then[1]: \"op\" must be"),
            (r#"{"then":[{"op":"set","key":"a","value":"1","context":"x"}]}"#, "unknown field `context`"),
            (r#"{"then":[],"else":[]}"#, "unknown field `else`"),
        ] {
            assert!(of_json(json).unwrap_err().contains(why), "{json}");
        }
        assert_eq!(parse_words(&split("set a").unwrap(), false), Err("expected set KEY VALUE".to_owned()));
    }

    proptest! {
        #![proptest_config(starling_core::rng::seeded_cases(1_024))]

        #[test]
        fn every_word_is_used_or_returned(
            words in prop::collection::vec("(--)?(if-absent|if-value|if-version|get|set|delete|increment|expire)|7|1s|\\PC{0,2}", 0..9)
        ) {
            if let Ok((clauses, rest)) = parse_words(&words, false) {
                let used = words.len() - rest.len();
                prop_assert!((2 * clauses.keys().count()..=3 * clauses.keys().count()).contains(&used));
            }
        }
    }
}
