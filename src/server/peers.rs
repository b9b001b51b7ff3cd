//! Connections to other nodes: one per pair of nodes, opened on demand and reopened after failures.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future;
use starling_core::codec;
use starling_core::id::{Incarnation, NodeId};
use starling_core::time::Moment;
use starling_core::wire::peer::{Hello, PeerMessage};
use starling_protocol::output::Destination;
use starling_transport::endpoint::Endpoint;
use starling_transport::link::{CloseCode, Link, LinkError, LinkReceiver, LinkSender, PushError};

use super::addresses::Observed;
use super::clock::Clock;
use super::dialling::{self, DialFailure, Dialled, exchange_hellos, is_same_node};
use super::driver::Driver;
use super::open_links::{OpenLinks, Registration};
use super::relay::Relays;
use super::{opening, peer_frames};

/// Limits on the number and total size of the messages queued while a connection is being opened. Further
/// messages are dropped, which the protocol tolerates.
const PENDING_MESSAGES_MAX: usize = 256;
const PENDING_MESSAGE_BYTES_MAX: usize = 8 << 20;

/// Once nothing has been received on a link for this long, the next message sent on it starts a probe: a
/// check that the other side still acknowledges data.
const PROBE_AFTER_SILENCE: Duration = Duration::from_secs(1);

/// A link is stale if nothing, not even a QUIC acknowledgement, arrives within this time of sending. Another
/// link is then dialled in parallel. If we relied on the stale link, QUIC would keep backing off its
/// retransmissions until the idle timeout, and recovery could take that long after a partition heals. A link
/// does not become stale while nothing is sent on it: most pairs of nodes in a large cluster exchange few
/// messages, so silence alone proves nothing.
///
/// Nodes thus reconnect within this time after a partition heals. The cost is at most one handshake per such
/// interval to a peer that is down.
const STALE_AFTER: Duration = Duration::from_secs(2);

/// A link is closed if nothing arrives within this time of sending. Its idle timeout is much longer.
const DEAD_AFTER: Duration = Duration::from_secs(10);

/// When two nodes dial each other simultaneously, both attempts finish within this time. If a node dials
/// again when the existing link is older than this, the node must have abandoned that link.
const DIAL_RACE_MAX: Duration = Duration::from_secs(10);

/// The initial and maximum backoff after a failed dial. It doubles with each failure.
const REDIAL_PAUSE_MIN: Duration = Duration::from_millis(200);
const REDIAL_PAUSE_MAX: Duration = Duration::from_secs(2);

/// How long a failed dial counts as recent.
const RECENT_FAILURE_WITHIN: Duration = Duration::from_secs(30);

/// Minimum interval between log lines about peers that are refused repeatedly for the same reason or from the
/// same address.
const REFUSAL_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The maximum number of addresses to remember. No cluster has this many. When a table reaches the limit, old
/// entries are evicted.
const ADDRESSES_MAX: usize = 1 << 12;

/// A redundant link is closed only after this time, so that messages in flight can arrive.
const REDUNDANT_LINK_GRACE: Duration = Duration::from_secs(1);

/// Two processes may run as the same peer, for example after the peer was recovered on another machine. If
/// the process with the lower incarnation still sends messages, this node tells it that it has been
/// superseded. This is the minimum interval between such notices.
const LATER_PROCESS_NOTICE_INTERVAL: Duration = Duration::from_secs(1);

/// A node's connections to other nodes, one per pair of nodes. When two nodes dial each other simultaneously,
/// the connection opened by the node with the lower id is kept.
pub(super) struct Peers {
    endpoint: Endpoint,
    clock: Clock,
    driver: OnceLock<Weak<Driver>>,
    table: Arc<Mutex<ConnectionTable>>,
    open_links: OpenLinks,
    observed: Observed,
    relays: Arc<Relays>,
}

#[derive(Default)]
struct ConnectionTable {
    links: BTreeMap<NodeId, PeerLink>,
    pending_connections: BTreeMap<Target, PendingConnection>,
    /// The node that last answered at each address.
    node_at_address: BTreeMap<SocketAddr, NodeId>,
    /// The Starling version that each node reported on its latest link.
    releases: BTreeMap<NodeId, String>,
    /// The last refusal that was logged: its reason, the peer's address, and the time.
    last_refusal: Option<(String, SocketAddr, Moment)>,
    /// The serial number of the latest link. Numbers are never reused, so a link that closes removes only
    /// itself from the table.
    last_serial: u64,
}

