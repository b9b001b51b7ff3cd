//! Cluster discovery: asks the seed nodes for the topology until one responds.

use std::net::SocketAddr;
use std::sync::Mutex;
use std::time::Duration;

use futures_lite::future;
use starling_core::stagger::first_success;
use starling_core::time::Moment;
use starling_core::wire::client::{
    Answer, AnswerFrame, ClientFrame, Code, NodeRequest, Problem, Request, Topology,
};

use super::connection::remaining_ms;
use super::node_time::{Estimator, NodeTime};
use super::view::has_ring;
use crate::error::{ConnectError, SeedError};
use crate::lock::lock;
use crate::platform::{Link, Platform};

/// The delay before the next seed is tried (as in RFC 8305, *Happy Eyeballs*). It is long enough that a
/// healthy first seed is usually the only one contacted, and short enough that a dead seed costs little.
const NEXT_SEED_AFTER: Duration = Duration::from_millis(150);

/// The longest that the response of a node without a ring is held back in favour of the other seeds.
const OTHER_SEEDS_WAIT_MAX: Duration = Duration::from_secs(1);

/// How many other members are asked for the time, and for how long, if the first node does not know it.
const TIME_SOURCES_MAX: usize = 4;
const TIME_SOURCES_WAIT: Duration = Duration::from_millis(500);

/// A node that responded. Its link can be reused for further requests.
pub(crate) struct ContactedNode {
    pub(crate) link: Link,
    pub(crate) topology: Topology,
    pub(crate) time: NodeTime,
}

/// Asks the seeds for the topology, staggered by [`NEXT_SEED_AFTER`], and returns the first response. A node that
/// knows no ring can serve nothing, so the other seeds get a moment to do better.
pub(crate) async fn find(
    platform: &dyn Platform,
    seeds: &[SocketAddr],
    limit: Duration,
) -> Result<ContactedNode, ConnectError> {
    if seeds.is_empty() {
        return Err(ConnectError::NoSeeds);
    }
    let until = platform.now() + limit;
    let attempts = seeds.iter().copied().enumerate().map(|(index, address)| async move {
        let timed_out = async {
            platform.sleep_until(until).await;
            Err(Problem::new(Code::Timeout, format!("no response within {:.1} s", limit.as_secs_f64())))
        };
        let result = future::or(ask_for_topology(platform, address, until), timed_out).await;
        if seeds.len() > 1 && result.as_ref().is_ok_and(|found| !has_ring(&found.topology)) {
            let wait = NEXT_SEED_AFTER.saturating_mul((seeds.len() - index) as u32).min(OTHER_SEEDS_WAIT_MAX);
            platform.sleep_until(until.min(platform.now() + wait)).await;
        }
        result.map_err(|problem| (index, SeedError::new(address, problem)))
    });
    first_success(attempts, || platform.sleep(NEXT_SEED_AFTER)).await.map_err(|mut errors| {
        errors.sort_by_key(|(index, _)| *index);
        ConnectError::NoNode(errors.into_iter().map(|(_, error)| error).collect())
    })
}

/// Asks the other members for the time, because the node that sent `topology` has only its own clock, `time`.
/// If none of them knows the time, their clocks can still outvote that one (`client_outvotes_a_clock`).
///
/// Operations that start from a clock that is behind look too old to be retried, so that any lost message would
/// end in *unknown* (`client_asks_for_the_time`). Those from a clock that is ahead displace other operation ids.
pub(crate) async fn time_of_others(
    platform: &dyn Platform,
    topology: &Topology,
    time: NodeTime,
) -> Estimator {
    let Topology { node, members, .. } = topology;
    let (until, clocks) = (platform.now() + TIME_SOURCES_WAIT, &Mutex::new(vec![time]));
    // A node that has just started has not reached anyone yet, but the client may.
    let mut others = Vec::from_iter(members.iter().filter(|member| member.entry.id != *node));
    others.sort_by_key(|member| (!member.reachable, member.health));
    let addresses = others.into_iter().filter_map(|member| member.entry.addresses.first().copied());
    let ask = |address| async move {
        let other = ask_for_topology(platform, address, until).await.map_err(drop)?;
        lock(clocks).push(other.time);
        other.topology.knows_time.then_some(other.time).ok_or(())
    };
    let attempts = Vec::from_iter(addresses.take(TIME_SOURCES_MAX).map(ask));
    let first = async { first_success(attempts, || platform.sleep(Duration::ZERO)).await.ok() };
    let known = future::or(first, async {
        platform.sleep_until(until).await;
        None
    });
    if let Some(time) = known.await {
        return Estimator::new(time, true);
    }
    let clocks = lock(clocks);
    let has_majority =
        |time: &NodeTime| 2 * clocks.iter().filter(|other| other.agrees_with(*time)).count() > clocks.len();
    Estimator::new(clocks.iter().copied().find(has_majority).unwrap_or(time), false)
}

async fn ask_for_topology(
    platform: &dyn Platform,
    seed: SocketAddr,
    until: Moment,
) -> Result<ContactedNode, Problem> {
    let mut link = platform.dial(seed).await?;
    let asked = platform.now();
    // Use request id 0. A `Connection` may take over this link later, and it numbers its requests from 1.
    let frame = ClientFrame {
        id: 0,
        deadline_ms: remaining_ms(asked, until),
        request: Request::Node(NodeRequest::Topology),
    };
    link.sender.send(frame)?;
    let mut frames = Vec::new();
    link.receiver.receive(&mut frames).await?;
    match frames.into_iter().next() {
        Some(AnswerFrame { id: 0, answer: Answer::Topology(topology) }) => {
            let time = NodeTime::new(topology.time, asked, platform.now(), platform.asleep());
            Ok(ContactedNode { link, topology, time })
        }
        Some(AnswerFrame { answer: Answer::Refused(problem), .. }) => Err(problem),
        _ => Err(Problem::new(Code::Connection, "unexpected response to the topology request")),
    }
}
