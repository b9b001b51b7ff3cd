//! A transaction as data, which is how HTTP, the command line and the client's `when` state it.

use std::time::Duration;

use bytes::Bytes;
use serde::Serialize;

use crate::causality::Condition;

/// Actions that take effect together and in order, provided that all conditions hold.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Clauses {
    pub conditions: Vec<(Bytes, Condition)>,
    pub actions: Vec<(Bytes, KeyAction)>,
}

/// One action of a transaction on one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub enum KeyAction {
    Get,
    Set {
        value: Bytes,
        ttl: Option<Duration>,
    },
    Delete,
    /// `ttl` applies only if the key has no TTL yet.
    Increment {
        by: i64,
        ttl: Option<Duration>,
    },
    /// Sets or removes the TTL.
    Expire(Option<Duration>),
}

impl Clauses {
    /// The key of each condition and action.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.conditions.iter().map(|(key, _)| key).chain(self.actions.iter().map(|(key, _)| key))
    }

    /// Like [`keys`](Clauses::keys), to change them.
    pub fn keys_mut(&mut self) -> impl Iterator<Item = &mut Bytes> {
        self.conditions.iter_mut().map(|(key, _)| key).chain(self.actions.iter_mut().map(|(key, _)| key))
    }
}