/// The link on which messages to a node are sent.
#[derive(Clone)]
struct PeerLink {
    sender: LinkSender,
    /// The incarnation of the peer's process at the other end.
    incarnation: Incarnation,
    /// The node that dialled the link: this one or the peer.
    opened_by: NodeId,
    /// When the link was registered.
    since: Moment,
    /// When a message was last received on the link, in monotonic microseconds.
    last_received: Arc<AtomicU64>,
    /// Set when a message is sent after [`PROBE_AFTER_SILENCE`]: the time, and the number of datagrams
    /// received so far.
    probe: Option<(Moment, u64)>,
    /// Identifies the link in the table.
    serial: u64,
}

/// The target of a dial. Machines on different networks may share private addresses, so a node is not identified by one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Target {
    Node(NodeId),
    /// Whichever node answers there.
    Address(SocketAddr),
}

/// The messages queued for a connection that is not open yet, and its dialling state.
#[derive(Default)]
struct PendingConnection {
    messages: Vec<Vec<u8>>,
    is_dialling: bool,
    /// No attempt begins before this time.
    redial_at: Moment,
    /// The backoff after the last failed attempt; zero if none has failed.
    pause: Duration,
    /// Why the last attempt failed, as it was logged.
    problem: String,
}

impl Peers {
    pub(super) fn new(endpoint: Endpoint, clock: Clock) -> Peers {
        Peers {
            endpoint,
            clock,
            driver: OnceLock::new(),
            table: Arc::default(),
            open_links: OpenLinks::default(),
            observed: Observed::default(),
            relays: Arc::default(),
        }
    }

    /// Sets the driver, which handles the messages of peers. Called once.
    pub(super) fn set_driver(&self, driver: &Arc<Driver>) {
        let _ = self.driver.set(Arc::downgrade(driver));
    }

    /// The number of nodes that have a link.
    pub(super) fn links(&self) -> usize {
        self.lock().links.len()
    }

    /// The versions that peers have reported.
    pub(super) fn releases(&self) -> BTreeMap<NodeId, String> {
        self.lock().releases.clone()
    }

    /// The links to all nodes.
    pub(super) fn senders(&self) -> Vec<LinkSender> {
        self.lock().links.values().map(|link| link.sender.clone()).collect()
    }

    pub(super) fn link_to(&self, node: NodeId) -> Option<LinkSender> {
        self.lock().links.get(&node).map(|link| link.sender.clone())
    }

    pub(super) fn open_links(&self) -> &OpenLinks {
        &self.open_links
    }

    pub(super) fn observed(&self) -> &Observed {
        &self.observed
    }

    pub(super) fn relays(&self) -> &Arc<Relays> {
        &self.relays
    }

    /// QUIC's smoothed round trip on each link.
    pub(super) fn round_trips(&self) -> Vec<(NodeId, Duration)> {
        self.lock().links.iter().map(|(peer, link)| (*peer, link.sender.round_trip())).collect()
    }

    /// The endpoint, for dialling.
    pub(super) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Whether another node has dialled a link that is still open, which proves that this node is reachable.
    pub(super) fn has_incoming_link(&self, own: NodeId) -> bool {
        self.lock().links.values().any(|link| link.opened_by != own && link.sender.close_reason().is_none())
    }

    /// Whether a dial has failed recently.
    pub(super) fn has_recent_dial_failure(&self) -> bool {
        let now = self.clock.now().monotonic;
        let has_failed_recently = |pending: &PendingConnection| {
            !pending.pause.is_zero() && now.since(pending.redial_at) < RECENT_FAILURE_WITHIN
        };
        self.lock().pending_connections.values().any(has_failed_recently)
    }

    /// Adds the errors of failed dials to the reason why a node has no cluster, because the protocol only sees
    /// silence.
    pub(super) fn with_dial_problems(&self, reason: &str) -> String {
        let table = self.lock();
        let problems = table.pending_connections.values().map(|pending| pending.problem.as_str());
        let problems = problems.filter(|problem| !problem.is_empty()).take(3);
        Vec::from_iter(std::iter::once(reason).chain(problems)).join("; ")
    }

