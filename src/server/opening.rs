//! The checks that two nodes make after their hellos, before they use a new link: first their
//! [run histories](starling_core::wire::run_history), and then their access lists. A peer that has slept therefore learns
//! of removals before it gets any other message, and a forked copy of the cluster cannot change the list.

use std::sync::Weak;
use std::time::{Duration, Instant};

use bytes::Bytes;
use starling_core::codec;
use starling_core::wire::gossip::{Body, Gossip};
use starling_core::wire::link::{Authentication, LinkMessage};
use starling_core::wire::peer::{Hello, PeerMessage};
use starling_core::wire::run_history::{HistoryCheck, RunHistory};
use starling_protocol::access::Exchange;
use starling_transport::link::{CloseCode, LinkReceiver, LinkSender};
use starling_transport::runtime::within;

use super::access::Access;
use super::dialling::HELLO_TIMEOUT;
use super::driver::Driver;
use super::open_links::{Registration, send};

/// A refused link stays open for this long, so that the peer gets this node's history and reaches its own verdict.
const CLOSE_AFTER: Duration = Duration::from_millis(500);

/// A long access list may take this long on a slow line, provided that its packets keep arriving.
const RECEIVE_MAX: Duration = Duration::from_secs(120);

/// At most this many packets arrive within [`HELLO_TIMEOUT`] on a link that carries nothing.
const KEEP_ALIVES_MAX: u64 = 10;

/// Returns `None` if the link must not be used, and has been closed. `frames` are those that followed the peer's hello,
/// and any that arrive meanwhile are appended.
pub(super) async fn check(
    driver: &Weak<Driver>,
    peer: &Hello,
    (sender, receiver): (&LinkSender, &mut LinkReceiver),
    frames: &mut Vec<Bytes>,
) -> Option<Registration> {
    let (history, ours) = driver
        .upgrade()
        .and_then(|driver| Some((driver.run_history(peer.node)?, Access::authentication(driver.access()))))?;
    let _ = sender.push(|out| codec::encode_into(&PeerMessage::RunHistory(history.clone()), out));
    send(sender, LinkMessage::Authenticates(ours.clone()));
    let PeerMessage::RunHistory(their_history) = receive((sender, receiver), frames, 0).await? else {
        return unexpected(sender);
    };
    if !is_consistent(driver, peer, sender, &history, &their_history).await {
        return None;
    }
    let PeerMessage::Link(LinkMessage::Authenticates(theirs)) =
        receive((sender, receiver), frames, 1).await?
    else {
        return unexpected(sender);
    };

    // The link is registered first, so that it misses no later change of the list.
    let digest = |side| if let Authentication::List(digest) = side { Some(digest) } else { None };
    let has_own_ca = theirs == Authentication::OwnCa;
    let exchange = Exchange::new(digest(ours).as_ref(), digest(theirs));
    let (strong, awaits_part) = (driver.upgrade()?, exchange.awaits_part());
    let (links, access) = (strong.peers().open_links(), strong.access());
    let registration = links.register(sender, peer.node, has_own_ca, exchange, access);
    let Some(access) = access else { return Some(registration) };
    if awaits_part {
        let PeerMessage::Link(LinkMessage::List(part)) = receive((sender, receiver), frames, 2).await? else {
            return unexpected(sender);
        };
        registration.on_part(&part);
        access.receive(sender, part.entries);
        let _ = access.update(&strong, None).await;
    }
    access.on_link(&strong, sender, peer.node).await;
    access.close_unless_listed(sender).then_some(registration)
}

/// If the histories are not consistent, closes the link.
async fn is_consistent(
    driver: &Weak<Driver>,
    peer: &Hello,
    sender: &LinkSender,
    own: &RunHistory,
    theirs: &RunHistory,
) -> bool {
    let name = &peer.name;
    let (code, reason) = match own.check(theirs) {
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
    };
    if let Some(driver) = driver.upgrade() {
        driver.peers().log_refusal(sender.remote_address(), &reason);
    }
    async_io::Timer::after(CLOSE_AFTER).await;
    sender.close(code, &reason);
    false
}

/// Waits for the message with this index after the hello, and leaves it in `frames`. Closes the link on failure.
async fn receive(
    (sender, receiver): (&LinkSender, &mut LinkReceiver),
    frames: &mut Vec<Bytes>,
    index: usize,
) -> Option<PeerMessage> {
    let began = Instant::now();
    while frames.len() <= index {
        let datagrams = sender.datagrams_received();
        match within(HELLO_TIMEOUT, receiver.next_batch(frames)).await {
            Some(Ok(())) => {}
            None if sender.datagrams_received() > datagrams + KEEP_ALIVES_MAX
                && began.elapsed() < RECEIVE_MAX => {}
            _ => {
                sender.close(CloseCode::TOO_SLOW, "timed out waiting for the link's first messages");
                return None;
            }
        }
    }
    codec::decode(&frames[index]).map_or_else(|_| unexpected(sender), Some)
}

fn unexpected<T>(sender: &LinkSender) -> Option<T> {
    sender.close(CloseCode::VIOLATION, "the link began with an unexpected message");
    None
}
