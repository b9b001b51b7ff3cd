//! Runs a protocol node in a process, connecting it to the disk, the network and clocks.
//!
//! ```text
//!  peers ──┐                       ┌──▶ peers      one QUIC connection per pair of nodes
//!  clients ┼──▶ driver ─▶ Node ─▶ ─┼──▶ clients    the responses to a batch of requests are sent together
//!  timer ──┤      ▲                └──▶ disk ─▶ log thread, store thread
//!  disk ───┘      └── one lock, one executor thread
//! ```

#![allow(clippy::disallowed_methods, clippy::disallowed_types, reason = "this crate does real I/O")]

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_std::channel::{Receiver, Sender, bounded};
use bytes::Bytes;
use futures_lite::future;
use starling_core::codec;
use starling_core::config::NodeConfig;
use starling_core::id::{ClusterId, NodeId};
use starling_core::ring::entry::{Entry, Name};
use starling_core::rng::Rng;
use starling_core::wire::boot::{BootClaim, BootRecord};
use starling_protocol::membership::Recovered;
use starling_protocol::node::{self, Node, StartError};
use starling_storage::op::MetaKey;
use starling_transport::certificate::Credentials;
use starling_transport::endpoint::{Endpoint, EndpointOptions};
use starling_transport::error::BindError;
use starling_transport::faults::Faults;
use starling_transport::http3::Http3Connection;
use starling_transport::identity::Identity;
use starling_transport::tls::Protocol;
use thiserror::Error;

pub mod access;
mod activity;
pub mod addresses;
mod client_faults;
mod clock;
pub mod cluster_name;
pub mod config;
mod dialling;
mod driver;
mod handle;
pub mod host_names;
mod lab_tap;
pub mod machine;
mod metrics;
mod open_links;
mod opening;
mod peer_frames;
mod peers;
mod process_status;
mod relay;
mod reset_secret;
mod self_checks;
mod sessions;
pub mod signals;
mod upkeep;
mod version;
mod waiting_inputs;

use starling_disk::{Disk, DiskOptions, OpenError, Poisoned};

use clock::Clock;
pub use clock::follow_clock_offset;
use cluster_name::ClusterNameError;
use driver::Driver;
pub use handle::NodeHandle;
use host_names::HostNames;
pub use lab_tap::LabTap;
use peers::Peers;
use sessions::AdminHandler;
pub use version::{program_version, set_commit};

/// How long a stopping node waits for requests in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason given to peers and clients when a stopping node closes or refuses their links.
const STOPPING_REASON: &str = "the node is stopping";

/// Everything needed to run a node in this process.
#[derive(Clone, Debug)]
pub struct ServerOptions {
    /// The protocol's configuration. In its addresses, port 0 means the port that the OS picks.
    pub node: NodeConfig,
    /// The address to listen on.
    pub listen: SocketAddr,
    /// The host names of the node's seeds and advertised addresses, which are resolved again while the node
    /// runs. Empty if there are none.
    pub names: HostNames,
    /// The data directory.
    pub data: PathBuf,
    pub disk: DiskOptions,
    /// The node's certificate and key.
    pub credentials: Credentials,
    /// Whether faults may be injected into the node's socket.
    pub faults: bool,
    /// The action to take if the data is missing or cannot be trusted.
    pub recovery: Recovery,
    /// Receives incoming HTTP/3 connections; `None` if the node does not serve HTTP/3.
    pub http3: Option<Sender<Http3Connection>>,
    /// The ID of a new node, in place of a random one. Only a lab sets it.
    pub chosen_id: Option<NodeId>,
}

/// How a node starts if its data directory is empty or cannot be trusted.
#[derive(Clone, Debug, Default)]
pub enum Recovery {
    /// An empty directory means a new node. An untrusted directory is an error.
    #[default]
    Off,
    /// The operator wants the node rebuilt from the other replicas if its data is lost. With an empty or
    /// untrusted directory, [`run`] fails with an error for which [`RunError::is_data_loss`] is true. The
    /// caller then asks the other members for this node's membership entry, and runs the node again with
    /// [`Recovery::As`].
    Wanted,
    /// The directory is empty, and the node is recovered as the member with this entry.
    As(Box<Entry>),
}

