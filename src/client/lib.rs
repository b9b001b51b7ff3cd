//! The Starling client library.
//!
//! Start with [`Client`]. [`Client::set`] stores a value in place of the current one. If the new value depends on
//! the old one, use [`Client::update`]: it reads the key's current values, passes them to your closure, and
//! writes the result back with the causal [`Context`] of the read, so it never overwrites a value that you have
//! not seen.
//!
//! The futures work on any async runtime. Background tasks run on async-std's threads.
//!
//! This is the only module that an application needs: it re-exports every type that its functions take or
//! return. In its names, an *owner* is a replica: one of the nodes that store a key. To *reap* is to garbage-collect
//! tombstones, and a *subtotal* is a counter's partial sum.
//!
//! | purpose | types |
//! | --- | --- |
//! | connecting | [`Client`], [`ConnectOptions`], [`Deadlines`], [`Credentials`]; [`Authority`] for development |
//! | reading | [`Get`], [`Reading`], [`Level`]; [`List`], [`KeyPage`] |
//! | watching | [`Watch`], [`Changes`], [`WatchEvent`], [`Cursor`] |
//! | writing | [`Set`], [`Updated`], [`Edit`], [`Put`], [`Receipt`], [`Context`] |
//! | maps and sets that merge | [`Map`], [`FieldValue`] |
//! | deleting a prefix | [`DeletePrefix`], [`PrefixDeletion`], [`DeletePrefixError`] |
//! | conditional writes (CAS) | [`Condition`], [`ConditionalPut`], [`Decided`], [`Found`] |
//! | atomic read-modify-write | [`AtomicKey`], [`AtomicEntry`], [`Revision`] |
//! | leases | [`Acquired`], [`Lease`] |
//! | errors | [`ConnectError`], [`ReadError`], [`WriteError`], [`UpdateError`], [`Problem`] |
//! | inspecting the cluster | [`Topology`], [`MemberView`], [`Status`], [`Explanation`], [`AdminRequest`] |
//!
//! ```text
//! Client ─▶ Get, Put, update ─▶ operation: attempts, retries, hedging, the overall outcome
//!                                   │
//!                                   ▼
//!                                Cluster ─▶ Connection ─▶ platform ═══ QUIC ═══ node
//!                                   ▲
//!                 topology_refresh: members, ring, reconnects
//! ```

#![warn(missing_docs)]

mod atomic;
mod cluster;
mod error;
mod operation;
mod options;
#[doc(hidden)]
pub mod platform;
mod requests;
#[cfg(feature = "system")]
#[doc(hidden)]
pub mod system;
mod watch;

use std::fmt;
use std::sync::Arc;

use starling_core::rng::Rng;
use starling_core::wire::client::Mutation;

pub use atomic::{AtomicEntry, AtomicKey};
/// An alias of [`UpdateError::Unmerged`], the one [`UpdateError`] variant that is not a failure. The change
/// **is committed**, but the key still has concurrent values. Do not retry the update: that would apply the
/// change twice.
pub use error::UpdateError::Unmerged as CommittedWithConflict;
pub use error::{
    AdminError, AskError, ConnectError, ReadError, SeedError, UnknownOutcome, Unmerged, UnmergedReason,
    UpdateError, WriteError,
};
pub use options::Deadlines;
pub use requests::conditional_put::{ConditionalPut, Decided, Found};
pub use requests::context::{BadContext, Context};
pub use requests::delete_prefix::{DeletePrefix, DeletePrefixError, PrefixDeletion};
pub use requests::get::Get;
#[doc(hidden)]
pub use requests::held_lease;
pub use requests::lease::{Acquired, Lease};
pub use requests::list::{KeyPage, List};
pub use requests::map::{FieldValue, Map};
pub use requests::put::Put;
pub use requests::reading::{Conflict, Reading};
pub use requests::receipt::Receipt;
pub use requests::set::Set;
pub use requests::update::{Edit, Updated};
#[cfg(feature = "system")]
#[doc(inline)]
pub use system::ConnectOptions;
pub use watch::{BadCursor, Changes, Cursor, Watch, WatchEvent};

// Keys, values and versions.
pub use bytes::Bytes;
pub use starling_core::causality::{
    Condition, ContextToken, Dot, OperationId, OperationMark, Operations, Record, RecordHash, Revision,
    Sibling, VersionVector,
};
pub use starling_core::time::{Timestamp, WallTime};
#[doc(hidden)]
pub use starling_core::wire::client::Reason;
pub use starling_core::wire::client::{Code, Level, Outcome, Problem, ReadAnswer, Written};

