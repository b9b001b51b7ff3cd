//! The operations that were run as lab commands, the contexts of their named clients (`as alice`), and the numbers
//! of the writes.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use starling_core::causality::ContextToken;
use starling_core::wire::tap::Purpose;
use starling_scenario::snapshot::{DotNames, Message, Operation, OperationEnding, Verdict};

/// The number of operations to keep for the page's timeline.
const OPERATIONS_MAX: usize = 200;

/// Requests and responses are cut to this many characters.
const TEXT_CHARS_MAX: usize = 300;

/// A handle to the journal. Commands write to it, one at a time, and the web page reads it.
#[derive(Clone, Debug, Default)]
pub struct Journal {
    entries: Arc<Mutex<Entries>>,
    dots: Arc<Mutex<DotNames>>,
}

#[derive(Debug, Default)]
struct Entries {
    operations: VecDeque<Operation>,
    /// By key and client, the last operation that no longer fits, if it left a context. The page takes each
    /// client's context from its last operation.
    evicted: BTreeMap<String, BTreeMap<String, Operation>>,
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
        let Entries { operations, evicted, .. } = &mut *self.lock();
        if operations.len() == OPERATIONS_MAX
            && let Some(oldest) = operations.pop_front()
        {
            let key = oldest.key.clone().unwrap_or_default();
            if oldest.ending.as_ref().is_some_and(|ending| !ending.context.is_empty()) {
                evicted.entry(key).or_default().insert(oldest.client.clone(), oldest);
            } else if let Some(by_client) = evicted.get_mut(&key) {
                by_client.remove(&oldest.client);
            }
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
        let Entries { operations, contexts, .. } = &mut *self.lock();
        let Some(operation) = operations.back_mut() else { return };
        let context = contexts.get(&(operation.client.clone(), key.clone())).and_then(ContextToken::peek);
        let (response, context) = (abridged(response), context.unwrap_or_default());
        operation.ending = Some(OperationEnding { at_us: now_us(), verdict, response, context });
    }

    /// The recent operations, and each client's last one on `key`, oldest first.
    #[must_use]
    pub fn operations(&self, key: &str) -> Vec<Operation> {
        let entries = self.lock();
        let earlier = entries.evicted.get(key).into_iter().flat_map(BTreeMap::values);
        let mut operations = Vec::from_iter(earlier.chain(&entries.operations).cloned());
        operations.sort_by_key(|operation| operation.started_us);
        operations
    }

    /// Nodes do not know the names of the lab's clients. This attributes each request to an operation, and
    /// each response to the last request of its session.
    pub fn name_clients(&self, messages: &mut [Message]) {
        let entries = self.lock();
        let mut sessions = BTreeMap::new();
        for message in messages {
            if message.purpose == Purpose::Request {
                if let Some(operation) =
                    entries.operations.iter().rfind(|operation| has_sent(operation, message))
                {
                    message.from.clone_from(&operation.client);
                }
                sessions.insert((message.to.clone(), message.session), message.from.clone());
            } else if message.purpose == Purpose::Response
                && let Some(client) = sessions.get(&(message.from.clone(), message.session))
            {
                message.to.clone_from(client);
            }
        }
    }

    /// The names and numbers that both the page and `explain` show.
    pub fn dots(&self) -> MutexGuard<'_, DotNames> {
        self.dots.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, Entries> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether a request belongs to an operation. The request of a write that timed out may arrive much later, for
/// example when its node resumes.
fn has_sent(operation: &Operation, request: &Message) -> bool {
    let words = std::iter::once(&request.label).chain(request.values.iter().flatten());
    let is_in_time = operation.ending.as_ref().is_none_or(|ending| {
        request.sent_us <= ending.at_us
            || ending.verdict == Verdict::Unknown
                && Vec::from_iter(words.cloned()).join(" ") == operation.request
    });
    operation.key == request.key
        && operation.via.as_ref().is_none_or(|via| *via == request.to)
        && operation.started_us <= request.sent_us
        && is_in_time
}

fn abridged(text: &str) -> String {
    text.char_indices()
        .nth(TEXT_CHARS_MAX)
        .map_or_else(|| text.to_owned(), |(end, _)| format!("{}…", &text[..end]))
}

#[cfg(test)]
mod tests {
    use starling_core::causality::{ClusterSecret, Dot, VersionVector};

    use super::*;

    const KEY: Bytes = Bytes::from_static(b"k");

    #[test]
    fn context_outlives_the_list_of_recent_operations() {
        let journal = Journal::default();
        let vector = VersionVector::from_iter([Dot::from(u128::MAX)]);
        journal.begin("alice", None, &KEY, "get");
        journal.set_context(
            "alice",
            &KEY,
            Some(ContextToken::seal(&vector, &KEY, &ClusterSecret::new([0; 32]))),
        );
        journal.end(&KEY, Verdict::Ok, "milk");
        (0..OPERATIONS_MAX).for_each(|_| journal.begin("bob", None, &"other".into(), "get"));
        assert_eq!(journal.operations("k")[0].ending.as_ref().unwrap().context, vector);
        assert_eq!(journal.operations("other").len(), OPERATIONS_MAX);
    }

    #[test]
    fn late_request_belongs_to_the_write_that_timed_out() {
        let journal = Journal::default();
        journal.begin("alice", Some("n1".to_owned()), &KEY, "put milk");
        journal.end(&KEY, Verdict::Unknown, "unknown");
        let message = |purpose, from: &str, to: &str, value: &str, session| Message {
            id: 0,
            from: from.to_owned(),
            to: to.to_owned(),
            sent_us: now_us() + 1,
            arrived_us: None,
            key: Some("k".to_owned()),
            purpose,
            label: "put".to_owned(),
            values: vec![Some(value.to_owned())],
            ballot: None,
            hashes: Vec::new(),
            session: Some(session),
        };
        let mut messages = [
            message(Purpose::Request, "client", "n1", "milk", 1),
            message(Purpose::Request, "client", "n1", "bread", 2),
            message(Purpose::Response, "n1", "client", "", 1),
        ];
        journal.name_clients(&mut messages);
        assert_eq!([&messages[0].from, &messages[1].from, &messages[2].to], ["alice", "client", "alice"]);
    }
}
