//! State shared by all clones of a client: the cluster view and the connections to the nodes.
//!
//! ```text
//! operation ────── send ─────▶ Cluster ── send ──▶ Connection       one per node, opened on demand and reused
//!                                 ▲
//! topology_refresh ── refresh ────┘ every 10 s, and when a change is suspected; also reconnects to nodes
//! ```

pub(crate) mod connection;
pub(crate) mod direct_read_credit;
pub(crate) mod discovery;
pub(crate) mod latency;
pub(crate) mod node_time;
pub(crate) mod replies;
pub(crate) mod response_sizes;
pub(crate) mod routing;
pub(crate) mod throttle;
pub(crate) mod vectors;
pub(crate) mod view;

use std::cell::OnceCell;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use event_listener::{Event, EventListener};
use starling_core::causality::{OperationId, Session};
use starling_core::id::NodeId;
use starling_core::ring::member::Zone;
use starling_core::rng::Rng;
use starling_core::stagger::{NEXT_ADDRESS_AFTER, first_success};
use starling_core::time::{Moment, WallTime};
use starling_core::wire::client::{Code, Problem, Reason};

use self::connection::{Attempt, Connection, ConnectionLoad};
use self::direct_read_credit::DirectReadCredit;
use self::discovery::ContactedNode;
use self::latency::RequestKind;
use self::node_time::{Estimator, NodeTime};
use self::response_sizes::ResponseSizes;
use self::routing::{Candidate, Candidates, Reachability, Refusals};
use self::throttle::Throttle;
use self::vectors::OpenVectors;
use self::view::ClusterView;
use super::lock::lock;
use super::options::Settings;
use super::platform::{Link, Platform};
use super::positions::Positions;

/// A node whose dial has taken longer than this counts as [`Reachability::Doubtful`].
const DIAL_DOUBTFUL_AFTER: Duration = Duration::from_millis(100);

/// The delay before redialling an unreachable node. Doubles with each failure, up to [`REDIAL_PAUSE_MAX`].
const REDIAL_PAUSE_MIN: Duration = Duration::from_millis(100);

const REDIAL_PAUSE_MAX: Duration = Duration::from_secs(5);

/// The pause between attempts to replace a connection that has outdated credentials.
const RENEWAL_PAUSE: Duration = Duration::from_secs(1);

/// Connections that have been idle for this long are closed. If they stayed open, a client that once sent a
/// request to every node of a large cluster would hold a thousand connections.
const UNUSED_MAX: Duration = Duration::from_secs(120);

/// The state that all clones of a client share.
pub(super) struct Cluster {
    pub(super) platform: Arc<dyn Platform>,
    pub(super) options: Settings,
    /// The node that `options.via` resolved to at connect time. Used whenever the current topology has no
    /// node with that name.
    pub(super) initial_via: Option<NodeId>,
    pub(super) read_throttle: Throttle,
    /// Separate from the read throttle, because reads keep working while disks reject writes.
    pub(super) write_throttle: Throttle,
    pub(super) large_write_throttle: Throttle,
    pub(super) response_sizes: Arc<ResponseSizes>,
    pub(super) time: Mutex<Estimator>,
    /// Issues the operation ids of atomic updates.
    session: Mutex<Session>,
    /// Separate, because a transaction's mark would fence off an atomic update that waits for its lock.
    transaction_session: Mutex<Session>,
    /// `HOST:PORT` names to resolve when no known node responds.
    host_names: Mutex<Vec<String>>,
    state: Mutex<State>,
    rng: Mutex<Rng>,
    /// The number of successful reads, counted only until the client starts to hedge.
    pub(super) first_reads: AtomicU32,
    /// Falls if direct reads are declined, as they are for maps.
    pub(super) direct_read_credit: DirectReadCredit,
    /// Falls if the direct reads of [`Get::atomic`](crate::Get::atomic) fail, as they do for keys that are being written.
    pub(super) atomic_read_credit: DirectReadCredit,
    pub(super) vectors: OpenVectors,
    pub(super) positions: Arc<Positions>,
    /// No consistent read places a hold before this time.
    pub(super) next_hold_at: Mutex<Moment>,
    /// Whether a topology refresh has been requested. Stays set if the refresh task is busy, so that the
    /// request is not lost.
    refresh_requested: AtomicBool,
    /// Wakes the refresh task.
    refresh_event: Event,
}

