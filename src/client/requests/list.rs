//! Lists keys in order, page by page.

use std::collections::BTreeSet;
use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::{Stream, StreamExt, future, stream};
use starling_core::time::Moment;
use starling_core::wire::client::{AvailableKeys, Code, Level, ListKeys, ListedKeys, Problem};
use starling_core::wire::keys::{KEYS_MAX, KeyRange};

use super::get::Get;
use super::get_many::GetMany;
use crate::batch;
use crate::client::Client;
use crate::cluster::Cluster;
use crate::error::ReadError;
use crate::options::CommonOptions;
use crate::read::consistent::ConsistentRead;
use crate::read::{list_available, list_keys};
use crate::results::reading::Reading;

/// The page size unless [`List::limit`] overrides it.
const LIMIT_DEFAULT: usize = 1_000;

/// A page asks for no more keys once it holds this many bytes of them.
const PAGE_BYTES_MAX: usize = 1 << 20;

/// A listing. Set any options, then await it for one page, or stream all its [`keys`](List::keys) or
/// [`values`](List::values). Created by [`Client::list`](crate::Client::list).
#[derive(Clone)]
#[must_use = "a listing does nothing until it is awaited"]
pub struct List {
    cluster: Arc<Cluster>,
    range: KeyRange,
    /// The keys to start after, which narrow the range once its direction is known.
    after: Vec<Bytes>,
    r: Level,
    limit: usize,
    confirms_deletions: bool,
    options: CommonOptions,
}

/// A page of keys.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyPage {
    /// The keys, in byte order, or in descending order for a [reverse](List::reverse) listing.
    pub keys: Vec<Bytes>,
    /// The cursor to pass to [`List::after`] for the next page, or `None` if there are no more keys. It never
    /// expires: neither the client nor the nodes keep any state for it.
    pub next: Option<Bytes>,
}

impl Client {
    /// Lists the keys that start with `prefix`, in byte order. An empty prefix matches every key. A page
    /// holds up to 1,000 keys unless you set [`List::limit`].
    ///
    /// A key that exists for the whole duration of the listing appears exactly once, even while nodes fail,
    /// join or leave. A key that is written or deleted during the listing may or may not appear.
    ///
    /// ```no_run
    /// # async fn run(client: starling::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut page = client.list("cart:").await?;
    /// loop {
    ///     for key in &page.keys {
    ///         println!("{}", String::from_utf8_lossy(key));
    ///     }
    ///     let Some(next) = page.next else { break };
    ///     page = client.list("cart:").after(next).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn list(&self, prefix: impl AsRef<[u8]>) -> List {
        List::new(Arc::clone(&self.cluster), prefix.as_ref())
    }
}

impl List {
    pub(crate) fn new(cluster: Arc<Cluster>, prefix: &[u8]) -> List {
        let options = CommonOptions::new(&cluster.options.deadlines);
        let (range, after) = (KeyRange::of_prefix(prefix), Vec::new());
        List {
            cluster,
            range,
            after,
            r: Level::Majority,
            limit: LIMIT_DEFAULT,
            confirms_deletions: false,
            options,
        }
    }

    /// Omits a key with a tombstone only after an atomic read, so that no later majority read returns its old values.
    pub(crate) fn confirming_deletions(self) -> List {
        starling_core::planted!(PrefixDeletionTrustsTombstones => return self);
        List { confirms_deletions: true, ..self }
    }

    /// Leaves out the keys that are less than `first`.
    pub fn from(mut self, first: impl AsRef<[u8]>) -> List {
        if first.as_ref() > &self.range.from[..] {
            self.range.from = Bytes::copy_from_slice(first.as_ref());
        }
        self
    }

    /// Leaves out `end`, and the keys that are greater.
    pub fn to(mut self, end: impl AsRef<[u8]>) -> List {
        if self.range.to.as_ref().is_none_or(|to| end.as_ref() < &to[..]) {
            self.range.to = Some(Bytes::copy_from_slice(end.as_ref()));
        }
        self
    }

    /// Starts the listing after `last`, in the listing's direction. Pass [`KeyPage::next`] to get the next page.
    pub fn after(mut self, last: impl AsRef<[u8]>) -> List {
        self.after.push(Bytes::copy_from_slice(last.as_ref()));
        self
    }

    /// Lists the same keys in descending order.
    pub fn reverse(mut self) -> List {
        self.range.reverse = true;
        self
    }

    /// Sets how many replicas of each slot must reply: [`Level::One`] or [`Level::Majority`], the default. Like a get
    /// from one replica, such a listing may be stale.
    pub fn r(mut self, level: Level) -> List {
        self.r = if level == Level::Count(1) { Level::One } else { level };
        self
    }

