//! Wraps a virtual or real platform, to choose a client's coordinators, count its requests, and disturb its transactions.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_lite::future::Boxed;
use starling_client::platform::{Link, Platform, RequestSender};
use starling_core::id::NodeId;
use starling_core::ring::Ring;
use starling_core::ring::member::RingMember;
use starling_core::ring::replicas::Replicas;
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::client::{ClientFrame, NodeRequest, Problem, Request};

use super::lock;
use super::step_faults::StepFaults;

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
    step_faults: Arc<Mutex<StepFaults>>,
}

impl ClientPlatform {
    pub(crate) fn new(inner: Arc<dyn Platform>, route: Route, rng: Rng) -> Arc<ClientPlatform> {
        let route = Mutex::new((route, rng));
        Arc::new(ClientPlatform { inner, route, requests: Arc::default(), step_faults: Arc::default() })
    }

    pub(crate) fn step_faults(&self) -> MutexGuard<'_, StepFaults> {
        lock(&self.step_faults)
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

    fn dial(&self, address: SocketAddr) -> Boxed<Result<Link, Problem>> {
        let (dial, requests) = (self.inner.dial(address), Arc::clone(&self.requests));
        let (platform, step_faults) = (Arc::clone(&self.inner), Arc::clone(&self.step_faults));
        Box::pin(async move {
            let link = dial.await?;
            let sender =
                Box::new(CountingSender { inner: link.sender.into(), platform, requests, step_faults });
            Ok(Link { sender, ..link })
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
    inner: Arc<dyn RequestSender>,
    platform: Arc<dyn Platform>,
    requests: Arc<AtomicU32>,
    step_faults: Arc<Mutex<StepFaults>>,
}

impl RequestSender for CountingSender {
    fn send(&self, frame: ClientFrame) -> Result<(), Problem> {
        let count = u32::from(!matches!(frame.request, Request::Node(NodeRequest::Topology)));
        lock(&self.step_faults).send(&*self.platform, &self.inner, frame)?;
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
