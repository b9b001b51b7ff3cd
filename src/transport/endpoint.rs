//! An endpoint is one UDP socket that dials and accepts links (QUIC connections).
//!
//! ```text
//! dialler                                            acceptor
//!   │ ── TLS: certificate, protocol name ─────────────▶ │  TLS checks the CA and the validity period
//!   │ ◀───────────────────── TLS: certificate ───────── │
//!   │    is it a node?                                  │  right cluster, and may it use this protocol?
//!   │ ── opens the stream: greeting ──────────────────▶ │  the cluster that a client expects?
//!   │ ◀──────────────────────────────────── greeting ── │  or closes the connection with a code and a reason
//! ```
//!
//! Each handshake runs in its own task with a deadline, and there are limits on the number of handshakes and
//! of links. When many handshakes are in progress, a dialler must first validate its address (a QUIC Retry;
//! RFC 9000, 8.1). Within these limits, unauthenticated diallers cost memory and CPU time but do not affect
//! other links.

mod acceptor;
mod acks;
mod greeting;
mod link_limit;
mod own_cluster;
mod quiet;

use std::fmt;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;

use async_std::channel::{Receiver, Sender, bounded};
use quinn::{
    ClientConfig, EndpointConfig, IdleTimeout, MtuDiscoveryConfig, ServerConfig, TransportConfig, VarInt,
};
use starling_core::id::ClusterId;

use self::acceptor::Acceptor;
use self::greeting::{GreetingError, close, dialler_greeting};
use self::link_limit::LinkLimit;
use self::own_cluster::OwnCluster;
use super::address::explain_missing_route;
use super::admission::Admission;
use super::certificate::Credentials;
use super::closed_connections::{RandomConnectionIds, ResetKey, ResetSecret};
use super::error::{BindError, ConnectError};
use super::faults::Faults;
use super::http3::{self, Http3Connection};
use super::identity::{Identity, NODE_SERVER_NAME};
use super::link::{CloseCode, Link, LinkParts, LinkSide};
use super::runtime::{AsyncStd, within};
use super::socket::{self, Socket};
use super::tls::{self, Protocol};
use super::validity::Lifetime;

/// The largest path MTU to probe for, in bytes. Loopback interfaces and networks with jumbo frames support
/// this size, which nearly halves the CPU time of 1 KiB requests. Other paths settle on a smaller MTU. The
/// size cannot be larger, because ten datagrams are sent per system call. If together they exceeded 64 KiB,
/// the kernel would reject them all and the link would stall.
const MTU_MAX: u16 = 6_500;

/// The round-trip time assumed before the first measurement. With QUIC's default of 333 ms (RFC 9002, 6.2.2),
/// a lost first packet is retransmitted only after a second. That delay would occur whenever a node is
/// dialled just before it starts listening. Nodes are usually close together; on a longer path, the cost is
/// one needless retransmission.
const INITIAL_RTT: Duration = Duration::from_millis(100);

/// How much unread data one stream buffers. A link between nodes has two streams with separate windows, so
/// that unread data on one does not block the other.
const RECEIVE_WINDOW_BYTES: u32 = 2 << 20;

/// How much sent but unacknowledged data one link keeps.
const SEND_WINDOW_BYTES: u64 = 4 << 20;

/// How much data is buffered for incoming connections before they are accepted: per connection, and in total.
const INCOMING_BYTES_MAX: (u64, u64) = (64 << 10, 4 << 20);

/// The maximum number of incoming connections waiting for the accept loop. The loop never blocks, so this is
/// ample.
const INCOMING_MAX: usize = 1 << 10;

/// The minimum interval between stateless resets. It is short because all peers of the previous process may
/// send at once after a restart. A reset is always smaller than the datagram that triggered it, so it cannot
/// be used for amplification.
const RESET_INTERVAL_MIN: Duration = Duration::from_millis(1);

