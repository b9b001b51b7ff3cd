//! Watches: a stream of the changes of keys.

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::pin::Pin;
use std::str::FromStr;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use async_io::Timer;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use bytes::Bytes;
use futures_lite::stream::{self, Stream, StreamExt};
use thiserror::Error;

use super::error::ReadError;
use super::reading::Reading;
use super::{Client, clock};
use crate::protocol::id::NodeId;
use crate::protocol::replication::watch::DuplicateFilter;
use crate::protocol::wire::changes::{PollChanges, WatchCursor};
use crate::protocol::wire::client::ReadAnswer;

/// The pause between two polls: after a change, and when none has come for long.
const PAUSE: (Duration, Duration) = (Duration::from_millis(5), Duration::from_millis(200));

/// Without changes, the cursor is reported this often. It moves on with the writes of other keys.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(5);

/// The most keys that are read at a time, and about how many bytes.
const READ_BATCH: (usize, usize) = (64, 1 << 20);

/// Undecided keys wait until the watch has caught up, since a read jumps ahead of their changes; unless they are so many.
const UNREAD_MAX: usize = 4_096;

/// A watch to be awaited, after its options are set. See [`Client::watch`].
#[derive(Clone, Debug)]
#[must_use = "a watch does nothing until it is awaited"]
pub struct Watch {
    client: Client,
    prefix: Bytes,
    after: Option<Cursor>,
    with_existing: bool,
}

/// What a watch reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WatchEvent {
    /// A key after a change. It has no values if it was deleted.
    Changed(Reading),
    /// A watch that begins [after](Watch::after) this cursor misses nothing that was not reported before this event.
    Checkpoint(Cursor),
    /// Every key that exists is reported before the next checkpoint: forget all others. Comes first if
    /// [`Watch::with_existing`] is set, and whenever the nodes have forgotten changes that the watch has not read.
    Reset,
}

/// A position in the changes of a cluster. Store it as text, by `to_string` and `parse`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Cursor(WatchCursor);

/// The text is no [`Cursor`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the cursor is damaged: pass it on exactly as a watch reported it")]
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
        WatchCursor::from_bytes(&bytes).map(Cursor).ok_or(BadCursor)
    }
}

impl Watch {
    pub(super) fn new(client: Client, prefix: Bytes) -> Watch {
        Watch { client, prefix, after: None, with_existing: false }
    }

    /// Resumes an earlier watch, of any client. The last changes before the cursor may be reported again.
    pub fn after(self, cursor: Cursor) -> Watch {
        Watch { after: Some(cursor), ..self }
    }

    /// Reports all keys that exist first, unless the watch resumes.
    pub fn with_existing(self) -> Watch {
        Watch { with_existing: true, ..self }
    }

