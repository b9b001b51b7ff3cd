//! Authentication and authorisation of HTTP requests.

use std::net::IpAddr;
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use futures_lite::future;
use hyper::StatusCode;
use hyper::http::uri::Authority;
use starling_core::access::ListHash;
use starling_transport::certificate::PeerCertificate;
use starling_transport::latch::Latch;
use starling_transport::meter::Meter;
use starling_transport::validity::Lifetime;
use starling_transport::{Credentials, Role};

use super::backend::Backend;
use super::error::HttpError;
use super::message::Request;
use super::query::Query;
use super::tokens::Grant;
use super::{Gateway, GatewayConfig, tokens};

/// How long to wait before looking up an unknown token a second time. A token that was just issued may not be
/// loaded yet.
const NEW_TOKEN_WAIT: Duration = Duration::from_millis(750);

/// The transport underneath HTTP.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Carrier {
    Tcp,
    Unix,
    Tls,
    /// TLS on the TCP port that has the number of the node's UDP port. Nobody has asked for it, so it shows no more than QUIC.
    NodePortTls,
    Quic,
    /// TCP, on an address that serves only probes and metrics.
    Monitoring,
}

impl Carrier {
    pub(super) fn is_tls_over_tcp(self) -> bool {
        matches!(self, Carrier::Tls | Carrier::NodePortTls)
    }
}

/// The permissions of a token or certificate, and the meter for its requests.
type Holder = (Grant, Arc<Meter>);

type Callback = Box<dyn FnOnce() + Send>;

/// The client at the other end of a connection.
pub(super) struct Peer {
    pub(super) carrier: Carrier,
    certificate: Option<PeerCertificate>,
    /// Called the first time the client presents valid credentials.
    on_authenticated: Mutex<Option<Callback>>,
    verified: Mutex<Verified>,
    /// Set when the connection should close once its in-flight requests finish.
    pub(super) closing: Latch,
}

/// The cached result of verifying a client certificate.
#[derive(Default)]
struct Verified {
    /// The configuration whose CAs were used.
    config: Weak<GatewayConfig>,
    /// The version of the access list that was used.
    list: Option<ListHash>,
    /// `None` if the certificate was rejected.
    grant: Option<(Holder, Lifetime)>,
}

impl Peer {
    pub(super) fn new(
        carrier: Carrier,
        certificate: Option<PeerCertificate>,
        config: &Arc<GatewayConfig>,
        on_authenticated: impl FnOnce() + Send + 'static,
    ) -> Arc<Peer> {
        let peer = Peer {
            carrier,
            certificate,
            on_authenticated: Mutex::new(Some(Box::new(on_authenticated))),
            verified: Mutex::default(),
            closing: Latch::default(),
        };
        if peer.grant(config).is_some() {
            peer.set_authenticated();
        }
        Arc::new(peer)
    }

    fn set_authenticated(&self) {
        if let Some(callback) = self.on_authenticated.lock().unwrap_or_else(PoisonError::into_inner).take() {
            callback();
        }
    }

    /// The client certificate's permissions. The certificate is verified again after a reload, after a change of
    /// the access list, and on expiry.
    fn grant(&self, config: &Arc<GatewayConfig>) -> Option<Holder> {
        let (certificate, credentials) = (self.certificate.as_ref()?, config.credentials.as_ref()?);
        let mut verified = self.verified.lock().unwrap_or_else(PoisonError::into_inner);
        let has_expired = verified.grant.as_ref().is_some_and(|(_, lifetime)| lifetime.time_left().is_zero());
        let list = credentials.list().map(|list| list.digest.hash);
        if has_expired || verified.list != list || verified.config.as_ptr() != Arc::as_ptr(config) {
            let grant = credentials.holder(certificate).map(|(identity, scope)| {
                (
                    Grant::new(identity.role(), scope, None),
                    Meter::named(format!("{} over HTTPS", identity.name())),
                )
            });
            let grant = grant.zip(credentials.lifetime_of(certificate));
            if verified.grant.is_some() && grant.is_none() {
                // A client can present a renewed certificate only on a new connection.
                self.closing.set();
            }
            *verified = Verified { config: Arc::downgrade(config), list, grant };
        }
        verified.grant.as_ref().map(|(grant, _)| grant.clone())
    }

    /// Completes when the connection should close, also if it is idle when its key is revoked.
    pub(super) async fn must_close(&self, gateway: &Gateway) {
        let access = gateway.config().credentials.as_ref().and_then(Credentials::access).cloned();
        let follow_list = async {
            while let Some(changed) =
                access.as_ref().filter(|_| self.certificate.is_some()).map(|access| access.list_changed())
            {
                self.grant(&gateway.config());
                changed.await;
            }
            future::pending().await
        };
        future::or(self.closing.wait(), follow_list).await;
    }
}

/// The sender of one request. A token takes precedence over a certificate.
pub(super) struct Caller {
    peer: Arc<Peer>,
    token: Option<String>,
}

impl Caller {
    pub(super) fn of(peer: &Arc<Peer>, request: &Request, query: &Query) -> Result<Caller, HttpError> {
        let token = match request.header("authorization")?.map(|value| value.split_once(' ')) {
            Some(Some((scheme, token))) if scheme.eq_ignore_ascii_case("bearer") => {
                Some(token.trim().to_owned())
            }
            Some(_) => {
                return Err(unauthorized(
                    "malformed Authorization header: expected `Authorization: Bearer TOKEN`",
                ));
            }
            None => query.parsed("access_token", |token| Ok(token.to_owned()))?,
        };
        Ok(Caller { peer: Arc::clone(peer), token })
    }