struct State {
    view: Arc<ClusterView>,
    /// Nodes that this client has dialled.
    nodes: BTreeMap<NodeId, Node>,
    closed: bool,
    /// Incremented whenever the credentials change.
    credentials_version: usize,
}

/// The connection to one node, and its history.
#[derive(Default)]
struct Node {
    connection: NodeConnection,
    /// Failed dials and lost connections since the last successful dial.
    failures: u32,
    refusals: Refusals,
    /// The distance that was measured before the connection was closed as unused.
    last_distance: Option<Duration>,
    /// The refresh task dials the node again at this time, because its connection is lost or has outdated credentials.
    redial_at: Option<Moment>,
    /// The address that last worked. Tried before the node's advertised addresses.
    last_address: Option<SocketAddr>,
    /// Numbers the connections to this node, so that a late close callback from an old connection is not
    /// mistaken for the loss of the current one.
    generation: u64,
    /// The [credentials version](State::credentials_version) that the latest connection was dialled with.
    credentials_version: usize,
}

#[derive(Default)]
enum NodeConnection {
    #[default]
    None,
    Dialling {
        since: Moment,
        /// The queued attempts, which are sent once the dial succeeds.
        waiting: Vec<Attempt>,
        /// The stale connection that this dial replaces. It stays open until the dial finishes, because its
        /// requests may still get responses.
        replaces: Option<Arc<Connection>>,
    },
    Open(Arc<Connection>),
}

impl Cluster {
    pub(super) fn new(
        platform: Arc<dyn Platform>,
        options: Settings,
        view: ClusterView,
        time: Estimator,
        rng: Rng,
    ) -> Cluster {
        Cluster {
            initial_via: options.via.as_ref().and_then(|name| view.node_named(name)),
            options,
            read_throttle: Throttle::new(),
            write_throttle: Throttle::new(),
            large_write_throttle: Throttle::for_large_writes(),
            response_sizes: Arc::default(),
            time: Mutex::new(time),
            session: Mutex::default(),
            transaction_session: Mutex::default(),
            platform,
            host_names: Mutex::default(),
            state: Mutex::new(State {
                view: Arc::new(view),
                nodes: BTreeMap::new(),
                closed: false,
                credentials_version: 0,
            }),
            rng: Mutex::new(rng),
            first_reads: AtomicU32::new(0),
            direct_read_credit: DirectReadCredit::default(),
            atomic_read_credit: DirectReadCredit::default(),
            positions: Arc::default(),
            next_hold_at: Mutex::default(),
            vectors: OpenVectors::default(),
            refresh_requested: AtomicBool::new(false),
            refresh_event: Event::new(),
        }
    }

    pub(super) fn now(&self) -> Moment {
        self.platform.now()
    }

    /// The current estimate of node time.
    pub(super) fn time(&self) -> NodeTime {
        lock(&self.time).estimate
    }

    pub(super) fn view(&self) -> Arc<ClusterView> {
        Arc::clone(&self.state().view)
    }

    /// Installs a newer view, unless that would lose the ring. Fails if the view describes a different cluster,
    /// which can happen when a node's address is reassigned.
    pub(super) fn replace_view(&self, view: ClusterView) -> Result<(), Problem> {
        let mut state = self.state();
        let (current, new) = (state.view.topology().cluster, view.topology().cluster);
        if current.is_some() && new != current {
            let text = format!("node {} belongs to another cluster", view.topology().node);
            return Err(Problem::new(Code::Connection, text));
        }
        if let Some(cluster) = new {
            self.platform.set_cluster(cluster);
        }
        if view::has_ring(view.topology()) || !view::has_ring(state.view.topology()) {
            state.view = Arc::new(view);
        }
        Ok(())
    }

    pub(super) fn with_rng<T>(&self, draw: impl FnOnce(&mut Rng) -> T) -> T {
        draw(&mut lock(&self.rng))
    }

