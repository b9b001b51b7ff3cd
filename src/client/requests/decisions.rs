//! Tells a scan which keys to read again, so that its result holds each transaction wholly or not at all.
//!
//! ```text
//! track_decisions ──▶ scan ──▶ next_rereads ──None──▶ done
//!                    follow      ▲      │ keys
//!                                └─ majority gets
//! ```
//!
//! A client commits only once it holds all of its locks. So a get that starts after any node has logged the decision waits
//! for the transaction, and returns its write. The scan is done when a poll after its last get finds no new decision.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use serde::{Deserialize, Serialize};
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Request};
use starling_core::wire::decisions::{Coverage, DecidedKeys, DecisionCursor, PollDecisions};
use starling_core::wire::keys::KeyRange;
use starling_core::wire::transaction::Hold;

use crate::client::{Client, bytes_of};
use crate::cluster::Cluster;
use crate::error::ReadError;
use crate::operation::query::Query;
use crate::operation::{self, Target};
use crate::options::CommonOptions;
use crate::read::hold::PlacedHold;

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// After this many rounds of rereads, new transactions are delayed.
const ROUNDS_BEFORE_HOLD: u32 = 3;

/// How long to wait for a node whose log is needed. The others have a majority, so a new scan can do without it.
const BLOCKED_MAX: Duration = Duration::from_secs(10);

/// Collects the keys under a prefix that transactions write. Created by [`Client::track_decisions`].
pub struct DecisionTracker {
    cluster: Arc<Cluster>,
    patience: Duration,
    state: TrackerState,
    has_transactions: bool,
    rounds: u32,
    /// The latest hold, and when the first one was placed.
    hold: Option<(PlacedHold, Moment)>,
}

/// Everything that another process needs to continue a scan.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TrackerState {
    prefix: Bytes,
    cursor: DecisionCursor,
    /// The keys of the decisions up to the cursor, unless they have been returned for a reread.
    pending: BTreeSet<Bytes>,
}

/// Why a scan cannot be made to hold each transaction wholly or not at all.
#[derive(Clone, Debug, thiserror::Error)]
pub enum TrackerError {
    /// A new scan may succeed.
    #[error(
        "too many nodes have failed, left or fallen behind to tell which transactions have committed meanwhile"
    )]
    Lost,
    /// The patience ran out during the rereads.
    #[error("transactions keep changing keys faster than they can be read again")]
    Busy,
    /// The patience ran out during a poll.
    #[error(transparent)]
    Unread(#[from] ReadError),
}

impl Client {
    /// Starts tracking, which must precede the scan's first request. `patience` limits each poll, and the time for
    /// which transactions are delayed.
    #[doc(hidden)]
    pub async fn track_decisions(
        &self,
        prefix: impl AsRef<[u8]>,
        patience: Duration,
    ) -> Result<DecisionTracker, ReadError> {
        let prefix = bytes_of(prefix);
        let ask = PollDecisions { prefix: prefix.clone(), cursor: None, is_urgent: false };
        let DecidedKeys { cursor, has_transactions, .. } = poll(&self.cluster, ask, patience).await?;
        let state = TrackerState { prefix, cursor, pending: BTreeSet::new() };
        Ok(DecisionTracker { has_transactions, ..DecisionTracker::new(self, state, patience) })
    }

    /// Continues tracking from a [state](DecisionTracker::state) that was saved before the first reread.
    #[doc(hidden)]
    pub async fn resume_tracking(
        &self,
        state: TrackerState,
        patience: Duration,
    ) -> Result<DecisionTracker, TrackerError> {
        let mut tracker = DecisionTracker::new(self, state, patience);
        tracker.catch_up(false).await?;
        Ok(tracker)
    }

    /// Places the hold of a scan of all keys, and waits until it has expired. For scenarios.
    #[doc(hidden)]
    pub async fn hold_transactions(&self) {
        let _hold = hold_transactions(&self.cluster, b"");
        self.cluster.platform.sleep(Hold::DURATION_MAX).await;
    }
}

impl TrackerState {
    /// The prefix of the scan.
    #[must_use]
    pub fn prefix(&self) -> &[u8] {
        &self.prefix
    }
}

impl DecisionTracker {
    fn new(client: &Client, state: TrackerState, patience: Duration) -> DecisionTracker {
        let cluster = Arc::clone(&client.cluster);
        DecisionTracker { cluster, patience, state, has_transactions: false, rounds: 0, hold: None }
    }

