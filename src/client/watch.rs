//! Watches: streams of changes to keys.
//!
//! | module | purpose |
//! | --- | --- |
//! | `state` | what to request next, and when a checkpoint is safe |
//! | `filter` | causal ordering and deduplication |
//! | `expiries` | one watch's expiry timers |

mod expiries;
mod filter;
mod state;
#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::fmt;
use std::pin::Pin;
use std::str::FromStr;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use futures_lite::stream::{self, Stream, StreamExt};
use starling_core::id::NodeId;
use starling_core::time::Moment;
use starling_core::wire::changes::Checkpoint;
use starling_core::wire::client::{Level, ListKeys, ReadAnswer};
use thiserror::Error;

use self::expiries::Expiries;
use self::state::{Change, WatchState};
use super::client::{Client, bytes_of};
use super::error::ReadError;
use super::results::reading::Reading;
use super::watch_group::Group;

/// The minimum and maximum delay between polls. The minimum applies after a change, and the delay grows to
/// the maximum while the watch is idle.
const PAUSE: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(200));

/// A read waits for a new poll if the last one is older than this.
const POLL_AGE_MAX: Duration = Duration::from_secs(1);

/// How often an idle watch reports its cursor, which still advances as other keys are written.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);

/// Limits for one batch of reads: the number of keys, and the approximate number of bytes.
const READ_BATCH: (usize, usize) = (64, 1 << 20);

/// The time limit for a background listing. No changes are delivered while one runs.
const SCAN_DEADLINE: Duration = Duration::from_secs(1);

/// The pause after a background listing has failed.
const SCAN_BACKOFF: Duration = Duration::from_secs(5);

/// A request to start a watch. Set any options, then await it. Created by [`Client::watch`].
#[derive(Clone, Debug)]
#[must_use = "a watch does nothing until it is awaited"]
pub struct Watch {
    client: Client,
    prefix: Bytes,
    after: Option<Cursor>,
    with_existing: bool,
}

/// An event reported by a watch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchEvent {
    /// The state of a key after a change. The reading has no values if the key was deleted or has expired.
    /// After a fault, [`Reading::has_skipped`] says whether earlier states may be missing.
    Changed(Reading),
    /// A safe point to resume from. If you pass this cursor to [`Watch::after`], the new watch delivers every
    /// change that this watch had not delivered before this event.
    Checkpoint(Cursor),
    /// The watch is resynchronising. Every existing key is reported before the next checkpoint, so treat any
    /// key that has not been reported by then as deleted.
    ///
    /// This is the first event if [`Watch::with_existing`] is set. It also occurs whenever the nodes have
    /// discarded history that the watch has not read yet.
    Reset,
}

/// A position in the cluster's change history. To store it, convert it with `to_string` and `parse`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor(Checkpoint);

/// The text is not a valid [`Cursor`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("invalid cursor: pass it exactly as the watch reported it")]
pub struct BadCursor;

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&URL_SAFE_NO_PAD.encode(self.0.to_bytes()))
    }
}

impl FromStr for Cursor {
    type Err = BadCursor;

    fn from_str(text: &str) -> Result<Cursor, BadCursor> {
        let bytes =
            URL_SAFE_NO_PAD.decode(text.trim_start_matches('\u{feff}').trim()).map_err(|_| BadCursor)?;
        Checkpoint::from_bytes(&bytes).map(Cursor).ok_or(BadCursor)
    }
}

impl Client {
    /// Watches the keys that start with `prefix`, from the moment the returned future resolves.
    ///
    /// Every committed state is delivered, in causal order for each key. If a fault makes that impossible, the key's
    /// next event is [marked](Reading::has_skipped), or the watch is [reset](WatchEvent::Reset). See
    /// `docs/applications/watches.md`.
    ///
    /// ```no_run
    /// # async fn run(client: starling::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use starling::client::WatchEvent;
    ///
    /// let mut changes = client.watch("cart:").await?;
    /// loop {
    ///     match changes.next_event().await? {
    ///         WatchEvent::Changed(cart) => println!("{:?} is {:?}", cart.key(), cart.values()),
    ///         WatchEvent::Checkpoint(cursor) => println!("resume after {cursor}"),
    ///         WatchEvent::Reset => println!("all carts follow"),
    ///     }
    /// }
    /// # }
    /// ```
    pub fn watch(&self, prefix: impl AsRef<[u8]>) -> Watch {
        Watch::new(self.clone(), bytes_of(prefix))
    }
}

