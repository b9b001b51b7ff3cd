//! Compares [run histories](starling_core::wire::run_history) with a peer before a new link is used.

use std::sync::Weak;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future;
use starling_core::codec;
use starling_core::wire::gossip::{Body, Gossip};
use starling_core::wire::peer::{Hello, PeerMessage};
use starling_core::wire::run_history::{HistoryCheck, RunHistory};
use starling_transport::link::{CloseCode, LinkReceiver, LinkSender};

use super::dialling::HELLO_TIMEOUT;
use super::driver::Driver;

/// A refused link stays open for this long, so that the peer gets this node's history and reaches its own verdict.
const CLOSE_AFTER: Duration = Duration::from_millis(500);

/// Returns whether the link may be used; if not, it has been closed. `frames` are those that followed the peer's
/// hello, and any that arrive meanwhile are appended.
pub(super) async fn passes(
    driver: &Weak<Driver>,
    peer: &Hello,
    (sender, receiver): (&LinkSender, &mut LinkReceiver),
    frames: &mut Vec<Bytes>,
) -> bool {
    let Some(own) = driver.upgrade().and_then(|driver| driver.run_history(peer.node)) else { return false };
    let _ = sender.push(|out| codec::encode_into(&PeerMessage::RunHistory(own.clone()), out));
    let timed_out = async {
        async_io::Timer::after(HELLO_TIMEOUT).await;
        Err("timed out waiting for the run history".to_owned())
    };
    let name = &peer.name;
    let (code, reason) = match future::or(receive(receiver, frames), timed_out).await {
        Ok(theirs) => match own.check(&theirs) {
            HistoryCheck::Consistent => return true,
            HistoryCheck::Stale(proof) => {
                let denial = Body::Known { nonce: own.now.nonce, boot_record: Some(proof) };
                if let Some(driver) = driver.upgrade() {
                    driver.handle_peer_messages(
                        peer.node,
                        [PeerMessage::Gossip(Gossip::new(peer.cluster, denial))],
                    );
                }
                (CloseCode::FORBIDDEN, format!("{name} remembers a later state of this node"))
            }
            HistoryCheck::PeerIsStale => {
                (CloseCode::FORBIDDEN, format!("{name} runs from an old copy of its data directory"))
            }
            HistoryCheck::Forked => (
                CloseCode::WRONG_CLUSTER,
                format!(
                    "the cluster has forked: either {name} or this node belongs to a copy of the cluster that has run \
                     separately. Stop the copy, and use `starling backup` and `starling restore` to make one"
                ),
            ),
        },
        Err(reason) => {
            sender.close(CloseCode::TOO_SLOW, &reason);
            return false;
        }
    };
    if let Some(driver) = driver.upgrade() {
        driver.peers().log_refusal(sender.remote_address(), &reason);
    }
    async_io::Timer::after(CLOSE_AFTER).await;
    sender.close(code, &reason);
    false
}

/// Waits for the peer's history, which is the first frame after its hello.
async fn receive(receiver: &mut LinkReceiver, frames: &mut Vec<Bytes>) -> Result<RunHistory, String> {
    if frames.is_empty() {
        receiver.next_batch(frames).await.map_err(|error| error.to_string())?;
    }
    match frames.first().map(|frame| codec::decode_message(frame)) {
        Some(Ok(PeerMessage::RunHistory(history))) => Ok(history),
        _ => Err("the second message was not a valid run history".to_owned()),
    }
}
