//! TLS configuration: TLS 1.3, mutual authentication, and one ALPN name per kind of link.
//!
//! TLS checks that each certificate was signed by the CA and is valid for its side of the handshake. After
//! the handshake, the [endpoint](super::endpoint) checks the identity in the certificate and whether it may
//! use the negotiated protocol. Early data (0-RTT) is disabled because an attacker could replay it, and a
//! write must not be repeated.

use std::sync::Arc;

use quinn::crypto::rustls::{HandshakeData, QuicClientConfig, QuicServerConfig};
use rustls::crypto::CryptoProvider;
#[cfg(feature = "aws-lc-rs")]
use rustls::crypto::aws_lc_rs as provider;
#[cfg(not(feature = "aws-lc-rs"))]
use rustls::crypto::ring as provider;
use rustls::pki_types::CertificateDer;
use rustls::{AlertDescription, CertificateError, ClientConfig, ServerConfig};
use serde::{Deserialize, Serialize};
use thiserror::Error;

use super::access::SharedAccess;
use super::certificate::{Credentials, FileRole, PeerCertificate};
use super::identity::{Identity, NODE_SERVER_NAME};
use super::link::CloseCode;
use super::{http3, validity};

/// The protocol of a link. It is negotiated in the handshake (ALPN, RFC 7301).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Protocol {
    /// Between two nodes of one cluster.
    Peer,
    /// Between a client and a node.
    Client,
}

impl Protocol {
    /// The name without a version.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Protocol::Peer => "starling-peer",
            Protocol::Client => "starling-client",
        }
    }

    /// The ALPN name. Both sides must have the same one, so a new number shuts out all earlier releases.
    #[must_use]
    pub fn alpn(self) -> &'static str {
        match self {
            Protocol::Peer => "starling-peer/4",
            Protocol::Client => "starling-client/4",
        }
    }

    fn from_alpn(name: &[u8]) -> Option<Protocol> {
        [Protocol::Peer, Protocol::Client].into_iter().find(|protocol| protocol.alpn().as_bytes() == name)
    }
}

/// TLS could not be set up with these credentials.
#[derive(Debug, Error)]
#[error("cannot set up TLS: {0}")]
pub struct TlsError(String);

impl TlsError {
    fn new(error: impl std::fmt::Display) -> TlsError {
        TlsError(error.to_string())
    }
}

/// The cryptography provider that the crate's features select. A process may have several, so nothing relies on
/// rustls's own choice.
#[allow(deprecated, reason = "ring lacks a post-quantum key exchange; the `aws-lc-rs` feature has one")]
pub fn default_provider() -> CryptoProvider {
    provider::default_provider()
}

/// The cryptography provider for both sides. AES-128-GCM comes first because it is the cheapest cipher on
/// CPUs with AES instructions.
pub(super) fn crypto_provider() -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider {
        cipher_suites: vec![
            provider::cipher_suite::TLS13_AES_128_GCM_SHA256,
            provider::cipher_suite::TLS13_AES_256_GCM_SHA384,
            provider::cipher_suite::TLS13_CHACHA20_POLY1305_SHA256,
        ],
        ..default_provider()
    })
}

/// The TLS configuration for the accepting side. Offers both protocols.
/// HTTP/3 clients need no certificate, so when HTTP/3 is offered, TLS accepts diallers that have none. The
/// endpoint must then check that diallers of the other protocols presented a certificate.
pub(super) fn server(
    credentials: &Credentials,
    offers_http3: bool,
) -> Result<Arc<QuicServerConfig>, TlsError> {
    let mut config = accepting(credentials, !offers_http3)?;
    config.alpn_protocols = vec![Protocol::Peer.alpn().into(), Protocol::Client.alpn().into()];
    config.alpn_protocols.extend(offers_http3.then(|| http3::ALPN.to_vec()));
    Ok(Arc::new(QuicServerConfig::try_from(config).map_err(TlsError::new)?))
}

/// The TLS configuration for HTTP/1.1 over TCP. Client certificates are optional.
pub fn https_server(credentials: &Credentials) -> Result<Arc<ServerConfig>, TlsError> {
    let mut config = accepting(credentials, false)?;
    config.alpn_protocols = vec![b"http/1.1".to_vec(), b"http/1.0".to_vec()];
    Ok(Arc::new(config))
}

/// The TLS configuration for Redis clients, which do not use ALPN. Client certificates are optional.
pub fn redis_server(credentials: &Credentials) -> Result<Arc<ServerConfig>, TlsError> {
    accepting(credentials, false).map(Arc::new)
}