/// The maximum number of established links waiting for [`Endpoint::accept`].
const BACKLOG_LINKS_MAX: usize = 128;

const NO_PROTOCOL_REASON: &str = "no application protocol was negotiated";

/// How long [`Endpoint::close`] waits for the other sides to acknowledge the close.
const CLOSE_WAIT: Duration = Duration::from_secs(2);

/// If the endpoint [refuses](Endpoint::refuse) new links, how long [`Endpoint::close`] first waits for open
/// ones to finish closing. During that time it can still tell diallers why they are refused.
const REFUSED_LINKS_WAIT: Duration = Duration::from_millis(500);

/// Endpoint options. The defaults suit a node.
#[derive(Clone, Debug)]
pub struct EndpointOptions {
    /// Whether to accept incoming links. Requires a node certificate.
    pub accepts: bool,
    /// The time limit for establishing a link. Each side enforces its own.
    pub handshake_timeout: Duration,
    /// The dialling side sends a keep-alive packet after this much silence. `None` disables keep-alives.
    pub keep_alive_interval: Option<Duration>,
    /// A link is closed when nothing has been received for this long. The smaller of the two sides' values
    /// applies.
    pub idle_timeout: Duration,
    /// The maximum number of open incoming links from clients. Other nodes have a separate limit of the same
    /// size. Further diallers are refused after the handshake, which reveals who they are.
    pub links_max: usize,
    /// The maximum number of incoming handshakes in progress. At the limit, the endpoint makes room for a new
    /// handshake: it finds the source address with the most handshakes, and aborts the oldest of them.
    pub handshakes_max: usize,
    /// While at least this many handshakes are in progress, a new dialler must first validate its address.
    pub handshakes_unproven_max: usize,
    /// How many bytes a link queues before a push fails as *full*. The last frame may overshoot this.
    pub queued_bytes_max: usize,
    /// Faults to inject into this endpoint's socket. `None` disables fault injection.
    pub faults: Option<Arc<Faults>>,
    /// The reset secret of the previous process at this address. With the secret, the endpoint can reset the
    /// connections that peers still have to that process. If this is `None`, those peers have to wait for
    /// their idle timeouts.
    pub reset_secret: Option<ResetSecret>,
    /// Where to send HTTP/3 connections. `None` disables HTTP/3.
    pub http3: Option<Sender<Http3Connection>>,
}

impl Default for EndpointOptions {
    fn default() -> EndpointOptions {
        EndpointOptions {
            accepts: true,
            handshake_timeout: Duration::from_secs(5),
            keep_alive_interval: Some(Duration::from_secs(3)),
            idle_timeout: Duration::from_secs(10),
            links_max: 4_096,
            handshakes_max: 512,
            handshakes_unproven_max: 64,
            queued_bytes_max: 64 << 20,
            faults: None,
            reset_secret: None,
            http3: None,
        }
    }
}

impl EndpointOptions {
    /// Options for an endpoint that only dials, such as a client's.
    #[must_use]
    pub fn dialling_only() -> EndpointOptions {
        EndpointOptions { accepts: false, ..EndpointOptions::default() }
    }

