//! Stops a transaction's client after a step, as if its process had been killed there.
//!
//! The client is the real library, on a platform that drops the first request of the next step, and all later requests.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_channel::{Receiver, Sender};
use bytes::Bytes;
use futures_lite::future::Boxed;
use starling_client::platform::{Link, Platform, RequestSender, Settings};
use starling_client::{Client, ConnectError, Deadlines, Name};
use starling_core::causality::Step;
use starling_core::id::NodeId;
use starling_core::ring::Ring;
use starling_core::ring::member::RingMember;
use starling_core::ring::replicas::Replicas;
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::client::{ClientFrame, KeyRequest, Problem, Request};

use super::script::StopAfter;

/// A client that will stop after a step.
pub(super) struct StoppingClient {
    pub(super) client: Client,
    /// Closes when the client stops.
    running: Receiver<()>,
}

impl StoppingClient {
    /// Connects a new client on the platform of `other`.
    pub(super) async fn connect(
        other: &Client,
        via: Option<Name>,
        after: StopAfter,
        rng: Rng,
    ) -> Result<StoppingClient, ConnectError> {
        let mut members = other.members();
        members.sort_by_key(|member| (via.as_ref() != Some(&member.entry.name), !member.reachable));
        let seeds = members.iter().filter_map(|member| member.entry.addresses.first().copied()).collect();
        let (sender, running) = async_channel::bounded(1);
        let gate = Arc::new(Gate { after, primary: Mutex::default(), running: sender });
        let platform = Arc::new(StoppingPlatform { inner: other.platform(), gate });
        let settings = Settings { seeds, deadlines: Deadlines::default(), via, hedge: true };
        Ok(StoppingClient { client: Client::connect_on(platform, settings, rng).await?, running })
    }

    /// Waits until the client has stopped.
    pub(super) async fn stopped(&self) {
        let _ = self.running.recv().await;
    }
}

/// Decides which of a client's requests are sent.
struct Gate {
    after: StopAfter,
    /// The key of the latest commit.
    primary: Mutex<Option<Bytes>>,
    running: Sender<()>,
}

impl Gate {
    fn lets_pass(&self, request: &Request) -> bool {
        if let Request::Key(KeyRequest::Write(write)) = request
            && let Some(step) = write.mutation.as_step()
            && self.is_too_late(&write.key, step)
        {
            self.running.close();
        }
        !self.running.is_closed()
    }

    /// The client starts each step only once the previous one has succeeded. The releases of an attempt that has not
    /// committed always pass, so that the client stops in its next attempt.
    fn is_too_late(&self, key: &Bytes, step: &Step) -> bool {
        let mut primary = self.primary.lock().unwrap_or_else(PoisonError::into_inner);
        match step {
            Step::Lock { primary: None, .. } | Step::Release { apply: false, .. } => false,
            Step::Lock { .. } => self.after == StopAfter::Primary,
            Step::Commit { .. } => {
                *primary = Some(key.clone());
                matches!(self.after, StopAfter::Primary | StopAfter::Locks)
            }
            Step::Release { .. } => self.after == StopAfter::Commit || primary.as_ref() == Some(key),
        }
    }
}

/// Does not pass on `close`, because other clients share the socket.
struct StoppingPlatform {
    inner: Arc<dyn Platform>,
    gate: Arc<Gate>,
}

impl Platform for StoppingPlatform {
    fn now(&self) -> Moment {
        self.inner.now()
    }

    fn asleep(&self) -> Duration {
        self.inner.asleep()
    }

    fn sleep_until(&self, moment: Moment) -> Boxed<()> {
        self.inner.sleep_until(moment)
    }

    fn spawn(&self, task: Boxed<()>) {
        self.inner.spawn(task);
    }

    fn dial(&self, address: SocketAddr) -> Boxed<Result<Link, Problem>> {
        let (dial, gate) = (self.inner.dial(address), Arc::clone(&self.gate));
        Box::pin(async move {
            let link = dial.await?;
            Ok(Link { sender: Box::new(GatedSender { inner: link.sender, gate }), ..link })
        })
    }

    fn ring(&self, members: Vec<RingMember>, replicas: Replicas) -> Boxed<Arc<Ring>> {
        self.inner.ring(members, replicas)
    }

    fn coordinator(&self, attempt: u32) -> Option<NodeId> {
        self.inner.coordinator(attempt)
    }
}

struct GatedSender {
    inner: Box<dyn RequestSender>,
    gate: Arc<Gate>,
}

impl RequestSender for GatedSender {
    fn send(&self, frame: ClientFrame) -> Result<(), Problem> {
        if self.gate.lets_pass(&frame.request) { self.inner.send(frame) } else { Ok(()) }
    }

    fn datagrams_received(&self) -> u64 {
        self.inner.datagrams_received()
    }

    fn shortest_round_trip(&self) -> Duration {
        self.inner.shortest_round_trip()
    }

    fn close(&self) {
        self.inner.close();
    }
}
