//! The [`Platform`] of real applications: the machine's clocks, async-std's threads and one QUIC socket.

#![allow(clippy::disallowed_methods, reason = "this module does the crate's real I/O")]

pub mod by_name;
mod clock;
pub mod connect;
mod link;
pub mod shared_timer;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::time::Duration;

use futures_lite::future::{self, Boxed};
use starling_core::id::ClusterId;
use starling_core::ring::Ring;
use starling_core::ring::member::RingMember;
use starling_core::ring::replicas::Replicas;
use starling_core::time::Moment;
use starling_core::wire::client::Problem;
use starling_transport::certificate::Credentials;
use starling_transport::runtime::within;
use starling_transport::validity::Lifetime;
use starling_transport::{BindError, Endpoint, EndpointOptions, Protocol};

use crate::platform::{Link, Platform};
pub use starling_transport::uptime::uptime;

/// The timeout for resolving host names. It is long enough to survive dead name servers: a resolver waits 5 s
/// for each one before it tries the next.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(12);

/// A timer that would fire later than this never fires. The limit keeps `Instant` from overflowing.
const SLEEP_MAX: Duration = Duration::from_secs(1 << 32);

pub(crate) struct System {
    /// The socket that all connections share.
    endpoint: Endpoint,
    /// The lifetime of each version of the credentials, oldest first.
    lifetimes: Mutex<Vec<Lifetime>>,
}

impl System {
    fn bind(credentials: &Credentials, handshake_timeout: Duration) -> Result<System, BindError> {
        let limits = EndpointOptions { handshake_timeout, ..EndpointOptions::dialling_only() };
        let bind = |ip| Endpoint::bind(SocketAddr::new(ip, 0), credentials, limits.clone());
        // The IPv6 wildcard serves both address families, but some machines have no IPv6.
        let endpoint =
            bind(IpAddr::V6(Ipv6Addr::UNSPECIFIED)).or_else(|_| bind(IpAddr::V4(Ipv4Addr::UNSPECIFIED)))?;
        Ok(System { endpoint, lifetimes: Mutex::new(vec![credentials.lifetime()]) })
    }

    #[cfg(test)]
    pub(crate) fn for_tests() -> System {
        use starling_transport::{Authority, Role};
        let issued = Authority::create("test").unwrap().issue_client("test", Role::Reader).unwrap();
        System::bind(&issued.credentials().unwrap(), Duration::from_secs(1)).unwrap()
    }
}

impl Platform for System {
    fn now(&self) -> Moment {
        clock::moment_of(clock::now())
    }

    fn asleep(&self) -> Duration {
        clock::asleep()
    }

    fn sleep_until(&self, moment: Moment) -> Boxed<()> {
        if moment > Moment::default() + SLEEP_MAX {
            return Box::pin(future::pending());
        }
        Box::pin(shared_timer::deadline(clock::now(), clock::instant_of(moment)))
    }

    fn spawn(&self, task: Boxed<()>) {
        async_std::task::spawn(task);
    }

    fn dial(&self, address: SocketAddr) -> Boxed<Result<Link, Problem>> {
        let endpoint = self.endpoint.clone();
        Box::pin(async move {
            let link = endpoint.connect(address, Protocol::Client).await;
            link.map(link::adapt).map_err(|error| link::dial_problem(&error))
        })
    }

    fn set_cluster(&self, cluster: ClusterId) {
        self.endpoint.set_cluster(cluster);
    }

    fn resolve(&self, names: Vec<String>) -> Boxed<Vec<SocketAddr>> {
        Box::pin(look_up(names))
    }

    fn ring(&self, members: Vec<RingMember>, replicas: Replicas) -> Boxed<Arc<Ring>> {
        Box::pin(async_std::task::spawn_blocking(move || shared_ring(&members, replicas)))
    }

    fn close(&self) -> Boxed<()> {
        let endpoint = self.endpoint.clone();
        Box::pin(async move { endpoint.close("the client is closing").await })
    }
}

/// The addresses of those `HOST:PORT`s that resolve.
async fn look_up(names: Vec<String>) -> Vec<SocketAddr> {
    // The system resolver blocks, which would stall the threads that serve connections.
    let resolved = async_std::task::spawn_blocking(move || {
        names.iter().filter_map(|name| name.to_socket_addrs().ok()).flatten().collect()
    });
    within(RESOLVE_TIMEOUT, resolved).await.unwrap_or_default()
}

/// Returns the ring for these members. All clients in the process share the most recently computed ring. This
/// matters for `starling lab`, which runs one or two clients per node in a single process.
fn shared_ring(members: &[RingMember], replicas: Replicas) -> Arc<Ring> {
    static LATEST: Mutex<Weak<Ring>> = Mutex::new(Weak::new());
    let latest = || LATEST.lock().unwrap_or_else(PoisonError::into_inner);
    let same = latest().upgrade().filter(|ring| ring.replicas() == replicas && ring.is_of(members));
    let ring = same.unwrap_or_else(|| Arc::new(Ring::build(members, replicas)));
    *latest() = Arc::downgrade(&ring);
    ring
}
