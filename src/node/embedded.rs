//! A node inside your program. It needs the feature `node`.
//!
//! A [`Node`] runs on async-std's threads and its own, so it works under any async runtime, and several can share a process. It
//! installs no signal handlers and no logger, and reports its events through `tracing`. It serves QUIC clients and the
//! `starling` commands, but not HTTP or Redis.
//!
//! On Linux, linking a node replaces the C function `sync_file_range` with a full sync for the whole program, and a node
//! does not start from a shared library.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use starling::node::{Node, Options};
//!
//! # async fn example() -> Result<(), Box<dyn std::error::Error>> {
//! let node = Node::start(Options::new("data")).await?;
//! node.ready(Duration::from_secs(30)).await?;
//! node.client().await?.set("fruit", "apple").await?;
//! node.stop().await?;
//! # Ok(())
//! # }
//! ```

#![warn(missing_docs)]

use std::fmt;
use std::net::{SocketAddr, UdpSocket};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::{Duration, Instant};

use async_io::Timer;
use async_std::channel::{Receiver, Sender, bounded};
use futures_lite::future::{block_on, or};
use starling_client::{Client, ConnectError, ConnectOptions, Credentials, Identity};
use starling_server::config::Settings;
use starling_server::{NodeHandle, Observer};
use starling_transport::invitation::{BadInvitation, Invitation};
use starling_transport::latch::Latch;
use starling_transport::runtime::within;

pub use crate::error::{Error, ErrorKind};
use crate::peer::PeerStart;
use crate::recovery;
use crate::startup::{Origin, Startup};

/// The nodes that were dropped and may still be stopping. A new node waits for them, since it may want their directory.
static DROPPED: Mutex<Vec<Latch>> = Mutex::new(Vec::new());

/// How long the executor may take to run a task, before a drop concludes that it is blocking it.
const EXECUTOR_WAIT: Duration = Duration::from_millis(100);

const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long a stopped node waits for the executor to drop the last of its tasks, and with them the socket.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(5);

/// How to start a [`Node`]. Each option has the meaning and the default of the flag of `starling node` with its name.
#[derive(Clone, Debug)]
#[must_use]
pub struct Options {
    settings: Settings,
    credentials: Option<Credentials>,
    invitation: Option<Result<Invitation, BadInvitation>>,
}

impl Options {
    /// Options for a node that keeps its data in `directory`. With no others, a new node bootstraps a single-node
    /// cluster at `127.0.0.1:7400`. A relative path starts at the current directory of this call.
    pub fn new(directory: impl Into<PathBuf>) -> Options {
        let directory = directory.into();
        let settings = Settings {
            data: Some(std::path::absolute(&directory).unwrap_or(directory)),
            ..Settings::default()
        };
        Options { settings, credentials: None, invitation: None }
    }

    /// The UDP address to listen on, as text or as a [`SocketAddr`]. Port 0 picks a free port. On a wildcard
    /// address, a new node without other options is the first peer of a cluster, as with `starling node --new`.
    pub fn listen(mut self, address: impl ToString) -> Options {
        self.settings.listen = Some(address.to_string());
        self
    }

    /// The node's name, which must be unique in its cluster.
    pub fn name(mut self, name: impl Into<String>) -> Options {
        self.settings.name = Some(name.into());
        self
    }

    /// Adds an address or host name at which others reach the node, in place of those that it would choose.
    pub fn advertise(mut self, address: impl ToString) -> Options {
        self.settings.advertise.get_or_insert_default().push(address.to_string());
        self
    }

    /// Adds the address of another node, whose cluster this one joins.
    pub fn seed(mut self, address: impl ToString) -> Options {
        self.settings.seeds.get_or_insert_default().push(address.to_string());
        self
    }

    /// Makes this node one of the `size` initial members of a new cluster, which serves once all of them have met.
    /// Ignored if the node already has a cluster.
    pub fn bootstrap(mut self, size: u16) -> Options {
        self.settings.found = Some(size);
        self
    }

    /// The node's certificate, which also gives it its name and cluster. Without credentials or an invitation, the node
    /// uses the development CA in the user's configuration directory, and creates that if necessary.
    pub fn credentials(mut self, credentials: Credentials) -> Options {
        if let Identity::Node { cluster, .. } = credentials.identity() {
            self.settings.cluster = Some(cluster.clone());
        }
        self.credentials = Some(credentials);
        self
    }

    /// Joins with the text that `starling invite` printed. It is ignored once the node has accepted it.
    pub fn invite(mut self, text: &str) -> Options {
        self.invitation = Some(text.parse());
        self
    }

    /// If the data is lost or cannot be trusted, rejoins as the same member and rebuilds it from the other replicas.
    pub fn recover(mut self) -> Options {
        self.settings.recover = Some(true);
        self
    }
}

/// A running node. Prefer [`stop`](Node::stop) to dropping it, which blocks until it has stopped. Only where that would
/// stall the async-std threads that the node needs, a dropped node stops in the background instead.
pub struct Node {
    shared: Arc<Shared>,
    /// Closed to stop the node.
    stop: Sender<()>,
}

#[derive(Default)]
struct Shared {
    /// Replaced when the node restarts to recover its data.
    running: Mutex<Option<Running>>,
    listening: Latch,
    outcome: OnceLock<Result<(), Error>>,
    ended: Latch,
}

#[derive(Clone)]
struct Running {
    handle: NodeHandle,
    credentials: Credentials,
}