    fn transport(&self, side: LinkSide) -> TransportConfig {
        let mut transport = TransportConfig::default();
        let mut mtu = MtuDiscoveryConfig::default();
        mtu.upper_bound(MTU_MAX);
        acks::configure(&mut transport);
        let streams = match side {
            LinkSide::Dialler => 0_u32,
            LinkSide::Acceptor => 1,
        };
        let is_for_http3 = side == LinkSide::Acceptor && self.http3.is_some();
        let unidirectional = if is_for_http3 { http3::UNIDIRECTIONAL_STREAMS } else { 0 };
        let keep_alive = match side {
            LinkSide::Dialler => self.keep_alive_interval,
            // HTTP clients send no keep-alives while they wait for a response, so the acceptor sends them. On
            // Starling's own links, the dialler's shorter interval fires first.
            LinkSide::Acceptor => is_for_http3.then_some(self.idle_timeout / 2),
        };
        transport
            .max_concurrent_bidi_streams(streams.into())
            // Links between nodes raise this to one, for the bulk stream, once the protocol is known.
            .max_concurrent_uni_streams(unidirectional.into())
            .stream_receive_window(RECEIVE_WINDOW_BYTES.into())
            .receive_window((2 * RECEIVE_WINDOW_BYTES).into())
            .send_window(SEND_WINDOW_BYTES)
            .datagram_receive_buffer_size(None)
            .initial_rtt(INITIAL_RTT)
            .mtu_discovery_config(Some(mtu))
            .max_idle_timeout(Some(IdleTimeout::from(quic_millis(self.idle_timeout))))
            .keep_alive_interval(keep_alive);
        transport
    }
}

/// Converts to QUIC's unit, milliseconds. Zero would mean "no timeout", so the result is at least 1.
fn quic_millis(timeout: Duration) -> VarInt {
    VarInt::from_u32(u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX).max(1))
}

/// A UDP socket that dials and accepts links. Clones share the socket, and dropping the last one closes all
/// links.
#[derive(Clone)]
pub struct Endpoint {
    inner: Arc<Inner>,
}

struct Inner {
    quinn: quinn::Endpoint,
    own: Identity,
    cluster: Arc<OwnCluster>,
    /// The name of the only cluster whose nodes may be dialled.
    cluster_name: Option<String>,
    local_address: SocketAddr,
    options: EndpointOptions,
    dialling: Mutex<Dialling>,
    peer_keep_alive: Option<Duration>,
    quiet_config: QuietConfig,
    /// Established incoming links, for [`Endpoint::accept`].
    accepted: Receiver<Link>,
    refusal: Refusal,
}

/// The current credentials, and the QUIC client configurations built from them.
struct Dialling {
    credentials: Credentials,
    peer: ClientConfig,
    client: ClientConfig,
}

impl Dialling {
    fn new(
        credentials: &Credentials,
        options: &EndpointOptions,
        peer_keep_alive: Option<Duration>,
    ) -> Result<Dialling, BindError> {
        Ok(Dialling {
            credentials: credentials.clone(),
            peer: client_config(credentials, options, Protocol::Peer, peer_keep_alive)?,
            client: client_config(credentials, options, Protocol::Client, None)?,
        })
    }
}

/// The configuration for accepting [quiet] links, if they are enabled.
type QuietConfig = Arc<Mutex<Option<Arc<ServerConfig>>>>;

/// The reason for refusing new links; unset while they are accepted.
type Refusal = Arc<OnceLock<String>>;

impl Drop for Inner {
    fn drop(&mut self) {
        // This also ends the accept loop, which holds its own handle to the quinn endpoint.
        self.quinn.close(VarInt::from_u32(CloseCode::DONE.0), b"the endpoint was dropped");
    }
}

impl Endpoint {
    /// Binds the UDP socket to `listen` (port 0 lets the system pick) and starts accepting links if
    /// `options.accepts` is set.
    pub fn bind(
        listen: SocketAddr,
        credentials: &Credentials,
        options: EndpointOptions,
    ) -> Result<Endpoint, BindError> {
        Endpoint::bind_with_peer_keep_alive(listen, credentials, options, None)
    }

