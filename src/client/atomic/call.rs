//! One queued call, and the caller's handle to it.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_channel::{Receiver, Sender};
use futures_lite::future;
use smallvec::SmallVec;
use starling_core::causality::{ContextToken, Dot, Revision};
use starling_core::id::NodeId;
use starling_core::time::Moment;
use starling_core::wire::client::{Code, Level, Problem};

use super::entry::AtomicEntry;
use crate::error::WriteError;
use crate::lock::lock;
use crate::platform::Platform;

/// How long a caller waits beyond its deadline. A request with the same deadline fails within this time, and
/// its error says more than a timeout.
const GRACE: Duration = Duration::from_millis(50);

pub(crate) type CallResult<T = Finished> = Result<T, WriteError>;

/// The result of a call's batch.
#[derive(Clone, Debug)]
pub(crate) struct Finished {
    /// The key's revision afterwards.
    pub(crate) revision: Revision,
    /// The write and its context, unless the batch only read, or a later call of the batch may have replaced the value.
    pub(crate) dot: Option<Dot>,
    pub(crate) context: Option<ContextToken>,
    /// The replicas that accepted the write.
    pub(crate) acks: SmallVec<[NodeId; 3]>,
}

pub(crate) type Function = Box<dyn FnMut(&mut AtomicEntry) + Send>;

/// How a call uses the key's current state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Access {
    /// The function may read the state and change it.
    Update,
    /// The function replaces both the value and the expiry time without reading them.
    Overwrite,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    /// The call has had no effect.
    Waiting,
    /// The call is part of a batch that may take effect.
    InBatch,
    /// The caller has stopped waiting, so the call must not join another batch.
    Abandoned,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct CallOptions {
    pub(crate) access: Access,
    /// A majority, or more.
    pub(crate) w: Level,
    pub(crate) deadline: Moment,
    pub(crate) wait_for_owners: Duration,
}

/// The queue's side of a call.
pub(crate) struct Call<F = Function, T = Finished> {
    pub(crate) function: F,
    pub(crate) options: CallOptions,
    stage: Arc<Mutex<Stage>>,
    result: Sender<CallResult<T>>,
}

/// The caller's side of a call. Dropping it abandons the call.
pub(crate) struct Caller<T> {
    deadline: Moment,
    stage: Arc<Mutex<Stage>>,
    result: Receiver<CallResult<T>>,
}

impl<F, T> Call<F, T> {
    pub(crate) fn new(function: F, options: CallOptions) -> (Call<F, T>, Caller<T>) {
        let (stage, (sender, receiver)) = (Arc::new(Mutex::new(Stage::Waiting)), async_channel::bounded(1));
        let caller = Caller { deadline: options.deadline, stage: Arc::clone(&stage), result: receiver };
        (Call { function, options, stage, result: sender }, caller)
    }

    pub(crate) fn is_abandoned(&self) -> bool {
        *lock(&self.stage) == Stage::Abandoned
    }

    /// Records that the call may take effect from now on. Returns `false` if it has been abandoned.
    pub(crate) fn join_batch(&self) -> bool {
        self.move_to(Stage::InBatch)
    }

    /// Records that the call's batch had no effect, and never will.
    pub(crate) fn leave_batch(&self) {
        self.move_to(Stage::Waiting);
    }

    fn move_to(&self, next: Stage) -> bool {
        let mut stage = lock(&self.stage);
        if *stage != Stage::Abandoned {
            *stage = next;
        }
        *stage == next
    }

    pub(crate) fn finish(self, result: CallResult<T>) {
        // Fails only if the caller has stopped waiting.
        let _ = self.result.try_send(result);
    }
}

impl<T> Caller<T> {
    /// Waits for the result, at most until the call's own deadline. Its batch may have a later one.
    pub(crate) async fn result(self, platform: &dyn Platform) -> CallResult<T> {
        if let Some(result) = self.result_by(self.deadline + GRACE, platform).await {
            return result;
        }
        Err(if self.abandon() == Stage::InBatch {
            WriteError::unknown(Problem::new(Code::Timeout, "timed out waiting for the key's replicas"))
        } else {
            let message = "timed out reading the key, or waiting for other updates to it";
            WriteError::NotApplied { problem: Problem::new(Code::Timeout, message) }
        })
    }

    /// Like [`result`](Caller::result), but abandons the call and returns `None` if it is in no batch at this time.
    pub(crate) async fn result_unless_waiting(
        self,
        at: Moment,
        platform: &dyn Platform,
    ) -> Option<CallResult<T>> {
        if let Some(result) = self.result_by(at, platform).await {
            return Some(result);
        }
        let is_waiting = {
            let mut stage = lock(&self.stage);
            if *stage == Stage::Waiting {
                *stage = Stage::Abandoned;
            }
            *stage == Stage::Abandoned
        };
        if is_waiting { None } else { Some(self.result(platform).await) }
    }

    async fn result_by(&self, at: Moment, platform: &dyn Platform) -> Option<CallResult<T>> {
        let timeout = async {
            platform.sleep_until(at).await;
            None
        };
        future::or(async { self.result.recv().await.ok() }, timeout).await
    }

    /// Returns the stage that the call had reached.
    fn abandon(&self) -> Stage {
        std::mem::replace(&mut lock(&self.stage), Stage::Abandoned)
    }
}

impl<T> Drop for Caller<T> {
    fn drop(&mut self) {
        self.abandon();
    }
}