    /// The id of a write that starts at this node time.
    pub(super) fn next_operation(&self, in_session: bool, started: WallTime) -> OperationId {
        self.with_rng(|rng| match in_session {
            true => self.session.lock().unwrap_or_else(PoisonError::into_inner).next_operation(started, rng),
            false => OperationId { started, nonce: rng.bits() },
        })
    }

    pub(super) fn next_transaction_operation(&self, started: WallTime) -> OperationId {
        self.with_rng(|rng| crate::lock::lock(&self.transaction_session).next_operation(started, rng))
    }

    /// Asks the refresh task to refresh the topology soon.
    pub(super) fn request_refresh(&self) {
        self.refresh_requested.store(true, Ordering::SeqCst);
        self.refresh_event.notify(usize::MAX);
    }

    /// Returns a listener that wakes the refresh task on the next
    /// [`request_refresh`](Cluster::request_refresh).
    pub(super) fn refresh_listener(&self) -> EventListener {
        self.refresh_event.listen()
    }

    /// Whether a refresh has been requested since the last call.
    pub(super) fn take_refresh_request(&self) -> bool {
        self.refresh_requested.swap(false, Ordering::SeqCst)
    }

    /// The nodes that could serve a request for `key`. `key` is `None` for a request that has no key.
    /// `attempted` lists the target of each earlier attempt of the operation.
    pub(super) fn candidates(
        &self,
        key: Option<&[u8]>,
        kind: RequestKind,
        attempted: &[NodeId],
        now: Moment,
    ) -> Candidates {
        let state = self.state();
        let replicas = key.map(|key| state.view.replicas_of(key)).unwrap_or_default();
        let nearest = OnceCell::new();
        let candidate = |node: NodeId| Candidate {
            is_replica: replicas.contains(&node),
            attempts: attempted.iter().filter(|other| **other == node).count() as u32,
            ..state.replica(node, kind, &nearest, now)
        };
        // Ranking every member on each request would be slow in a large cluster. Consider only the key's
        // replicas, as long as one of them is reachable and untried.
        let from_replicas: Candidates = replicas.iter().copied().map(candidate).collect();
        if from_replicas
            .iter()
            .any(|replica| replica.reachability == Reachability::Good && replica.attempts == 0)
        {
            return from_replicas;
        }
        state.view.topology().members.iter().map(|member| candidate(member.entry.id)).collect()
    }

    /// Like [`candidates`](Cluster::candidates), but never includes other nodes.
    pub(super) fn replicas(&self, key: &[u8], kind: RequestKind, now: Moment) -> Candidates {
        let (state, nearest) = (self.state(), OnceCell::new());
        state.view.replicas_of(key).iter().map(|node| state.replica(*node, kind, &nearest, now)).collect()
    }

    /// Whether this client has no reason to doubt that it can reach `node`.
    pub(super) fn may_reach(&self, node: NodeId) -> bool {
        let (state, now) = (self.state(), self.now());
        let is_stalled = |connection: &Connection| connection.load(RequestKind::Other, now).is_stalled;
        state.reachability(node, now) == Reachability::Good && !state.connection(node).is_some_and(is_stalled)
    }

    /// When an attempt that was sent to `node` at `sent` should be repeated on another node, unless the node
    /// makes progress before then.
    pub(super) fn check_progress(
        &self,
        node: NodeId,
        kind: RequestKind,
        sent: Moment,
        patience: Duration,
    ) -> Moment {
        let state = self.state();
        match state.nodes.get(&node).map(|entry| &entry.connection) {
            Some(NodeConnection::Open(connection)) => {
                connection.check_progress(kind, sent, patience, self.now())
            }
            // A handshake takes two round trips, and the nearest node shows how long those are at least.
            Some(NodeConnection::Dialling { since, .. }) => {
                *since
                    + DIAL_DOUBTFUL_AFTER
                    + state.nearest_zone().map_or(Duration::ZERO, |(_, distance)| distance * 3)
            }
            Some(NodeConnection::None) | None => Moment::NEVER,
        }
    }

