//! Decodes frames from other nodes.

use bytes::Bytes;
use starling_core::codec;
use starling_core::id::NodeId;
use starling_core::wire::peer::PeerMessage;

use super::driver::Driver;

/// Decodes a peer's frames and passes the messages to the node. A frame that does not decode is probably from a
/// later release, so it counts as a lost message, and the link stays open.
pub(super) fn handle(driver: &Driver, peer: NodeId, frames: &mut Vec<Bytes>) {
    let mut messages = Vec::with_capacity(frames.len());
    for frame in frames.drain(..) {
        match codec::sharing(&frame, codec::decode_message) {
            Ok(PeerMessage::SlowDisk) => driver.on_slow_disk_of(peer),
            Ok(message) => messages.push(message),
            Err(error) => tracing::debug!(%peer, "skipped an unknown message: {error}"),
        }
    }
    driver.handle_peer_messages(peer, messages);
}