/// Why a node stopped, or did not start. Acknowledged writes are on disk in every case.
#[derive(Debug, Error)]
pub enum RunError {
    /// The data directory cannot be used.
    #[error(transparent)]
    Disk(#[from] OpenError),
    /// The data directory belongs to another cluster.
    #[error(transparent)]
    ClusterName(#[from] ClusterNameError),
    /// The durable state does not match the configuration.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The socket cannot be opened.
    #[error(transparent)]
    Bind(#[from] BindError),
    /// The data directory is empty, and the node must not start as a new one.
    #[error("the data directory {} is empty", .0.display())]
    NoData(PathBuf),
    /// The OS random number generator failed.
    #[error("the system's random number generator failed: {0}")]
    Randomness(getrandom::Error),
    /// The disk failed while the node ran.
    #[error(transparent)]
    Poisoned(#[from] Poisoned),
    /// The node's code panicked, so its state can no longer be trusted.
    #[error("the node panicked (see the log); restart it, and please report the bug")]
    Panicked,
    /// Another process has taken over this node's identity by recovering it without its data. This process
    /// must exit, because its acknowledgements no longer count.
    #[error(
        "this node was recovered by another process (amnesia generation {generation}), so this process is \
         fenced off. Either move its data directory aside, or stop the other process and restart this one \
         with --recover"
    )]
    Fenced {
        /// The other process's amnesia generation: a counter that a node increases whenever it has lost
        /// records.
        generation: u32,
    },
    /// Another member remembers a later state of this node than the node's data directory holds. Either the
    /// directory is an old copy, or another process is running from a copy.
    #[error(
        "the data directory is stale: {by} has seen a later state of this node ({}). The directory is a \
         restored backup or a copy, or another process is running from a copy of it. Make sure that no other \
         process is running as this node, move the directory aside, and start the node with --recover to \
         rebuild it from the other replicas",
        describe_mismatch(remembers, claim)
    )]
    StaleDirectory {
        /// The name of that member.
        by: String,
        /// The latest run of this node that the member knows of, and the log position it had reached.
        remembers: BootRecord,
        /// This process's report of its current and previous runs.
        claim: Box<BootClaim>,
    },
    /// The node is new, but the cluster already has a member with its name.
    #[error(
        "the cluster already has a member named {name} ({member}), but this data directory holds none of its \
         data. If the disk of {name} is not mounted, mount it and restart the node. If the data is lost, \
         start the node with --recover to rebuild it from the other replicas. To add a new node, choose a \
         different --name"
    )]
    NameTaken {
        name: Name,
        /// The existing member's id.
        member: NodeId,
    },
    /// The node has left the cluster, and the other members no longer need anything from it.
    #[error(
        "{name} has left the cluster{}. To reuse this machine, move the data directory aside; it will then \
         join as a new node",
        if *has_handed_over {
            " and handed over all of its data"
        } else {
            ": it was removed as lost by `starling members remove` or `replace`"
        }
    )]
    Retired {
        name: Name,
        /// Whether it handed over all of its data.
        has_handed_over: bool,
    },
    /// The other peers refuse this one's key.
    #[error(
        "this peer is no longer in the cluster: its key has been revoked. To use this machine again, move the data \
         directory aside and run `starling invite` on a peer"
    )]
    Revoked,
    /// The UDP socket failed permanently.
    #[error("the node's UDP socket has failed; see the log for the cause")]
    SocketFailed,
}

/// Describes how the run that another member remembers differs from the run that the data directory records.
fn describe_mismatch(remembers: &BootRecord, claim: &BootClaim) -> String {
    let BootClaim { now, began, .. } = claim;
    if remembers.directory == now.directory && remembers.position <= *began {
        return format!(
            "incarnation {} did not run on this copy of the directory, or not to its end",
            remembers.incarnation.0
        );
    }
    format!(
        "incarnation {} reached log position {}, but this directory's log only reached {} when incarnation \
         {} started",
        remembers.incarnation.0, remembers.position.0, began.0, now.incarnation.0
    )
}

impl RunError {
    /// Whether this data directory is obsolete, so that the node must not be restarted from it. Either the
    /// node has left the cluster, or it has reached a later state than the directory holds, possibly in
    /// another process.
    #[must_use]
    pub fn is_superseded(&self) -> bool {
        matches!(
            self,
            RunError::Fenced { .. }
                | RunError::StaleDirectory { .. }
                | RunError::Retired { .. }
                | RunError::Revoked
        )
    }

    /// Whether the data is lost or untrusted. The node can then be rebuilt from the other replicas.
    #[must_use]
    pub fn is_data_loss(&self) -> bool {
        use starling_disk::OpenError::{CorruptFile, DiskFault, Store, Untrusted};
        matches!(
            self,
            RunError::NoData(_)
                | RunError::Disk(Untrusted(_) | Store(_) | CorruptFile(_) | DiskFault { .. })
                | RunError::StaleDirectory { .. }
                | RunError::Fenced { .. }
                | RunError::NameTaken { .. }
        )
    }
}

