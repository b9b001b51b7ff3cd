//! One application's transaction, as it waits in the client.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::{OperationId, TRANSACTION_KEYS_MAX};
use starling_core::time::Moment;
use starling_core::wire::client::{Code, Problem, Reason};

use super::entries::Entries;
use crate::atomic::call::{Access, Call};
use crate::error::WriteError;

const NAME_BYTES_MAX: usize = 1 << 20;

pub(super) const VALUE_BYTES_MAX: usize = 16 << 20;

/// The default deadline grows by this much for each key.
pub(crate) const TIME_PER_KEY: Duration = Duration::from_millis(4);

pub(crate) struct Request {
    pub(crate) keys: BTreeMap<Bytes, Access>,
    /// Changes a draft of the entries.
    pub(crate) function: Box<dyn FnMut(&mut Entries) -> Run + Send>,
    /// The operation of the commit, if it comes from an idempotency key.
    pub(crate) operation: Option<OperationId>,
    /// Set for a [tentative](crate::requests::tentative) transaction, which makes one attempt, and must begin its commit by then.
    pub(crate) gives_up_at: Option<Moment>,
}

/// The result of one run of a function.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Run {
    Succeeded,
    /// The draft is dropped.
    Failed,
    /// The function needs a stored state, which an earlier function of the batch has replaced.
    Deferred,
}

/// How a transaction has ended, unless it has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Ending {
    /// The function's last run counts.
    Ran,
    /// An earlier transaction with the same idempotency key had committed.
    Repeated,
    /// A tentative transaction has had no effect. These keys have caused a conflict.
    GaveUp(Vec<Bytes>),
}

pub(super) type TransactionCall = Call<Request, Ending>;

impl Request {
    pub(super) fn check_size(&self) -> Result<(), WriteError> {
        let (keys, bytes) = (self.keys.len(), self.keys.keys().map(Bytes::len).sum::<usize>());
        if keys > TRANSACTION_KEYS_MAX {
            return Err(too_large(Code::BadRequest, keys, "keys", TRANSACTION_KEYS_MAX));
        }
        if bytes > NAME_BYTES_MAX {
            return Err(too_large(Code::BadKey, bytes, "bytes of key names", NAME_BYTES_MAX));
        }
        Ok(())
    }
}

pub(super) fn too_large(code: Code, size: usize, unit: &str, limit: usize) -> WriteError {
    let message = format!("the transaction has {size} {unit}; at most {limit} are allowed");
    WriteError::NotApplied { problem: Problem::new(code, message).because(Reason::TooMuchAtOnce) }
}