    /// Dials a node in the background, unless it is connected or has failed.
    pub(super) fn measure_distance(self: &Arc<Cluster>, node: NodeId, now: Moment) {
        let mut state = self.state();
        if state.closed {
            return;
        }
        let entry = state.nodes.entry(node).or_default();
        if entry.is_disconnected() && entry.failures == 0 {
            entry.connection = NodeConnection::Dialling { since: now, waiting: Vec::new(), replaces: None };
            drop(state);
            self.start_dial(node);
        }
    }

    /// Records that `node` rejected a request that another node may be able to serve.
    pub(super) fn record_refusal(&self, node: NodeId) {
        if let Some(entry) = self.state().nodes.get_mut(&node) {
            entry.refusals.add(self.now());
        }
    }

    /// Sends an attempt to a node, dialling it first if necessary. The reply goes to `attempt.replies`.
    pub(super) fn send(self: &Arc<Cluster>, node: NodeId, attempt: Attempt, now: Moment) {
        let mut state = self.state();
        if state.closed {
            drop(state);
            return attempt.fail(client_closed());
        }
        let entry = state.nodes.entry(node).or_default();
        match &mut entry.connection {
            NodeConnection::Open(connection) if !connection.is_stale(now) => {
                let connection = Arc::clone(connection);
                drop(state);
                self.send_over(node, &connection, attempt, now);
            }
            NodeConnection::Dialling { waiting, .. } => waiting.push(attempt),
            current @ (NodeConnection::Open(_) | NodeConnection::None) => {
                let replaces = match std::mem::take(current) {
                    NodeConnection::Open(stale) => {
                        // Closing the stale connection must not count as a failure.
                        entry.generation += 1;
                        Some(stale)
                    }
                    NodeConnection::None | NodeConnection::Dialling { .. } => None,
                };
                *current = NodeConnection::Dialling { since: now, waiting: vec![attempt], replaces };
                drop(state);
                self.start_dial(node);
            }
        }
    }

    fn send_over(
        self: &Arc<Cluster>,
        node: NodeId,
        connection: &Arc<Connection>,
        attempt: Attempt,
        now: Moment,
    ) {
        if let Some(unsent) = connection.send(attempt, now) {
            self.send(node, unsent, now);
        }
    }

    /// Dials the nodes that are [due](Node::redial_at), and closes idle connections. Returns the time of the next
    /// redial.
    pub(super) fn redial_and_close_unused(self: &Arc<Cluster>) -> Option<Moment> {
        let now = self.now();
        let (mut lost, mut outdated) = (Vec::new(), Vec::new());
        let mut state = self.state();
        let State { nodes, view, .. } = &mut *state;
        nodes.retain(|node, entry| view.member(*node).is_some() || !entry.is_disconnected());
        for (node, entry) in nodes.iter_mut() {
            entry.close_if_unused(now);
            if entry.next_redial().is_none_or(|at| at > now) {
                continue;
            }
            if entry.is_disconnected() {
                entry.connection =
                    NodeConnection::Dialling { since: now, waiting: Vec::new(), replaces: None };
                lost.push(*node);
            } else {
                entry.redial_at = Some(now + RENEWAL_PAUSE);
                outdated.push(*node);
            }
        }
        let next = nodes.values().filter_map(Node::next_redial).min();
        drop(state);
        lost.into_iter().for_each(|node| self.start_dial(node));
        for node in outdated {
            self.platform.spawn(Box::pin(Arc::clone(self).renew(node)));
        }
        next
    }

    /// Redials every connected node until it accepts the current credentials. Meanwhile, requests use the old
    /// connection.
    #[cfg(feature = "system")]
    pub(super) fn renew_connections(self: &Arc<Cluster>) {
        let (mut state, now) = (self.state(), self.now());
        state.credentials_version += 1;
        for entry in state.nodes.values_mut().filter(|entry| entry.is_open()) {
            entry.redial_at = Some(now);
        }
        drop(state);
        self.redial_and_close_unused();
        self.request_refresh();
    }

    pub(super) fn credentials_version(&self) -> usize {
        self.state().credentials_version
    }

    /// The current credentials version, and that of each open connection.
    #[cfg(feature = "system")]
    pub(super) fn credentials_in_use(&self) -> Vec<usize> {
        let state = self.state();
        let open = state.nodes.values().filter(|entry| entry.is_open());
        open.map(|entry| entry.credentials_version).chain([state.credentials_version]).collect()
    }

