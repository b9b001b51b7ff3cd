//! Errors from binding an endpoint and dialling a link. Each message suggests a fix.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use quinn::{ConnectionError, TransportErrorCode};
use thiserror::Error;

use super::identity::Identity;
use super::link::{CloseCode, LinkError, to_link_error};
use super::tls::{self, Protocol, TlsError};
use super::validity::Lifetime;

/// The first QUIC error code that represents a TLS alert (RFC 9001, 4.8).
const CRYPTO_ERRORS: u64 = 0x100;

/// Explains a handshake in which the two sides had no protocol in common.
pub(super) const OTHER_RELEASE: &str = concat!(
    "it runs another release of Starling, or a different program; upgrade all nodes, gateways and Rust clients \
     to the same release (this is ",
    env!("CARGO_PKG_VERSION"),
    ")"
);

/// A UDP socket could not be opened, or TLS could not be set up on it.
#[derive(Debug, Error)]
pub enum BindError {
    /// The port is already in use.
    #[error(
        "UDP port {} at {} is in use: stop the process that is using it, or choose another port with --listen \
         (0 picks a free one)",
        address.port(), address.ip()
    )]
    InUse {
        /// The requested listen address.
        address: SocketAddr,
    },
    /// No interface of this machine has the address.
    #[error(
        "{} is not an address of this machine: listen on a local address, or on 0.0.0.0 or [::] for all \
         interfaces",
        address.ip()
    )]
    NotHere {
        /// The requested listen address.
        address: SocketAddr,
    },
    /// Accepting connections requires a node certificate.
    #[error("{identity} cannot accept connections: a node certificate is required (`starling cert node`)")]
    NotANode {
        /// The identity in the credentials.
        identity: Identity,
    },
    /// The credentials are valid, but TLS cannot be set up with them.
    #[error("{0}")]
    Tls(String),
    /// Any other failure.
    #[error("cannot open a UDP socket on {address}: {source}")]
    Io {
        /// The requested listen address.
        address: SocketAddr,
        /// The operating system's error.
        source: io::Error,
    },
}

impl BindError {
    pub(super) fn from_io(address: SocketAddr, source: io::Error) -> BindError {
        match source.kind() {
            io::ErrorKind::AddrInUse => BindError::InUse { address },
            io::ErrorKind::AddrNotAvailable => BindError::NotHere { address },
            _ => BindError::Io { address, source },
        }
    }
}

impl From<TlsError> for BindError {
    fn from(error: TlsError) -> BindError {
        BindError::Tls(error.to_string())
    }
}

/// A link could not be established.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum ConnectError {
    /// The handshake timed out: there is no node at the address, or the network drops UDP packets.
    #[error(
        "no response from {address} after {:.1} s: check that the node is running and that UDP is not \
         blocked",
        waited.as_secs_f64()
    )]
    NobodyAnswers {
        /// The dialled address.
        address: SocketAddr,
        /// How long this side waited.
        waited: Duration,
    },
    /// This side does not accept the node's certificate.
    #[error("the node at {address} cannot be trusted: {problem}")]
    TheirCertificate {
        /// The dialled address.
        address: SocketAddr,
        /// The problem, and how to fix it.
        problem: String,
    },
    /// The node does not accept this side's certificate.
    #[error("{address} rejected our certificate: {problem}")]
    OurCertificate {
        /// The dialled address.
        address: SocketAddr,
        /// The problem, and how to fix it.
        problem: String,
    },
    /// The certificates are valid, but the other side refused this link.
    #[error("{address} refused the connection: {reason}")]
    Refused {
        /// The dialled address.
        address: SocketAddr,
        /// [`CloseCode::FORBIDDEN`], [`CloseCode::WRONG_CLUSTER`], [`CloseCode::TOO_SLOW`] and so on.
        code: CloseCode,
        /// The reason that the other side gave.
        reason: String,
    },
    /// The other side has reached its limit of links or handshakes.
    #[error("{address} has reached its connection limit: retry later or use another node")]
    Busy {
        /// The dialled address.
        address: SocketAddr,
    },
    /// The two sides have no protocol version in common.
    #[error("{address} does not speak {}: {OTHER_RELEASE}", protocol.alpn())]
    WrongProtocol {
        /// The dialled address.
        address: SocketAddr,
        /// The requested protocol.
        protocol: Protocol,
    },
    /// The other side's certificate is trusted, but is not a node certificate.
    #[error("{address} is not a Starling node: {found}")]
    NotANode {
        /// The dialled address.
        address: SocketAddr,
        /// The identity that was found instead.
        found: String,
    },
    /// The node's certificate is trusted, but is not for the cluster that this client knows.
    #[error("the node at {address} belongs to another cluster: {found}, not {expected}")]
    AnotherCluster {
        /// The dialled address.
        address: SocketAddr,
        /// The cluster name in the node's certificate.
        found: String,
        /// The name of the client's cluster.
        expected: String,
    },
    /// The address cannot be dialled from this endpoint.
    #[error("cannot connect to {address}: {problem}")]
    BadAddress {
        /// The requested address.
        address: SocketAddr,
        /// Why it cannot be dialled.
        problem: String,
    },
    /// This endpoint has been closed.
    #[error("this endpoint is closed")]
    EndpointClosed,
    /// Any other failure.
    #[error("the connection to {address} failed during the handshake: {problem}")]
    Broken {
        /// The dialled address.
        address: SocketAddr,
        /// A description of the failure.
        problem: String,
    },
}

