//! *Quiet* links: links between nodes with rare keep-alives and a long idle timeout.
//!
//! QUIC uses the smaller of the two sides' idle timeouts, and the acceptor has to choose its own before the
//! handshake reveals the protocol. A dialler therefore asks for a quiet link by starting its initial
//! connection id with a marker. An acceptor without quiet links keeps its usual timeout.

use std::time::Duration;

use quinn::{ConnectionId, IdleTimeout, Incoming, TransportConfig};

use super::{EndpointOptions, quic_millis};
use crate::link::LinkSide;

const MARKER: &[u8] = b"quiet/1";

/// An initial connection id that asks for a quiet link. It has more than the 8 unpredictable bytes that RFC
/// 9000 requires.
pub(super) fn connection_id() -> ConnectionId {
    let mut id = [0; 20];
    // A system without randomness would already have failed to set up TLS.
    let _ = getrandom::fill(&mut id);
    id[..MARKER.len()].copy_from_slice(MARKER);
    ConnectionId::new(&id)
}

pub(super) fn is_requested(incoming: &Incoming) -> bool {
    incoming.orig_dst_cid().starts_with(MARKER)
}

pub(super) fn transport(options: &EndpointOptions, side: LinkSide, keep_alive: Duration) -> TransportConfig {
    // The acceptor's keep-alives are due only if the dialler has a longer interval. They then prevent the
    // acceptor's shorter idle timeout from closing the link.
    let interval = match side {
        LinkSide::Dialler => keep_alive,
        LinkSide::Acceptor => keep_alive + options.idle_timeout / 2,
    };
    let mut transport = options.transport(side);
    transport
        .max_idle_timeout(Some(IdleTimeout::from(quic_millis(keep_alive + options.idle_timeout))))
        .keep_alive_interval(Some(interval));
    transport
}