impl Watch {
    pub(super) fn new(client: Client, prefix: Bytes) -> Watch {
        Watch { client, prefix, after: None, with_existing: false }
    }

    /// Resumes from the cursor of an earlier watch, which may have run on another client. The last changes
    /// before the cursor may be delivered again.
    pub fn after(self, cursor: Cursor) -> Watch {
        Watch { after: Some(cursor), ..self }
    }

    /// Starts by reporting every existing key. Ignored when resuming from a cursor.
    pub fn with_existing(self) -> Watch {
        Watch { with_existing: true, ..self }
    }

    async fn start(self) -> Result<Changes, ReadError> {
        let lists = self.with_existing && self.after.is_none();
        let now = self.client.cluster.now();
        let expiries = Expiries::join(&self.client.watches, self.prefix.clone());
        let mut watcher = Watcher {
            client: self.client,
            group: Arc::clone(&expiries.group),
            state: WatchState::new(self.prefix, self.after.map(|cursor| cursor.0), expiries),
            started_at: now,
            polled_at: now,
            events: VecDeque::new(),
            read_batch: 1,
            reading_since: None,
            is_poll_failing: false,
            scan_at: now,
            checkpoint_at: now,
            pause: Duration::ZERO,
        };
        if lists {
            watcher.state.reset();
            watcher.events.push_back(WatchEvent::Reset);
        }
        watcher.poll().await?;
        watcher.started_at = watcher.client.cluster.now();
        let next = |mut watcher: Watcher| async move { Some((watcher.next().await, watcher)) };
        Ok(Changes(stream::unfold(watcher, next).boxed()))
    }
}

impl IntoFuture for Watch {
    type Output = Result<Changes, ReadError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.start())
    }
}

/// The events of a watch, as an endless [`Stream`]. After an error, it continues where it left off.
#[must_use = "a watch reads changes only while its events are awaited"]
pub struct Changes(stream::Boxed<Result<WatchEvent, ReadError>>);

impl Changes {
    /// Waits for the next event. Cancel-safe: dropping the future loses no events.
    pub async fn next_event(&mut self) -> Result<WatchEvent, ReadError> {
        self.0.next().await.expect("the stream never ends")
    }
}

impl Stream for Changes {
    type Item = Result<WatchEvent, ReadError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.as_mut().poll_next(context)
    }
}

impl fmt::Debug for Changes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Changes").finish_non_exhaustive()
    }
}

/// Runs the requests that a [`WatchState`] asks for.
struct Watcher {
    client: Client,
    group: Arc<Group>,
    state: WatchState,
    /// When the first poll, or the latest reset, ended. The logs show this watch every later change.
    started_at: Moment,
    /// When the latest successful poll began.
    polled_at: Moment,
    events: VecDeque<WatchEvent>,
    /// The number of keys in the next batch of reads.
    read_batch: usize,
    /// When the first read after the last poll began.
    reading_since: Option<Moment>,
    /// Whether the last poll failed. Nothing else is sent until one succeeds.
    is_poll_failing: bool,
    /// No background listing runs before this time.
    scan_at: Moment,
    checkpoint_at: Moment,
    /// The delay before the next poll; zero while the watch is catching up.
    pause: Duration,
}

impl Watcher {
    async fn next(&mut self) -> Result<WatchEvent, ReadError> {
        loop {
            let now = self.client.cluster.now();
            if let Some(event) = self.events.pop_front() {
                self.checkpoint_at = now;
                return Ok(event);
            }
            if self.checkpoint_at <= now
                && let Some(checkpoint) = self.state.checkpoint()
            {
                self.checkpoint_at = now + CHECKPOINT_INTERVAL;
                return Ok(WatchEvent::Checkpoint(Cursor(checkpoint)));
            }
            // Callers take the periodic checkpoint of an idle watch as a sign that the watch is healthy, so
            // postpone that checkpoint after a failure.
            self.step().await.inspect_err(|_| self.checkpoint_at = self.client.cluster.now() + PAUSE.1)?;
        }
    }

