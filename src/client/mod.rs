//! The client library: reads and writes keys from any program.
//!
//! Start at [`Client`]. For everyday writes use [`Client::update`]: it reads the current values, calls a function
//! that makes one value of them, and writes that value with the [`Context`] of the read, so it replaces nothing that
//! was not read.
//!
//! All functions return plain futures that work on any async runtime. Background work runs on threads of async-std's.
//!
//! A program needs no other module of this crate: every type that the functions here take or return is re-exported.
//!
//! | for | types |
//! | --- | --- |
//! | connecting | [`Client`], [`ConnectOptions`], [`Deadlines`], [`Credentials`]; [`Authority`] for development |
//! | reading | [`Get`], [`Reading`], [`Level`]; [`List`], [`KeyPage`] |
//! | watching | [`Watch`], [`Changes`], [`WatchEvent`], [`Cursor`] |
//! | writing | [`Updated`], [`Edit`], [`Put`], [`Receipt`], [`Context`] |
//! | deleting a prefix | [`DeletePrefix`], [`PrefixDeletion`], [`DeletePrefixError`] |
//! | writing on a condition | [`Condition`], [`ConditionalPut`], [`Decided`], [`Found`] |
//! | leases | [`Acquired`], [`Lease`] |
//! | errors | [`ConnectError`], [`ReadError`], [`WriteError`], [`UpdateError`], [`Problem`] |
//! | the cluster | [`Topology`], [`MemberView`], [`Status`], [`Explanation`], [`AdminRequest`] |
//!
//! ```text
//! Client ─▶ Get, Put, update ─▶ operation: attempts, retries, hedging, the outcome over all attempts
//!                                   │
//!                                   ▼
//!                                Cluster ─▶ Connection ═══ QUIC ═══ node        one per node, requests are pipelined
//!                                   ▲
//!                 topology_refresh: members, ring, lost nodes
//! ```

mod batch;
mod bootstrap;
mod clock;
mod cluster;
mod cluster_view;
mod conditional_put;
mod connection;
mod context;
mod delete_prefix;
mod direct_read;
mod error;
mod get;
pub(crate) mod held_lease;
#[cfg(feature = "cli")]
mod insert;
mod inspect;
mod latency;
mod lease;
mod list;
mod operation;
mod options;
mod outcome;
mod put;
mod reading;
mod receipt;
mod replies;
mod retry;
mod routing;
pub(crate) mod shared_timer;
mod throttle;
mod topology_refresh;
mod update;
mod watch;

use std::fmt;
use std::sync::Arc;

use crate::protocol::rng::Rng;

pub use conditional_put::{ConditionalPut, Decided, Found};
pub use context::{BadContext, Context};
pub use delete_prefix::{DeletePrefix, DeletePrefixError, PrefixDeletion};
/// The variant of [`UpdateError`] that is no failure: the change **is committed**, and the key has concurrent values
/// beside it. To repeat the update would apply the change twice. This is another name of [`UpdateError::Unmerged`].
pub use error::UpdateError::Unmerged as CommittedWithConflict;
pub use error::{
    AdminError, AskError, ConnectError, ReadError, SeedError, UnknownOutcome, Unmerged, UnmergedReason,
    UpdateError, WriteError,
};
pub use get::Get;
pub use lease::{Acquired, Lease};
pub use list::{KeyPage, List};
pub use options::{ConnectOptions, Deadlines};
pub use put::Put;
pub use reading::{Conflict, ReadAnswer, Reading};
pub use receipt::Receipt;
pub use update::{Edit, Updated};
pub use watch::{BadCursor, Changes, Cursor, Watch, WatchEvent};

// Keys, values and versions.
pub use crate::protocol::causality::{
    Condition, ContextToken, Dot, OperationId, OperationMark, Operations, Record, RecordHash, Sibling,
    VersionVector,
};
pub use crate::protocol::time::{Timestamp, WallTime};
pub use crate::protocol::wire::client::{Code, Level, Outcome, Problem, Written};
pub use bytes::Bytes;

// Nodes, the ring and its state.
pub use crate::protocol::id::{Actor, ClusterId, Incarnation, NodeId, Place, ReapEpoch};
pub use crate::protocol::ring::entry::{Entry, Name, Phase, Stage};
pub use crate::protocol::ring::member::{BadWeight, BadZone, Weight, Zone};
pub use crate::protocol::ring::replicas::{BadReplicas, Replicas};
pub use crate::protocol::ring::slot::{NoSuchSlot, Slot};
pub use crate::protocol::wire::client::{
    AdminAnswer, AdminRequest, Direction, Explanation, Fault, FaultRule, Health, Injected, MemberView,
    Obstacle, ReapCause, ReapWait, Reaping, ReplicaView, Status, Topology,
};