/// Called by [`run`] when the node starts listening, and before it stops.
pub trait Observer: Send {
    /// The node has started listening.
    fn listening(&mut self, node: NodeHandle);

    /// The node is about to stop. It keeps serving until this completes.
    fn drain(&mut self) -> impl Future<Output = ()> + Send {
        async {}
    }
}

impl<F: FnMut(SocketAddr) + Send> Observer for F {
    fn listening(&mut self, node: NodeHandle) {
        self(node.address());
    }
}

/// Runs a node until an admin stops it, or until `stop_requests` has a message or is closed. The node then rejects
/// new requests, finishes those in flight, announces its shutdown to the other members and syncs its disk before
/// this function returns. After another message it no longer waits for requests.
///
/// Opening and closing the data directory block the calling thread.
pub async fn run(
    server_options: ServerOptions,
    mut observer: impl Observer,
    stop_requests: &Receiver<()>,
) -> Result<(), RunError> {
    let ServerOptions {
        mut node,
        listen,
        mut names,
        data,
        disk: disk_options,
        credentials,
        faults,
        recovery,
        http3,
        chosen_id,
    } = server_options;
    let mut seed = [0; 32];
    getrandom::fill(&mut seed).map_err(RunError::Randomness)?;
    let mut rng = Rng::from_seed(seed);

    let (wake, disk_wakeups) = bounded(1);
    let wake = move || {
        let _ = wake.try_send(());
    };
    let is_interrupted = || !stop_requests.is_empty() || stop_requests.is_closed();
    let disk = match Disk::open_with_interrupt(&data, disk_options, wake, is_interrupted) {
        Err(interrupted @ OpenError::Interrupted) => {
            tracing::info!("{interrupted}");
            return Ok(());
        }
        disk => disk?,
    };
    let has_data = disk.meta().contains_key(&MetaKey::Identity);
    if !has_data && matches!(recovery, Recovery::Wanted) {
        disk.close()?;
        return Err(RunError::NoData(data));
    }
    if matches!(recovery, Recovery::Wanted)
        && let Some(member) = member_with_same_name(disk.meta())
    {
        disk.close()?;
        return Err(RunError::NameTaken { name: node.name, member });
    }
    if let Identity::Node { cluster, .. } = credentials.identity() {
        cluster_name::check(&data, cluster)?;
    }
    let faults = faults.then(|| Arc::new(Faults::new(rng.fork())));
    let reset_secret = reset_secret::load_or_create(&data);
    let options =
        EndpointOptions { faults: faults.clone(), reset_secret, http3, ..EndpointOptions::default() };
    let endpoint =
        Endpoint::bind_with_peer_keep_alive(listen, &credentials, options, Some(node.membership.keep_alive))?;
    let address = endpoint.local_address();
    for advertised in node.addresses.iter_mut().filter(|advertised| advertised.port() == 0) {
        advertised.set_port(address.port());
    }

    names.set_listen_address(address);

    let clock = Clock::start();
    let mut outputs = Vec::new();
    let name = node.name.clone();
    let node = match recovery {
        Recovery::As(entry) if !has_data => Node::recover(node, &entry, clock.now(), rng, &mut outputs)?,
        _ => {
            let mut meta = disk.meta().clone();
            if let Some(id) = chosen_id.filter(|_| !has_data) {
                meta.insert(
                    MetaKey::Identity,
                    codec::encode(&node::Identity { node: id, name: name.clone() }).into(),
                );
            }
            Node::start(node, &meta, disk.durable(), clock.now(), rng, &mut outputs)?
        }
    };
    tracing::info!(%name, id = %node.id(), %address, data = %data.display(), "starting");
    let access = credentials.access().map(|shared| access::Access::new(shared.clone(), data.clone()));
    let driver = Driver::new(node, disk, outputs, Peers::new(endpoint.clone(), clock), access, clock);
    async_std::task::spawn(Driver::run_timer(Arc::downgrade(&driver)));
    async_std::task::spawn(Driver::run_reply_budget(Arc::downgrade(&driver)));
    async_std::task::spawn(Driver::run_disk(Arc::downgrade(&driver), disk_wakeups));
    async_std::task::spawn(Driver::run_disk_health(Arc::downgrade(&driver)));
    async_std::task::spawn(host_names::keep_resolved(Arc::downgrade(&driver), names));
    async_std::task::spawn(upkeep::run(Arc::downgrade(&driver)));
    async_std::task::spawn(self_checks::run(Arc::downgrade(&driver), address));

    let (stop, stop_asked) = bounded(1);
    let admin = AdminHandler { faults, stop };
    // Poll this future here rather than spawning it: it holds the socket, and must end when `run` is dropped.
    let mut accepting = pin!(accept_links(&driver, &endpoint, &admin));
    observer.listening(NodeHandle::new(&driver));

    let stop_requested = async {
        let _ = future::or(stop_requests.recv(), stop_asked.recv()).await;
        Ok(())
    };
    let driver_failed = async { Err(driver.failure().await) };
    let socket_failed = async {
        accepting.as_mut().await;
        Err(RunError::SocketFailed)
    };
    let outcome = future::or(future::or(stop_requested, driver_failed), socket_failed).await;
    if let Err(RunError::Poisoned(_) | RunError::Panicked) = outcome {
        // The disk is neither flushed nor dropped: after a failed sync its contents are unknown. The next
        // start recovers from the log.
        std::mem::forget(driver.take_disk());
        endpoint.close("the node has failed").await;
        return outcome;
    }
    let next_stop_request = || async {
        if stop_requests.recv().await.is_err() {
            future::pending().await
        }
    };
    if let Err(RunError::Retired { .. }) = outcome {
        future::or(observer.drain(), next_stop_request()).await;
    }
    let superseded = match &outcome {
        Err(RunError::Retired { .. } | RunError::Revoked) => Some("the node has left the cluster"),
        Err(RunError::Fenced { .. } | RunError::StaleDirectory { .. } | RunError::NameTaken { .. }) => {
            Some("another process or member has this node's identity")
        }
        _ => None,
    };
    if let Some(reason) = superseded {
        // Do not announce the shutdown. If another process is running with this node's id, the members would
        // conclude that it has stopped.
        endpoint.refuse(reason);
        driver.peers().close(driver.clients(), reason).await;
        if let Some(disk) = driver.take_disk() {
            disk.close()?;
        }
        endpoint.close(reason).await;
        return outcome;
    }
    tracing::info!("stopping");
    let stop = async {
        // Keep accepting links while the HTTP gateway drains: it is a client of this node, and may still have
        // to connect.
        let keep_accepting = async {
            if outcome.is_ok() {
                accepting.await;
            }
        };
        future::or(observer.drain(), keep_accepting).await;
        endpoint.refuse(STOPPING_REASON);
        driver.stop(DRAIN_TIMEOUT).await;
    };
    let second_signal = async {
        next_stop_request().await;
        tracing::warn!("received another stop signal; not waiting for requests in flight");
    };
    future::or(stop, second_signal).await;
    endpoint.refuse(STOPPING_REASON);
    driver.peers().close(driver.clients(), STOPPING_REASON).await;
    if let Some(disk) = driver.take_disk() {
        disk.close()?;
    }
    // Close the endpoint last. While it is open it can tell diallers why they are refused.
    endpoint.close(STOPPING_REASON).await;
    tracing::info!("stopped");
    outcome
}