    async fn start(self) -> Result<Changes, ReadError> {
        let lists = self.with_existing && self.after.is_none();
        let mut watcher = Watcher {
            client: self.client,
            prefix: self.prefix,
            cursor: self.after.map(|cursor| cursor.0),
            filter: DuplicateFilter::default(),
            events: VecDeque::new(),
            unread: BTreeSet::new(),
            read_batch: 1,
            polled_at: clock::now(),
            list_after: None,
            checkpoint_at: clock::now(),
            pause: Duration::ZERO,
        };
        watcher.poll().await?;
        if lists {
            watcher.reset();
        }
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

/// The events of a watch: a [`Stream`] without an end. After an error it goes on where it was.
#[must_use = "a watch reads changes only while its events are awaited"]
pub struct Changes(stream::Boxed<Result<WatchEvent, ReadError>>);

impl Changes {
    /// Waits for the next event. Dropping the future loses none.
    pub async fn next_event(&mut self) -> Result<WatchEvent, ReadError> {
        self.0.next().await.expect("the stream has no end")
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

struct Watcher {
    client: Client,
    prefix: Bytes,
    /// Holds once `events`, `unread` and the listing are done.
    cursor: Option<WatchCursor>,
    filter: DuplicateFilter,
    events: VecDeque<WatchEvent>,
    /// Keys to be read and reported.
    unread: BTreeSet<Bytes>,
    /// How many of them are read next.
    read_batch: usize,
    polled_at: Instant,
    /// During a reset, the last key that was listed; empty at first.
    list_after: Option<Bytes>,
    checkpoint_at: Instant,
    /// Before the next poll; zero while the watch is behind.
    pause: Duration,
}

impl Watcher {
    async fn next(&mut self) -> Result<WatchEvent, ReadError> {
        loop {
            let has_work = !self.unread.is_empty() || self.list_after.is_some();
            // A long listing must not outlast the history.
            let is_poll_due = self.pause.is_zero() || clock::now() - self.polled_at > PAUSE.1;
            if let Some(event) = self.events.pop_front() {
                self.checkpoint_at = clock::now();
                return Ok(event);
            } else if has_work && is_poll_due && self.unread.len() < UNREAD_MAX {
                self.poll().await?;
                // Also a reader that is slower than `PAUSE` gets on with its keys.
                if !self.pause.is_zero() {
                    self.read().await?;
                }
            } else if has_work {
                self.read().await?;
            } else if let Some(cursor) = self.cursor.as_ref().filter(|_| self.checkpoint_at <= clock::now()) {
                self.checkpoint_at = clock::now() + CHECKPOINT_INTERVAL;
                return Ok(WatchEvent::Checkpoint(Cursor(cursor.clone())));
            } else {
                Timer::after(self.pause).await;
                let polled = self.poll().await;
                // An idle checkpoint is a sign of life, so none follows a failed poll.
                polled.inspect_err(|_| self.checkpoint_at = clock::now() + PAUSE.1)?;
            }
        }
    }

    async fn poll(&mut self) -> Result<(), ReadError> {
        self.pause = (2 * self.pause).clamp(PAUSE.0, PAUSE.1);
        let ask = PollChanges { prefix: self.prefix.clone(), cursor: self.cursor.clone() };
        let (page, coordinator) = self.client.poll_changes(ask).await?;
        if page.has_more {
            self.pause = Duration::ZERO;
        } else if !page.changes.is_empty() || !page.undecided.is_empty() {
            self.pause = PAUSE.0;
        }
        if page.is_reset {
            self.reset();
        }
        for change in page.changes {
            let (key, state) = change.into_parts();
            self.report(key, state, coordinator);
        }
        self.unread.extend(page.undecided);
        (self.cursor, self.polled_at) = (Some(page.cursor), clock::now());
        Ok(())
    }

    fn reset(&mut self) {
        self.filter = DuplicateFilter::default();
        self.events.push_back(WatchEvent::Reset);
        self.list_after = Some(Bytes::new());
    }

    /// Reads and reports the next keys.
    async fn read(&mut self) -> Result<(), ReadError> {
        if let Some(after) = self.list_after.as_ref().filter(|_| self.unread.len() < READ_BATCH.0) {
            let page = self.client.list(&self.prefix).after(after).await?;
            self.unread.extend(page.keys);
            self.list_after = page.next;
        }
        let gets: Vec<_> = self.unread.iter().take(self.read_batch).map(|key| self.client.get(key)).collect();
        self.read_batch = (2 * self.read_batch).min(READ_BATCH.0);
        for reading in self.client.batch(gets).await {
            let reading = reading?;
            let bytes: usize = reading.values().iter().map(Bytes::len).sum();
            self.read_batch = self.read_batch.min(1 + READ_BATCH.1 / (1 + bytes));
            let (key, coordinator) = (reading.key().clone(), reading.coordinator());
            self.unread.remove(&key);
            self.report(key, reading.into(), coordinator);
        }
        Ok(())
    }

    fn report(&mut self, key: Bytes, state: ReadAnswer, coordinator: NodeId) {
        if self.filter.admit(&key, &state) {
            self.events.push_back(WatchEvent::Changed(Reading::new(key, state, coordinator)));
        }
    }
}
