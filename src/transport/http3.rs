//! Connections of HTTP/3 clients, which share a node's port with its links.

#[cfg(feature = "cli")]
pub(crate) mod connection;
#[cfg(feature = "cli")]
pub(crate) mod streams;

use std::net::SocketAddr;

use quinn::{Connection, VarInt};

use super::certificate::PeerCertificate;
use super::tls;

/// The name of the protocol in the handshake.
pub(super) const ALPN: &[u8] = b"h3";

/// A client opens a control stream and two for header compression, and must be allowed to from the start (RFC 9114, 6.2).
pub(super) const UNIDIRECTIONAL_STREAMS: u32 = 3;

/// `H3_EXCESSIVE_LOAD` (RFC 9114, 8.1).
const EXCESSIVE_LOAD: VarInt = VarInt::from_u32(0x107);

/// A connection whose handshake is complete. The client need not have shown a certificate.
#[derive(Clone, Debug)]
pub struct Http3Connection(pub(super) Connection);

impl Http3Connection {
    /// The client's certificate.
    #[must_use]
    pub fn certificate(&self) -> Option<PeerCertificate> {
        tls::peer_certificate(&self.0)
    }

    /// The client's address.
    #[must_use]
    pub fn remote_address(&self) -> SocketAddr {
        self.0.remote_address()
    }

    /// Closes the connection, because there are too many.
    pub fn refuse(self) {
        self.0.close(EXCESSIVE_LOAD, b"too many connections");
    }

    /// Lets the client have so many requests under way.
    pub fn allow_requests(&self, count: u32) {
        self.0.set_max_concurrent_bi_streams(count.into());
    }
}
