//! Decodes frames from other nodes.

use bytes::Bytes;
use starling_core::codec;
use starling_core::id::NodeId;
use starling_core::wire::link::LinkMessage;
use starling_core::wire::peer::PeerMessage;
use starling_transport::link::{CloseCode, LinkSender};

use super::driver::Driver;
use super::open_links::Registration;
use super::relay;

/// Decodes a peer's frames and passes the messages to the node. A frame that does not decode closes the link.
pub(super) fn handle(
    driver: &Driver,
    peer: NodeId,
    link: (&LinkSender, &Registration),
    frames: &mut Vec<Bytes>,
) {
    let mut messages = Vec::with_capacity(frames.len());
    for frame in frames.drain(..) {
        match codec::sharing(&frame, codec::decode) {
            Ok(PeerMessage::SlowDisk) => driver.on_slow_disk_of(peer),
            Ok(PeerMessage::Link(message)) => on_link_message(driver, peer, link, message),
            Ok(message) => messages.push(message),
            Err(error) => {
                tracing::warn!(%peer, "closed the link to a peer that sent a malformed message: {error}");
                link.0.close(CloseCode::VIOLATION, "malformed peer frame");
                break;
            }
        }
    }
    driver.handle_peer_messages(peer, messages);
}

fn on_link_message(
    driver: &Driver,
    peer: NodeId,
    (sender, registration): (&LinkSender, &Registration),
    message: LinkMessage,
) {
    match message {
        LinkMessage::Authenticates(_) => {}
        LinkMessage::List(part) => {
            registration.on_part(&part);
            if let Some(access) = driver.access() {
                access.receive(sender, part.entries);
            }
            driver.upkeep_due().notify(1);
        }
        LinkMessage::SeenAs(address) => driver.peers().observed().add(peer, address),
        LinkMessage::Ask { id, question } => relay::answer(driver, sender, id, question),
        LinkMessage::Answer { id, answer } => driver.peers().relays().on_answer(peer, id, *answer),
    }
}
