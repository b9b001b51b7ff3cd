//! A simulated connection between a client and one process of a node.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_channel::{Receiver, Sender};
use starling_client::platform::{AnswerReceiver, Link, Receiving, RequestSender};
use starling_core::wire::client::{AnswerFrame, ClientFrame, Code, Problem};

use super::executor::Shared;
use super::{ClientAction, lock};
use crate::host;

/// The round trip that routing sees. All nodes are equally near.
const ROUND_TRIP: Duration = Duration::from_micros(100);

/// The world's end of a connection.
pub(crate) struct Connection {
    pub(crate) client: usize,
    /// Whether the client has [`Route::Library`](super::Route::Library).
    pub(crate) is_routed: bool,
    pub(crate) host: usize,
    /// The process that accepted the connection.
    pub(crate) boot: u64,
    answers: Sender<AnswerFrame>,
    datagrams: AtomicU64,
}

impl Connection {
    /// The client receives a datagram without a response in it.
    pub(crate) fn acknowledge(&self) {
        self.datagrams.fetch_add(1, Ordering::Relaxed);
    }

    /// The client receives a response, unless the connection has closed.
    pub(crate) fn deliver(&self, frame: AnswerFrame) {
        self.acknowledge();
        let _ = self.answers.try_send(frame);
    }

    pub(crate) fn close(&self) {
        self.answers.close();
    }
}

/// Opens a connection from a client to a process.
pub(super) fn open(
    shared: Arc<Mutex<Shared>>,
    (client, is_routed): (usize, bool),
    (host, boot): (usize, u64),
) -> Link {
    let (answers, receiver) = async_channel::unbounded();
    let connection =
        Arc::new(Connection { client, is_routed, host, boot, answers, datagrams: AtomicU64::new(0) });
    Link {
        node: Some(host::name(host)),
        identity: host::name(host),
        address: host::address(host),
        sender: Box::new(Outbound { shared, connection }),
        receiver: Box::new(Inbound(receiver)),
    }
}

struct Outbound {
    shared: Arc<Mutex<Shared>>,
    connection: Arc<Connection>,
}

impl RequestSender for Outbound {
    fn send(&self, frame: ClientFrame) -> Result<(), Problem> {
        if self.connection.answers.is_closed() {
            return Err(closed());
        }
        lock(&self.shared)
            .actions
            .push(ClientAction::Send { connection: Arc::clone(&self.connection), frame });
        Ok(())
    }

    fn datagrams_received(&self) -> u64 {
        self.connection.datagrams.load(Ordering::Relaxed)
    }

    fn shortest_round_trip(&self) -> Duration {
        ROUND_TRIP
    }

    fn close(&self) {
        self.connection.close();
    }
}

struct Inbound(Receiver<AnswerFrame>);

impl AnswerReceiver for Inbound {
    fn receive<'a>(&'a mut self, frames: &'a mut Vec<AnswerFrame>) -> Receiving<'a> {
        Box::pin(async move { self.0.recv().await.map(|frame| frames.push(frame)).map_err(|_| closed()) })
    }
}

fn closed() -> Problem {
    Problem::new(Code::Connection, "the connection was closed")
}
