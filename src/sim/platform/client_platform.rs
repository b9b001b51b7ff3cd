//! Wraps a virtual or real platform, to choose a client's coordinators count its requests, and let it die.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use futures_lite::future::Boxed;
use starling_client::platform::{Link, Platform, RequestSender};
use starling_core::id::NodeId;
use starling_core::ring::Ring;
use starling_core::ring::member::RingMember;
use starling_core::ring::replicas::Replicas;
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::client::{ClientFrame, KeyRequest, NodeRequest, Problem, Request};

use super::lock;

/// Where a client sends its attempts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    /// Wherever the library's routing sends them. As with QUIC, a host that is down or paused is just silent.
    ///
    /// With the other routes, a simulated client learns at once that a host is down, so that it spends its
    /// time on requests instead of timeouts.
    Library,
    /// Any of these nodes.
    Among(Vec<NodeId>),
    /// These nodes in order, starting over after the last.
    InOrder(Vec<NodeId>),
}

/// The platform of one client.
pub(crate) struct ClientPlatform {
    inner: Arc<dyn Platform>,
    route: Mutex<(Route, Rng)>,
    /// The number of requests sent, except those for the topology.
    requests: Arc<AtomicU32>,
    /// How many more steps of transactions reach the network.
    steps_left: Arc<AtomicU32>,
}

impl ClientPlatform {
    pub(crate) fn new(inner: Arc<dyn Platform>, route: Route, rng: Rng) -> Arc<ClientPlatform> {
        let (route, steps_left) = (Mutex::new((route, rng)), Arc::new(AtomicU32::new(u32::MAX)));
        Arc::new(ClientPlatform { inner, route, requests: Arc::default(), steps_left })
    }

    /// Drops the steps of transactions after this many more, as if the client had died.
    pub(crate) fn limit_steps(&self, steps: u32) {
        self.steps_left.store(steps, Ordering::Relaxed);
    }

    pub(crate) fn set_route(&self, route: Route) {
        lock(&self.route).0 = route;
    }

    /// The number of requests sent since the last call.
    pub(crate) fn take_requests(&self) -> u32 {
        self.requests.swap(0, Ordering::Relaxed)
    }
}

impl Platform for ClientPlatform {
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

    fn dial(&self, address: SocketAddr) -> Boxed<Result<Link, String>> {
        let (dial, requests) = (self.inner.dial(address), Arc::clone(&self.requests));
        let steps_left = Arc::clone(&self.steps_left);
        Box::pin(async move {
            let link = dial.await?;
            Ok(Link { sender: Box::new(CountingSender { inner: link.sender, requests, steps_left }), ..link })
        })
    }

    fn ring(&self, members: Vec<RingMember>, replicas: Replicas) -> Boxed<Arc<Ring>> {
        self.inner.ring(members, replicas)
    }

    fn coordinator(&self, attempt: u32) -> Option<NodeId> {
        match &mut *lock(&self.route) {
            (Route::Library, _) => None,
            (Route::Among(nodes), rng) => rng.pick(nodes).copied(),
            (Route::InOrder(nodes), _) => nodes.iter().copied().cycle().nth(attempt as usize - 1),
        }
    }
}

struct CountingSender {
    inner: Box<dyn RequestSender>,
    requests: Arc<AtomicU32>,
    steps_left: Arc<AtomicU32>,
}

impl RequestSender for CountingSender {
    fn send(&self, frame: ClientFrame) -> Result<(), Problem> {
        if let Request::Key(KeyRequest::Write(write)) = &frame.request
            && write.mutation.as_step().is_some()
            && self
                .steps_left
                .try_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1))
                .is_err()
        {
            return Ok(());
        }
        let count = u32::from(!matches!(frame.request, Request::Node(NodeRequest::Topology)));
        self.inner.send(frame)?;
        self.requests.fetch_add(count, Ordering::Relaxed);
        Ok(())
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
