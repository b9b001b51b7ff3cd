//! Sends a client's frames over a QUIC link.

use std::time::Duration;

use bytes::Bytes;
use starling_core::codec;
use starling_core::wire::client::{AnswerFrame, ClientFrame, Code, Problem, Reason};
use starling_transport::Identity;
use starling_transport::error::ConnectError;
use starling_transport::link::{self, CloseCode, LinkError, LinkReceiver, LinkSender, PushError};

use crate::cluster::connection::too_long;
use crate::platform::{AnswerReceiver, Link, Receiving, RequestSender};

pub(super) fn adapt(link: link::Link) -> Link {
    Link {
        node: match link.identity() {
            Identity::Node { name, .. } => Some(name.to_string()),
            Identity::Client { .. } => None,
        },
        identity: link.identity().to_string(),
        address: link.remote_address(),
        sender: Box::new(link.sender.clone()),
        receiver: Box::new(Decoder { sender: link.sender, receiver: link.receiver, payloads: Vec::new() }),
    }
}

impl RequestSender for LinkSender {
    fn send(&self, frame: ClientFrame) -> Result<(), Problem> {
        self.push(|out| codec::encode_into(&frame, out)).map_err(|error| match error {
            PushError::Closed => Problem::new(Code::Connection, "the connection was just closed"),
            PushError::Full => Problem::new(
                Code::Overloaded,
                "the send queue is full; wait for responses before sending more requests",
            ),
            PushError::TooLong { bytes, .. } => too_long(false, bytes),
        })
    }

    fn datagrams_received(&self) -> u64 {
        LinkSender::datagrams_received(self)
    }

    fn shortest_round_trip(&self) -> Duration {
        LinkSender::shortest_round_trip(self)
    }

    fn close(&self) {
        LinkSender::close(self, CloseCode::DONE, "the client is closing");
    }
}

struct Decoder {
    sender: LinkSender,
    receiver: LinkReceiver,
    payloads: Vec<Bytes>,
}

impl AnswerReceiver for Decoder {
    fn receive<'a>(&'a mut self, frames: &'a mut Vec<AnswerFrame>) -> Receiving<'a> {
        let Decoder { sender, receiver, payloads } = self;
        Box::pin(async move {
            receiver.next_batch(payloads).await.map_err(|error| link_problem(sender, &error))?;
            for payload in payloads.drain(..) {
                frames.push(codec::decode(&payload).map_err(|error| {
                    // Later responses cannot be trusted either, so close the link. The node can be redialled.
                    LinkSender::close(sender, CloseCode::VIOLATION, "cannot decode a response");
                    let message =
                        format!("cannot decode a response from {}: {error}", sender.remote_address());
                    Problem::new(Code::Connection, message)
                })?);
            }
            Ok(())
        })
    }
}

fn link_problem(sender: &LinkSender, error: &LinkError) -> Problem {
    let message = format!("lost the connection to {}: {error}", sender.remote_address());
    match error {
        LinkError::ClosedThere { code: CloseCode::REVOKED, .. } => revoked(message),
        LinkError::ClosedThere { code: CloseCode::FORBIDDEN, .. } => Problem::new(Code::Forbidden, message),
        _ => Problem::new(Code::Connection, message),
    }
}

/// Only a revocation is final. A node that does not know the key may not have heard of it yet.
pub(super) fn dial_problem(error: &ConnectError) -> Problem {
    match error {
        ConnectError::Refused { code: CloseCode::REVOKED, .. } => revoked(error.to_string()),
        _ => Problem::new(Code::Connection, error.to_string()),
    }
}

fn revoked(message: String) -> Problem {
    Problem::new(Code::Forbidden, message).because(Reason::KeyRevoked)
}