    /// Like [`bind`](Endpoint::bind). On links between nodes, `peer_keep_alive` replaces the keep-alive interval
    /// and is added to the idle timeout. If the acceptor does not set it too, the dialler has to keep the link
    /// busy itself.
    pub fn bind_with_peer_keep_alive(
        listen: SocketAddr,
        credentials: &Credentials,
        options: EndpointOptions,
        peer_keep_alive: Option<Duration>,
    ) -> Result<Endpoint, BindError> {
        if options.accepts && !credentials.identity().is_node() {
            return Err(BindError::NotANode { identity: credentials.identity().clone() });
        }
        let io_error = |source| BindError::from_io(listen, source);
        let udp = socket::open(listen).map_err(io_error)?;
        let socket = Arc::new(Socket::new(udp, MTU_MAX, options.faults.clone()).map_err(io_error)?);

        let secret = match &options.reset_secret {
            Some(secret) => secret.clone(),
            None => ResetSecret::random().map_err(|error| BindError::Tls(error.to_string()))?,
        };
        let mut config = EndpointConfig::new(ResetKey::of(&secret));
        config.cid_generator(|| Box::new(RandomConnectionIds)).min_reset_interval(RESET_INTERVAL_MIN);
        config.max_udp_payload_size(MTU_MAX).map_err(|error| BindError::Tls(error.to_string()))?;
        let server = options.accepts.then(|| server_config(credentials, &options)).transpose()?;
        let quiet_config = Arc::new(Mutex::new(
            server.as_ref().and_then(|server| quiet_server_config(server, &options, peer_keep_alive)),
        ));
        let quinn = quinn::Endpoint::new_with_abstract_socket(config, server, socket, Arc::new(AsyncStd))
            .map_err(io_error)?;
        let local_address = quinn.local_addr().map_err(io_error)?;

        let (backlog, accepted) = bounded(BACKLOG_LINKS_MAX);
        let (own, refusal) = (credentials.identity().clone(), Refusal::default());
        let cluster = Arc::<OwnCluster>::default();
        if let Some(id) = credentials.cluster.id {
            cluster.set(id);
        }
        if options.accepts {
            let acceptor = Acceptor {
                own: own.clone(),
                cluster: Arc::clone(&cluster),
                access: credentials.access().cloned(),
                refusal: Arc::clone(&refusal),
                options: options.clone(),
                quiet_config: Arc::clone(&quiet_config),
                peers: LinkLimit::new("peer", options.links_max),
                clients: LinkLimit::new("client", options.links_max),
                handshakes: Admission::default(),
                backlog,
                warned_at: Mutex::default(),
                incompatible: Mutex::default(),
            };
            async_std::task::spawn(Arc::new(acceptor).run(quinn.clone()));
        }
        let inner = Inner {
            quinn,
            own,
            cluster,
            cluster_name: credentials.cluster.name.clone(),
            local_address,
            dialling: Mutex::new(Dialling::new(credentials, &options, peer_keep_alive)?),
            peer_keep_alive,
            quiet_config,
            options,
            accepted,
            refusal,
        };
        Ok(Endpoint { inner: Arc::new(inner) })
    }

    /// The local address of the socket, with the actual port if the system picked one.
    #[must_use]
    pub fn local_address(&self) -> SocketAddr {
        self.inner.local_address
    }

    /// The identity with which this endpoint was opened.
    #[must_use]
    pub fn identity(&self) -> &Identity {
        &self.inner.own
    }

