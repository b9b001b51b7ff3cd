//! Cluster discovery: asks the seed nodes for the topology until one responds.

use std::net::{SocketAddr, ToSocketAddrs};
use std::time::{Duration, Instant};

use async_io::Timer;
use async_std::channel::{self, Sender};
use bytes::Bytes;
use starling_core::wire::client::{Answer, AnswerFrame, ClientFrame, Request, Topology};
use starling_transport::{Endpoint, Link, Protocol};

use super::clock;
use super::error::{ConnectError, SeedError};

/// The delay before the next seed is tried (as in RFC 8305, *Happy Eyeballs*). It is long enough that a
/// healthy first seed is usually the only one contacted, and short enough that a dead seed costs little.
const NEXT_SEED_AFTER: Duration = Duration::from_millis(150);

/// The timeout for resolving host names. It is long enough to survive dead name servers: a resolver waits 5 s
/// for each one before it tries the next.
const LOOK_UP_TIMEOUT: Duration = Duration::from_secs(12);

/// A node that responded. Its link can be reused for further requests.
#[derive(Debug)]
pub(super) struct ContactedNode {
    pub(super) link: Link,
    pub(super) topology: Topology,
    pub(super) asked: Instant,
    pub(super) answered: Instant,
}

/// Resolves `names`, each a `HOST:PORT`, skipping those that do not resolve. Returns no addresses if that
/// takes longer than [`LOOK_UP_TIMEOUT`].
pub(super) async fn look_up(names: Vec<String>) -> Vec<SocketAddr> {
    if names.is_empty() {
        return Vec::new();
    }
    // The system resolver blocks, which would stall the threads that serve connections.
    let looked_up = async_std::task::spawn_blocking(move || {
        names.iter().filter_map(|name| name.to_socket_addrs().ok()).flatten().collect()
    });
    let timed_out = async {
        Timer::after(LOOK_UP_TIMEOUT).await;
        Vec::new()
    };
    futures_lite::future::or(looked_up, timed_out).await
}

/// Asks the seeds for the topology, staggered by [`NEXT_SEED_AFTER`], and returns the first response.
pub(super) async fn find(
    endpoint: &Endpoint,
    seeds: &[SocketAddr],
    limit: Duration,
) -> Result<ContactedNode, ConnectError> {
    if seeds.is_empty() {
        return Err(ConnectError::NoSeeds);
    }
    let until = clock::now() + limit;
    let (sender, results) = channel::unbounded();
    let mut problems: Vec<Option<String>> = vec![None; seeds.len()];
    let mut started = 0;
    while problems.iter().any(Option::is_none) {
        if let Some(seed) = seeds.get(started) {
            async_std::task::spawn(try_seed(endpoint.clone(), *seed, started, until, sender.clone()));
            started += 1;
        }
        let wait_until =
            if started < seeds.len() { (clock::now() + NEXT_SEED_AFTER).min(until) } else { until };
        let next_result = async { results.recv().await.ok() };
        let timer = async {
            Timer::at(wait_until).await;
            None
        };
        match futures_lite::future::or(next_result, timer).await {
            Some((_, Ok(found))) => return Ok(found),
            Some((index, Err(problem))) => problems[index] = Some(problem),
            None if clock::now() >= until => break,
            None => {}
        }
    }
    let no_answer = || format!("no response within {:.1} s", limit.as_secs_f64());
    let error = |(address, problem): (&SocketAddr, Option<String>)| SeedError {
        address: *address,
        said: problem.unwrap_or_else(no_answer),
    };
    Err(ConnectError::NoNode(seeds.iter().zip(problems).map(error).collect()))
}

/// A seed's index, with its response or error.
type SeedResult = (usize, Result<ContactedNode, String>);

async fn try_seed(
    endpoint: Endpoint,
    seed: SocketAddr,
    index: usize,
    until: Instant,
    results: Sender<SeedResult>,
) {
    // Without this timeout, a seed that never responds would keep its link open for ever.
    let timed_out = async {
        Timer::at(until).await;
        Err("the node accepted the connection but did not respond".to_owned())
    };
    let result = futures_lite::future::or(ask_for_topology(&endpoint, seed, until), timed_out).await;
    // The receiver is gone if another seed was faster; then the link is dropped, which closes it.
    let _ = results.send((index, result)).await;
}

async fn ask_for_topology(
    endpoint: &Endpoint,
    seed: SocketAddr,
    until: Instant,
) -> Result<ContactedNode, String> {
    let mut link = endpoint.connect(seed, Protocol::Client).await.map_err(|error| error.to_string())?;
    let asked = clock::now();
    // Use request id 0. A `Connection` may take over this link later, and it numbers its requests from 1.
    let frame =
        ClientFrame { id: 0, deadline_ms: clock::remaining_ms(asked, until), request: Request::Topology };
    let version = link.sender.version();
    link.sender.push(|out| frame.encode(version, out)).map_err(|error| error.to_string())?;
    let mut payloads: Vec<Bytes> = Vec::new();
    link.receiver.next_batch(&mut payloads).await.map_err(|error| error.to_string())?;
    let answered = clock::now();
    let first = payloads.first().map(|payload| AnswerFrame::decode(version, payload));
    match first {
        Some(Ok(Some(AnswerFrame { id: 0, answer: Answer::Topology(topology) }))) => {
            Ok(ContactedNode { link, topology, asked, answered })
        }
        Some(Ok(Some(AnswerFrame { answer: Answer::Refused(problem), .. }))) => Err(problem.message),
        Some(Err(error)) => Err(format!("cannot decode the response: {error}")),
        Some(Ok(_)) | None => Err("unexpected response to the topology request".to_owned()),
    }
}
