//! The operations that were run as lab commands, and the contexts of their named clients (`as alice`).

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use starling_check::snapshot::{Message, Operation, OperationEnding, Verdict};
use starling_core::causality::ContextToken;
use starling_core::wire::tap::Purpose;

/// The number of operations to keep for the page's timeline.
const OPERATIONS_MAX: usize = 200;

/// Requests and responses are cut to this many characters.
const TEXT_CHARS_MAX: usize = 300;

/// A handle to the journal. Commands write to it, one at a time, and the web page reads it.
#[derive(Clone, Debug, Default)]
pub struct Journal(Arc<Mutex<Entries>>);

#[derive(Debug, Default)]
struct Entries {
    operations: VecDeque<Operation>,
    contexts: BTreeMap<(String, Bytes), ContextToken>,
}

/// The time in microseconds since the Unix epoch, which is also how the nodes time their messages.
#[must_use]
pub fn now_us() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_micros() as u64
}

impl Journal {
    /// The latest context that this client has received for the key.
    #[must_use]
    pub fn context(&self, client: &str, key: &Bytes) -> Option<ContextToken> {
        self.lock().contexts.get(&(client.to_owned(), key.clone())).cloned()
    }

    /// Replaces a client's context for a key.
    pub fn set_context(&self, client: &str, key: &Bytes, context: Option<ContextToken>) {
        let holder = (client.to_owned(), key.clone());
        match context {
            Some(context) => self.lock().contexts.insert(holder, context),
            None => self.lock().contexts.remove(&holder),
        };
    }

    /// Records the start of an operation.
    pub fn begin(&self, client: &str, via: Option<String>, key: &Bytes, request: &str) {
        let operations = &mut self.lock().operations;
        if operations.len() == OPERATIONS_MAX {
            operations.pop_front();
        }
        operations.push_back(Operation {
            client: client.to_owned(),
            via,
            key: Some(String::from_utf8_lossy(key).into_owned()),
            request: abridged(request),
            started_us: now_us(),
            ending: None,
        });
    }

    /// Records the end of the latest operation, which used this key.
    pub fn end(&self, key: &Bytes, verdict: Verdict, response: &str) {
        let Entries { operations, contexts } = &mut *self.lock();
        let Some(operation) = operations.back_mut() else { return };
        let context = contexts.get(&(operation.client.clone(), key.clone())).and_then(ContextToken::peek);
        let (response, context) = (abridged(response), context.unwrap_or_default());
        operation.ending = Some(OperationEnding { at_us: now_us(), verdict, response, context });
    }

    /// The recent operations, oldest first.
    #[must_use]
    pub fn operations(&self) -> Vec<Operation> {
        self.lock().operations.iter().cloned().collect()
    }

    /// Nodes do not know the names of the lab's clients. This attributes each request and response to the
    /// operation that was running on its key at the time.
    pub fn name_clients(&self, messages: &mut [Message]) {
        let entries = self.lock();
        for message in messages {
            let is_running = |operation: &&Operation| {
                let ended_us = operation.ending.as_ref().map_or(u64::MAX, |ending| ending.at_us);
                operation.key == message.key && (operation.started_us..=ended_us).contains(&message.sent_us)
            };
            match (message.purpose, entries.operations.iter().find(is_running)) {
                (Purpose::Request, Some(operation)) => message.from.clone_from(&operation.client),
                (Purpose::Response, Some(operation)) => message.to.clone_from(&operation.client),
                _ => {}
            }
        }
    }

    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn abridged(text: &str) -> String {
    text.char_indices()
        .nth(TEXT_CHARS_MAX)
        .map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}