    /// Sends a message immediately, or as soon as there is a connection. Never blocks: if a queue is full,
    /// the message is dropped. `addresses` returns all addresses of a node, and is called only if the node
    /// must be dialled.
    pub(super) fn send(
        &self,
        now: Moment,
        destination: Destination,
        message: &PeerMessage,
        addresses: impl FnOnce(NodeId) -> Vec<SocketAddr>,
    ) {
        let mut table = self.lock();
        let (to, id) = match destination {
            Destination::Node { id, .. } => (Some(id), Some(id)),
            Destination::Address(address) => (None, table.node_at_address.get(&address).copied()),
        };
        let mut must_enqueue = true;
        if let Some(peer_link) = id.and_then(|id| table.links.get_mut(&id)) {
            let encode = |out: &mut Vec<u8>| codec::encode_into(message, out);
            let pushed = if message.is_bulk() {
                peer_link.sender.push_bulk(encode)
            } else {
                peer_link.sender.push(encode)
            };
            match pushed {
                Ok(()) if !peer_link.check_stale(now) => return,
                Ok(()) => must_enqueue = false,
                // The peer is slow. A second link to it would only add a second queue.
                Err(PushError::Full) if !peer_link.check_stale(now) => return,
                Err(PushError::Full) => {}
                Err(error @ PushError::TooLong { .. }) => {
                    return tracing::error!("dropped a message to a peer: {error}");
                }
                Err(PushError::Closed) => {
                    let serial = peer_link.serial;
                    table.links.retain(|_, link| link.serial != serial);
                }
            }
        }
        let mut addresses = match destination {
            Destination::Node { id, .. } => addresses(id),
            Destination::Address(address) => vec![address],
        };
        addresses.retain(|address| to.is_none_or(|to| !table.is_used_by_another_node(*address, to)));
        let Some(&first) = addresses.first() else { return };
        let Some(driver) = self.driver.get() else { return };
        let target = to.map_or(Target::Address(first), Target::Node);
        if table.enqueue_or_dial(target, now, must_enqueue.then(|| codec::encode(message))) {
            async_std::task::spawn(dial_and_serve(driver.clone(), addresses, target));
        }
    }

    /// Serves a link that another node has dialled, until it ends.
    pub(super) async fn accept(driver: Weak<Driver>, link: Link) {
        let Some(own) = driver.upgrade().and_then(|driver| driver.hello()) else { return };
        let (sender, mut receiver) = (link.sender, link.receiver);
        match exchange_hellos(&sender, &mut receiver, &own).await {
            Ok((hello, _)) if is_same_node(&own, &hello, sender.remote_address()) => {
                sender.close(CloseCode::DONE, "the node connected to itself");
            }
            Ok((hello, mut early_frames)) => {
                let checked = opening::check(&driver, &hello, (&sender, &mut receiver), &mut early_frames);
                let Some(registration) = checked.await else { return };
                let Some(strong) = driver.upgrade() else { return };
                let peer_link = strong.peers().register(&own, &hello, hello.node, &sender);
                drop(strong);
                serve(&driver, hello.node, (peer_link, registration), receiver, early_frames).await;
            }
            // Do not log this as a refusal. The other side closed the link because it is using another link,
            // or because it noticed that it had dialled itself. If the link was reset instead, the other
            // side's close reason was lost. That side will redial and send the reason again.
            Err(_)
                if matches!(
                    sender.close_reason(),
                    Some(LinkError::ClosedThere { code: CloseCode::DONE, .. } | LinkError::Forgotten)
                ) => {}
            Err((code, reason)) => {
                if let Some(strong) = driver.upgrade() {
                    strong.peers().log_refusal(sender.remote_address(), &reason);
                }
                sender.close(code, &reason);
            }
        }
    }

    /// Waits up to half a second for queued frames to reach peers and clients, then closes all links.
    pub(super) async fn close(&self, clients: Vec<LinkSender>, reason: &str) {
        let mut links = clients;
        links.extend(self.senders());
        let flush = async {
            for link in &links {
                let _ = link.finish().await;
            }
        };
        let timed_out = async {
            async_io::Timer::after(Duration::from_millis(500)).await;
        };
        future::or(flush, timed_out).await;
        links.iter().for_each(|link| link.close(CloseCode::DONE, reason));
    }