impl ConnectError {
    pub(super) fn from_start(address: SocketAddr, error: quinn::ConnectError) -> ConnectError {
        match error {
            quinn::ConnectError::EndpointStopping => ConnectError::EndpointClosed,
            other => ConnectError::BadAddress { address, problem: other.to_string() },
        }
    }

    /// Converts a connection error that occurred during the handshake. `own` is the lifetime of the local
    /// credentials.
    pub(super) fn from_connection(
        address: SocketAddr,
        protocol: Protocol,
        own: &Lifetime,
        error: ConnectionError,
    ) -> ConnectError {
        let broken = |problem| ConnectError::Broken { address, problem };
        match error {
            _ if is_other_protocol(&error) => ConnectError::WrongProtocol { address, protocol },
            ConnectionError::VersionMismatch => ConnectError::WrongProtocol { address, protocol },
            ConnectionError::LocallyClosed => ConnectError::EndpointClosed,
            // A TLS alert raised by this side.
            ConnectionError::TransportError(ref here) => match alert(here.code) {
                Some(code) => {
                    let problem = match tls::is_certificate_expired(code) {
                        true => own.explain_refused_here(&here.reason),
                        false => tls::explain_alert(code).map(|text| format!("{text} ({})", here.reason)),
                    };
                    let problem = problem.unwrap_or_else(|| here.reason.clone());
                    ConnectError::TheirCertificate { address, problem }
                }
                None => broken(error.to_string()),
            },
            // A TLS alert, or a refusal, received from the other side.
            ConnectionError::ConnectionClosed(ref there) => match alert(there.error_code) {
                _ if there.error_code == TransportErrorCode::CONNECTION_REFUSED => {
                    ConnectError::Busy { address }
                }
                Some(code) if tls::is_certificate_expired(code) => {
                    ConnectError::OurCertificate { address, problem: own.explain_refused_there() }
                }
                Some(code) => {
                    let said = String::from_utf8_lossy(&there.reason);
                    let problem = tls::explain_alert(code).map_or_else(|| said.into_owned(), str::to_owned);
                    ConnectError::OurCertificate { address, problem }
                }
                None => broken(error.to_string()),
            },
            other => match to_link_error(other) {
                LinkError::ClosedThere { code: CloseCode::BUSY, .. } => ConnectError::Busy { address },
                LinkError::ClosedThere { code, reason } => ConnectError::Refused { address, code, reason },
                LinkError::TimedOut => broken("the peer stopped responding".to_owned()),
                other => broken(other.to_string()),
            },
        }
    }
}

/// Explains a handshake that failed because either side rejected the other's certificate; `None` for other failures.
pub(super) fn explain_rejected_certificate(error: &ConnectionError) -> Option<&'static str> {
    tls::explain_alert(alert_of(error)?)
}

/// Whether a handshake failed because the two sides have no protocol in common.
pub(super) fn is_other_protocol(error: &ConnectionError) -> bool {
    alert_of(error).is_some_and(tls::is_no_common_protocol)
}

/// The TLS alert that either side raised.
fn alert_of(error: &ConnectionError) -> Option<u8> {
    match error {
        ConnectionError::TransportError(here) => alert(here.code),
        ConnectionError::ConnectionClosed(there) => alert(there.error_code),
        _ => None,
    }
}

fn alert(code: TransportErrorCode) -> Option<u8> {
    u64::from(code).checked_sub(CRYPTO_ERRORS).and_then(|alert| u8::try_from(alert).ok())
}
