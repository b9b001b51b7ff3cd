//! Decodes frames from other nodes.

use bytes::Bytes;
use starling_core::codec;
use starling_core::id::NodeId;
use starling_core::wire::envelope;
use starling_core::wire::feature::Release;
use starling_core::wire::peer::{PeerMessage, ReceivedMessage};
use starling_core::wire::release_info::ReleaseInfo;
use starling_transport::link::{CloseCode, LinkSender};

use super::driver::Driver;

const OUTDATED_RELEASE: &str = "the cluster's members or number of replicas have changed, or it uses \
     maps or a newer record format, and this node's version of Starling does not support that change: upgrade it";

/// Closes the link if the peer's release cannot follow the ring. Returns whether it did.
pub(super) fn close_if_outdated(
    driver: &Driver,
    sender: &LinkSender,
    release_info: Option<&ReleaseInfo>,
) -> bool {
    let release = Release::of_peer(sender.version(), release_info);
    let is_outdated = release < Release::NEWEST && release < driver.required_release();
    if is_outdated {
        driver.peers().log_refusal(sender.remote_address(), OUTDATED_RELEASE);
        sender.close(CloseCode::FORBIDDEN, OUTDATED_RELEASE);
    }
    is_outdated
}

/// Decodes a peer's frames and passes the messages to the node. A peer that runs a newer release may send
/// kinds of message that were added after protocol version 1. If such a message is of an unknown kind or does
/// not decode, it is skipped or refused, and the link stays open. Any other malformed frame closes the link.
pub(super) fn handle(driver: &Driver, peer: NodeId, sender: &LinkSender, frames: &mut Vec<Bytes>) {
    let skip =
        |why: &dyn std::fmt::Display| tracing::debug!(%peer, "skipped a message from a newer release: {why}");
    let mut messages = Vec::with_capacity(frames.len());
    for frame in frames.drain(..) {
        match codec::sharing(&frame, |frame| PeerMessage::decode(sender.version(), frame)) {
            Ok(ReceivedMessage::Known(message)) => messages.push(message),
            Ok(ReceivedMessage::ReleaseInfo(release_info)) => {
                let is_closed = close_if_outdated(driver, sender, Some(&release_info));
                driver.peers().set_release_info(peer, release_info);
                if is_closed {
                    break;
                }
            }
            Ok(ReceivedMessage::SlowDisk) => driver.on_slow_disk_of(peer),
            // This node does not yet send any message to which a peer could reply `UNSUPPORTED`.
            Ok(ReceivedMessage::Unsupported) => {}
            // It was checked when the link was opened.
            Ok(ReceivedMessage::RunHistory(_)) => {}
            Ok(ReceivedMessage::Undecodable(error)) => skip(&error),
            Ok(ReceivedMessage::Unknown { kind, number: 0 }) => {
                skip(&format_args!("unknown message kind {}", kind.0))
            }
            Ok(ReceivedMessage::Unknown { number, .. }) => {
                let _ = sender.push(|out| envelope::encode_unsupported(number, out));
            }
            Err(error) => {
                tracing::warn!(%peer, "received a malformed message from a peer: {error}");
                sender.close(CloseCode::VIOLATION, "malformed message frame");
                break;
            }
        }
    }
    driver.handle_peer_messages(peer, messages);
}
