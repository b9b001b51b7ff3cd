//! The client's only access to time, tasks and the network.
//!
//! Applications run the client on the `system` platform: real clocks, async-std and QUIC. The simulator runs
//! the same routing, retries and queues in virtual time, so everything outside `system` must be deterministic.

use std::any::Any;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_lite::future::{self, Boxed};
use starling_core::id::{ClusterId, NodeId};
use starling_core::ring::Ring;
use starling_core::ring::member::RingMember;
use starling_core::ring::replicas::Replicas;
use starling_core::time::Moment;
use starling_core::wire::client::{AnswerFrame, ClientFrame, Problem};

pub use super::options::Settings;

/// The environment that a client runs in.
pub trait Platform: Any + Send + Sync {
    /// Reads the monotonic clock. The client never reads a wall clock, which may be wrong.
    fn now(&self) -> Moment;

    /// How much time the monotonic clock has missed so far, because the machine was suspended.
    fn asleep(&self) -> Duration {
        Duration::ZERO
    }

    /// Completes at `moment`, or up to a millisecond later. Must be cheap if it is dropped early, because
    /// every request has a timer.
    fn sleep_until(&self, moment: Moment) -> Boxed<()>;

    /// Like [`sleep_until`](Platform::sleep_until), but counts from now.
    fn sleep(&self, span: Duration) -> Boxed<()> {
        self.sleep_until(self.now() + span)
    }

    /// Runs a task in the background.
    fn spawn(&self, task: Boxed<()>);

    /// Connects to a node, or fails within the dial timeout.
    fn dial(&self, address: SocketAddr) -> Boxed<Result<Link, Problem>>;

    /// Makes [`dial`](Platform::dial) fail for the nodes of any other cluster, from now on.
    fn set_cluster(&self, _cluster: ClusterId) {}

    /// Resolves names of the form `HOST:PORT`, skipping those that do not resolve.
    fn resolve(&self, _names: Vec<String>) -> Boxed<Vec<SocketAddr>> {
        Box::pin(future::ready(Vec::new()))
    }

    /// Computes a ring without blocking other tasks. For a thousand nodes, that takes a quarter of a second.
    fn ring(&self, members: Vec<RingMember>, replicas: Replicas) -> Boxed<Arc<Ring>>;

    /// Overrides routing for an operation's attempt, counted from 1. The simulator uses this to reach the
    /// nodes that routing avoids, such as those that are not replicas of the key.
    fn coordinator(&self, _attempt: u32) -> Option<NodeId> {
        None
    }

    /// Waits until the nodes have been told that the client is closing.
    fn close(&self) -> Boxed<()> {
        Box::pin(future::ready(()))
    }
}

/// An open connection to a node.
pub struct Link {
    /// The peer's authenticated name, if it is a node.
    pub node: Option<String>,
    /// Describes the peer in error messages.
    pub identity: String,
    /// The address that was dialled.
    pub address: SocketAddr,
    /// The sending half.
    pub sender: Box<dyn RequestSender>,
    /// The receiving half.
    pub receiver: Box<dyn AnswerReceiver>,
}

/// The sending half of a [`Link`].
pub trait RequestSender: Send + Sync {
    /// Queues a request. After an error, the request is certain not to arrive.
    fn send(&self, frame: ClientFrame) -> Result<(), Problem>;

    /// The number of datagrams that have arrived from the node, including acknowledgements.
    fn datagrams_received(&self) -> u64;

    /// The shortest network round trip so far.
    fn shortest_round_trip(&self) -> Duration;

    /// Closes the link, which makes its receiver fail.
    fn close(&self);
}

/// The receiving half of a [`Link`].
pub trait AnswerReceiver: Send {
    /// Waits for responses, and appends them to `frames`. An error means that the link has closed; `frames`
    /// may still have gained its last responses.
    fn receive<'a>(&'a mut self, frames: &'a mut Vec<AnswerFrame>) -> Receiving<'a>;
}

/// The future of [`AnswerReceiver::receive`].
pub type Receiving<'a> = Pin<Box<dyn Future<Output = Result<(), Problem>> + Send + 'a>>;
