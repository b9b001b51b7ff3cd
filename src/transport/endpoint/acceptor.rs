//! The accepting side of an endpoint: connection limits, handshakes and protocol authorisation.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use async_io::Timer;
use async_std::channel::{Sender, TrySendError};
use quinn::Incoming;

use super::greeting::{GreetingError, acceptor_greeting, close};
use super::link_limit::LinkLimit;
use super::own_cluster::OwnCluster;
use super::{EndpointOptions, NO_PROTOCOL_REASON, QuietConfig, Refusal, quiet};
use crate::access::SharedAccess;
use crate::admission::Admission;
use crate::error::{OTHER_RELEASE, explain_rejected_certificate, is_other_protocol};
use crate::http3::{self, Http3Connection};
use crate::identity::Identity;
use crate::link::{CloseCode, Link, LinkParts, LinkSide};
use crate::tls::{self, Protocol};

const TOO_BUSY_REASON: &str = "too busy to accept the connection";

/// Anyone can cause a failed handshake, so at most one is logged in this time.
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// Anyone can offer an unknown protocol, so only this many hosts are logged for it.
const INCOMPATIBLE_HOSTS_MAX: usize = 1_024;

/// State shared by the accept loop and the handshakes.
pub(super) struct Acceptor {
    pub(super) own: Identity,
    pub(super) cluster: Arc<OwnCluster>,
    pub(super) access: Option<SharedAccess>,
    pub(super) refusal: Refusal,
    pub(super) options: EndpointOptions,
    pub(super) quiet_config: QuietConfig,
    /// Peers and clients are counted separately, so that clients cannot lock out the other nodes.
    pub(super) peers: LinkLimit,
    pub(super) clients: LinkLimit,
    /// The handshakes in progress.
    pub(super) handshakes: Admission,
    /// Established links that [`Endpoint::accept`](super::Endpoint::accept) has not returned yet.
    pub(super) backlog: Sender<Link>,
    /// When a rejected certificate was last logged.
    pub(super) warned_at: Mutex<Option<Instant>>,
    /// The hosts that have been logged for offering no protocol that this endpoint speaks.
    pub(super) incompatible: Mutex<BTreeSet<IpAddr>>,
}

impl Acceptor {
    /// The accept loop. Handshakes run in their own tasks, so it never waits for a dialler.
    pub(super) async fn run(self: Arc<Self>, endpoint: quinn::Endpoint) {
        while let Some(incoming) = endpoint.accept().await {
            let address = incoming.remote_address();
            let must_validate = self.handshakes.anonymous_count() >= self.options.handshakes_unproven_max;
            if must_validate && incoming.may_retry() && !incoming.remote_address_validated() {
                // The source address may be spoofed. Only its real owner receives the Retry token and can
                // echo it.
                if let Err(error) = incoming.retry() {
                    tracing::debug!(%address, %error, "cannot send a QUIC Retry packet");
                }
                continue;
            }
            let Some(handshake) =
                self.handshakes.admit(address.ip(), self.options.handshakes_max, usize::MAX)
            else {
                tracing::debug!(%address, "refused a connection: too many handshakes");
                incoming.refuse();
                continue;
            };
            let acceptor = Arc::clone(&self);
            async_std::task::spawn(async move {
                futures_lite::future::or(acceptor.accept_link(incoming), handshake.evicted()).await;
            });
        }
    }