    /// See [`Client::use_names`](super::Client::use_names).
    pub(super) fn use_names(&self, names: Vec<String>) {
        *lock(&self.host_names) = names;
    }

    /// Rediscovers the cluster when no known node responds. Tries the seeds and the freshly resolved host
    /// names in parallel, so that a slow name server does not delay the seeds.
    pub(super) async fn contact_any_node(&self) -> Option<ContactedNode> {
        let cluster = self.view().topology().cluster;
        let host_names = lock(&self.host_names).clone();
        let searches = [None, Some(host_names)].map(|host_names| async move {
            let addresses = match host_names {
                None => self.options.seeds.clone(),
                Some(names) if names.is_empty() => Vec::new(),
                Some(names) => self.platform.resolve(names).await,
            };
            let found = discovery::find(&*self.platform, &addresses, self.options.deadlines.connect).await;
            // The address may now belong to a node of another cluster.
            let is_same_cluster =
                |found: &ContactedNode| cluster.is_none() || found.topology.cluster == cluster;
            found.ok().filter(is_same_cluster).ok_or(())
        });
        first_success(searches, || self.platform.sleep(NEXT_ADDRESS_AFTER)).await.ok()
    }

    fn start_dial(self: &Arc<Cluster>, node: NodeId) {
        self.platform.spawn(Box::pin(Arc::clone(self).dial(node)));
    }

    /// Dials a node, then sends or fails the attempts that were queued for it.
    async fn dial(self: Arc<Cluster>, node: NodeId) {
        let credentials_version = self.credentials_version();
        match self.connect(node).await {
            Ok(link) => self.use_link(node, link, credentials_version),
            Err(problem) => {
                self.dial_failed(node).into_iter().for_each(|attempt| attempt.fail(problem.clone()))
            }
        }
    }

    /// Replaces an open connection. A failure changes nothing.
    async fn renew(self: Arc<Cluster>, node: NodeId) {
        let credentials_version = self.credentials_version();
        if let Ok(link) = self.connect(node).await {
            self.use_link(node, link, credentials_version);
        }
    }

    /// Dials the node's addresses in order, starting the next dial every [`NEXT_ADDRESS_AFTER`]. Returns the
    /// first link whose peer presents a certificate with the node's name.
    async fn connect(&self, node: NodeId) -> Result<Link, Problem> {
        let (view, mut addresses) = {
            let state = self.state();
            let last_address = state.nodes.get(&node).and_then(|entry| entry.last_address);
            (Arc::clone(&state.view), last_address.into_iter().collect::<Vec<_>>())
        };
        for address in view.addresses(node) {
            if !addresses.contains(address) {
                addresses.push(*address);
            }
        }
        let name = view.name_of(node);
        let wanted = &name;
        let attempts = addresses.into_iter().map(|address| async move {
            let link = self.platform.dial(address).await?;
            if link.node.as_ref() == Some(wanted) {
                Ok(link)
            } else {
                Err(Problem::new(Code::Connection, format!("{address} now belongs to {}", link.identity)))
            }
        });
        first_success(attempts, || self.platform.sleep(NEXT_ADDRESS_AFTER)).await.map_err(|errors| {
            if let Some(revoked) = errors.iter().find(|problem| problem.is(&Reason::KeyRevoked)) {
                return revoked.clone();
            }
            let errors = Vec::from_iter(errors.into_iter().map(|problem| problem.message));
            let errors = if errors.is_empty() { "no known address".to_owned() } else { errors.join("; ") };
            Problem::new(Code::Connection, format!("cannot reach {name}: {errors}"))
        })
    }