// Certificates and sockets.
pub use crate::transport::authority::{Authority, AuthorityError, CredentialPaths, Issued};
pub use crate::transport::certificate::{Credentials, CredentialsError, FileRole};
pub use crate::transport::error::BindError;
pub use crate::transport::identity::{Identity, IdentityError, Role};
pub use crate::transport::validity::Lifetime;

use cluster::Cluster;
use cluster_view::ClusterView;
use update::Round;

/// The former name of [`UnknownOutcome`].
#[deprecated(note = "renamed to `UnknownOutcome`")]
pub type Unsettled = UnknownOutcome;

/// A client of one cluster. Cheap to clone: the clones share connections and the view of the cluster, and any number
/// of requests may run at once. Dropping the future of a write does not undo it: it may still take effect.
///
/// ```no_run
/// use starling::client::{Client, CommittedWithConflict, ConnectOptions, Credentials};
///
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let credentials = Credentials::load("ca.pem".as_ref(), "me.pem".as_ref(), "me.key".as_ref())?;
/// let client = Client::connect(ConnectOptions::new(["127.0.0.1:7400".parse()?], credentials)).await?;
///
/// // Read, modify, write: the closure gets every concurrent value and makes one of them.
/// let updated = client
///     .update("cart:7", |carts| {
///         let mut items: Vec<&[u8]> = carts.iter().flat_map(|cart| cart.split(|byte| *byte == b',')).collect();
///         items.push(b"apple");
///         items.sort();
///         items.dedup();
///         items.join(&b',')
///     })
///     .await;
/// match updated {
///     Ok(_) => println!("the apple is in the cart"),
///     // Committed, too: the next update merges what others wrote at the same time. Do not repeat this one.
///     Err(CommittedWithConflict(left)) => println!("the apple is in one of the carts: {}", left.reason),
///     Err(error) => return Err(error.into()),
/// }
///
/// for value in client.get("cart:7").await?.values() {
///     println!("{}", String::from_utf8_lossy(value));
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct Client {
    cluster: Arc<Cluster>,
}

impl Client {
    /// Connects to the cluster through any of the seeds, gets its topology and computes the ring.
    ///
    /// The seeds are tried in parallel, each one 150 ms after the previous one. If none answers, the error lists the
    /// problem of each seed.
    pub async fn connect(options: ConnectOptions) -> Result<Client, ConnectError> {
        let mut seed = [0; 32];
        getrandom::fill(&mut seed).map_err(|error| ConnectError::Randomness(error.to_string()))?;
        if options.seeds.is_empty() {
            return Err(ConnectError::NoSeeds);
        }
        let endpoint = Cluster::bind(&options)?;
        let found = bootstrap::find(&endpoint, &options.seeds, options.deadlines.connect).await?;
        let (node, topology) = (found.topology.node, found.topology);
        let compute_view = move || ClusterView::new(topology, found.asked, found.answered, None);
        let view = async_std::task::spawn_blocking(compute_view).await;
        if let Some(wanted) = &options.via
            && view.node_named(wanted).is_none()
        {
            let names = view.topology().members.iter().map(|member| member.entry.name.clone());
            return Err(ConnectError::NoSuchNode { wanted: wanted.clone(), known: names.collect() });
        }
        let cluster = Arc::new(Cluster::new(options, endpoint, view, Rng::from_seed(seed)));
        cluster.add_link(node, found.link);
        let refresh_interval = cluster.options.deadlines.refresh;
        async_std::task::spawn(topology_refresh::run(Arc::downgrade(&cluster), refresh_interval));
        Ok(Client { cluster })
    }

    /// Sets host names of nodes, each a `HOST:PORT`, in place of those that were set before. They are looked up
    /// whenever no known node answers, so the client finds a cluster again even if all its addresses have changed.
    ///
    /// ```no_run
    /// # async fn run(client: starling::client::Client) {
    /// client.use_names(["db1.example:7400".to_owned(), "db2.example:7400".to_owned()]);
    /// # }
    /// ```
    pub fn use_names(&self, names: impl IntoIterator<Item = String>) {
        self.cluster.use_names(names.into_iter().collect());
    }

    /// Uses another certificate, or trusts other authorities. Open connections are replaced in the background, and answer the
    /// requests that they have. One stays in use if its node does not accept the new credentials.
    pub fn use_credentials(&self, credentials: &Credentials) -> Result<(), BindError> {
        self.cluster.endpoint().set_credentials(credentials)?;
        self.cluster.renew_connections();
        Ok(())
    }