    /// Completes one handshake, or closes the connection at the deadline.
    async fn accept_link(&self, incoming: Incoming) {
        let deadline = Instant::now() + self.options.handshake_timeout;
        let address = incoming.remote_address();
        let quiet_config = self.quiet_config.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let connecting = match quiet_config.filter(|_| quiet::is_requested(&incoming)) {
            Some(config) => incoming.accept_with(config),
            None => incoming.accept(),
        };
        let connection = match until(deadline, async { connecting?.await }).await {
            Some(Ok(connection)) => connection,
            Some(Err(error)) if is_other_protocol(&error) && self.is_new_incompatible(address.ip()) => {
                return tracing::warn!(%address, "refused a node or client: {OTHER_RELEASE}");
            }
            Some(Err(error)) => {
                match explain_rejected_certificate(&error).filter(|_| self.may_warn()) {
                    Some(problem) => tracing::warn!(%address, "a peer or client cannot connect: {problem}"),
                    None => tracing::debug!(%address, %error, "handshake failed"),
                }
                return;
            }
            None => {
                tracing::debug!(%address, "handshake timed out");
                return;
            }
        };
        if let Some(http3) = &self.options.http3
            && tls::alpn(&connection).as_deref() == Some(http3::ALPN)
        {
            // HTTP clients need no certificate, so they have a limit of their own.
            return http3
                .try_send(Http3Connection(connection))
                .unwrap_or_else(|full| full.into_inner().refuse());
        }
        let refuse = |code, reason: &str| {
            tracing::info!(%address, reason, "refused a connection");
            close(&connection, code, reason);
        };
        if tls::peer_certificate(&connection).is_none() {
            return close(&connection, CloseCode::FORBIDDEN, tls::NO_CERTIFICATE);
        }
        let (identity, protocol) = match tls::peer_identity_and_protocol(&connection, self.access.as_ref()) {
            Ok((identity, Some(protocol))) => (identity, protocol),
            Ok((_, None)) => return refuse(CloseCode::VIOLATION, NO_PROTOCOL_REASON),
            // With an access list, anyone gets this far, so the log must be limited.
            Err((code, reason)) if self.may_warn() => return refuse(code, &reason),
            Err((code, reason)) => return close(&connection, code, &reason),
        };
        if let Err((code, reason)) = self.authorize(&identity, protocol) {
            return refuse(code, &reason);
        }
        if let Some(reason) = self.refusal.get() {
            return refuse(CloseCode::DONE, reason);
        }
        // Check this before the greeting, so that the dialler's `connect` fails instead of returning a link
        // that is closed at once.
        if self.backlog.is_full() {
            return refuse(CloseCode::BUSY, TOO_BUSY_REASON);
        }
        let limit = match protocol {
            Protocol::Peer => &self.peers,
            Protocol::Client => &self.clients,
        };
        let Some(permit) = limit.admit(address) else {
            return close(&connection, CloseCode::BUSY, TOO_BUSY_REASON);
        };
        let Some(greeted) = until(deadline, acceptor_greeting(&connection, &self.cluster)).await else {
            return refuse(CloseCode::TOO_SLOW, "timed out waiting for the greeting");
        };
        let streams = match greeted {
            Ok(streams) => streams,
            Err(GreetingError::Lost(error)) => {
                return tracing::debug!(%address, %error, "connection lost before the greeting");
            }
            Err(GreetingError::Violation(rule)) => {
                return tracing::info!(%address, rule, "refused a connection");
            }
        };
        let link = Link::start(LinkParts {
            connection,
            streams,
            identity,
            protocol,
            side: LinkSide::Acceptor,
            queued_bytes_max: self.options.queued_bytes_max,
            permit,
        });
        match self.backlog.try_send(link) {
            Ok(()) => {}
            Err(TrySendError::Full(link)) => link.close(CloseCode::BUSY, TOO_BUSY_REASON),
            Err(TrySendError::Closed(link)) => link.close(CloseCode::DONE, "the endpoint was dropped"),
        }
    }

    /// Whether to log the host. A node or client keeps redialling, from any port.
    fn is_new_incompatible(&self, host: IpAddr) -> bool {
        let mut hosts = self.incompatible.lock().unwrap_or_else(PoisonError::into_inner);
        hosts.len() < INCOMPATIBLE_HOSTS_MAX && hosts.insert(host)
    }

    fn may_warn(&self) -> bool {
        let mut warned_at = self.warned_at.lock().unwrap_or_else(PoisonError::into_inner);
        let is_due = warned_at.is_none_or(|at| at.elapsed() >= WARNING_INTERVAL);
        if is_due {
            *warned_at = Some(Instant::now());
        }
        is_due
    }

    /// Checks whether this identity may use this protocol on this endpoint.
    fn authorize(&self, identity: &Identity, protocol: Protocol) -> Result<(), (CloseCode, String)> {
        match (protocol, identity, &self.own) {
            (_, _, Identity::Node { cluster: own, .. }) if identity.is_node_of_other_cluster(&self.own) => {
                Err((
                    CloseCode::WRONG_CLUSTER,
                    format!("the certificate identifies {identity}, but this node belongs to cluster {own}"),
                ))
            }
            (Protocol::Peer, Identity::Client { .. }, _) => Err((
                CloseCode::FORBIDDEN,
                format!(
                    "the certificate identifies {identity}, but only nodes may use {}",
                    Protocol::Peer.name()
                ),
            )),
            _ => Ok(()),
        }
    }
}

/// Awaits `future` until `deadline`. Returns `None` when the deadline has passed.
async fn until<T>(deadline: Instant, future: impl Future<Output = T>) -> Option<T> {
    futures_lite::future::or(async { Some(future.await) }, async {
        Timer::at(deadline).await;
        None
    })
    .await
}
