//! The handle that applications hold. Each file in [`requests`](crate::requests) adds its methods.

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use starling_core::id::NodeId;
use starling_core::ring::entry::Name;
use starling_core::rng::Rng;
use starling_core::wire::client::MemberView;

use crate::atomic::queue::Queues;
use crate::cluster::node_time::Estimator;
use crate::cluster::view::ClusterView;
use crate::cluster::{Cluster, discovery};
use crate::error::ConnectError;
use crate::operation::topology_refresh;
use crate::options::Settings;
use crate::platform::Platform;
use crate::transaction::queue::TransactionQueue;
use crate::watch_group::Groups;

/// A client for one cluster. Once it has connected, it refuses the nodes of any other, also at the same addresses.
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
    pub(crate) cluster: Arc<Cluster>,
    pub(crate) atomic_queues: Arc<Queues>,
    pub(crate) transactions: Arc<TransactionQueue>,
    pub(crate) watches: Arc<Groups>,
}

impl Client {
    /// Like `connect`, on any platform.
    #[doc(hidden)]
    pub async fn connect_on(
        platform: Arc<dyn Platform>,
        options: Settings,
        rng: Rng,
    ) -> Result<Client, ConnectError> {
        let found = discovery::find(&*platform, &options.seeds, options.deadlines.connect).await?;
        if let Some(cluster) = found.topology.cluster {
            platform.set_cluster(cluster);
        }
        // A client that is pinned to one node contacts no other.
        let time = match found.topology.knows_time {
            false if options.via.is_none() => {
                discovery::time_of_others(&*platform, &found.topology, found.time).await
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
        let refresh = topology_refresh::run(Arc::downgrade(&cluster), Arc::clone(&cluster.platform));
        cluster.platform.spawn(Box::pin(refresh));
        Ok(Client {
            cluster,
            atomic_queues: Arc::default(),
            transactions: Arc::default(),
            watches: Arc::default(),
        })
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

pub(crate) fn bytes_of(key: impl AsRef<[u8]>) -> Bytes {
    Bytes::copy_from_slice(key.as_ref())
}