impl Node {
    /// Starts a node, and returns once it has opened its directory and is listening.
    pub async fn start(options: Options) -> Result<Node, Error> {
        let dropped = DROPPED.lock().unwrap_or_else(PoisonError::into_inner).clone();
        for ended in dropped {
            ended.wait().await;
        }
        let (shared, (stop, stop_requests)) = (Arc::<Shared>::default(), bounded(1));
        let for_thread = Arc::clone(&shared);
        let thread = std::thread::Builder::new().name("starling-node".to_owned());
        thread
            .spawn(move || for_thread.run(options, &stop_requests))
            .map_err(|error| Error::new(ErrorKind::Failed, error))?;
        let node = Node { shared, stop };
        node.unless_failed(node.shared.listening.wait()).await?;
        Ok(node)
    }

    /// The address at which this machine reaches the node, for example as a [seed](Options::seed).
    #[must_use]
    pub fn address(&self) -> SocketAddr {
        self.running().handle.local_address()
    }

    /// Waits until the node serves requests. After `timeout`, the error says what it is still waiting for.
    ///
    /// A node that joins an existing cluster serves before it has copied its share of the data, by forwarding requests.
    pub async fn ready(&self, timeout: Duration) -> Result<(), Error> {
        let began = Instant::now();
        let serving = async {
            while let Some(reason) = self.running().handle.why_unready() {
                if began.elapsed() >= timeout {
                    let details = self.running().handle.status().and_then(|status| status.waiting_for);
                    return Err(Error::new(ErrorKind::NotReady, details.unwrap_or(reason)));
                }
                Timer::after(POLL_INTERVAL).await;
            }
            Ok(())
        };
        self.unless_failed(serving).await?
    }

    /// Connects a new client to the cluster through this node, with the role `admin`. The client keeps working through
    /// the other nodes after this one has stopped.
    pub async fn client(&self) -> Result<Client, ConnectError> {
        Client::connect(ConnectOptions::new([self.address()], self.running().credentials)).await
    }

    /// Waits until the node has stopped by itself, for example because its disk failed or it was removed from the
    /// cluster. After a disk failure or a panic, the directory stays locked until the process exits.
    pub async fn failed(&self) -> Error {
        self.shared.ended.wait().await;
        self.shared
            .error()
            .unwrap_or_else(|| Error::new(ErrorKind::Stopped, "an administrator has stopped the node"))
    }

    /// Finishes the requests in flight, tells the other members, and releases the directory and the port. Fails if
    /// the node had [failed](Node::failed), or fails now.
    pub async fn stop(self) -> Result<(), Error> {
        self.stop.close();
        self.shared.ended.wait().await;
        self.shared.error().map_or(Ok(()), Err)
    }

    async fn unless_failed<T>(&self, future: impl Future<Output = T>) -> Result<T, Error> {
        or(async { Err(self.failed().await) }, async { Ok(future.await) }).await
    }

    fn running(&self) -> Running {
        self.shared.running().expect("`start` returns only a node that has listened")
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop.close();
        let ended = &self.shared.ended;
        let is_executor_stalled =
            || block_on(within(EXECUTOR_WAIT, async_std::task::spawn(async {}))).is_none();
        while block_on(within(POLL_INTERVAL, ended.wait())).is_none() {
            if async_std::task::try_current().is_some() && is_executor_stalled() {
                let mut dropped = DROPPED.lock().unwrap_or_else(PoisonError::into_inner);
                dropped.retain(|ended| !ended.is_set());
                return dropped.push(ended.clone());
            }
        }
    }
}

impl fmt::Debug for Node {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("address", &self.address()).finish_non_exhaustive()
    }
}

impl Shared {
    /// The body of the node's thread.
    fn run(self: Arc<Shared>, options: Options, stop_requests: &Receiver<()>) {
        let run = || {
            let Options { settings, credentials, invitation } = options;
            let invitation =
                invitation.transpose().map_err(|error| Error::new(ErrorKind::Invitation, error))?;
            if invitation.is_some() && credentials.is_some() {
                return Err(Error::new(
                    ErrorKind::Options,
                    "give a node credentials or an invitation, but not both",
                ));
            }
            let origin = invitation.map_or(Origin::Unstated, Origin::Invitation);
            let startup = Startup::prepare(&settings, Settings::default(), &origin, credentials)
                .map_err(Error::of_startup)?;
            let options = startup.server_options();
            let observer = Listener(Arc::clone(&self), startup.credentials, startup.peer);
            block_on(recovery::run(options, observer, stop_requests))
        };
        let outcome = catch_unwind(AssertUnwindSafe(run))
            .unwrap_or_else(|_| Err(Error::new(ErrorKind::Failed, "the node panicked")));
        if let Some(running) = self.running() {
            let deadline = Instant::now() + RELEASE_TIMEOUT;
            while UdpSocket::bind(running.handle.address()).is_err() && Instant::now() < deadline {
                std::thread::sleep(POLL_INTERVAL);
            }
        }
        let _ = self.outcome.set(outcome);
        self.ended.set();
    }

    fn running(&self) -> Option<Running> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn error(&self) -> Option<Error> {
        self.outcome.get()?.clone().err()
    }
}

#[derive(Clone)]
struct Listener(Arc<Shared>, Credentials, Option<PeerStart>);

impl Observer for Listener {
    fn listening(&mut self, handle: NodeHandle) {
        let Listener(shared, credentials, peer) = self;
        if let Some(peer) = peer {
            peer.follow(&handle);
        }
        let running = Running { handle, credentials: credentials.clone() };
        *shared.running.lock().unwrap_or_else(PoisonError::into_inner) = Some(running);
        shared.listening.set();
    }
}