    /// Registers a new link to a node and decides whether it replaces the existing one.
    fn register(&self, own: &Hello, hello: &Hello, opened_by: NodeId, sender: &LinkSender) -> PeerLink {
        let now = self.clock.now().monotonic;
        let mut table = self.lock();
        table.releases.insert(hello.node, hello.version.clone());
        table.last_serial += 1;
        let new = PeerLink {
            sender: sender.clone(),
            incarnation: hello.incarnation,
            opened_by,
            since: now,
            last_received: Arc::new(AtomicU64::new(now.0)),
            probe: None,
            serial: table.last_serial,
        };
        if let Some(redundant) = table.register(own.node, hello.node, new.clone(), now)
            && redundant.opened_by == own.node
        {
            async_std::task::spawn(async move {
                async_io::Timer::after(REDUNDANT_LINK_GRACE).await;
                redundant.sender.close(CloseCode::DONE, "duplicate connection between two nodes");
            });
        }
        new
    }

    /// Logs a refusal. Repeated refusals are logged at an interval, so that a peer which keeps trying cannot
    /// fill the log.
    pub(super) fn log_refusal(&self, from: SocketAddr, reason: &str) {
        let now = self.clock.now().monotonic;
        let mut table = self.lock();
        // Also match on the address. For one peer, the reason may alternate between this node's own reason
        // and the close reason that the peer sent.
        let is_logged = table.last_refusal.as_ref().is_some_and(|(logged_reason, address, at)| {
            (logged_reason == reason || *address == from) && now.since(*at) < REFUSAL_LOG_INTERVAL
        });
        if !is_logged {
            tracing::warn!(%from, "refused a peer: {reason}");
            table.last_refusal = Some((reason.to_owned(), from, now));
        }
    }

    fn lock(&self) -> MutexGuard<'_, ConnectionTable> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ConnectionTable {
    /// Chooses between a new link to `peer` and the existing one, and returns the redundant one. Both nodes
    /// decide independently and reach the same result.
    fn register(&mut self, own: NodeId, peer: NodeId, new: PeerLink, now: Moment) -> Option<PeerLink> {
        let lower_id = own.min(peer);
        let replaces = self.links.get_mut(&peer).is_none_or(|old| {
            if old.sender.close_reason().is_some() || old.incarnation != new.incarnation {
                return old.incarnation <= new.incarnation;
            }
            let is_abandoned = now.since(old.since) >= DIAL_RACE_MAX || old.check_stale(now);
            is_abandoned || new.opened_by == lower_id || old.opened_by != lower_id
        });
        if replaces { self.links.insert(peer, new) } else { Some(new) }
    }

    /// Called when a message arrives from `peer` on `link`. If the link that is currently used for sending to
    /// `peer` is closed or stale, `link` replaces it. `link` may be the only one that works, for example when
    /// only one of the two nodes can dial the other.
    fn on_received(&mut self, peer: NodeId, link: &PeerLink, now: Moment) {
        let is_needed = self.links.get(&peer).is_none_or(|used| {
            used.serial != link.serial
                && used.incarnation <= link.incarnation
                && (used.sender.close_reason().is_some() || used.is_stale(now))
        });
        if is_needed && link.sender.close_reason().is_none() {
            self.links.insert(peer, link.clone());
        }
    }

    /// Whether there is an open link to a process of `peer` with a higher incarnation than the process on
    /// `link`.
    fn has_later_process(&self, peer: NodeId, link: &PeerLink) -> bool {
        let used = self.links.get(&peer);
        used.is_some_and(|used| used.incarnation > link.incarnation && used.sender.close_reason().is_none())
    }

    /// Whether an open link shows that the address now belongs to a node other than `wanted`.
    fn is_used_by_another_node(&self, address: SocketAddr, wanted: NodeId) -> bool {
        self.node_at_address
            .get(&address)
            .filter(|&&node| node != wanted)
            .and_then(|node| self.links.get(node))
            .is_some_and(|link| {
                link.sender.remote_address() == address && link.sender.close_reason().is_none()
            })
    }