// Nodes, the ring and its state.
pub use starling_core::id::{Actor, ClusterId, GcEpoch, Incarnation, NodeId, Place};
pub use starling_core::ring::entry::{Entry, Name, Phase, Stage};
pub use starling_core::ring::member::{BadWeight, BadZone, Weight, Zone};
pub use starling_core::ring::replicas::{BadReplicas, Replicas};
pub use starling_core::ring::slot::{NoSuchSlot, Slot};
pub use starling_core::wire::client::{
    AdminAnswer, AdminRequest, Direction, Explanation, Fault, FaultRule, GcCause, GcStatus, GcWait, Health,
    Injected, MemberView, Obstacle, ReplicaView, Status, Topology,
};
// For the lab and the gateways.
#[doc(hidden)]
pub use starling_core::wire::client::{ClientFault, ClientFaultSource};

// Certificates and sockets.
#[cfg(feature = "system")]
pub use starling_transport::{
    authority::{Authority, AuthorityError, CredentialPaths, Issued},
    certificate::{Credentials, CredentialsError, FileRole},
    error::BindError,
    identity::{Identity, IdentityError, Role},
    scope::{BadScope, Scope},
    validity::Lifetime,
};

use cluster::Cluster;
use cluster::node_time::Estimator;
use cluster::view::ClusterView;
use platform::{Platform, Settings};
use requests::update::Round;

