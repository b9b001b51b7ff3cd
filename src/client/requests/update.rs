//! Read-modify-write.
//!
//! ```text
//! read all values ─▶ change them into one ─▶ write it with the context of the read ─▶ the only value? done
//!      ▲                                                                               │ no: concurrent write
//!      └────────────────────────── merge ◀──────────────────────────────────────────────┘ ROUNDS_MAX writes
//! ```
//!
//! If the key is a register (a key that has had a conditional write), the write succeeds only if the key has
//! not changed since the read.

use std::time::{Duration, SystemTime};

use bytes::Bytes;
use starling_core::time::WallTime;
use starling_core::wire::client::{Code, Problem};

use super::put::Put;
use crate::client::{Client, bytes_of};
use crate::error::{ReadError, Unmerged, UnmergedReason, UpdateError, WriteError};
use crate::results::decided::Decided;
use crate::results::reading::Reading;
use crate::results::receipt::Receipt;

/// The maximum number of writes in one update. Any siblings that remain are left for the next update to
/// merge.
const ROUNDS_MAX: u32 = 5;

/// The change that an update makes to a key. Values convert into an `Edit`, and so do `Option`s, where `None`
/// deletes the key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Edit {
    /// Replace all the values that were read with this one.
    Put(Bytes),
    /// Delete the key.
    Delete,
    /// Write nothing.
    Keep,
}

macro_rules! edit_from {
    ($($value:ty),*) => { $(
        impl From<$value> for Edit {
            fn from(value: $value) -> Edit {
                Edit::Put(value.into())
            }
        }
    )* };
}

edit_from!(Bytes, Vec<u8>, String, &'static str, &'static [u8]);

impl<V: Into<Bytes>> From<Option<V>> for Edit {
    fn from(value: Option<V>) -> Edit {
        value.map_or(Edit::Delete, |value| Edit::Put(value.into()))
    }
}

/// The result of a successful update. An update that is committed but leaves concurrent values returns the
/// error [`CommittedWithConflict`](crate::CommittedWithConflict) instead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Updated {
    /// The change is committed and, as far as the write's coordinator can see, has no concurrent values.
    Written(Receipt),
    /// Nothing was written: the change was [`Edit::Keep`], or [`Edit::Delete`] on a key that has never been
    /// written.
    Kept(Reading),
}

impl Client {
    /// Reads a key, modifies it and writes it back. Both the read and the write need a majority.
    ///
    /// `change` receives all of the key's current values (an empty slice if the key is absent). Its result is
    /// written with the context of the read, and therefore replaces exactly those values. `change` can return
    /// anything that converts into an [`Edit`]: a value, or an `Option` in which `None` deletes the key.
    ///
    /// If another client writes the key concurrently, both values are kept and the update runs another round,
    /// up to five in all. In those rounds `change` finds **its own earlier result** among the values, so it
    /// must be idempotent, like adding to a set. For a change that is not idempotent, such as appending to a
    /// list, use [`update_merging`](Client::update_merging). For counters, use
    /// [`increment`](Client::increment): an update of a counter or a map is refused. For a change that must
    /// be linearizable, use [`atomic`](Client::atomic).
    ///
    /// The new value expires when the last of the old ones would have.
    ///
    /// On a [register](Client::put_if), a concurrent change makes the write fail instead of
    /// creating a sibling. The update then starts over with the new value, and keeps trying until the request
    /// deadline.
    ///
    /// # Errors
    ///
    /// An error does not always mean that the change failed. [`CommittedWithConflict`](crate::CommittedWithConflict)
    /// means that it **is committed** but the concurrent values could not be merged, because new ones kept arriving or the key
    /// became unavailable. Do not retry such an update, because that would apply the change twice. The next
    /// update of the key merges the values. See [`UpdateError`] for the other variants.
    #[must_use = "the change may be committed despite an error: see `UpdateError::committed`"]
    pub async fn update<E: Into<Edit>>(
        &self,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(&[Bytes]) -> E,
    ) -> Result<Updated, UpdateError> {
        let change = |round: Round<'_>| change(round.values).into();
        run(self, bytes_of(key), true, change).await
    }

    /// Like [`update`](Client::update), but with separate closures for merging and changing, so the change
    /// need not be idempotent.
    ///
    /// `merge` combines concurrent values into one. It is called once in each round that finds more than one
    /// value. `change` is applied to the merged value exactly once.
    ///
    /// ```no_run
    /// # async fn run(client: starling::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let updated = client
    ///     .update_merging(
    ///         "log",
    ///         |logs| logs.join(&b'\n'),
    ///         |log| [log.as_deref().unwrap_or_default(), b"one more line\n"].concat(),
    ///     )
    ///     .await;
    /// // Retrying a committed update would append the line twice.
    /// if let Err(error) = updated
    ///     && error.committed().is_none()
    /// {
    ///     return Err(error.into());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// As with [`update`](Client::update), the change may be committed even though an error is returned.
    ///
    /// On a [register](Client::put_if), a concurrent change fails the update with
    /// [`NotApplied`](WriteError::NotApplied), because `change` cannot be called again.
    #[must_use = "the change may be committed despite an error: see `UpdateError::committed`"]
    pub async fn update_merging<M: Into<Bytes>, E: Into<Edit>>(
        &self,
        key: impl AsRef<[u8]>,
        mut merge: impl FnMut(&[Bytes]) -> M,
        change: impl FnOnce(Option<Bytes>) -> E,
    ) -> Result<Updated, UpdateError> {
        let mut change = Some(change);
        let rounds = |round: Round<'_>| {
            let merged = match round.values {
                [] => None,
                [value] => Some(value.clone()),
                several => Some(merge(several).into()),
            };
            match change.take().filter(|_| round.is_first) {
                Some(change) => change(merged).into(),
                None => merged.into(),
            }
        };
        run(self, bytes_of(key), false, rounds).await
    }
}

