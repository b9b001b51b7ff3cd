//! Direct reads, and when the client falls back to a coordinator.

use std::sync::Mutex;

use starling::client::{Get, Reading};
use starling::protocol::causality::RecordHash;
use starling::protocol::ring::view::SlotDigest;
use starling::protocol::wire::direct_read::{DirectReply, Shown};

use super::*;

/// How a replica reacts to a direct read.
#[derive(Clone, Copy)]
enum Replica {
    Has(u128),
    IsSlow,
    Declines,
    HangsUp,
    IsSilent,
}

/// Three replicas and a client that reads from them directly. The value returned shows which path a read
/// took.
struct Setup {
    cluster: Cluster,
    client: Client,
    replicas: Arc<Mutex<[Replica; 3]>>,
}

type Watched = (Result<Reading, ReadError>, Vec<(usize, Request)>);

impl Setup {
    /// The client hedges after `hedge_after`. Coordinators serve the key `k`, reject `refused`, and ignore
    /// all others.
    fn new(hedge_after: Duration) -> Setup {
        let replicas = Arc::new(Mutex::new([Replica::Has(1); 3]));
        let script = Arc::clone(&replicas);
        let cluster =
            Cluster::start(3, move |node, frame| match (&frame.request, script.lock().unwrap()[node]) {
                (_, Replica::IsSilent) => Reaction::Silence,
                (Request::DirectRead(read), Replica::Has(hash)) => {
                    Reaction::Answer(reply(node, hash, read.wants_values))
                }
                (Request::DirectRead(read), Replica::IsSlow) => {
                    Reaction::Later(SHORT, reply(node, 1, read.wants_values))
                }
                (Request::DirectRead(_), Replica::Declines) => Reaction::Answer(Answer::Direct(None)),
                (Request::DirectRead(_), Replica::HangsUp) => Reaction::HangUp,
                (Request::Read(read), _) if read.key == "k" => Reaction::Answer(value("coordinated")),
                (Request::Read(read), _) if read.key == "refused" => {
                    Reaction::Answer(refused(Code::Unavailable, "cut off"))
                }
                _ => Reaction::Silence,
            });
        let mut options = cluster.options();
        options.hedge = true;
        (options.deadlines.hedge_min, options.deadlines.patience) = (hedge_after, Duration::from_secs(60));
        let setup = Setup { client: block_on(Client::connect(options)).unwrap(), cluster, replicas };
        assert_eq!(read(setup.get()).values(), ["coordinated"], "the client has no latency estimates yet");
        let mut replied = BTreeSet::new();
        poll("direct reads from all replicas", || {
            let readings = block_on(setup.client.batch((0..8).map(|_| setup.get())));
            let direct = readings.into_iter().flatten().filter(|reading| reading.values() == ["direct"]);
            direct.for_each(|reading| replied.extend(reading.replies().to_vec()));
            (replied.len() == 3).then_some(())
        });
        setup
    }

    fn get(&self) -> Get {
        self.client.get("k")
    }

    fn set(&self, replicas: [Replica; 3]) {
        *self.replicas.lock().unwrap() = replicas;
    }

    /// Runs a read, and returns its result with the requests that the nodes received during it.
    fn watch(&self, get: Get) -> Watched {
        let before = self.cluster.seen().len();
        let reading = block_on(get.into_future());
        (reading, self.cluster.seen().drain(before..).map(|(node, frame)| (node, frame.request)).collect())
    }

    /// Like [`Setup::watch`], but repeats the read until it is sent directly. On a busy machine, the replicas can seem
    /// too far apart for that.
    fn watch_direct(&self, get: impl Fn() -> Get) -> Watched {
        let is_direct = |(_, request): &(usize, Request)| matches!(request, Request::DirectRead(_));
        poll("a direct read", || {
            Some(self.watch(get())).filter(|(_, requests)| requests.iter().any(is_direct))
        })
    }
}

/// Longer than any test runs.
const NO_HEDGING: Duration = Duration::from_secs(60);

fn reply(node: usize, hash: u128, wants_values: bool) -> Answer {
    let values = vec![Sibling { dot: dot(1), value: Some("direct".into()) }];
    Answer::Direct(Some(DirectReply {
        node: NodeId(node as u64 + 1),
        digest: SlotDigest(1),
        majority: 2,
        hash: RecordHash(hash),
        time: None,
        shown: wants_values.then(|| Shown { values, ..Shown::default() }),
    }))
}

fn read(get: Get) -> Reading {
    block_on(get.into_future()).unwrap()
}

