//! *Tentative* requests, with which the Redis gateway runs many commands of a pipeline at once. They give up instead of
//! waiting for a busy key, because the caller can still run the commands one by one.

use std::time::Duration;

use bytes::Bytes;

use super::transaction::Transaction;
use crate::atomic::call::Access;
use crate::client::Client;
use crate::error::{ReadError, WriteError};
use crate::options::CommonOptions;
use crate::read::consistent::ConsistentRead;
use crate::results::reading::Reading;
use crate::transaction::entries::Entries;
use crate::transaction::request::{Ending, Run, TIME_PER_KEY};

/// A tentative request may use this fraction of the default deadline before it has an effect.
const DEADLINE_DIVISOR: u32 = 8;

#[doc(hidden)]
impl Client {
    /// Whether this client is changing the key, so that a tentative request on it would fail or wait.
    #[must_use]
    pub fn is_changing(&self, key: &Bytes) -> bool {
        self.atomic_queues.is_busy(key) || self.transactions.is_busy(key)
    }

    /// The default deadline of a transaction with this many keys.
    #[must_use]
    pub fn transaction_deadline(&self, keys: usize) -> Duration {
        self.cluster.options.deadlines.request + TIME_PER_KEY * keys as u32
    }

    /// Like a [consistent read](crate::GetMany::consistent), but returns the keys that were busy, instead of their readings.
    pub async fn read_tentatively(&self, keys: Vec<Bytes>) -> Result<(Vec<Reading>, Vec<Bytes>), ReadError> {
        let options = CommonOptions {
            deadline: self.tentative_time(),
            wait_for_owners: Duration::ZERO,
            ..CommonOptions::new(&self.cluster.options.deadlines)
        };
        ConsistentRead::new(&self.cluster, options).of_steady_keys(keys).await
    }

    fn tentative_time(&self) -> Duration {
        self.cluster.options.deadlines.request / DEADLINE_DIVISOR
    }
}

#[doc(hidden)]
impl Transaction {
    /// Does not read these keys, so they seem absent, and any write replaces whatever they hold.
    pub fn overwriting(mut self, keys: impl IntoIterator<Item = Bytes>) -> Transaction {
        self.keys.extend(keys.into_iter().map(|key| (key, Access::Overwrite)));
        self
    }

    /// Makes one attempt. If that has no effect, returns the keys that caused a conflict, if any did.
    pub async fn run_tentatively<T: Send + 'static>(
        self,
        mut function: impl FnMut(&mut Entries) -> T + Send + 'static,
    ) -> Result<Result<T, Vec<Bytes>>, WriteError> {
        let gives_up_at = self.client.cluster.now() + self.client.tentative_time();
        let function = move |entries: &mut Entries| (Run::Succeeded, function(entries));
        Ok(self.call(None, Some(gives_up_at), function).await?.map_err(|ending| match ending {
            Ending::GaveUp(keys) => keys,
            Ending::Ran | Ending::Repeated => {
                unreachable!("a run has an output, and this one has no idempotency key")
            }
        }))
    }
}