    /// Queues a message for a connection. Returns whether the caller must dial now.
    fn enqueue_or_dial(&mut self, target: Target, now: Moment, message: Option<Vec<u8>>) -> bool {
        if self.pending_connections.len() >= ADDRESSES_MAX {
            self.pending_connections.retain(|_, pending| pending.is_dialling || now < pending.redial_at);
        }
        let pending = self.pending_connections.entry(target).or_default();
        let starts_dial = !pending.is_dialling && now >= pending.redial_at;
        if let Some(message) = message
            && (starts_dial || pending.is_dialling)
            && pending.messages.len() < PENDING_MESSAGES_MAX
            && pending.messages.iter().map(Vec::len).sum::<usize>() < PENDING_MESSAGE_BYTES_MAX
        {
            pending.messages.push(message);
        }
        pending.is_dialling |= starts_dial;
        starts_dial
    }

    /// Records which node answered at an address.
    fn set_node_at_address(&mut self, address: SocketAddr, node: NodeId) {
        if self.node_at_address.len() >= ADDRESSES_MAX {
            self.node_at_address.clear();
        }
        self.node_at_address.insert(address, node);
    }

    /// Removes the pending connection after a successful dial, and returns its queued messages.
    fn take_pending(&mut self, target: Target) -> Vec<Vec<u8>> {
        self.pending_connections.remove(&target).map(|pending| pending.messages).unwrap_or_default()
    }

    /// Records a failed dial: drops the queued messages and sets the backoff.
    fn dial_failed(&mut self, target: Target, now: Moment) -> &mut PendingConnection {
        let pending = self.pending_connections.entry(target).or_default();
        pending.is_dialling = false;
        pending.messages.clear();
        pending.pause = (pending.pause * 2).clamp(REDIAL_PAUSE_MIN, REDIAL_PAUSE_MAX);
        pending.redial_at = now + pending.pause;
        pending
    }
}

impl PeerLink {
    /// Starts or ends the probe, closes the link if it is dead, and returns [`is_stale`](PeerLink::is_stale).
    /// Call this after sending each message.
    fn check_stale(&mut self, now: Moment) -> bool {
        if now.since(Moment(self.last_received.load(Ordering::Relaxed))) < PROBE_AFTER_SILENCE {
            self.probe = None;
            return false;
        }
        let received = self.sender.datagrams_received();
        if self.probe.is_none_or(|(_, before)| before != received) {
            self.probe = Some((now, received));
        } else if self.probe.is_some_and(|(at, _)| now.since(at) >= DEAD_AFTER) {
            self.sender.close(CloseCode::TOO_SLOW, "sent data was not acknowledged");
        }
        self.is_stale(now)
    }

    /// Whether no datagram was received for [`STALE_AFTER`] after a message was sent.
    fn is_stale(&self, now: Moment) -> bool {
        self.probe.is_some_and(|(at, before)| {
            now.since(at) >= STALE_AFTER && self.sender.datagrams_received() == before
        })
    }
}

/// Dials a node at its addresses, or any node at the address of a seed. Sends the queued messages and serves
/// the link until it ends.
async fn dial_and_serve(driver: Weak<Driver>, addresses: Vec<SocketAddr>, target: Target) {
    let wanted = if let Target::Node(node) = target { Some(node) } else { None };
    let Some(&first) = addresses.first() else { return };
    let Some(strong) = driver.upgrade() else { return };
    let endpoint = strong.peers().endpoint.clone();
    let own = strong.hello();
    drop(strong);
    let result = match own {
        Some(own) => {
            dialling::dial_any_address(&endpoint, &own, &addresses, wanted, |other| {
                serve_other_node(&driver, other)
            })
            .await
        }
        None => Err(vec![DialFailure::Unreachable("this node has not started yet".to_owned())]),
    };
    let failures = match result {
        Ok(dialled) => return start_link(driver, Some(target), dialled).await,
        Err(failures) => failures,
    };
    let Some(strong) = driver.upgrade() else { return };
    let peers = strong.peers();
    if let Some(access) =
        strong.access().filter(|_| failures.iter().any(|failure| matches!(failure, DialFailure::Revoked(_))))
    {
        access.on_refused(strong.now());
    }
    let problem = failures.iter().filter_map(DialFailure::problem).collect::<Vec<_>>().join("; ");
    let mut table = peers.lock();
    let pending = table.dial_failed(target, peers.clock.now().monotonic);
    // Log once rather than on every attempt, since an outage may last a long time.
    if !problem.is_empty() && pending.problem != problem {
        tracing::warn!(address = %first, "cannot reach a peer, and will keep trying: {problem}");
        pending.problem = problem;
    }
}

