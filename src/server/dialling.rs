//! Dials other nodes, and exchanges the `Hello` messages that open every link between two nodes.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_lite::future;
use starling_core::codec;
use starling_core::id::NodeId;
use starling_core::ring::entry::Name;
use starling_core::stagger::{NEXT_ADDRESS_AFTER, first_success};
use starling_core::wire::peer::{Hello, PeerMessage};
use starling_transport::endpoint::Endpoint;
use starling_transport::error::ConnectError;
use starling_transport::identity::Identity;
use starling_transport::link::{CloseCode, LinkReceiver, LinkSender};
use starling_transport::tls::Protocol;

/// Time limit for the other side's hello.
pub(super) const HELLO_TIMEOUT: Duration = Duration::from_secs(5);

/// An outgoing link that has completed the exchange of hellos.
pub(super) struct Dialled {
    pub(super) address: SocketAddr,
    pub(super) own: Hello,
    pub(super) hello: Hello,
    pub(super) sender: LinkSender,
    pub(super) receiver: LinkReceiver,
    /// Frames that arrived in the same batch as the hello.
    pub(super) early_frames: Vec<Bytes>,
}

/// Why dialling an address did not reach the wanted node.
pub(super) enum DialFailure {
    /// The address is this node's own. That is normal, since a seed list may name every node.
    OwnAddress,
    /// A different node, with this name, answered at the address.
    OtherNode(SocketAddr, Name),
    /// The peer at this address says that this node's key is revoked.
    Revoked(SocketAddr),
    /// No node answered, or the handshake failed.
    Unreachable(String),
}

impl DialFailure {
    /// A description for the log; `None` if nothing is wrong.
    pub(super) fn problem(&self) -> Option<String> {
        match self {
            DialFailure::OwnAddress => None,
            DialFailure::OtherNode(address, name) => Some(format!("{address} now belongs to {name}")),
            DialFailure::Revoked(address) => {
                Some(format!("{address} says that this peer's key has been revoked"))
            }
            DialFailure::Unreachable(problem) => Some(problem.clone()),
        }
    }
}

/// Dials the node `wanted` at each of its addresses in order, with staggered starts. If `wanted` is `None`,
/// any node is accepted. If all attempts fail, returns the failures in address order.
///
/// An address may now belong to a different node. That node will already have started using the new link, so
/// the link is passed to `keep_other` rather than closed.
pub(super) async fn dial_any_address(
    endpoint: &Endpoint,
    own: &Hello,
    addresses: &[SocketAddr],
    wanted: Option<NodeId>,
    keep_other: impl Fn(Dialled),
) -> Result<Dialled, Vec<DialFailure>> {
    let keep_other = &keep_other;
    let attempts = addresses.iter().copied().enumerate().map(|(index, address)| async move {
        match dial(endpoint, address, own.clone()).await {
            Err(failure) => Err((index, failure)),
            Ok(dialled) if is_same_node(own, &dialled.hello, address) => {
                dialled.sender.close(CloseCode::DONE, "the node connected to itself");
                Err((index, DialFailure::OwnAddress))
            }
            Ok(dialled) if wanted.is_some_and(|wanted| wanted != dialled.hello.node) => {
                let name = dialled.hello.name.clone();
                keep_other(dialled);
                Err((index, DialFailure::OtherNode(address, name)))
            }
            Ok(dialled) => Ok(dialled),
        }
    });
    first_success(attempts, || async_io::Timer::after(NEXT_ADDRESS_AFTER)).await.map_err(|mut failures| {
        failures.sort_by_key(|(index, _)| *index);
        failures.into_iter().map(|(_, failure)| failure).collect()
    })
}

/// Whether the other side is this node, as happens when a seed list names every node. Logs a warning if it is
/// another process with this node's id.
pub(super) fn is_same_node(own: &Hello, hello: &Hello, address: SocketAddr) -> bool {
    if hello.node == own.node && hello.incarnation != own.incarnation {
        tracing::warn!(
            %address,
            "another process is running as this node ({}): stop one of them. A data directory, or a copy of \
             it, must be used by only one node",
            own.node
        );
    }
    hello.node == own.node
}

async fn dial(endpoint: &Endpoint, address: SocketAddr, own: Hello) -> Result<Dialled, DialFailure> {
    let link = endpoint.connect(address, Protocol::Peer).await.map_err(|error| match error {
        ConnectError::Refused { code: CloseCode::REVOKED, .. } => DialFailure::Revoked(address),
        error => DialFailure::Unreachable(error.to_string()),
    })?;
    // The accepting side makes the same check.
    if let (Identity::Node { cluster: ours, .. }, Identity::Node { cluster: theirs, .. }) =
        (endpoint.identity(), link.identity())
        && ours != theirs
    {
        let reason =
            format!("the certificate belongs to {}, but this node is in cluster {ours}", link.identity());
        link.close(CloseCode::WRONG_CLUSTER, &reason);
        return Err(DialFailure::Unreachable(reason));
    }
    let (sender, mut receiver) = (link.sender, link.receiver);
    match exchange_hellos(&sender, &mut receiver, &own).await {
        Ok((hello, early_frames)) => Ok(Dialled { address, own, hello, sender, receiver, early_frames }),
        Err((code, reason)) => {
            sender.close(code, &reason);
            Err(DialFailure::Unreachable(format!("{address}: {reason}")))
        }
    }
}

/// Sends this node's hello, then waits for the other side's hello, which must be its first
/// message. Returns that hello and any frames that arrived in the same batch.
pub(super) async fn exchange_hellos(
    sender: &LinkSender,
    receiver: &mut LinkReceiver,
    own: &Hello,
) -> Result<(Hello, Vec<Bytes>), (CloseCode, String)> {
    let violation = |reason: String| (CloseCode::VIOLATION, reason);
    let message = PeerMessage::Hello(own.clone());
    sender.push(|out| codec::encode_into(&message, out)).map_err(|error| violation(format!("{error:?}")))?;
    let mut frames = Vec::new();
    let received =
        async { receiver.next_batch(&mut frames).await.map_err(|error| violation(error.to_string())) };
    let timed_out = async {
        async_io::Timer::after(HELLO_TIMEOUT).await;
        Err((CloseCode::TOO_SLOW, "timed out waiting for the hello message".to_owned()))
    };
    future::or(received, timed_out).await?;
    let early_frames = frames.split_off(1.min(frames.len()));
    let hello = match frames.first().map(|frame| codec::decode(frame)) {
        Some(Ok(PeerMessage::Hello(hello))) => hello,
        _ => return Err(violation("the first message was not a valid hello".to_owned())),
    };
    match sender.identity() {
        Identity::Node { name, .. } if *name == hello.name.as_str() => {}
        other => {
            let reason =
                format!("{other} claims the name {}, which does not match its credentials", hello.name);
            return Err((CloseCode::FORBIDDEN, reason));
        }
    }
    if let (Some(ours), Some(theirs)) = (own.cluster, hello.cluster)
        && ours != theirs
    {
        let reason = format!("{} belongs to cluster {theirs}, this node to cluster {ours}", hello.name);
        return Err((CloseCode::WRONG_CLUSTER, reason));
    }
    Ok((hello, early_frames))
}