    /// Checks that the caller has the `needed` role under the current tokens and CAs, and may use `key`, which
    /// can also be the prefix of a range of keys. Sets `meter` once the caller is known.
    pub(super) async fn authorize(
        &self,
        needed: Role,
        key: Option<&[u8]>,
        gateway: &Gateway,
        meter: &mut Option<Arc<Meter>>,
    ) -> Result<(), HttpError> {
        let mut grant = self.grant(gateway);
        if grant.is_err() && self.token.as_ref().is_some_and(|token| token.starts_with(tokens::PREFIX)) {
            async_io::Timer::after(NEW_TOKEN_WAIT).await;
            grant = self.grant(gateway);
        }
        let (Grant { role, scope, .. }, holder) = grant.map_err(unauthorized)?;
        *meter = Some(holder);
        self.peer.set_authenticated();
        if role < needed {
            return Err(forbidden(format!(
                "this request requires the {needed} role, but your role is {role}"
            )));
        }
        if key.is_some_and(|key| !scope.contains(key)) {
            return Err(scope.refusal().into());
        }
        Ok(())
    }

    fn grant(&self, gateway: &Gateway) -> Result<Holder, &'static str> {
        if gateway.is_open() {
            return match self.token {
                None => Ok((Role::Writer.into(), Arc::default())),
                // Ignoring the token would let its holder believe that its role and scope are enforced.
                Some(_) => Err("this gateway has no tokens: omit the token, or start it with --tokens FILE"),
            };
        }
        let config = &gateway.config();
        let list = config.credentials.as_ref().and_then(Credentials::list);
        match (&self.token, &self.peer.certificate) {
            (Some(_), _) if config.http.tokens.is_none() && list.is_none() => Err(
                "this node has no tokens configured: start it with --tokens FILE (see `starling token add`)",
            ),
            (Some(token), _) => config.tokens.holder_of(token, list.as_deref()).map(|(name, grant)| (grant, Meter::of_token(&name))),
            (None, Some(_)) if list.is_some() => {
                self.peer.grant(config).ok_or("the client's key is not in the access list, or is revoked: see `starling invite --client`")
            }
            (None, Some(_)) => self
                .peer
                .grant(config)
                .ok_or("the client certificate has expired, is no longer trusted, or has no role: see `starling cert client`"),
            (None, None) if matches!(gateway.backend, Backend::Cluster { .. }) => Err(
                "authentication required: send `Authorization: Bearer TOKEN`. Unless the gateway has --tokens, the \
                 token is in the PASSWORD_FILE that it printed when it started",
            ),
            (None, None) => {
                Err("authentication required: send `Authorization: Bearer TOKEN` (see `starling token`) or \
                     a client certificate")
            }
        }
    }
}

/// Returns the request's `Origin`, if it has one. Origins other than the node's own and those in
/// `http.origins` are rejected, because a browser attaches the user's client certificate to requests from any
/// page.
pub(super) fn check_origin(
    request: &Request,
    peer: &Peer,
    config: &GatewayConfig,
) -> Result<Option<String>, HttpError> {
    let Some(origin) = request.header("origin")? else { return Ok(None) };
    let host = request.head.uri.authority().map(|authority| authority.as_str()).or(request.header("host")?);
    let scheme = if matches!(peer.carrier, Carrier::Tcp | Carrier::Unix) { "http" } else { "https" };
    let own = host.map(|host| format!("{scheme}://{host}"));
    if config.http.origins.iter().chain(&own).any(|allowed| allowed.eq_ignore_ascii_case(origin)) {
        return Ok(Some(origin.to_owned()));
    }
    Err(forbidden(format!("the origin {origin} is not allowed: add it to http.origins")))
}

impl Gateway {
    /// Whether requests need no credentials. This is never true of a node.
    pub(super) fn is_open(&self) -> bool {
        matches!(self.backend, Backend::Cluster { .. }) && self.config().http.tokens.is_none()
    }
}

/// Protects a gateway without tokens from the pages that a browser on the same machine has loaded.
///
/// A browser marks a page's requests with `Origin` or `Sec-Fetch-Site`. It may send neither if the page's own
/// host name resolves to loopback (DNS rebinding), but then `Host` contains that name.
pub(super) fn refuse_web_pages(request: &Request, peer: &Peer) -> Result<(), HttpError> {
    if request.header("origin")?.is_some()
        || request.header("sec-fetch-site")?.is_some_and(|site| site != "none")
    {
        return Err(forbidden("web pages cannot use a gateway without tokens".to_owned()));
    }
    // Browsers cannot reach a Unix socket, and its clients send arbitrary host names.
    if peer.carrier != Carrier::Unix && !request.header("host")?.is_none_or(is_loopback) {
        return Err(forbidden("with --no-auth, the Host must be localhost or a loopback address".to_owned()));
    }
    Ok(())
}

fn is_loopback(host: &str) -> bool {
    let Ok(authority) = host.parse::<Authority>() else { return false };
    let name = authority.host().trim_matches(['[', ']']);
    name.eq_ignore_ascii_case("localhost") || name.parse().is_ok_and(|address: IpAddr| address.is_loopback())
}

fn unauthorized(message: &str) -> HttpError {
    HttpError::new(StatusCode::UNAUTHORIZED, "unauthorized", message)
}

fn forbidden(message: String) -> HttpError {
    HttpError::new(StatusCode::FORBIDDEN, "forbidden", message)
}