/// Serves a link on which a different node answered than the one that was dialled.
pub(super) fn serve_other_node(driver: &Weak<Driver>, dialled: Dialled) {
    async_std::task::spawn(start_link(driver.clone(), None, dialled));
}

/// Registers a dialled link, sends the queued messages, and serves the link until it ends. `target` is
/// `None` if no messages are queued.
async fn start_link(driver: Weak<Driver>, target: Option<Target>, dialled: Dialled) {
    let Dialled { address, own, hello, sender, mut receiver, mut early_frames } = dialled;
    let checked = opening::check(&driver, &hello, (&sender, &mut receiver), &mut early_frames).await;
    let Some(strong) = driver.upgrade() else { return };
    let peers = strong.peers();
    let Some(registration) = checked else {
        return target
            .into_iter()
            .for_each(|target| _ = peers.lock().dial_failed(target, peers.clock.now().monotonic));
    };
    let messages = {
        let mut table = peers.lock();
        table.set_node_at_address(address, hello.node);
        target.map_or_else(Vec::new, |target| table.take_pending(target))
    };
    let peer_link = peers.register(&own, &hello, own.node, &sender);
    for message in messages {
        let _ = sender.push(|out| out.extend_from_slice(&message));
    }
    drop(strong);
    serve(&driver, hello.node, (peer_link, registration), receiver, early_frames).await;
}

/// Passes a peer's messages to the driver until the link ends.
async fn serve(
    driver: &Weak<Driver>,
    peer: NodeId,
    (peer_link, registration): (PeerLink, Registration),
    mut receiver: LinkReceiver,
    mut early_frames: Vec<Bytes>,
) {
    if let Some(driver) = driver.upgrade() {
        peer_frames::handle(&driver, peer, (&peer_link.sender, &registration), &mut early_frames);
        driver.upkeep_due().notify(1);
    }
    let bulk = receiver.bulk();
    let main_stream = read_stream(driver, peer, (&peer_link, &registration), &mut receiver);
    let bulk_stream = async {
        let Ok(mut receiver) = bulk.await else { return future::pending().await };
        // When the bulk stream ends, the rest of the link stays open.
        let _ = read_stream(driver, peer, (&peer_link, &registration), &mut receiver).await;
        future::pending().await
    };
    let Some(error) = future::or(main_stream, bulk_stream).await else { return };
    let Some(driver) = driver.upgrade() else { return };
    tracing::debug!(%peer, "a link to a peer ended: {error}");
    let mut table = driver.peers().lock();
    if table.links.get(&peer).is_some_and(|link| link.serial == peer_link.serial) {
        table.links.remove(&peer);
    }
}

/// Passes the messages on one stream of a link to the driver until the stream ends. Returns why it ended;
/// `None` if the driver was dropped.
async fn read_stream(
    driver: &Weak<Driver>,
    peer: NodeId,
    (peer_link, registration): (&PeerLink, &Registration),
    receiver: &mut LinkReceiver,
) -> Option<LinkError> {
    let mut frames = Vec::new();
    let mut notified_at: Option<Moment> = None;
    loop {
        let ended = receiver.next_batch(&mut frames).await;
        let driver = driver.upgrade()?;
        if let Err(error) = ended {
            return Some(error);
        }
        let now = driver.peers().clock.now().monotonic;
        peer_link.last_received.store(now.0, Ordering::Relaxed);
        let has_later_process = {
            let mut table = driver.peers().lock();
            table.on_received(peer, peer_link, now);
            table.has_later_process(peer, peer_link)
        };
        // All replies go to the peer's newer process, so without this notice the outdated process would never
        // learn that its node was recovered elsewhere.
        if has_later_process
            && notified_at.is_none_or(|at| now.since(at) >= LATER_PROCESS_NOTICE_INTERVAL)
            && let Some(message) = driver.later_process(peer, peer_link.incarnation)
        {
            notified_at = Some(now);
            let _ = peer_link.sender.push(|out| codec::encode_into(&message, out));
        }
        peer_frames::handle(&driver, peer, (&peer_link.sender, registration), &mut frames);
    }
}

#[cfg(test)]
mod tests;