/// The node and its cluster, as far as a data directory has stored them.
pub fn stored_identity(data: &Path) -> Result<(Option<node::Identity>, Option<ClusterId>), OpenError> {
    let meta = starling_disk::read_meta(data)?;
    let own = meta.get(&MetaKey::Identity).and_then(|bytes| codec::decode(bytes).ok());
    let cluster = Recovered::parse(&meta).ok().and_then(|recovered| recovered.cluster);
    Ok((own, cluster.map(|cluster| cluster.id)))
}

/// Returns the id of an older member that has the same name as this node. Such a member exists if this node
/// once started without its data and joined as a new member under its old name, which a directory of
/// format 1 may record.
fn member_with_same_name(meta: &BTreeMap<MetaKey, Bytes>) -> Option<NodeId> {
    let own: node::Identity = codec::decode(meta.get(&MetaKey::Identity)?).ok()?;
    Some(Recovered::parse(meta).ok()?.namesake(own.node)?.id)
}

/// Starts a task for every incoming link. Returns when the endpoint is closed.
async fn accept_links(driver: &Arc<Driver>, endpoint: &Endpoint, admin: &AdminHandler) {
    while let Some(link) = endpoint.accept().await {
        let driver = Arc::downgrade(driver);
        match link.protocol() {
            Protocol::Peer => async_std::task::spawn(Peers::accept(driver, link)),
            Protocol::Client => async_std::task::spawn(sessions::serve(driver, link, admin.clone())),
        };
    }
}