    /// The state to save for [`Client::resume_tracking`].
    #[must_use]
    pub fn state(&self) -> &TrackerState {
        &self.state
    }

    /// Whether a node has ever logged a transaction, under any prefix. If not, rereads are unlikely.
    #[must_use]
    pub fn has_transactions(&self) -> bool {
        self.has_transactions
    }

    /// Keeps polling, because nodes remember only recent decisions. Run it during long reads, and then drop it. It
    /// completes only if tracking is [lost](TrackerError::Lost).
    pub async fn follow(&mut self) {
        let mut coverage = None;
        while coverage != Some(Coverage::Lost) {
            if coverage != Some(Coverage::Behind) {
                self.cluster.platform.sleep(POLL_INTERVAL).await;
            }
            coverage = self.poll(false).await.ok();
        }
    }

    /// Returns the keys to read again from a majority, in order, or `None` if the scan is done. Call it only when no read
    /// is in flight. A reread replaces the earlier reads of its key, also if it finds the key absent.
    pub async fn next_rereads(&mut self) -> Result<Option<Vec<Bytes>>, TrackerError> {
        let is_late = |(_, since): &(_, Moment)| self.cluster.now().since(*since) > self.patience;
        let is_late = self.hold.as_ref().is_some_and(is_late);
        starling_core::planted!(NoPollAfterRereads if self.rounds > 0 => return Ok(None));
        self.catch_up(true).await?;
        starling_core::planted!(CursorAfterTheScan if self.rounds == 0 => self.state.pending.clear());
        if self.state.pending.is_empty() {
            self.hold = None;
            return Ok(None);
        }
        if is_late {
            return Err(TrackerError::Busy);
        }
        self.rounds += 1;
        if self.rounds > ROUNDS_BEFORE_HOLD && self.hold.as_ref().is_none_or(|(hold, _)| hold.has_expired()) {
            let since = self.hold.take().map_or(self.cluster.now(), |(_, since)| since);
            self.hold = Some((hold_transactions(&self.cluster, &self.state.prefix), since));
        }
        Ok(Some(std::mem::take(&mut self.state.pending).into_iter().collect()))
    }

    /// Polls until a poll is complete.
    async fn catch_up(&mut self, is_urgent: bool) -> Result<(), TrackerError> {
        let (began, mut blocked_since) = (self.cluster.now(), None);
        loop {
            let (coverage, now) = (self.poll(is_urgent).await?, self.cluster.now());
            match coverage {
                Coverage::Complete => return Ok(()),
                Coverage::Behind if now.since(began) > self.patience => return Err(TrackerError::Busy),
                Coverage::Behind => {}
                Coverage::Blocked
                    if now.since(*blocked_since.get_or_insert(now)) < BLOCKED_MAX.min(self.patience) =>
                {
                    self.cluster.platform.sleep(POLL_INTERVAL).await;
                }
                Coverage::Blocked | Coverage::Lost => return Err(TrackerError::Lost),
            }
        }
    }

    async fn poll(&mut self, is_urgent: bool) -> Result<Coverage, ReadError> {
        let TrackerState { prefix, cursor, pending } = &mut self.state;
        let ask = PollDecisions { prefix: prefix.clone(), cursor: Some(cursor.clone()), is_urgent };
        let decided = poll(&self.cluster, ask, self.patience).await?;
        *cursor = decided.cursor;
        pending.extend(decided.keys);
        self.has_transactions |= decided.has_transactions;
        Ok(decided.coverage)
    }
}

fn hold_transactions(cluster: &Arc<Cluster>, prefix: &[u8]) -> PlacedHold {
    PlacedHold::on_range(cluster, KeyRange::of_prefix(prefix), true, Hold::DURATION_MAX)
}

async fn poll(
    cluster: &Arc<Cluster>,
    ask: PollDecisions,
    deadline: Duration,
) -> Result<DecidedKeys, ReadError> {
    let extract = |answer| if let Answer::Decided(decided) = answer { Some(decided) } else { None };
    let options = CommonOptions { deadline, ..CommonOptions::new(&cluster.options.deadlines) };
    let policy = cluster.policy(cluster.via().map_or(Target::Any, Target::Node), options);
    let result = operation::run(cluster, policy, Query { request: Request::from(ask), extract }).await;
    result.map(|success| success.value).map_err(ReadError::from)
}