    /// Sets the maximum number of keys in the page, at least one. Default: 1,000. A page also ends after about
    /// 1 MiB of keys.
    pub fn limit(mut self, keys: usize) -> List {
        self.limit = keys.max(1);
        self
    }

    /// Sets the time limit for the page. If the time runs out after the listing has made some progress, a
    /// shorter page is returned. Default: [`Deadlines::request`](crate::Deadlines::request).
    pub fn deadline(mut self, deadline: Duration) -> List {
        self.options.deadline = deadline;
        self
    }

    /// Sets how long to keep retrying after a node reports that too few replicas are reachable. Default:
    /// until the deadline.
    pub fn wait_for_owners(mut self, at_most: Duration) -> List {
        self.options.wait_for_owners = at_most;
        self
    }

    /// Returns all keys, and fetches each page when the previous one is used up. The [limit](List::limit) and the
    /// [deadline](List::deadline) apply to each page. The stream ends after an error.
    ///
    /// ```no_run
    /// # async fn run(client: starling::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use futures_lite::StreamExt;
    ///
    /// let mut keys = client.list("cart:").keys();
    /// while let Some(key) = keys.try_next().await? {
    ///     println!("{}", String::from_utf8_lossy(&key));
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn keys(self) -> impl Stream<Item = Result<Bytes, ReadError>> + Send + Unpin {
        self.expand_pages(false, |keys| stream::iter(keys).map(Ok))
    }

    /// Like [`keys`](List::keys), but also reads each key, as [`GetMany::stream`] does, and lists the next page meanwhile.
    /// It leaves out keys that have been deleted since they were listed. The consistency level and the deadline also apply
    /// to each read.
    pub fn values(self) -> impl Stream<Item = Result<Reading, ReadError>> + Send + Unpin {
        self.values_where(|_| true)
    }

    /// Like [`values`](List::values), but reads only the keys for which `is_wanted` returns true.
    pub fn values_where(
        self,
        is_wanted: impl Fn(&Bytes) -> bool,
    ) -> impl Stream<Item = Result<Reading, ReadError>> + Unpin {
        let (cluster, r, options) = (Arc::clone(&self.cluster), self.r, self.options);
        self.expand_pages(true, move |mut keys| {
            keys.retain(&is_wanted);
            let get = GetMany::new(Arc::clone(&cluster), keys).r(r);
            let readings = get.deadline(options.deadline).wait_for_owners(options.wait_for_owners).stream();
            readings.filter(|reading| !reading.as_ref().is_ok_and(Reading::is_absent))
        })
    }