/// A client for one cluster.
///
/// Cloning is cheap: clones share their connections and their view of the cluster, and any number of requests
/// can run concurrently. Dropping a write's future does not cancel the write, which may still take effect.
///
/// ```no_run
/// use starling::client::{Client, CommittedWithConflict, ConnectOptions, Credentials};
///
/// # async fn run() -> Result<(), Box<dyn std::error::Error>> {
/// let credentials = Credentials::load("ca.pem".as_ref(), "me.pem".as_ref(), "me.key".as_ref())?;
/// let client = Client::connect(ConnectOptions::new(["127.0.0.1:7400".parse()?], credentials)).await?;
///
/// // Read-modify-write: the closure receives all concurrent values and returns their replacement.
/// let updated = client
///     .update("visitors", |lists| {
///         let mut names: Vec<&[u8]> = lists.iter().flat_map(|list| list.split(|byte| *byte == b',')).collect();
///         names.push(b"Ada");
///         names.sort();
///         names.dedup();
///         names.join(&b',')
///     })
///     .await;
/// match updated {
///     Ok(_) => println!("Ada is in the list"),
///     // Also committed, so do not retry. The next update merges the concurrent values.
///     Err(CommittedWithConflict(left)) => println!("Ada is in one of the lists: {}", left.reason),
///     Err(error) => return Err(error.into()),
/// }
///
/// for value in client.get("visitors").await?.values() {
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
    /// Like `connect`, on any platform.
    #[doc(hidden)]
    pub async fn connect_on(
        platform: Arc<dyn Platform>,
        options: Settings,
        rng: Rng,
    ) -> Result<Client, ConnectError> {
        let found = cluster::discovery::find(&*platform, &options.seeds, options.deadlines.connect).await?;
        // A client that is pinned to one node contacts no other.
        let time = match found.topology.knows_time {
            false if options.via.is_none() => {
                cluster::discovery::time_of_others(&*platform, &found.topology, found.time).await
            }
            is_known => Estimator::new(found.time, is_known),
        };
        let node = found.topology.node;
        let view = ClusterView::new(&*platform, found.topology, None).await;
        if let Some(wanted) = &options.via
            && view.node_named(wanted).is_none()
        {
            let names = view.topology().members.iter().map(|member| member.entry.name.clone());
            return Err(ConnectError::NoSuchNode { wanted: wanted.clone(), known: names.collect() });
        }
        let cluster = Arc::new(Cluster::new(platform, options, view, time, rng));
        cluster.add_link(node, found.link, 0);
        let refresh = cluster::topology_refresh::run(Arc::downgrade(&cluster), Arc::clone(&cluster.platform));
        cluster.platform.spawn(Box::pin(refresh));
        Ok(Client { cluster })
    }

    /// Sets the nodes' host names, each as `HOST:PORT`, replacing any set earlier. The client resolves them
    /// whenever no known node responds, so it can find the cluster again even if every address has changed.
    ///
    /// ```no_run
    /// # async fn run(client: starling::client::Client) {
    /// client.use_names(["db1.example:7400".to_owned(), "db2.example:7400".to_owned()]);
    /// # }
    /// ```
    pub fn use_names(&self, names: impl IntoIterator<Item = String>) {
        self.cluster.use_names(names.into_iter().collect());
    }

    /// Reads a key. The result holds all of its concurrent values, and the [`Context`] that a write needs to
    /// replace them.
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

    /// Lists the keys that start with `prefix`, in byte order. An empty prefix matches every key. A page
    /// holds up to 1,000 keys unless you set [`List::limit`].
    ///
    /// A key that exists for the whole duration of the listing appears exactly once, even while nodes fail,
    /// join or leave. A key that is written or deleted during the listing may or may not appear.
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

    /// Watches the keys that start with `prefix`, from the moment the returned future resolves.
    ///
    /// Changes are delivered at least once, and in causal order for each key, even while nodes fail, join or
    /// leave. See `docs/applications/watches.md` for the limits.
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

    /// Reads a key, modifies it and writes it back. This is the usual way to write.
    ///
    /// `change` receives all of the key's current values (an empty slice if the key is absent). Its result is
    /// written with the context of the read, and therefore replaces exactly those values. `change` can return
    /// anything that converts into an [`Edit`]: a value, or an `Option` in which `None` deletes the key.
    ///
    /// If another client writes the key concurrently, both values are kept and the update runs another round,
    /// up to five in all. In those rounds `change` finds **its own earlier result** among the values, so it
    /// must be idempotent, like adding to a set. For a change that is not idempotent, such as appending to a
    /// list, use [`update_merging`](Client::update_merging). For counters, use
    /// [`increment`](Client::increment).
    ///
    /// On a key that has had a conditional write, a concurrent change makes the write fail instead of
    /// creating a sibling. The update then starts over with the new value, and keeps trying until the request
    /// deadline.
    ///
    /// # Errors
    ///
    /// An error does not always mean that the change failed. [`CommittedWithConflict`] means that it **is
    /// committed** but the concurrent values could not be merged, because new ones kept arriving or the key
    /// became unavailable. Do not retry such an update, because that would apply the change twice. The next
    /// update of the key merges the values. See [`UpdateError`] for the other variants.
    #[must_use = "the change may be committed despite an error: see `UpdateError::committed`"]
    pub async fn update<E: Into<Edit>>(
        &self,
        key: impl AsRef<[u8]>,
        mut change: impl FnMut(&[Bytes]) -> E,
    ) -> Result<Updated, UpdateError> {
        let change = |round: Round<'_>| change(round.values).into();
        requests::update::run(Arc::clone(&self.cluster), bytes_of(key), true, change).await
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
    /// On a key that has had a conditional write, a concurrent change fails the update with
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
        requests::update::run(Arc::clone(&self.cluster), bytes_of(key), false, rounds).await
    }

    /// Writes a value that replaces the values returned by an earlier read. `seen`, the context of that read,
    /// identifies both the key and the values to replace.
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
        self.write(seen.key().clone(), Mutation::Put { value: value.into(), context: token, ttl: None })
    }

    /// Writes a value without reading the key first.
    ///
    /// A blind put replaces nothing: existing values remain as siblings, and reads return all of them. Use it
    /// for keys that are written only once, and [`set`](Client::set) or [`update`](Client::update) otherwise.
    pub fn put_blind(&self, key: impl AsRef<[u8]>, value: impl Into<Bytes>) -> Put {
        self.write(bytes_of(key), Mutation::Put { value: value.into(), context: None, ttl: None })
    }

    /// Deletes a key: reads it from a majority, and deletes the values that this read finds. A concurrent write
    /// survives, however late or often the delete is retried.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Put {
        self.write(bytes_of(key), Mutation::Delete { context: None })
    }

    /// Deletes the values returned by an earlier read, and keeps any written since. If that read found no
    /// record of the key, there is nothing to delete and the call fails with
    /// [`NotApplied`](WriteError::NotApplied).
    pub fn delete_with(&self, seen: &Context) -> Put {
        self.write(seen.key().clone(), Mutation::Delete { context: seen.token().cloned() })
            .requiring_context()
    }

    /// Adds `number`, which may be negative, to a counter. An absent key counts as 0, and reads return the
    /// total as text.
    ///
    /// No increment is lost or counted twice, however many clients increment concurrently, even on both sides
    /// of a partition. Each side needs a replica of the key, and enough other nodes to make up the quorum.
    ///
    /// Retries go to the node that received the first attempt, which deduplicates them. If that node restarts
    /// before it replies, the result is [`Unknown`](WriteError::Unknown): the increment may or may not have
    /// been applied.
    ///
    /// Increments use a [sloppy](Put::sloppy) quorum by default: a hint that another node stores for an
    /// unreachable replica counts towards the majority, so reads and backups can miss a committed increment
    /// until its hints are delivered. [`Put::strict`] counts only replicas, and so does `w(Level::All)`.
    /// [`Receipt::acks`] lists the replicas that have the increment, and [`Receipt::hinted`] the nodes with a hint.
    ///
    /// Once the key has had an [atomic update](Client::atomic) or a conditional write, increments run as atomic ones
    /// too, and need a majority whatever their consistency level.
    ///
    /// To reset a counter, subtract the value you read. A delete, or a put with the context of a read,
    /// discards the counter along with any concurrent increments. Unless they are [strict](Put::strict), that includes
    /// later increments on the small side of a partition. A put without a context is rejected.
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
        self.write(bytes_of(key), Mutation::Increment { by: number })
    }

    /// Writes a value only if `condition` holds (compare-and-set, CAS).
    ///
    /// Conditional writes to a key are linearizable. During a partition, they succeed only on the side that
    /// has a majority of the key's replicas.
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
    /// After the first conditional write, majority reads of the key are linearizable too, and a plain write
    /// succeeds only if the key has not changed since the client read it. If the condition fails on a plain key, the
    /// key stays plain. Conditional writes always use a majority, and are refused for a counter or a key with siblings.
    pub fn put_if(
        &self,
        key: impl AsRef<[u8]>,
        condition: Condition,
        value: impl Into<Bytes>,
    ) -> ConditionalPut {
        let mutation = Mutation::PutIf { condition, value: value.into(), ttl: None };
        ConditionalPut::new(self.write(bytes_of(key), mutation))
    }

    /// Deletes a key only if `condition` holds. See [`put_if`](Client::put_if).
    pub fn delete_if(&self, key: impl AsRef<[u8]>, condition: Condition) -> ConditionalPut {
        ConditionalPut::new(self.write(bytes_of(key), Mutation::DeleteIf { condition }))
    }

    /// Makes any kind of change. A TTL in `mutation` is ignored; use [`Put::ttl`].
    #[doc(hidden)]
    pub fn write(&self, key: Bytes, mutation: Mutation) -> Put {
        Put::new(Arc::clone(&self.cluster), key, mutation)
    }

    /// Runs many requests concurrently, and returns their results in request order. Up to 64 are in flight at a
    /// time, and fewer if the values are large.
    ///
    /// Each request is routed to a replica of its own key. A batch is not atomic: some requests may fail
    /// while others take effect.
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
        requests::batch::run(&self.cluster, requests).await
    }

    /// The client's clocks and socket, on which a soak test connects its other clients.
    #[doc(hidden)]
    #[must_use]
    pub fn platform(&self) -> Arc<dyn Platform> {
        Arc::clone(&self.cluster.platform)
    }

    /// Returns the cluster's members from the client's cached topology. Sends no request.
    #[must_use]
    pub fn members(&self) -> Vec<MemberView> {
        self.cluster.view().topology().members.clone()
    }

    /// Returns a key's replicas in ring order, computed from the cached topology. Sends no request.
    #[must_use]
    pub fn owners(&self, key: impl AsRef<[u8]>) -> Vec<NodeId> {
        self.cluster.view().replicas_of(key.as_ref()).to_vec()
    }

    /// Whether a key has lost its majority, counting only replicas that have been down for a while. Sends no
    /// request, so the answer may be outdated.
    #[doc(hidden)]
    #[must_use]
    pub fn is_quorum_down(&self, key: &[u8]) -> bool {
        let view = self.cluster.view();
        let replicas = view.replicas_of(key);
        let is_down = |node: &&NodeId| view.is_declared_down(**node) && !self.cluster.may_reach(**node);
        replicas.iter().filter(is_down).count() >= replicas.len().div_ceil(2).max(1)
    }

    /// Returns a node's name, if the node is in the cached topology.
    #[must_use]
    pub fn name_of(&self, node: NodeId) -> Option<Name> {
        self.cluster.view().member(node).map(|member| member.entry.name.clone())
    }

    /// Closes all connections. In-flight requests return immediately, so the outcome of a write may be
    /// unknown. Later requests fail.
    ///
    /// Dropping the last clone of a client does the same, but does not wait for the nodes to be notified.
    pub async fn close(&self) {
        self.cluster.close();
        self.cluster.platform.close().await;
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