    /// Sends the next requests. Polls are interleaved with long runs of reads, so that the nodes do not
    /// discard change history that the watch has yet to fetch.
    async fn step(&mut self) -> Result<(), ReadError> {
        let now = self.client.cluster.now();
        self.state.offer_timers(self.polled_at);
        self.state.adopt_timers(self.started_at);
        let listing = self.state.listing().filter(|_| self.state.is_resetting() || self.scan_at <= now);
        let has_unread = self.state.unread().next().is_some();
        let busy = now.since(*self.reading_since.get_or_insert(now));
        // A background listing must not delay the next poll. However, if no checkpoint is possible until the
        // pending reads finish, they may delay the poll by up to the maximum pause.
        let busy_max = if self.state.owes_reads() { PAUSE.1 } else { self.pause };
        let may_read = busy <= busy_max && !self.is_poll_failing;
        match listing {
            _ if has_unread && may_read => self.read().await,
            Some(listing) if may_read => self.list(listing).await,
            _ => {
                self.client.cluster.platform.sleep(self.pause.saturating_sub(busy)).await;
                self.poll().await
            }
        }
    }

    async fn poll(&mut self) -> Result<(), ReadError> {
        self.pause = (2 * self.pause).clamp(PAUSE.0, PAUSE.1);
        self.reading_since = None;
        let began = self.client.cluster.now();
        let polled = self.client.poll_changes(self.state.poll()).await;
        self.is_poll_failing = polled.is_err();
        let ((mut page, coordinator), now) = (polled?, self.client.cluster.now());
        self.polled_at = began;
        page.is_reset |= self.state.must_reset();
        let changed =
            page.changes.iter().map(|change| &change.key).chain(&page.undecided).chain(&page.collected);
        self.group.reads.forget(changed, now);
        if page.has_more {
            self.pause = Duration::ZERO;
        } else if !page.changes.is_empty() || !page.undecided.is_empty() {
            self.pause = PAUSE.0;
        }
        if page.is_reset {
            self.started_at = now;
            self.events.push_back(WatchEvent::Reset);
        }
        self.events.extend(self.state.on_page(page).into_iter().map(|change| event_of(change, coordinator)));
        Ok(())
    }

    async fn list(&mut self, ask: ListKeys) -> Result<(), ReadError> {
        let is_background = !self.state.is_resetting();
        let mut list = self.client.list("");
        if is_background {
            list = list.deadline(SCAN_DEADLINE).wait_for_owners(Duration::ZERO);
        }
        match list.request(ask).await {
            Ok(listed) => self.state.on_listed(listed),
            // Do not report this error: listings fail while replicas are being rebuilt, even though polls
            // still work.
            Err(_) if is_background => self.scan_at = self.client.cluster.now() + SCAN_BACKOFF,
            Err(error) => return Err(error),
        }
        Ok(())
    }

    async fn read(&mut self) -> Result<(), ReadError> {
        // After a slow caller's pause, a read would be far ahead of the cursor. GC may have compacted its context by then,
        // so the filter could not tell that the logged states are older.
        if self.client.cluster.now().since(self.polled_at) > POLL_AGE_MAX {
            self.poll().await?;
        }
        let get = |key: &Bytes| {
            let get = self.client.get(key).r(Level::Majority);
            self.group.reads.read(key.clone(), self.started_at, self.client.cluster.now(), get)
        };
        let gets: Vec<_> = self.state.unread().take(self.read_batch).map(get).collect();
        self.read_batch = (2 * self.read_batch).min(READ_BATCH.0);
        let mut result = Ok(());
        for reading in self.client.batch(gets).await {
            let Ok(reading) = reading.map_err(|error| result = Err(error)) else { continue };
            let bytes: usize = reading.values().iter().map(Bytes::len).sum();
            self.read_batch = self.read_batch.min(1 + READ_BATCH.1 / (1 + bytes));
            let (key, coordinator) = (reading.key().clone(), reading.coordinator());
            let change = self.state.on_read(key, ReadAnswer::from(reading));
            self.events.extend(change.map(|change| event_of(change, coordinator)));
        }
        if self.state.has_new_held_reads() {
            self.pause = self.pause.min(PAUSE.0);
        }
        result
    }
}

fn event_of(Change { key, state, has_skipped }: Change, coordinator: NodeId) -> WatchEvent {
    WatchEvent::Changed(Reading::new(key, state, coordinator).with_skipped(has_skipped))
}