/// The input to one round of an update.
pub(crate) struct Round<'a> {
    pub(crate) values: &'a [Bytes],
    /// Whether this is the first round. In later rounds, the values include this update's own result.
    pub(crate) is_first: bool,
}

/// Runs an update. If `change_can_repeat` is set, `change` is called again when the write is rejected because
/// the key is a register that has changed since the read.
pub(crate) async fn run(
    client: &Client,
    key: Bytes,
    change_can_repeat: bool,
    mut change: impl FnMut(Round<'_>) -> Edit,
) -> Result<Updated, UpdateError> {
    let until = client.cluster.now() + client.cluster.options.deadlines.request;
    let write = |reading: &Reading, edit: Edit| {
        let put = match edit {
            Edit::Put(value) => client.put_with(reading.context(), value),
            Edit::Delete | Edit::Keep => client.delete_with(reading.context()),
        };
        last_expiry(reading).into_iter().fold(put, Put::expires_at).decide()
    };

    // The receipt for this update's last committed write.
    let mut written: Option<Receipt> = None;
    let mut writes = 0;
    while writes < ROUNDS_MAX {
        let reading = match client.get(&key).await {
            Ok(reading) => reading,
            Err(error) => return Err(FailedStep::Read(error).into_error(written)),
        };
        if let Some(receipt) = &written
            && reading.siblings().len() <= 1
        {
            // Another client has merged the values.
            return Ok(Updated::Written(receipt.clone()));
        }
        let edit = change(Round { values: reading.values(), is_first: written.is_none() });
        let nothing_to_delete = edit == Edit::Delete && reading.context().has_seen_nothing();
        if edit == Edit::Keep || nothing_to_delete {
            return Ok(match written {
                None => Updated::Kept(reading),
                Some(receipt) => Updated::Written(receipt),
            });
        }
        match write(&reading, edit).await {
            Ok(Decided::Done(receipt)) if receipt.siblings <= 1 => return Ok(Updated::Written(receipt)),
            Ok(Decided::Done(receipt)) => {
                written = Some(receipt);
                writes += 1;
            }
            // The key is a register and another writer got there first. Retry against its new value.
            Ok(Decided::NotDone(_)) if change_can_repeat && client.cluster.now() < until => {}
            Ok(Decided::NotDone(_)) => {
                let message = "another client changed the key after it was read; retry the update";
                let problem = Problem::new(Code::BadRequest, message);
                return Err(FailedStep::Write(WriteError::NotApplied { problem }).into_error(written));
            }
            // Concurrent writes have filled the key with siblings, which the next round merges.
            Err(WriteError::NotApplied { problem })
                if problem.code == Code::TooManySiblings
                    && change_can_repeat
                    && client.cluster.now() < until => {}
            Err(error) => return Err(FailedStep::Write(error).into_error(written)),
        }
    }
    match written {
        Some(receipt) => {
            let reason = UnmergedReason::Contention(ROUNDS_MAX);
            Err(UpdateError::Unmerged(Box::new(Unmerged { receipt, reason })))
        }
        None => unreachable!("the rounds only run out after a write has committed"),
    }
}

/// When the last of the values expires. `None` if one of them never does.
fn last_expiry(reading: &Reading) -> Option<SystemTime> {
    let last = reading.expiries().collect::<Option<Vec<WallTime>>>()?.into_iter().max()?;
    SystemTime::UNIX_EPOCH.checked_add(Duration::from_millis(last.0))
}

/// The read or write that ended an update.
enum FailedStep {
    Read(ReadError),
    Write(WriteError),
}

impl FailedStep {
    /// The error of the update, given the receipt of its last committed write.
    fn into_error(self, written: Option<Receipt>) -> UpdateError {
        match (written, self) {
            (None, FailedStep::Read(error)) => UpdateError::Read(error),
            (None, FailedStep::Write(error)) => UpdateError::Write(error),
            (Some(receipt), step) => {
                let reason = match step {
                    FailedStep::Read(error) => UnmergedReason::Read(error),
                    FailedStep::Write(error) => UnmergedReason::Write(error),
                };
                UpdateError::Unmerged(Box::new(Unmerged { receipt, reason }))
            }
        }
    }
}
