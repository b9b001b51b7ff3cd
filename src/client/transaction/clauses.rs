//! The function of a transaction that consists of [`Clauses`].

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_core::causality::Condition;
use starling_core::clauses::{Clauses, KeyAction};
use starling_core::wire::client::Code;

use super::entries::Entries;
use super::request::{Run, VALUE_BYTES_MAX, too_large};
use crate::atomic::call::Access;
use crate::error::WriteError;
use crate::results::decided::Found;

/// How a transaction of clauses has ended, unless it has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Concluded {
    /// The transaction is committed. Has the effect of each action.
    Done(Vec<Effect>),
    /// An earlier transaction with the same idempotency key had committed.
    Repeated,
    /// Nothing was changed. Has the state of each key with a condition.
    NotDone(BTreeMap<Bytes, Found>),
}

/// The result of one action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Effect {
    /// A set or a delete.
    Written,
    /// A get. A value that the transaction has written has no version yet.
    Found(Found),
    /// The result of an increment.
    Number(i64),
    /// Whether the key has a value, and so has got the new TTL.
    Exists(bool),
}

/// A key is not read if it has no condition, and its first action replaces it.
pub(crate) fn keys_of(clauses: &Clauses) -> BTreeMap<Bytes, Access> {
    let mut keys =
        BTreeMap::from_iter(clauses.conditions.iter().map(|(key, _)| (key.clone(), Access::Update)));
    for (key, action) in &clauses.actions {
        let replaces = matches!(action, KeyAction::Set { .. } | KeyAction::Delete);
        keys.entry(key.clone()).or_insert(if replaces { Access::Overwrite } else { Access::Update });
    }
    keys
}

pub(crate) fn apply(clauses: &Clauses, entries: &mut Entries) -> (Run, Result<Concluded, WriteError>) {
    match conclude(clauses, entries) {
        Ok(Some(done @ Concluded::Done(_))) => (Run::Succeeded, Ok(done)),
        Ok(Some(other)) => (Run::Failed, Ok(other)),
        Ok(None) => (Run::Deferred, Ok(Concluded::NotDone(BTreeMap::new()))),
        Err(error) => (Run::Failed, Err(error)),
    }
}

/// Returns `None` if the result would show a value that an earlier transaction of the batch has yet to store, and
/// that therefore has no version.
fn conclude(clauses: &Clauses, entries: &mut Entries) -> Result<Option<Concluded>, WriteError> {
    let holds = |(key, condition): &(Bytes, Condition)| match entries.stored.get(key) {
        Some(found) => found.satisfies(condition),
        None => unversioned(entries, key).satisfies(condition),
    };
    if !clauses.conditions.iter().all(holds) {
        let found = |(key, _): &(Bytes, Condition)| Some((key.clone(), entries.stored.get(key)?.clone()));
        let found: Option<BTreeMap<Bytes, Found>> = clauses.conditions.iter().map(found).collect();
        return Ok(found.map(Concluded::NotDone));
    }
    let (mut effects, mut written, mut returned) = (Vec::new(), BTreeSet::new(), 0);
    for (key, action) in &clauses.actions {
        let entry = &mut entries[key];
        let effect = match action {
            KeyAction::Get => {
                let own = (written.contains(key)).then(|| unversioned(entries, key));
                let Some(found) = own.or_else(|| entries.stored.get(key).cloned()) else { return Ok(None) };
                returned += found.values.iter().map(Bytes::len).sum::<usize>();
                effects.push(Effect::Found(found));
                continue;
            }
            KeyAction::Set { value, ttl } => {
                entry.overwrite(value.clone(), ttl.map(|ttl| entry.now().plus(ttl)));
                Effect::Written
            }
            KeyAction::Delete => {
                entry.delete();
                // A key that was not read only seems absent.
                entry.is_changed = true;
                Effect::Written
            }
            KeyAction::Increment { by, ttl } => {
                Effect::Number(entry.add(*by, *ttl).map_err(|error| of_key(key, error))?)
            }
            KeyAction::Expire(ttl) => {
                let exists = entry.value().is_some();
                entry.set_ttl(*ttl);
                entry.check_siblings().map_err(|error| of_key(key, error))?;
                Effect::Exists(exists)
            }
        };
        if entry.is_changed {
            written.insert(key);
        }
        effects.push(effect);
    }
    if returned > VALUE_BYTES_MAX {
        return Err(too_large(Code::ValueTooLarge, returned, "bytes of values to return", VALUE_BYTES_MAX));
    }
    Ok(Some(Concluded::Done(effects)))
}

fn unversioned(entries: &Entries, key: &Bytes) -> Found {
    Found { values: Vec::from_iter(entries[key].value().cloned()), version: None }
}

fn of_key(key: &Bytes, error: WriteError) -> WriteError {
    let mut problem = error.problem().clone();
    problem.message = format!("\"{}\": {}", key.escape_ascii(), problem.message);
    WriteError::NotApplied { problem }
}
