//! Lists keys in order, page by page.

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::cluster::Cluster;
use super::error::ReadError;
use super::get::Get;
use super::operation::{self, Interpretation, Operation, Target};
use super::options::CommonOptions;
use super::outcome::AttemptOutcome;
use super::{batch, clock};
use crate::protocol::storage::op::KeyRange;
use crate::protocol::wire::client::{Answer, ListKeys, ListedKeys, Request};
use crate::protocol::wire::keys::KEYS_MAX;

/// How many keys a page has, unless [`List::limit`] sets another number.
const LIMIT_DEFAULT: usize = 1_000;

/// A listing to be awaited, after its options are set. See [`Client::list`](super::Client::list).
#[derive(Clone)]
#[must_use = "a listing does nothing until it is awaited"]
pub struct List {
    cluster: Arc<Cluster>,
    range: KeyRange,
    limit: usize,
    options: CommonOptions,
}

/// A page of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyPage {
    /// The keys, in the order of their bytes.
    pub keys: Vec<Bytes>,
    /// Where the next page begins, for [`List::after`]; `None` if there are no more keys. It is good for ever: neither
    /// this client nor the nodes keep anything for it.
    pub next: Option<Bytes>,
}

impl List {
    pub(super) fn new(cluster: Arc<Cluster>, prefix: &[u8]) -> List {
        let options = CommonOptions::new(&cluster.options.deadlines);
        List { cluster, range: KeyRange::of_prefix(prefix), limit: LIMIT_DEFAULT, options }
    }

    /// Leaves out the keys before this one.
    pub fn from(mut self, first: impl AsRef<[u8]>) -> List {
        if first.as_ref() > &self.range.from[..] {
            self.range.from = Bytes::copy_from_slice(first.as_ref());
        }
        self
    }

    /// Leaves out this key and those behind it.
    pub fn to(mut self, end: impl AsRef<[u8]>) -> List {
        if self.range.to.as_ref().is_none_or(|to| end.as_ref() < &to[..]) {
            self.range.to = Some(Bytes::copy_from_slice(end.as_ref()));
        }
        self
    }

    /// Leaves out this key and those before it: the place where an earlier page has [ended](KeyPage::next).
    pub fn after(self, last: impl AsRef<[u8]>) -> List {
        self.from(successor(last.as_ref()))
    }

    /// The most keys of the page; at least one. Default: 1,000.
    pub fn limit(mut self, keys: usize) -> List {
        self.limit = keys.max(1);
        self
    }

    /// The time limit of the page. If it passes when some keys are known, the page is shorter. Default:
    /// [`Deadlines::request`](super::Deadlines::request).
    pub fn deadline(mut self, deadline: Duration) -> List {
        self.options.deadline = deadline;
        self
    }

    /// How long to keep trying after a node answered that too few owners can be reached. Default: until the deadline.
    pub fn wait_for_owners(mut self, at_most: Duration) -> List {
        self.options.wait_for_owners = at_most;
        self
    }

    pub(super) async fn run(self) -> Result<KeyPage, ReadError> {
        let List { cluster, mut range, limit, mut options } = self;
        let ends_at = clock::now() + options.deadline;
        let mut page = KeyPage::default();
        loop {
            let wanted = (limit - page.keys.len()).min(KEYS_MAX as usize) as u32;
            match next_keys(&cluster, &range, wanted, options).await {
                Ok((keys, through)) => {
                    page.keys.extend(keys);
                    page.next = through;
                }
                // The next page begins where this one has come to, even if there was no key so far.
                Err(_) if page.next.is_some() => return Ok(page),
                Err(error) => return Err(error),
            }
            let Some(through) = page.next.as_ref().filter(|_| page.keys.len() < limit) else {
                return Ok(page);
            };
            range.from = successor(through).into();
            options.deadline = ends_at.saturating_duration_since(clock::now());
        }
    }
}

impl IntoFuture for List {
    type Output = Result<KeyPage, ReadError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}

/// The first keys of a range, and the last key that they cover if there are more.
async fn next_keys(
    cluster: &Arc<Cluster>,
    range: &KeyRange,
    keys_max: u32,
    options: CommonOptions,
) -> Result<(Vec<Bytes>, Option<Bytes>), ReadError> {
    let target = cluster.via().map_or(Target::Any, Target::Node);
    let ask = ListKeys { range: range.clone(), keys_max };
    let query = Query { ask, patience: cluster.options.deadlines.patience };
    let listed = operation::run(cluster, target, options, None, query).await.map_err(ReadError::new)?.value;
    let ListedKeys { mut keys, undecided, through } = listed;
    // Owners have different records of these keys. A read merges them, and repairs the owners.
    let undecided: Vec<usize> = undecided.into_iter().map(|place| place as usize).collect();
    let read = |place: &usize| {
        let get = Get::new(Arc::clone(cluster), keys.get(*place).cloned().unwrap_or_default());
        let get = get.coordinated().deadline(options.deadline).wait_for_owners(options.wait_for_owners);
        // The values are dropped at once: there may be many large ones.
        async move { get.await.map(|reading| reading.is_absent()) }
    };
    let mut absent = Vec::new();
    for (place, is_absent) in undecided.iter().zip(batch::run(undecided.iter().map(read)).await) {
        if is_absent? {
            absent.push(*place);
        }
    }
    let mut place = 0..;
    keys.retain(|_| place.next().is_none_or(|place| !absent.contains(&place)));
    Ok((keys, through))
}

struct Query {
    ask: ListKeys,
    patience: Duration,
}

impl Operation for Query {
    type Output = ListedKeys;

    fn request(&self, _attempt: u32) -> Request {
        Request::ListKeys(self.ask.clone())
    }

    fn interpret(&mut self, answer: Answer) -> Interpretation<ListedKeys> {
        match answer {
            Answer::Keys(listed) => Interpretation::Success(listed),
            Answer::Refused(problem) => Interpretation::Failure(AttemptOutcome::NotApplied, problem),
            _ => Interpretation::wrong_kind(),
        }
    }

    fn patience(&self, _attempt: u32) -> Duration {
        self.patience
    }
}

/// The first key behind this one.
fn successor(key: &[u8]) -> Vec<u8> {
    [key, b"\0"].concat()
}