    /// The cluster of this node or client, once it is known.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterId> {
        self.inner.cluster.id()
    }

    /// Sets the cluster of this node or client. From now on, a client's link works only if both sides have the same one.
    /// Only the first call has an effect, and later calls are cheap.
    pub fn set_cluster(&self, id: ClusterId) {
        self.inner.cluster.set(id);
    }

    /// How long this endpoint's credentials are valid.
    #[must_use]
    pub fn lifetime(&self) -> Lifetime {
        self.dialling().credentials.lifetime()
    }

    /// The current credentials.
    #[must_use]
    pub fn credentials(&self) -> Credentials {
        self.dialling().credentials.clone()
    }

    /// Uses these credentials for all future handshakes. Open links are unaffected. A peer's credentials follow its
    /// [access list](crate::access) by themselves, and must not be replaced by others.
    pub fn set_credentials(&self, credentials: &Credentials) -> Result<(), BindError> {
        let Inner { quinn, options, peer_keep_alive, .. } = &*self.inner;
        let dialling = Dialling::new(credentials, options, *peer_keep_alive)?;
        if options.accepts {
            let server = server_config(credentials, options)?;
            *self.inner.quiet_config.lock().unwrap_or_else(PoisonError::into_inner) =
                quiet_server_config(&server, options, *peer_keep_alive);
            quinn.set_server_config(Some(server));
        }
        *self.dialling() = dialling;
        Ok(())
    }

    fn dialling(&self) -> MutexGuard<'_, Dialling> {
        self.inner.dialling.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Dials the node at `address`. On success, the node has accepted the link.
    ///
    /// Over UDP, an address where nothing listens looks like packet loss, so [`ConnectError::NobodyAnswers`]
    /// is returned only after the full [handshake timeout](EndpointOptions::handshake_timeout).
    pub async fn connect(&self, address: SocketAddr, protocol: Protocol) -> Result<Link, ConnectError> {
        let config = match protocol {
            Protocol::Peer => self.dialling().peer.clone(),
            Protocol::Client => self.dialling().client.clone(),
        };
        let limit = self.inner.options.handshake_timeout;
        match within(limit, self.dial(address, protocol, config)).await {
            Some(result) => result,
            None => Err(match explain_missing_route(self.local_address(), address) {
                Some(problem) => ConnectError::BadAddress { address, problem },
                None => ConnectError::NobodyAnswers { address, waited: limit },
            }),
        }
    }

    async fn dial(
        &self,
        address: SocketAddr,
        protocol: Protocol,
        config: ClientConfig,
    ) -> Result<Link, ConnectError> {
        let connecting = self
            .inner
            .quinn
            .connect_with(config, address, NODE_SERVER_NAME)
            .map_err(|error| ConnectError::from_start(address, error))?;
        let failed = |error| ConnectError::from_connection(address, protocol, &self.lifetime(), error);
        let connection = connecting.await.map_err(|error| match failed(error) {
            // Only a node whose key has been checked can tell this one that it is revoked.
            ConnectError::Refused { code: CloseCode::REVOKED, address, reason } => {
                ConnectError::Refused { code: CloseCode::FORBIDDEN, address, reason }
            }
            error => error,
        })?;
        let access = self.dialling().credentials.access().cloned();
        let identity = match tls::peer_identity_and_protocol(&connection, access.as_ref()) {
            Ok((identity, Some(_))) if identity.is_node() => identity,
            Ok((identity, None)) if identity.is_node() => {
                close(&connection, CloseCode::VIOLATION, NO_PROTOCOL_REASON);
                return Err(ConnectError::Broken { address, problem: NO_PROTOCOL_REASON.to_owned() });
            }
            Ok((identity, _)) => {
                close(&connection, CloseCode::FORBIDDEN, "only nodes accept links");
                return Err(ConnectError::NotANode { address, found: identity.to_string() });
            }
            Err((code, reason)) => {
                close(&connection, code, &reason);
                return Err(match access.is_some_and(|access| access.list().is_some()) {
                    false => ConnectError::NotANode { address, found: reason },
                    true if code == CloseCode::REVOKED => ConnectError::TheirCertificate {
                        address,
                        problem: "it was removed from the cluster".to_owned(),
                    },
                    true => {
                        let problem = format!(
                            "its key is not in this peer's access list. If all peers that this one knew have been \
                             replaced, run `starling invite --name {}` on one of the new ones",
                            self.inner.own.name()
                        );
                        ConnectError::TheirCertificate { address, problem }
                    }
                });
            }
        };
        if let (Identity::Node { cluster: found, .. }, Some(expected)) = (&identity, &self.inner.cluster_name)
            && found != expected
        {
            close(&connection, CloseCode::WRONG_CLUSTER, "the client belongs to another cluster");
            return Err(ConnectError::AnotherCluster {
                address,
                found: found.clone(),
                expected: expected.clone(),
            });
        }
        // Nodes compare their clusters in their first messages.
        let cluster = self.inner.cluster.id().filter(|_| protocol == Protocol::Client);
        let streams = match dialler_greeting(&connection, cluster).await {
            Ok(streams) => streams,
            Err(GreetingError::Lost(error)) => return Err(failed(error)),
            Err(GreetingError::Violation(reason)) => {
                return Err(ConnectError::Broken { address, problem: reason.to_owned() });
            }
        };
        Ok(Link::start(LinkParts {
            connection,
            streams,
            identity,
            protocol,
            side: LinkSide::Dialler,
            queued_bytes_max: self.inner.options.queued_bytes_max,
            permit: (),
        }))
    }

    /// Waits for the next incoming link that is authenticated and has exchanged greetings. Returns `None` if
    /// the endpoint is closed or does not accept links.
    pub async fn accept(&self) -> Option<Link> {
        self.inner.accepted.recv().await.ok()
    }

    /// Refuses all further links, giving diallers `reason`. Open links stay open. Only the first call has an
    /// effect.
    ///
    /// After [`close`](Endpoint::close), QUIC itself refuses diallers without a reason, as if the endpoint
    /// were too busy. Call `refuse` before `close` so that diallers learn the reason.
    pub fn refuse(&self, reason: &str) {
        let _ = self.inner.refusal.set(reason.to_owned());
    }

    /// Closes all links with `reason` and stops accepting. Waits up to 2.5 seconds for the other sides to
    /// acknowledge.
    pub async fn close(&self, reason: &str) {
        if self.inner.refusal.get().is_some() {
            // While the individually closed links wind down, we can still tell diallers why they are refused.
            let _ = within(REFUSED_LINKS_WAIT, self.inner.quinn.wait_idle()).await;
        }
        self.inner.quinn.close(VarInt::from_u32(CloseCode::DONE.0), reason.as_bytes());
        if within(CLOSE_WAIT, self.inner.quinn.wait_idle()).await.is_none() {
            tracing::debug!("closed the endpoint before every peer had acknowledged");
        }
    }
}