fn accepting(credentials: &Credentials, requires_certificate: bool) -> Result<ServerConfig, TlsError> {
    let mut verifier = credentials.authorities.clone();
    verifier.requires_certificate = requires_certificate;
    let builder = ServerConfig::builder_with_provider(crypto_provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(TlsError::new)?
        .with_client_cert_verifier(Arc::new(verifier));
    let mut config = match credentials.access() {
        Some(access) => builder.with_cert_resolver(Arc::new(access.clone())),
        None => builder
            .with_single_cert(credentials.chain.clone(), credentials.key.clone_key())
            .map_err(TlsError::new)?,
    };
    config.max_early_data_size = 0;
    // Session resumption is disabled because it would skip the certificate checks; links are long-lived, so
    // it would save little.
    config.send_tls13_tickets = 0;
    Ok(config)
}

/// The TLS configuration for dialling with one protocol.
pub(super) fn client(
    credentials: &Credentials,
    protocol: Protocol,
) -> Result<Arc<QuicClientConfig>, TlsError> {
    let builder = ClientConfig::builder_with_provider(crypto_provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(TlsError::new)?
        // `Authorities` adds one check to those of rustls: that the CA itself has not expired.
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(credentials.authorities.clone()));
    let mut config = match credentials.access() {
        Some(access) => builder.with_client_cert_resolver(Arc::new(access.clone())),
        None => builder
            .with_client_auth_cert(credentials.chain.clone(), credentials.key.clone_key())
            .map_err(TlsError::new)?,
    };
    config.alpn_protocols = vec![protocol.alpn().into()];
    config.enable_early_data = false;
    config.resumption = rustls::client::Resumption::disabled();
    Ok(Arc::new(QuicClientConfig::try_from(config).map_err(TlsError::new)?))
}

/// The other side's identity and the negotiated protocol, after the handshake; or the code and reason for refusing it.
pub(super) fn peer_identity_and_protocol(
    connection: &quinn::Connection,
    access: Option<&SharedAccess>,
) -> Result<(Identity, Option<Protocol>), (CloseCode, String)> {
    let certificate = peer_certificate(connection).filter(|chain| !chain.0.is_empty());
    let certificate = certificate.ok_or_else(|| (CloseCode::FORBIDDEN, NO_CERTIFICATE.to_owned()))?;
    let identity = match access.and_then(SharedAccess::list) {
        Some(list) => {
            crate::access::admit(&list, &certificate).map_err(|(code, reason)| (code, reason.to_owned()))?.0
        }
        None => Identity::of_certificate(&certificate.0[0])
            .map_err(|error| (CloseCode::FORBIDDEN, error.to_string()))?,
    };
    Ok((identity, alpn(connection).as_deref().and_then(Protocol::from_alpn)))
}

/// The other side's certificate, after the handshake.
pub(super) fn peer_certificate(connection: &quinn::Connection) -> Option<PeerCertificate> {
    Some(PeerCertificate(*connection.peer_identity()?.downcast::<Vec<CertificateDer>>().ok()?))
}

/// The negotiated ALPN name.
pub(super) fn alpn(connection: &quinn::Connection) -> Option<Vec<u8>> {
    connection.handshake_data()?.downcast::<HandshakeData>().ok()?.protocol
}

/// Explains why a certificate was rejected, and what to do about it. `usage` is the extended key usage that
/// was required.
pub(super) fn explain_certificate_error(error: &rustls::Error, usage: &str) -> String {
    let rustls::Error::InvalidCertificate(problem) = error else { return error.to_string() };
    if let Some(explained) = validity::explain(FileRole::Certificate, problem) {
        return explained;
    }
    match problem {
        CertificateError::UnknownIssuer | CertificateError::BadSignature => UNKNOWN_AUTHORITY.to_owned(),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            format!("its extended key usage, or that of an intermediate CA, does not include {usage}")
        }
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
            format!("its subject alternative names do not include DNS:{NODE_SERVER_NAME}")
        }
        other => format!("the certificate was rejected ({other:?})"),
    }
}

pub(super) const NO_CERTIFICATE: &str = "no certificate was presented: specify --ca, --cert and --key";

const UNKNOWN_AUTHORITY: &str = "the certificate is signed by an untrusted CA: both sides need certificates \
     from the same CA (--ca, --cert, --key). For a cluster of peers, see `starling invite` and `starling access ca`";

/// Explains a received TLS alert (RFC 8446, 6.2); `None` if it is not about certificates.
pub(super) fn explain_alert(alert: u8) -> Option<&'static str> {
    match AlertDescription::from(alert) {
        AlertDescription::UnknownCA | AlertDescription::DecryptError => Some(UNKNOWN_AUTHORITY),
        AlertDescription::CertificateRequired => Some(NO_CERTIFICATE),
        AlertDescription::CertificateRevoked => Some("the certificate has been revoked"),
        AlertDescription::BadCertificate
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::AccessDenied => Some("the certificate was rejected"),
        _ => None,
    }
}

/// Whether a TLS alert means "a certificate has expired or is not currently valid".
pub(super) fn is_certificate_expired(alert: u8) -> bool {
    AlertDescription::from(alert) == AlertDescription::CertificateExpired
}

/// Whether a TLS alert means that the two sides have no protocol in common.
pub(super) fn is_no_common_protocol(alert: u8) -> bool {
    AlertDescription::from(alert) == AlertDescription::NoApplicationProtocol
}