#[test]
fn one_replica_sends_the_values_and_another_the_hash() {
    let setup = Setup::new(NO_HEDGING);
    let (reading, requests) = setup.watch_direct(|| setup.get());
    let reading = reading.unwrap();
    assert_eq!(reading.values(), ["direct"]);
    let role = |(node, request): &(usize, Request)| match request {
        Request::DirectRead(read) => (read.wants_values, NodeId(*node as u64 + 1)),
        other => panic!("{other:?}"),
    };
    let [(false, other), (true, sender)] =
        Vec::from_iter(requests.iter().map(role).collect::<BTreeSet<_>>())[..]
    else {
        panic!("{requests:?}")
    };
    assert_eq!(reading.coordinator(), sender);
    assert_eq!(BTreeSet::from_iter(reading.replies()), [&other, &sender].into());
}

#[test]
fn only_majority_reads_are_direct() {
    let setup = Setup::new(NO_HEDGING);
    let get = || setup.get();
    for get in [get().coordinated(), get().r(Level::One), get().r(Level::All), get().attempts(1)] {
        let (reading, requests) = setup.watch(get);
        assert_eq!(reading.unwrap().values(), ["coordinated"]);
        assert!(matches!(requests[..], [(_, Request::Read(_))]), "{requests:?}");
    }
    assert_eq!(setup.watch_direct(|| get().r(Level::Count(2))).0.unwrap().values(), ["direct"]);
    let (reading, requests) = setup.watch_direct(|| get().atomic());
    assert_eq!(reading.unwrap().values(), ["direct"]);
    assert!(
        matches!(&requests[..], [(_, Request::DirectRead(a)), (_, Request::DirectRead(b))] if a.atomic && b.atomic)
    );
}

#[test]
fn reads_use_a_coordinator_while_more_writes_than_reads_are_in_flight() {
    let setup = Setup::new(NO_HEDGING);
    let begin_write = || {
        let mut write = setup.client.put_blind("ignored", "v").into_future();
        assert!(block_on(futures_lite::future::poll_once(&mut write)).is_none());
        write
    };
    let writes = [begin_write(), begin_write()];
    assert_eq!(read(setup.get()).values(), ["coordinated"]);
    drop(writes);
    poll("direct reads again", || (read(setup.get()).values() == ["direct"]).then_some(()));
}

#[test]
fn read_falls_back_at_once_if_replicas_differ_decline_or_disconnect() {
    for replicas in [[1, 2, 3].map(Replica::Has), [Replica::Declines; 3], [Replica::HangsUp; 3]] {
        let setup = Setup::new(NO_HEDGING);
        setup.set(replicas);
        // If the failure went unnoticed, the coordinator would be asked only after half of this deadline.
        let get = setup.get().deadline(Duration::from_secs(120)).into_future();
        let reading = block_on(async_std::future::timeout(Duration::from_secs(30), get)).unwrap().unwrap();
        assert_eq!(reading.values(), ["coordinated"]);
    }
}

#[test]
fn direct_reads_back_off_when_replicas_decline() {
    let setup = Setup::new(NO_HEDGING);
    setup.set([Replica::Declines; 3]);
    poll("a read without a direct attempt", || {
        read(setup.get());
        let (reading, requests) = setup.watch(setup.get());
        assert_eq!(reading.unwrap().values(), ["coordinated"]);
        matches!(requests[..], [(_, Request::Read(_))]).then_some(())
    });
    setup.set([Replica::Has(1); 3]);
    poll("direct reads again", || (read(setup.get()).values() == ["direct"]).then_some(()));
}

#[test]
fn fallback_read_avoids_the_silent_replica() {
    let setup = Setup::new(Duration::from_millis(250));
    setup.set([Replica::IsSilent, Replica::Has(1), Replica::Has(1)]);
    let is_direct_to_silent =
        |(node, request): &(usize, Request)| *node == 0 && matches!(request, Request::DirectRead(_));
    let (reading, requests) = poll("a read sent to the silent replica", || {
        Some(setup.watch(setup.get())).filter(|(_, requests)| requests.iter().any(is_direct_to_silent))
    });
    assert_eq!(reading.unwrap().values(), ["coordinated"]);
    assert_eq!(requests.iter().filter(|(node, _)| *node == 0).count(), 1, "{requests:?}");
}

#[test]
fn late_replies_from_replicas_still_count() {
    let setup = Setup::new(Duration::from_millis(20));
    setup.set([Replica::IsSlow; 3]);
    for get in [|client: &Client| client.get("ignored"), |client: &Client| client.get("refused").attempts(2)]
    {
        let (result, _) = setup.watch_direct(|| get(&setup.client));
        assert_eq!(result.unwrap().values(), ["direct"]);
    }
}