    /// Reads a key: every concurrent value, and the [`Context`] that a write needs to replace them.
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

    /// Lists the keys that begin with `prefix`, in the order of their bytes; an empty prefix lists all. A page has 1,000 keys
    /// unless [`List::limit`] is set.
    ///
    /// Every key that exists during the whole listing is listed once, also while nodes fail, join and leave. One that is
    /// written or deleted meanwhile may be listed or not.
    ///
    /// ```no_run
    /// # async fn run(client: starling::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let mut page = client.list("cart:").await?;
    /// loop {
    ///     for key in &page.keys {
    ///         println!("{}", String::from_utf8_lossy(key));
    ///     }
    ///     let Some(next) = page.next else { break };
    ///     page = client.list("cart:").after(next).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn list(&self, prefix: impl AsRef<[u8]>) -> List {
        List::new(Arc::clone(&self.cluster), prefix.as_ref())
    }

    /// Reports the changes of the keys that begin with `prefix`, from the moment at which the result is there: each at least
    /// once, and those of one key in causal order, also while nodes fail, join and leave. `docs/watch.md` has the limits.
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

    /// The normal way to write: reads a key, calls `change` with all its current values (none, if the key is absent),
    /// and writes the result with the context of the read, so it replaces exactly the values that `change` was given.
    ///
    /// If another client writes the key at the same time, both values are kept. Then the update reads, changes and
    /// writes again, five times at most, and `change` finds **its own earlier result** among the values. So it must be
    /// idempotent, as adding to a set is. If it cannot be, like appending to a list, use
    /// [`update_merging`](Client::update_merging). To count, use [`increment`](Client::increment).
    ///
    /// `change` returns anything that converts into an [`Edit`]: a value, or an `Option` of one, where `None`
    /// deletes.
    ///
    /// # Errors
    ///
    /// An error may still mean that the change **is committed**: [`CommittedWithConflict`] says that concurrent
    /// values could not be merged, because new ones kept arriving or the key could not be reached any more. To repeat
    /// such an update would apply the change twice; the next update of the key merges. See [`UpdateError`] for all
    /// variants.
    #[must_use = "an error may say that the change is committed: see `UpdateError::committed`"]
    pub async fn update<E: Into<Edit>>(
        &self,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(&[Bytes]) -> E,
    ) -> Result<Updated, UpdateError> {
        let change = |round: Round<'_>| change(round.values).into();
        update::run(Arc::clone(&self.cluster), bytes_of(key), true, change).await
    }

    /// Like [`update`](Client::update), with separate functions for merging and changing: `merge` makes one value of
    /// several (it is called only if there are several, once per round), `change` is applied to the result, exactly
    /// once.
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
    /// // To repeat an update that is committed would add the line twice.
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
    /// As for [`update`](Client::update): an error may still mean that the change is committed.
    #[must_use = "an error may say that the change is committed: see `UpdateError::committed`"]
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
        update::run(Arc::clone(&self.cluster), bytes_of(key), false, rounds).await
    }

    /// Writes a value that replaces the values of a reading. The context of the reading identifies them and the key.
    ///
    /// ```no_run
    /// # async fn run(client: starling::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// let reading = client.get("greeting").await?;
    /// let receipt = client.put_with(reading.context(), "hello").await?;
    /// assert!(receipt.siblings > 1 || client.get("greeting").await?.values() == ["hello"]);
    /// # Ok(())
    /// # }
    /// ```
    pub fn put_with(&self, seen: &Context, value: impl Into<Bytes>) -> Put {
        let token = seen.token().cloned();
        Put::new(Arc::clone(&self.cluster), seen.key().clone(), Some(value.into()), token)
    }

    /// Writes a value without reading first. It replaces nothing: current values stay beside it, and readers get all
    /// of them. Right for keys that are written once; for all others use [`update`](Client::update).
    pub fn put_blind(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Put {
        Put::new(Arc::clone(&self.cluster), bytes_of(key), Some(value.into()), None)
    }

    /// Deletes a key: the coordinating node reads it and deletes the values that it read. A value that is written
    /// concurrently stays.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Put {
        Put::new(Arc::clone(&self.cluster), bytes_of(key), None, None)
    }

    /// Deletes the values of a reading. Values that were written since then stay. If the key had never been written,
    /// there is nothing to delete, and the result is [`NotApplied`](WriteError::NotApplied).
    pub fn delete_with(&self, seen: &Context) -> Put {
        Put::new(Arc::clone(&self.cluster), seen.key().clone(), None, seen.token().cloned())
            .requiring_context()
    }

    /// Adds to a number; a negative one subtracts. Nothing that is added is lost, however many clients add at the same time,
    /// also on both sides of a partition, and nothing is added twice. A key without a value counts from 0, and reads return
    /// the sum as text.
    ///
    /// All attempts go to the node that took the first one, which recognizes them. If it restarts before it has answered,
    /// the result is [`Unknown`](WriteError::Unknown): the number may have been added or not.
    ///
    /// Increments use a [sloppy](Put::sloppy) quorum by default: hints on other nodes count towards the majority, so reads
    /// and backups can miss a committed increment until its hints are delivered. [`Put::strict`] counts only replicas, and so
    /// does `w(Level::All)`.
    ///
    /// To set a counter back, subtract what you have read. A delete, or a put with the context of a reading, ends the
    /// counter together with what others add meanwhile. A put without a context is refused.
    ///
    /// ```no_run
    /// # async fn run(client: starling::client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// client.increment("visits", 1).await?;
    /// if let Some(visits) = client.get("visits").await?.latest() {
    ///     println!("{} visits", String::from_utf8_lossy(visits));
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub fn increment(&self, key: impl AsRef<[u8]>, number: i64) -> Put {
        Put::adding(Arc::clone(&self.cluster), bytes_of(key), number)
    }

    /// Puts a value if a condition holds of the key (compare-and-set). Writes on conditions happen one after the other, on
    /// whatever sides of a partition their clients are; only the side with a majority of the owners can do them.
    ///
    /// ```no_run
    /// # use starling::client::{Client, Condition, Decided, WriteError};
    /// # async fn example(client: &Client) -> Result<(), WriteError> {
    /// match client.put_if("leader", Condition::Absent, "n1").await? {
    ///     Decided::Done(_) => println!("n1 leads"),
    ///     Decided::NotDone(found) => println!("{:?} leads", found.values),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// From then on majority reads of the key are linearizable. Other writes change it only if nobody else has done so since
    /// their client read it.
    pub fn put_if(
        &self,
        key: impl AsRef<[u8]>,
        condition: Condition,
        value: impl Into<Bytes>,
    ) -> ConditionalPut {
        let put = Put::new(Arc::clone(&self.cluster), bytes_of(key), Some(value.into()), None);
        ConditionalPut::new(put, condition)
    }

    /// Deletes a key if a condition holds of it; see [`put_if`](Client::put_if).
    pub fn delete_if(&self, key: impl AsRef<[u8]>, condition: Condition) -> ConditionalPut {
        let delete = Put::new(Arc::clone(&self.cluster), bytes_of(key), None, None);
        ConditionalPut::new(delete, condition)
    }

    /// Runs many requests at once, up to 64 at a time, and returns the result of each, in the order of the requests. Each
    /// goes to an owner of its key. They are independent: one may fail while the others take effect.
    ///
    /// ```no_run
    /// # async fn run(client: starling::client::Client) {
    /// let carts = [("cart:7", "apple"), ("cart:8", "pear")];
    /// let written = client.batch(carts.map(|(key, value)| client.put_blind(key, value))).await;
    /// for ((key, _), result) in carts.iter().zip(written) {
    ///     if let Err(error) = result {
    ///         println!("{key}: {error}");
    ///     }
    /// }
    /// let readings = client.batch(carts.map(|(key, _)| client.get(key))).await;
    /// # }
    /// ```
    pub async fn batch<R: IntoFuture>(&self, requests: impl IntoIterator<Item = R>) -> Vec<R::Output> {
        batch::run(requests).await
    }

    /// The members of the cluster as this client knows them, without a request.
    #[must_use]
    pub fn members(&self) -> Vec<MemberView> {
        self.cluster.view().topology().members.clone()
    }

    /// The owners of a key as this client computes them, in the order of the ring, without a request.
    #[must_use]
    pub fn owners(&self, key: impl AsRef<[u8]>) -> Vec<NodeId> {
        self.cluster.view().owners(key.as_ref()).to_vec()
    }

    /// The name of a node, if this client knows it.
    #[must_use]
    pub fn name_of(&self, node: NodeId) -> Option<Name> {
        self.cluster.view().member(node).map(|member| member.entry.name.clone())
    }

    /// Closes all connections. Running requests end with what is known of them; later ones fail. Dropping the last
    /// clone of a client does the same, without waiting until the nodes have been told.
    pub async fn close(&self) {
        self.cluster.close();
        self.cluster.endpoint().close("the client is done").await;
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("seeds", &self.cluster.options.seeds).finish_non_exhaustive()
    }
}

fn bytes_of(key: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(key.as_ref())
}
