//! The [`Platform`] on which the simulator runs the real client library: virtual time, one thread, and
//! connections that pass requests and responses as values.
//!
//! ```text
//! workload task ─▶ starling_client ─▶ ClientPlatform ─▶ VirtualPlatform ── ClientAction ──▶ world::Clients ─▶ node
//!       ▲                                                     │ timers, tasks                    │ responses
//!       └──────────── Executor ◀──────────────────────────────┴──────────────────────────────────┘
//! ```
//!
//! In a soak test, [`ClientPlatform`] wraps the system's platform instead.

mod client_platform;
mod executor;
mod link;
mod step_faults;

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_lite::future::{self, Boxed};
use starling_client::platform::{Link, Platform};
use starling_core::ring::Ring;
use starling_core::ring::member::RingMember;
use starling_core::ring::replicas::Replicas;
use starling_core::time::Moment;
use starling_core::wire::client::{ClientFrame, Code, Problem};

pub(crate) use self::client_platform::{ClientPlatform, Route};
pub(crate) use self::executor::{Executor, TaskId};
use self::executor::{Shared, Timer};
pub(crate) use self::link::Connection;
use crate::host;

/// How long a dial waits for a host that is down or paused.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

/// How often such a dial repeats its handshake.
const HANDSHAKE_EVERY: Duration = Duration::from_millis(250);

/// Something that the simulated world must do for a client.
pub(crate) enum ClientAction {
    /// Reply with the boot number of the host's process, or drop `reply` if the client cannot reach one.
    Dial {
        client: usize,
        host: usize,
        is_routed: bool,
        reply: async_channel::Sender<u64>,
    },
    Send {
        connection: Arc<Connection>,
        frame: ClientFrame,
    },
}

/// The simulated machine of one client.
struct VirtualPlatform {
    shared: Arc<Mutex<Shared>>,
    /// The client's number, which is also its session id on the nodes.
    client: usize,
    /// Whether the client has [`Route::Library`].
    is_routed: bool,
}

impl Platform for VirtualPlatform {
    fn now(&self) -> Moment {
        lock(&self.shared).now
    }

    fn sleep_until(&self, moment: Moment) -> Boxed<()> {
        Box::pin(Timer::new(&self.shared, moment))
    }

    fn spawn(&self, task: Boxed<()>) {
        lock(&self.shared).spawned.push(task);
    }

    fn dial(&self, address: SocketAddr) -> Boxed<Result<Link, Problem>> {
        let (shared, client) = (Arc::clone(&self.shared), self.client);
        let (is_routed, started) = (self.is_routed, self.now());
        Box::pin(async move {
            let host =
                host::at_address(address).ok_or_else(|| Problem::new(Code::Connection, "no such host"))?;
            loop {
                let (reply, accepted) = async_channel::bounded(1);
                lock(&shared).actions.push(ClientAction::Dial { client, host, is_routed, reply });
                if let Ok(boot) = accepted.recv().await {
                    return Ok(link::open(shared, (client, is_routed), (host, boot)));
                }
                let now = lock(&shared).now;
                if !is_routed || now >= started + DIAL_TIMEOUT {
                    return Err(Problem::new(Code::Connection, "nobody listens there"));
                }
                Timer::new(&shared, now + HANDSHAKE_EVERY).await;
            }
        })
    }

    fn ring(&self, members: Vec<RingMember>, replicas: Replicas) -> Boxed<Arc<Ring>> {
        let rings = &mut lock(&self.shared).rings;
        let known =
            rings.iter().rev().find(|ring| ring.replicas() == replicas && ring.is_of(&members)).cloned();
        Box::pin(future::ready(known.unwrap_or_else(|| {
            let ring = Arc::new(Ring::build(&members, replicas));
            rings.push(Arc::clone(&ring));
            ring
        })))
    }
}

/// The library requires `Send` and `Sync`, but a simulation has one thread, so its locks are never contended.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
