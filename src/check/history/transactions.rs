//! The history of transactions, and of the other requests on their keys.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_core::time::Moment;
use starling_core::wire::client::Outcome;

/// The value of each key, or `None` if it is absent.
pub type Values = BTreeMap<Bytes, Option<Bytes>>;

/// The transactions on a few keys, which start out absent. No transaction spans two groups.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyGroup {
    pub transactions: Vec<Transaction>,
}

/// A transaction, a consistent read, or a request on one key. If its function ran several times, this is the last run.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transaction {
    pub client: u32,
    pub started: Moment,
    /// When the client learned the outcome or gave up; [`Moment::NEVER`] while it is still waiting.
    pub ended: Moment,
    pub outcome: Outcome,
    pub reads: Values,
    pub writes: Values,
    /// The TTL of the written values. It counts from some instant before `ended`.
    pub ttl: Option<Duration>,
    /// Whether a watch must report its values. False if a later transaction of the same batch may have replaced them.
    pub is_watchable: bool,
    /// A backup is a read of each of its keys, all with the same number here.
    pub backup: Option<usize>,
}

impl Transaction {
    /// A transaction that has just started.
    #[must_use]
    pub fn new(client: u32, started: Moment) -> Transaction {
        let (ended, outcome, reads, writes) = (Moment::NEVER, Outcome::Unknown, Values::new(), Values::new());
        Transaction {
            client,
            started,
            ended,
            outcome,
            reads,
            writes,
            ttl: None,
            is_watchable: false,
            backup: None,
        }
    }

    /// A read that has succeeded.
    #[must_use]
    pub fn read(client: u32, (started, ended): (Moment, Moment), reads: Values) -> Transaction {
        Transaction { ended, outcome: Outcome::Committed, reads, ..Transaction::new(client, started) }
    }
}

/// A list with one more element. Values are lists of unique ids, separated by spaces.
#[must_use]
pub fn appended(list: Option<&Bytes>, id: &Bytes) -> Bytes {
    list.map_or_else(|| id.clone(), |list| [list, &b" "[..], id].concat().into())
}

/// Whether `later` is `earlier` with more elements.
#[must_use]
pub fn extends(later: &[u8], earlier: &[u8]) -> bool {
    later.strip_prefix(earlier).is_some_and(|rest| rest.starts_with(b" "))
}
