//! Transactions across keys.

use std::collections::BTreeMap;
use std::panic::{self, AssertUnwindSafe};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use starling_core::causality::OperationId;
use starling_core::time::Moment;
use starling_core::wire::client::Level;

use crate::atomic::call::{Access, CallOptions};
use crate::client::{Client, bytes_of};
use crate::error::WriteError;
use crate::lock::lock;
use crate::transaction::entries::Entries;
use crate::transaction::queue;
use crate::transaction::request::{Ending, Request, Run};

/// A strictly serializable transaction on several keys. Created by [`Client::transaction`].
#[derive(Clone, Debug)]
#[must_use = "a transaction does nothing until it is run"]
pub struct Transaction {
    pub(super) client: Client,
    pub(super) keys: BTreeMap<Bytes, Access>,
    deadline: Option<Duration>,
    wait_for_owners: Duration,
}

impl Client {
    /// Starts a transaction that may read and change these keys. All of its changes take effect at one instant, or none does.
    ///
    /// ```no_run
    /// # async fn run(client: starling::client::Client) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    /// use starling::client::Entries;
    ///
    /// type Error = Box<dyn std::error::Error + Send + Sync>;
    ///
    /// fn transfer(entries: &mut Entries, amount: i64) -> Result<(), Error> {
    ///     for (name, change) in [("alice", -amount), ("bob", amount)] {
    ///         let balance: i64 = str::from_utf8(entries[name].value().ok_or("no such account")?)?.parse()?;
    ///         if balance + change < 0 {
    ///             return Err("not enough money".into());
    ///         }
    ///         entries[name].set((balance + change).to_string());
    ///     }
    ///     Ok(())
    /// }
    ///
    /// client.transaction(["alice", "bob"]).run(|entries| transfer(entries, 30)).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// A transaction may have 10,000 keys, with 1 MiB of names, and may write 16 MiB of values. It needs a majority of each
    /// key's replicas, and treats each key as an [atomic update](crate::AtomicKey::update) would.
    pub fn transaction(&self, keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Transaction {
        let keys = keys.into_iter().map(|key| (bytes_of(key), Access::Update)).collect();
        Transaction { client: self.clone(), keys, deadline: None, wait_for_owners: Duration::MAX }
    }

    /// Waits until this client's transactions have released their locks, which they do after they have returned. Call it before
    /// your program exits, or other requests for those keys wait until the nodes have done so. Gives up after the default
    /// deadline of a transaction on all of those keys.
    pub async fn settled(&self) {
        let deadline = self.cluster.now() + self.transaction_deadline(self.transactions.busy_keys());
        while self.transactions.busy_keys() > 0 && self.cluster.now() < deadline {
            self.cluster.platform.sleep(Duration::from_millis(1)).await;
        }
    }
}

impl Transaction {
    /// Sets the time limit, including queueing and retries. Default: [`Deadlines::request`](crate::Deadlines::request),
    /// plus 4 ms for each key.
    pub fn deadline(self, deadline: Duration) -> Transaction {
        Transaction { deadline: Some(deadline), ..self }
    }

    /// Sets how long to wait for unavailable replicas; see [`Put::wait_for_owners`](crate::Put::wait_for_owners).
    pub fn wait_for_owners(self, at_most: Duration) -> Transaction {
        Transaction { wait_for_owners: at_most, ..self }
    }

    /// Applies `function` to the keys, and returns its result. If that is an error, or if it panics, nothing changes.
    ///
    /// After a conflict with another client, `function` runs again, and only its last run counts. An earlier one may see
    /// values that never existed together. It must therefore have **no side effects**. It runs on a background thread,
    /// and should be quick.
    ///
    /// # Errors
    ///
    /// Besides its own errors, returns a converted [`WriteError`]. After [`WriteError::Unknown`], either all changes take
    /// effect or none does. The same is true if you drop the future.
    pub async fn run<T, E>(
        self,
        function: impl FnMut(&mut Entries) -> Result<T, E> + Send + 'static,
    ) -> Result<T, E>
    where
        T: Send + 'static,
        E: From<WriteError> + Send + 'static,
    {
        let result = self.call(None, None, keeping_only_successes(function)).await?;
        result.expect("only a transaction with an idempotency key can be a repetition")
    }

    /// Like [`run`](Transaction::run), but takes effect at most once, however many clients run it on the same keys with
    /// this operation id. Returns `None` if it had already taken effect. The id has the requirements and the lifetime of
    /// one for [`increment_once`](crate::AtomicKey::increment_once).
    ///
    /// An error of `function` means that no earlier run has taken effect either. [`WriteError::NotApplied`] describes only
    /// this run.
    pub async fn run_once<T, E>(
        self,
        operation: OperationId,
        function: impl FnMut(&mut Entries) -> Result<T, E> + Send + 'static,
    ) -> Result<Option<T>, E>
    where
        T: Send + 'static,
        E: From<WriteError> + Send + 'static,
    {
        let operation = operation.of_request(&Vec::from_iter(self.keys.keys()));
        self.call(Some(operation), None, keeping_only_successes(function)).await?.ok().transpose()
    }

    /// Returns the output of the function's last run, or else the ending that has none.
    pub(super) async fn call<T: Send + 'static>(
        self,
        operation: Option<OperationId>,
        gives_up_at: Option<Moment>,
        mut function: impl FnMut(&mut Entries) -> (Run, T) + Send + 'static,
    ) -> Result<Result<T, Ending>, WriteError> {
        let Transaction { client, keys, deadline, wait_for_owners } = self;
        let time = deadline.unwrap_or(client.transaction_deadline(keys.len()));
        let Client { cluster, atomic_queues, transactions, .. } = client;
        let last_output = Arc::new(Mutex::new(None));
        let output = Arc::clone(&last_output);
        let function = Box::new(move |entries: &mut Entries| {
            let result = panic::catch_unwind(AssertUnwindSafe(|| function(entries)));
            let run = result.as_ref().map_or(Run::Failed, |(run, _)| *run);
            *lock(&output) = Some(result.map(|(_, output)| output));
            run
        });
        let options = CallOptions {
            access: Access::Update,
            w: Level::Majority,
            deadline: cluster.now() + time,
            wait_for_owners,
        };
        let request = Request { keys, function, operation, gives_up_at };
        let ending = queue::call(&cluster, (&transactions, &atomic_queues), request, options).await?;
        let output = lock(&last_output).take().filter(|_| ending == Ending::Ran);
        Ok(output.map(|output| output.unwrap_or_else(|payload| panic::resume_unwind(payload))).ok_or(ending))
    }
}

fn keeping_only_successes<T, E>(
    mut function: impl FnMut(&mut Entries) -> Result<T, E>,
) -> impl FnMut(&mut Entries) -> (Run, Result<T, E>) {
    move |entries| {
        let result = function(entries);
        (if result.is_ok() { Run::Succeeded } else { Run::Failed }, result)
    }
}
