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

use std::sync::Arc;

use bytes::Bytes;
use starling_core::wire::client::{Code, Mutation, Problem};

use super::conditional_put::Decided;
use super::get::Get;
use super::put::Put;
use super::reading::Reading;
use super::receipt::Receipt;
use crate::cluster::Cluster;
use crate::error::{ReadError, Unmerged, UnmergedReason, UpdateError, WriteError};
use crate::options::{ReadOptions, WriteOptions};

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

/// The input to one round of an update.
pub(crate) struct Round<'a> {
    pub(crate) values: &'a [Bytes],
    /// Whether this is the first round. In later rounds, the values include this update's own result.
    pub(crate) is_first: bool,
}

/// Runs an update. If `change_can_repeat` is set, `change` is called again when the write is rejected because
/// the key is a register that has changed since the read.
pub(crate) async fn run(
    cluster: Arc<Cluster>,
    key: Bytes,
    change_can_repeat: bool,
    mut change: impl FnMut(Round<'_>) -> Edit,
) -> Result<Updated, UpdateError> {
    let deadlines = &cluster.options.deadlines;
    let (read_options, write_options) = (ReadOptions::new(deadlines), WriteOptions::new(deadlines));
    assert_eq!(read_options.common, write_options.common);
    let read = || Get::new(Arc::clone(&cluster), key.clone()).run();
    let until = cluster.now() + write_options.common.deadline;
    let write = |reading: &Reading, edit: Edit| {
        let value = match edit {
            Edit::Put(value) => Some(value),
            Edit::Delete | Edit::Keep => None,
        };
        let token = reading.context().token().cloned();
        Put::new(Arc::clone(&cluster), key.clone(), Mutation::plain(value, token))
            .options(write_options)
            .decide()
    };

    // The receipt for this update's last committed write.
    let mut written: Option<Receipt> = None;
    let mut writes = 0;
    while writes < ROUNDS_MAX {
        let reading = match read().await {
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
        // The read found no record, so its context is empty. A delete without a context would remove values
        // that were written since the read.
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
            Ok(Decided::NotDone(_)) if change_can_repeat && cluster.now() < until => {}
            Ok(Decided::NotDone(_)) => {
                let message = "another client changed the key after it was read; retry the update";
                let problem = Problem::new(Code::BadRequest, message);
                return Err(FailedStep::Write(WriteError::NotApplied { problem }).into_error(written));
            }
            // Concurrent writes have filled the key with siblings, which the next round merges.
            Err(WriteError::NotApplied { problem })
                if problem.code == Code::TooManySiblings && change_can_repeat && cluster.now() < until => {}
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
