//! The builder of a get.

use std::future::{Future, IntoFuture};
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use starling_core::ring::entry::Name;
use starling_core::wire::client::{Level, ReadAnswer};

use crate::client::{Client, bytes_of};
use crate::cluster::Cluster;
use crate::cluster::vectors::{ReplicaIds, Vector, Verdict};
use crate::error::ReadError;
use crate::options::ReadOptions;
use crate::read::direct::DirectGet;
use crate::read::read;
use crate::results::reading::Reading;

/// A read request. Set any options, then await it. Created by [`Client::get`](crate::Client::get).
#[derive(Clone)]
#[must_use = "a get does nothing until it is awaited"]
pub struct Get {
    cluster: Arc<Cluster>,
    key: Bytes,
    options: ReadOptions,
}

impl Client {
    /// Performs one direct read from the named nodes, whether or not they are replicas of the key. Returns
    /// `None` unless they agree. The keys in `beside` share the message, and their results are dropped.
    #[doc(hidden)]
    pub async fn get_from(
        &self,
        key: &Bytes,
        beside: &[Bytes],
        atomic: bool,
        names: &[String],
        deadline: Duration,
    ) -> Option<ReadAnswer> {
        let mut nodes = ReplicaIds::new();
        for name in names {
            nodes.push(self.node(&Name::new(name.clone()).ok()?).await?);
        }
        let (cluster, deadline) = (&self.cluster, self.cluster.now() + deadline);
        let (vector, keys) =
            (Vector::new(nodes, atomic, None, Duration::ZERO), [beside, std::slice::from_ref(key)].concat());
        let mut direct = DirectGet::send_apart(cluster, vector, &keys, deadline);
        let Verdict::Agreed(answer, _) = direct.final_verdict(cluster, key, |_| deadline).await? else {
            return None;
        };
        Some(answer)
    }

    /// Reads a key. The result holds all of its concurrent values, and the [`Context`](crate::Context) that a
    /// write needs to replace them.
    ///
    /// ```no_run
    /// # async fn run(client: starling::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use starling::client::Level;
    ///
    /// let reading = client.get("greeting").r(Level::All).await?;
    /// match reading.single() {
    ///     Ok(None) => println!("nothing there"),
    ///     Ok(Some(value)) => println!("{value:?}"),
    ///     Err(conflict) => println!("{conflict}; the latest is {:?}", reading.latest()),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn get(&self, key: impl AsRef<[u8]>) -> Get {
        Get::new(Arc::clone(&self.cluster), bytes_of(key))
    }
}

impl Get {
    pub(crate) fn new(cluster: Arc<Cluster>, key: Bytes) -> Get {
        let options = ReadOptions::new(&cluster.options.deadlines);
        Get { cluster, key, options }
    }

    /// Sets the consistency level: how many replicas must reply. Default: a majority. A count above the
    /// number of replicas is refused.
    pub fn r(mut self, level: Level) -> Get {
        self.options.r = level;
        self
    }

    /// Makes the read atomic: the result is stored on a majority of the replicas before it is returned, so no
    /// later majority read can return an older state. This costs a write if the replies differ. It is the default
    /// unless [`r`](Get::r) is below a majority.
    pub fn atomic(mut self) -> Get {
        self.options.atomic = Some(true);
        self
    }

    /// Returns the result without storing it on a majority, for experiments. A later read may then return an older
    /// state, and a value that is replaced with this read's context can come back if its write was retried.
    pub fn non_atomic(mut self) -> Get {
        self.options.atomic = Some(false);
        self
    }

    /// Calls [`atomic`](Get::atomic) or [`non_atomic`](Get::non_atomic), if a user has chosen one.
    #[doc(hidden)]
    pub fn atomic_if_set(mut self, atomic: Option<bool>) -> Get {
        self.options.atomic = atomic;
        self
    }

    /// Always sends the read through a coordinator, for example to test whether that node can reach the
    /// replicas.
    ///
    /// By default, a client switches to *direct reads* after its first 32 reads: it queries a majority of the
    /// replicas itself, and falls back to a coordinator only if they disagree or are slow. This saves a round
    /// trip and gives the same guarantees. The client still uses a coordinator if:
    ///
    /// * the read uses a consistency level other than a majority, or allows only one attempt;
    /// * you called [`atomic`](Get::atomic), and over a quarter of such direct reads have lately failed;
    /// * replicas have lately declined over a quarter of the keys, as they do with maps;
    /// * `ConnectOptions::via` is set, or `ConnectOptions::hedge` is false;
    /// * the nearest replicas are not connected yet, or are not a majority, as when each site has one;
    /// * more writes than reads are in flight, because sending them together keeps the batches large;
    /// * too few replicas are eligible. A replica is not eligible if it has declined a whole request in
    ///   the last 200 ms, for example because a ring change is moving the key.
    pub fn coordinated(mut self) -> Get {
        self.options.coordinated = true;
        self
    }

    /// Sets the time limit, including retries. Default: [`Deadlines::request`](crate::Deadlines::request).
    pub fn deadline(mut self, deadline: Duration) -> Get {
        self.options.common.deadline = deadline;
        self
    }

    /// Sets the maximum number of attempts, including hedged requests. Default: as many as fit before the
    /// deadline.
    pub fn attempts(mut self, max: u32) -> Get {
        self.options.common.attempts = max;
        self
    }

    /// Sets how long to keep retrying after a node reports that too few of the key's replicas are available,
    /// for example because they are unreachable.
    ///
    /// Default: until the deadline, since the replicas may come back. Interactive programs may prefer a short
    /// wait; the error names the missing replicas.
    pub fn wait_for_owners(mut self, at_most: Duration) -> Get {
        self.options.common.wait_for_owners = at_most;
        self
    }
}

impl IntoFuture for Get {
    type Output = Result<Reading, ReadError>;
    type IntoFuture = Pin<Box<dyn Future<Output = Self::Output> + Send>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move { read(&self.cluster, self.key, self.options).await })
    }
}