    /// Installs `link` as the connection to `node` and sends the queued attempts, unless the node already has
    /// a connection with newer credentials. [`connection_lost`](Cluster::connection_lost) is called when the
    /// connection closes.
    fn use_link(self: &Arc<Cluster>, node: NodeId, link: Link, credentials_version: usize) {
        let mut state = self.state();
        if state.closed {
            return;
        }
        let zone = state.view.member(node).map(|member| &member.entry.zone);
        let is_probably_near = state.nearest_zone().is_none_or(|(nearest, _)| Some(nearest) == zone);
        let is_outdated = credentials_version < state.credentials_version;
        let entry = state.nodes.entry(node).or_default();
        if entry.is_open() && entry.credentials_version > credentials_version {
            return;
        }
        entry.generation += 1;
        entry.credentials_version = credentials_version;
        entry.last_address = Some(link.address);
        (entry.failures, entry.redial_at) = (0, is_outdated.then(|| self.now()));
        let (cluster, generation): (Weak<Cluster>, _) = (Arc::downgrade(self), entry.generation);
        // Start the connection under the lock, so that its close callback cannot run before it is stored in
        // `entry`.
        let connection =
            Connection::start(&self.platform, &self.response_sizes, link, is_probably_near, move || {
                if let Some(cluster) = cluster.upgrade() {
                    cluster.connection_lost(node, generation);
                }
            });
        let waiting = std::mem::replace(&mut entry.connection, NodeConnection::Open(Arc::clone(&connection)))
            .end_dial();
        drop(state);
        if is_outdated {
            self.request_refresh();
        }
        for attempt in waiting.into_iter().filter(|attempt| attempt.replies.is_open()) {
            self.send_over(node, &connection, attempt, self.now());
        }
    }

    /// Records a failed dial and returns the attempts that were queued for it.
    fn dial_failed(&self, node: NodeId) -> Vec<Attempt> {
        let mut state = self.state();
        let entry = state.nodes.entry(node).or_default();
        if entry.is_open() {
            // Another dial won the race.
            return Vec::new();
        }
        entry.record_failure(self.now());
        let waiting = std::mem::take(&mut entry.connection).end_dial();
        drop(state);
        self.request_refresh();
        waiting
    }

    /// Records that a connection has closed. Ignored unless `generation` identifies the node's current
    /// connection.
    fn connection_lost(&self, node: NodeId, generation: u64) {
        let mut state = self.state();
        if state.closed {
            return;
        }
        let entry = state.nodes.entry(node).or_default();
        if entry.generation != generation {
            return;
        }
        entry.record_failure(self.now());
        if entry.is_open() {
            entry.connection = NodeConnection::None;
        }
        drop(state);
        self.request_refresh();
    }

    /// Keeps the link on which the topology was fetched, and uses it for later requests to `node`. Does
    /// nothing if the node already has a connection.
    pub(super) fn add_link(self: &Arc<Cluster>, node: NodeId, link: Link, credentials_version: usize) {
        if self.state().connection(node).is_none() {
            self.use_link(node, link, credentials_version);
        }
    }

    /// Closes all connections. Later requests fail.
    pub(super) fn close(&self) {
        let nodes = {
            let mut state = self.state();
            state.closed = true;
            std::mem::take(&mut state.nodes)
        };
        for entry in nodes.into_values() {
            match entry.connection {
                NodeConnection::Open(connection) => connection.close(),
                dialling @ NodeConnection::Dialling { .. } => {
                    for attempt in dialling.end_dial() {
                        attempt.fail(client_closed());
                    }
                }
                NodeConnection::None => {}
            }
        }
        self.request_refresh();
    }

    pub(super) fn is_closed(&self) -> bool {
        self.state().closed
    }

    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.close();
    }
}

impl State {
    /// Describes an untried replica. `nearest` caches the [nearest zone](State::nearest_zone).
    fn replica<'a>(
        &'a self,
        node: NodeId,
        kind: RequestKind,
        nearest: &OnceCell<Option<(&'a Zone, Duration)>>,
        now: Moment,
    ) -> Candidate {
        // Nodes in the nearest known zone are worth trying before they have been measured.
        let guess_distance = || {
            let (zone, distance) = (*nearest.get_or_init(|| self.nearest_zone()))?;
            (self.view.member(node)?.entry.zone == *zone).then_some(distance)
        };
        let entry = self.nodes.get(&node);
        let ConnectionLoad { pending, distance, responses, is_stalled, takes_direct_reads } =
            entry.map(|entry| entry.connection.load(kind, now)).unwrap_or_default();
        Candidate {
            node,
            is_replica: true,
            reachability: if is_stalled { Reachability::Doubtful } else { self.reachability(node, now) },
            is_connected: distance.is_some(),
            distance: distance.or_else(|| entry?.last_distance).or_else(guess_distance),
            may_be_distant: self.view.has_zones(),
            responses,
            takes_direct_reads,
            pending,
            refused: entry.map_or(0, |entry| entry.refusals.count(now)),
            attempts: 0,
        }
    }

