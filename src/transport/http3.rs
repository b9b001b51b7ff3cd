//! HTTP/3 connections, which share the node's UDP port with its links.

#[cfg(feature = "http3")]
pub mod connection;
#[cfg(feature = "http3")]
pub mod streams;

use std::net::SocketAddr;

use quinn::{Connection, VarInt};

use super::certificate::PeerCertificate;
use super::tls;

pub(super) const ALPN: &[u8] = b"h3";

/// A client opens a control stream and two QPACK streams, and must be allowed to do so from the start (RFC
/// 9114, 6.2).
pub(super) const UNIDIRECTIONAL_STREAMS: u32 = 3;

/// `H3_EXCESSIVE_LOAD` (RFC 9114, 8.1).
const EXCESSIVE_LOAD: VarInt = VarInt::from_u32(0x107);

/// An HTTP/3 connection that has completed its handshake. The client may not have presented a certificate.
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

    /// The bytes sent so far. Flow control stops them if the client does not read.
    #[must_use]
    pub fn bytes_sent(&self) -> u64 {
        self.0.stats().udp_tx.bytes
    }

    /// Closes the connection because the node has too many.
    pub fn refuse(self) {
        self.0.close(EXCESSIVE_LOAD, b"too many connections");
    }

    /// Sets how many requests the client may have in flight.
    pub fn allow_requests(&self, count: u32) {
        self.0.set_max_concurrent_bi_streams(count.into());
    }
}
