//! Decodes frames from other nodes.

use bytes::Bytes;
use starling_core::codec;
use starling_core::id::NodeId;
use starling_core::wire::envelope::{self, Frame, Kind};
use starling_core::wire::peer::PeerMessage;
use starling_transport::link::{CloseCode, LinkSender};

use super::driver::Driver;

/// Decodes a peer's frames and passes the messages to the node. A message that was added in version 2 is
/// skipped or refused individually if it is unknown or does not decode. Any other malformed frame closes the
/// link.
pub(super) fn handle(driver: &Driver, peer: NodeId, sender: &LinkSender, frames: &mut Vec<Bytes>) {
    let skip =
        |why: &dyn std::fmt::Display| tracing::debug!(%peer, "skipped a message from a newer release: {why}");
    let mut messages = Vec::with_capacity(frames.len());
    for frame in frames.drain(..) {
        let message = match Frame::open(sender.version(), &frame) {
            Ok(Frame::Version1(message)) => codec::decode(message),
            Ok(Frame::Added { kind, number, body }) => {
                match kind {
                    Kind::PROGRAM => match codec::decode_named(body) {
                        Ok(program) => driver.peers().set_program(peer, program),
                        Err(error) => skip(&error),
                    },
                    // Nodes do not yet send any message that could get this reply.
                    Kind::UNSUPPORTED => {}
                    _ => match PeerMessage::decode_added(kind, body) {
                        Some(Ok(message)) => messages.push(message),
                        Some(Err(error)) => skip(&error),
                        None if number == 0 => skip(&format_args!("unknown message kind {}", kind.0)),
                        None => drop(sender.push(|out| envelope::encode_unsupported(number, out))),
                    },
                }
                continue;
            }
            Err(error) => Err(error),
        };
        match message {
            Ok(message) => messages.push(message),
            Err(error) => {
                tracing::warn!(%peer, "received a malformed message from a peer: {error}");
                sender.close(CloseCode::VIOLATION, "malformed message frame");
                break;
            }
        }
    }
    driver.handle_peer_messages(peer, messages);
}