    fn connection(&self, node: NodeId) -> Option<&Connection> {
        match &self.nodes.get(&node)?.connection {
            NodeConnection::Open(connection) => Some(connection),
            NodeConnection::None | NodeConnection::Dialling { .. } => None,
        }
    }

    /// The zone and distance of the nearest connected node.
    fn nearest_zone(&self) -> Option<(&Zone, Duration)> {
        let distances =
            self.nodes.keys().filter_map(|node| Some((self.connection(*node)?.distance(), *node)));
        let (distance, node) = distances.min()?;
        Some((&self.view.member(node)?.entry.zone, distance))
    }

    /// How well this client can reach `node`. The caller checks separately whether an open connection has
    /// stopped responding.
    fn reachability(&self, node: NodeId, now: Moment) -> Reachability {
        let reported_reachability =
            if self.view.is_reachable(node) { Reachability::Good } else { Reachability::Doubtful };
        let Some(entry) = self.nodes.get(&node) else { return reported_reachability };
        match &entry.connection {
            // An open connection is better evidence than another node's report.
            NodeConnection::Open(_) => Reachability::Good,
            _ if entry.failures > 0 => Reachability::Down,
            NodeConnection::Dialling { since, replaces, .. }
                if replaces.is_some() || now.since(*since) > DIAL_DOUBTFUL_AFTER =>
            {
                Reachability::Doubtful
            }
            NodeConnection::Dialling { .. } | NodeConnection::None => reported_reachability,
        }
    }
}

impl NodeConnection {
    fn load(&self, kind: RequestKind, now: Moment) -> ConnectionLoad {
        match self {
            NodeConnection::Open(connection) => connection.load(kind, now),
            NodeConnection::Dialling { waiting, .. } => {
                ConnectionLoad { pending: waiting.len(), ..ConnectionLoad::default() }
            }
            NodeConnection::None => ConnectionLoad::default(),
        }
    }

    /// Disposes of the node's previous connection state after a dial, successful or not, and returns the
    /// queued attempts. If the dial replaces a stale connection, that connection is closed at once. If it
    /// replaces a working one, the pending requests are allowed to finish first.
    fn end_dial(self) -> Vec<Attempt> {
        match self {
            NodeConnection::Dialling { waiting, replaces, .. } => {
                if let Some(stale) = replaces {
                    stale.close();
                }
                return waiting;
            }
            NodeConnection::Open(replaced) => replaced.drain(),
            NodeConnection::None => {}
        }
        Vec::new()
    }
}

impl Node {
    /// Whether the node is neither connected nor being dialled.
    fn is_disconnected(&self) -> bool {
        matches!(self.connection, NodeConnection::None)
    }

    fn is_open(&self) -> bool {
        matches!(self.connection, NodeConnection::Open(_))
    }

    fn next_redial(&self) -> Option<Moment> {
        self.redial_at.filter(|_| self.is_disconnected() || self.is_open())
    }

    fn close_if_unused(&mut self, now: Moment) {
        let NodeConnection::Open(connection) = &self.connection else { return };
        if connection.is_unused_since(now - UNUSED_MAX) {
            connection.close();
            self.last_distance = Some(connection.distance());
            self.connection = NodeConnection::None;
            // This close must not count as a failure or trigger a redial.
            self.generation += 1;
            self.redial_at = None;
        }
    }

    /// Counts a failed dial or a lost connection, and schedules the next dial.
    fn record_failure(&mut self, now: Moment) {
        let pause = REDIAL_PAUSE_MIN.saturating_mul(1 << self.failures.min(10)).min(REDIAL_PAUSE_MAX);
        self.failures += 1;
        self.redial_at = Some(now + pause);
    }
}

fn client_closed() -> Problem {
    Problem::new(Code::Connection, "the client was closed")
}