impl fmt::Debug for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Endpoint")
            .field("identity", &self.inner.own)
            .field("local_address", &self.inner.local_address)
            .finish_non_exhaustive()
    }
}

fn server_config(credentials: &Credentials, options: &EndpointOptions) -> Result<ServerConfig, BindError> {
    let mut config = ServerConfig::with_crypto(tls::server(credentials, options.http3.is_some())?);
    config
        .transport_config(Arc::new(options.transport(LinkSide::Acceptor)))
        .max_incoming(INCOMING_MAX)
        .incoming_buffer_size(INCOMING_BYTES_MAX.0)
        .incoming_buffer_size_total(INCOMING_BYTES_MAX.1);
    Ok(config)
}

fn quiet_server_config(
    usual: &ServerConfig,
    options: &EndpointOptions,
    keep_alive: Option<Duration>,
) -> Option<Arc<ServerConfig>> {
    let transport = quiet::transport(options, LinkSide::Acceptor, keep_alive?);
    let mut config = usual.clone();
    config.transport_config(Arc::new(transport));
    Some(Arc::new(config))
}

fn client_config(
    credentials: &Credentials,
    options: &EndpointOptions,
    protocol: Protocol,
    quiet_keep_alive: Option<Duration>,
) -> Result<ClientConfig, BindError> {
    let mut config = ClientConfig::new(tls::client(credentials, protocol)?);
    let transport = match quiet_keep_alive {
        Some(keep_alive) => {
            config.initial_dst_cid_provider(Arc::new(quiet::connection_id));
            quiet::transport(options, LinkSide::Dialler, keep_alive)
        }
        None => options.transport(LinkSide::Dialler),
    };
    config.transport_config(Arc::new(transport));
    Ok(config)
}
