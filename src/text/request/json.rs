//! Parses a request from a JSON object.

use bytes::Bytes;
use serde::Deserialize;
use serde_json::Value;

use super::operation::{Action, Operation, Options};
use super::parser::unknown_verb;
use crate::transaction::ClausesJson;
use crate::verbs::{Dialect, Verb};
use crate::{Text, parse_number};

/// An operation as a JSON object. All other fields are options.
#[derive(Deserialize)]
struct OperationJson {
    op: String,
    /// The key, or the prefix for a list.
    #[serde(alias = "prefix")]
    key: Option<Text>,
    value: Option<Value>,
    #[serde(flatten)]
    options: std::collections::BTreeMap<String, Value>,
}

impl Operation {
    /// Parses a JSON object.
    pub fn parse_json(line: &str) -> Result<Operation, String> {
        let mut object: OperationJson = serde_json::from_str(line).map_err(|error| error.to_string())?;
        let bytes =
            |value| Text::into_bytes(serde_json::from_value(value).map_err(|error| error.to_string())?);
        let clauses = (object.op == "transaction").then(|| {
            let fields = ["if", "then"].into_iter().filter_map(|name| object.options.remove_entry(name));
            let clauses: ClausesJson =
                serde_json::from_value(fields.collect()).map_err(|error| error.to_string())?;
            clauses.into_clauses()
        });
        let clauses = clauses.transpose()?;
        let mut field = || bytes(object.options.remove("field").ok_or("missing field `field`")?);
        let key = match object.key {
            Some(_) if clauses.is_some() => {
                return Err(r#"a transaction has its keys in "if" and "then""#.to_owned());
            }
            Some(key) => key.into_bytes()?,
            None if let Some(clauses) = &clauses => clauses.keys().next().cloned().unwrap_or_default(),
            None if object.op == "list" || Verb::named(&object.op).is_none() => Bytes::new(),
            None => return Err("missing field `key`".to_owned()),
        };
        let action = match (object.op.as_str(), object.value) {
            (op @ ("set" | "put"), Some(value)) => {
                let value = bytes(value)?;
                if op == "set" { Action::Set(value) } else { Action::Put(value) }
            }
            (op @ ("set" | "put"), None) => return Err(format!("a {op} needs a \"value\"")),
            ("increment", Some(Value::String(number))) => Action::Increment(parse_number(&number)?),
            ("increment", Some(number)) => Action::Increment(parse_number(&number.to_string())?),
            ("increment", None) => Action::Increment(1),
            ("expire", Some(Value::String(ttl))) => Action::Expire(crate::parse_ttl_or_never(&ttl)?),
            ("expire", _) => return Err(r#"expire needs a "value" such as "10m" or "never""#.to_owned()),
            ("map put", value) => {
                Action::MapPut { field: field()?, value: value.map(bytes).transpose()?.unwrap_or_default() }
            }
            ("map remove", None) => Action::MapRemove { field: field()? },
            ("map get", None) => Action::MapGet,
            (_, None) if let Some(clauses) = clauses => Action::Transaction(clauses),
            ("get" | "delete" | "explain" | "list" | "map remove" | "map get" | "transaction", Some(_)) => {
                return Err(format!("a {} takes no \"value\"", object.op));
            }
            ("get", None) => Action::Get,
            ("delete", None) => Action::Delete,
            ("explain", None) => Action::Explain,
            ("list", None) => Action::List,
            (other, _) => return Err(unknown_verb(other)),
        };
        let known = Verb::named(action.name()).map(|verb| verb.options(Dialect::Prompt)).unwrap_or_default();
        let mut options = Options::default();
        for (name, value) in object.options {
            // Accept `if_value` as well as `if-value`, and so on, because the field names in JSON results use
            // underscores.
            let name = if name.starts_with("if_") { name.replace('_', "-") } else { name };
            if !known.contains(&name.as_str()) {
                let known = known.join(", ");
                return Err(format!("{} has no option {name:?}; its options are {known}", action.name()));
            }
            match value {
                Value::String(_) | Value::Object(_)
                    if matches!(name.as_str(), "from" | "to" | "after" | "if-value") =>
                {
                    options.set_bytes(&name, bytes(value)?)?;
                }
                Value::Bool(false) if name == "sloppy" || name == "atomic" => {
                    options.set(&name, Some("false"))?
                }
                Value::Null | Value::Bool(false) => {}
                Value::Bool(true) => options.set(&name, None)?,
                Value::String(text) => options.set(&name, Some(&text))?,
                Value::Number(number) => options.set(&name, Some(&number.to_string()))?,
                other => return Err(format!("{name:?} cannot be {other}")),
            }
        }
        options.check_condition()?;
        Operation { action, key, options }.check_quorum()
    }
}