    /// Returns all keys with their values, as they were at one instant during the call; see [`GetMany::consistent`]. A
    /// range with more than 10,000 keys is refused. The [limit](List::limit) does not apply.
    ///
    /// ```no_run
    /// # async fn run(client: starling::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let accounts = client.list("account:").consistent().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn consistent(self) -> Result<Vec<Reading>, ReadError> {
        ConsistentRead::new(&self.cluster, self.options).of_range(self.narrowed_range()).await
    }

    /// No key is empty, so an empty cursor means the start in either direction.
    fn narrowed_range(&self) -> KeyRange {
        self.after
            .iter()
            .filter(|key| !key.is_empty())
            .fold(self.range.clone(), |range, key| range.after(key))
    }

    /// Chains the streams that `expand` returns for each page's keys, up to the first error.
    ///
    /// With `lists_ahead`, a page's first item and the next page are fetched together. No request is in flight while the
    /// caller has an item, so a slow caller uses up neither deadlines nor the client's throttle.
    fn expand_pages<T, S: Stream<Item = Result<T, ReadError>> + Unpin>(
        self,
        lists_ahead: bool,
        expand: impl Fn(Vec<Bytes>) -> S,
    ) -> impl Stream<Item = Result<T, ReadError>> + Unpin {
        let start = (expand(Vec::new()), Some(self), None, expand);
        Box::pin(stream::try_unfold(start, move |(mut items, mut rest, mut listed, expand)| async move {
            loop {
                let list_ahead = async {
                    if lists_ahead
                        && listed.is_none()
                        && let Some(list) = &rest
                    {
                        listed = Some(list.clone().await);
                    }
                };
                if let (Some(item), ()) = future::zip(items.next(), list_ahead).await {
                    return Ok(Some((item?, (items, rest, listed, expand))));
                }
                let Some(list) = rest else { return Ok(None) };
                let KeyPage { keys, next } = match listed.take() {
                    Some(page) => page?,
                    None => list.clone().await?,
                };
                (items, rest) = (expand(keys), next.map(|last| List { after: vec![last], ..list }));
            }
        }))
    }

    pub(crate) async fn run(mut self) -> Result<KeyPage, ReadError> {
        if !matches!(self.r, Level::One | Level::Majority) {
            let message = "the consistency level of a listing must be one or majority";
            return Err(ReadError::Refused(Problem::new(Code::BadRequest, message)));
        }
        self.range = self.narrowed_range();
        let ends_at = self.cluster.now() + self.options.deadline;
        let (mut page, mut bytes) = (KeyPage::default(), 0);
        // Deleted and expired keys use up a request's limit without filling the page. Each further request
        // therefore asks for twice as many keys, so that a small limit does not cost one round trip per dead
        // key.
        let mut factor: usize = 1;
        loop {
            let wanted = (self.limit - page.keys.len()).saturating_mul(factor).min(KEYS_MAX as usize);
            factor = factor.saturating_mul(2);
            match self.next_keys(wanted as u32, ends_at).await {
                Ok((keys, through)) => {
                    bytes += keys.iter().map(Bytes::len).sum::<usize>();
                    page.keys.extend(keys);
                    page.next = through;
                }
                // An earlier request succeeded, so return the partial page, even if it has no keys. The next
                // page resumes from there.
                Err(_) if page.next.is_some() => return Ok(page),
                Err(error) => return Err(error),
            }
            if page.keys.len() > self.limit {
                page.keys.truncate(self.limit);
                page.next = page.keys.last().cloned();
            }
            let has_room = page.keys.len() < self.limit && bytes < PAGE_BYTES_MAX;
            let Some(through) = page.next.as_ref().filter(|_| has_room) else {
                return Ok(page);
            };
            self.range = self.range.after(through);
            self.options.deadline = ends_at.since(self.cluster.now());
        }
    }

    /// Sends one request with this listing's options. The caller must read the keys that the response marks
    /// as `undecided`, to find out whether they exist.
    #[doc(hidden)]
    pub async fn request(&self, ask: ListKeys) -> Result<ListedKeys, ReadError> {
        list_keys(&self.cluster, ask, self.options).await
    }

    /// Requests the first page of the slots that have enough reachable replicas. Its keys may be undecided, as with
    /// [`request`](List::request).
    #[doc(hidden)]
    pub async fn available(&self) -> Result<AvailableKeys, ReadError> {
        let (range, keys_max) = (self.narrowed_range(), KEYS_MAX);
        let ask = ListKeys { range, keys_max, judges_expiry: true, r: self.r, includes_deleted: false };
        list_available(&self.cluster, ask, self.options).await
    }

    /// Returns the first keys of the range that are neither deleted nor expired. If the range has more keys,
    /// also returns the last key that the response covers.
    async fn next_keys(
        &self,
        keys_max: u32,
        ends_at: Moment,
    ) -> Result<(Vec<Bytes>, Option<Bytes>), ReadError> {
        let (range, includes_deleted) = (self.range.clone(), self.confirms_deletions);
        let ask = ListKeys { range, keys_max, judges_expiry: true, r: self.r, includes_deleted };
        let ListedKeys { mut keys, undecided, mut through } = self.request(ask).await?;
        // The node marks a key as undecided if it cannot tell whether the key exists, because it may have
        // expired or its replicas disagree. A read decides the question by merging the records, and also repairs
        // the replicas.
        let undecided: Vec<Bytes> =
            undecided.iter().filter_map(|place| keys.get(*place as usize).cloned()).collect();
        let read = |key: Bytes| {
            let get = Get::new(Arc::clone(&self.cluster), key.clone()).r(self.r);
            // Replicas nearly always agree on a tombstone, and direct reads share their messages.
            let get = if includes_deleted { get } else { get.coordinated() };
            // The batch calls this when the read starts, which may be long after the listing did.
            let get = get.deadline(ends_at.since(self.cluster.now()));
            let get = get.wait_for_owners(self.options.wait_for_owners);
            // Drop the values right away: there may be many large ones.
            async move { (key, get.await.map(|reading| reading.is_absent())) }
        };
        let results = batch::run(&self.cluster, undecided.into_iter().map(read)).await;
        let mut absent = BTreeSet::new();
        for (place, (key, result)) in results.into_iter().enumerate() {
            match result {
                Ok(is_absent) => absent.extend(is_absent.then_some(key)),
                // Keep the progress, or a range with many expired keys could never be listed in time.
                Err(_) if place > 0 && self.cluster.now() >= ends_at => {
                    keys.truncate(keys.iter().take_while(|listed| **listed != key).count());
                    through = keys.last().cloned();
                    break;
                }
                Err(error) => return Err(error),
            }
        }
        keys.retain(|key| !absent.contains(key));
        Ok((keys, through))
    }
}

impl IntoFuture for List {
    type Output = Result<KeyPage, ReadError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.run())
    }
}
