//! Direct reads, and when the client falls back to a coordinator.

use std::sync::Mutex;

use starling::client::{Get, Reading};
use starling::protocol::causality::{RecordHash, Revision};
use starling::protocol::id::Lsn;
use starling::protocol::ring::version::RingVersion;
use starling::protocol::ring::view::SlotDigest;
use starling::protocol::wire::boot::LogProgress;
use starling::protocol::wire::direct_read::{
    DirectKey, DirectRead, DirectReply, Held, Position, Shown, Skipped,
};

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
    /// The client hedges after `hedge_after`. Coordinators serve the keys `k`, `map` and `stale`, reject `refused`, and ignore
    /// all others.
    fn new(hedge_after: Duration) -> Setup {
        let replicas = Arc::new(Mutex::new([Replica::Has(1); 3]));
        let script = Arc::clone(&replicas);
        let cluster =
            Cluster::start(3, move |node, frame| match (&frame.request, script.lock().unwrap()[node]) {
                (_, Replica::IsSilent) => Reaction::Silence,
                (Request::Node(NodeRequest::DirectRead(read)), Replica::Has(hash)) => {
                    Reaction::Answer(reply(node, hash, read))
                }
                (Request::Node(NodeRequest::DirectRead(read)), Replica::IsSlow) => {
                    Reaction::Later(SHORT, reply(node, 1, read))
                }
                (Request::Node(NodeRequest::DirectRead(_)), Replica::Declines) => {
                    Reaction::Answer(Answer::Direct(None))
                }
                (Request::Node(NodeRequest::DirectRead(_)), Replica::HangsUp) => Reaction::HangUp,
                (Request::Key(KeyRequest::Read(read)), _)
                    if ["k", "map", "stale"].iter().any(|key| read.key == key) =>
                {
                    Reaction::Answer(value("coordinated"))
                }
                (Request::Key(KeyRequest::Read(read)), _) if read.key == "refused" => {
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

    /// Repeats `run` until all its keys are first read directly. Returns its result, and the keys of each request for values.
    fn watch_vectors<T>(&self, run: impl Fn() -> T) -> (T, Vec<Vec<Bytes>>) {
        poll("a direct read", || {
            let before = self.cluster.seen().len();
            let result = run();
            let mut vectors = Vec::new();
            for (_, frame) in self.cluster.seen().drain(before..) {
                match frame.request {
                    Request::Node(NodeRequest::DirectRead(read)) if read.wants_values => {
                        vectors.push(Vec::from_iter(read.keys.into_iter().map(|asked| asked.key)));
                    }
                    Request::Key(KeyRequest::Read(read)) if read.key == "k" => return None,
                    _ => {}
                }
            }
            (!vectors.is_empty()).then_some((result, vectors))
        })
    }

    /// Like [`Setup::watch`], but repeats the read until it is sent directly. On a busy machine, the replicas can seem
    /// too far apart for that.
    fn watch_direct(&self, get: impl Fn() -> Get) -> Watched {
        let is_direct =
            |(_, request): &(usize, Request)| matches!(request, Request::Node(NodeRequest::DirectRead(_)));
        poll("a direct read", || {
            Some(self.watch(get())).filter(|(_, requests)| requests.iter().any(is_direct))
        })
    }
}

/// Longer than any test runs.
const NO_HEDGING: Duration = Duration::from_secs(60);

/// Some keys are special. The value of a key that starts with `echo` is the key itself.
fn reply(node: usize, hash: u128, read: &DirectRead) -> Answer {
    let state = |DirectKey { key, .. }: &DirectKey| {
        let (hash, value) = match &key[..] {
            b"map" => return Err(Skipped::Declined),
            b"cold" if read.keys.len() > 1 => return Err(Skipped::Later),
            b"stale" => (node as u128, "stale".into()),
            [b'e', b'c', b'h', b'o', ..] => (hash, key.clone()),
            _ => (hash, "direct".into()),
        };
        let values = vec![Sibling { dot: dot(1), value: Some(value) }];
        let revision = read.peeks.then(|| Revision::of_writes(&[(dot(1), true)]));
        let changed_by = Lsn(if key == "recent" { 6 } else { 5 });
        let shown = read.wants_values.then(|| Shown { values, revision, ..Shown::default() });
        Ok(Held { digest: SlotDigest(1), majority: 2, hash: RecordHash(hash), changed_by, shown })
    };
    let keys = read.keys.iter().map(state).collect();
    let position = Position { log: LogProgress { nonce: 1, position: Lsn(5) }, ring: RingVersion(1) };
    Answer::Direct(Some(DirectReply { node: NodeId(node as u64 + 1), time: None, position, keys }))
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
        Request::Node(NodeRequest::DirectRead(read)) => (read.wants_values, NodeId(*node as u64 + 1)),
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
fn consistent_read_needs_a_second_pass_only_if_a_key_may_have_changed_since_the_last_one() {
    let setup = Setup::new(NO_HEDGING);
    let passes = |keys: [&str; 2]| {
        setup.watch_vectors(|| block_on(setup.client.get_many(keys).consistent()).unwrap()).1.len()
    };
    poll("a read with one pass", || (passes(["k", "old"]) == 1).then_some(()));
    assert_eq!(passes(["k", "recent"]), 2);
}

#[test]
fn only_majority_reads_are_direct() {
    let setup = Setup::new(NO_HEDGING);
    let get = || setup.get();
    for get in [get().coordinated(), get().r(Level::One), get().r(Level::All), get().attempts(1)] {
        let (reading, requests) = setup.watch(get);
        assert_eq!(reading.unwrap().values(), ["coordinated"]);
        assert!(matches!(requests[..], [(_, Request::Key(KeyRequest::Read(_)))]), "{requests:?}");
    }
    assert_eq!(setup.watch_direct(|| get().r(Level::Count(2))).0.unwrap().values(), ["direct"]);
    let (reading, requests) = setup.watch_direct(|| get().atomic());
    assert_eq!(reading.unwrap().values(), ["direct"]);
    assert!(
        matches!(&requests[..], [(_, Request::Node(NodeRequest::DirectRead(a))), (_, Request::Node(NodeRequest::DirectRead(b)))] if a.atomic && b.atomic)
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
        matches!(requests[..], [(_, Request::Key(KeyRequest::Read(_)))]).then_some(())
    });
    setup.set([Replica::Has(1); 3]);
    poll("direct reads again", || (read(setup.get()).values() == ["direct"]).then_some(()));
}

#[test]
fn fallback_read_avoids_the_silent_replica() {
    let setup = Setup::new(Duration::from_millis(250));
    setup.set([Replica::IsSilent, Replica::Has(1), Replica::Has(1)]);
    let is_direct_to_silent = |(node, request): &(usize, Request)| {
        *node == 0 && matches!(request, Request::Node(NodeRequest::DirectRead(_)))
    };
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

fn latest(results: Vec<Result<Reading, ReadError>>) -> Vec<Option<Bytes>> {
    results.into_iter().map(|result| result.ok()?.latest().cloned()).collect()
}

#[test]
fn concurrent_gets_share_a_message_but_not_their_outcomes() {
    let setup = Setup::new(NO_HEDGING);
    let keys = ["k", "map", "stale", "cold", "echo"];
    let expected = ["direct", "coordinated", "coordinated", "direct", "echo"].map(|value| Some(value.into()));
    let gets = || block_on(setup.client.batch(keys.map(|key| setup.client.get(key))));
    let get_many = || block_on(setup.client.get_many(keys).into_future());
    for (results, vectors) in [setup.watch_vectors(gets), setup.watch_vectors(get_many)] {
        assert_eq!(latest(results), expected);
        assert_eq!(vectors, [&keys[..], &["cold"]]);
    }
}

#[test]
fn atomic_and_other_reads_have_separate_vectors() {
    let setup = Setup::new(NO_HEDGING);
    let gets = || [setup.get(), setup.get().non_atomic(), setup.get()];
    let (_, mut vectors) = setup.watch_vectors(|| block_on(setup.client.batch(gets())));
    vectors.sort();
    assert_eq!(vectors, [&["k"][..], &["k", "k"]]);
}

#[test]
fn get_does_not_depend_on_the_get_that_opened_its_vector() {
    let setup = Setup::new(NO_HEDGING);
    for is_cancelled in [false, true] {
        let (reading, _) = setup.watch_vectors(|| {
            let (mut first, mut second) = (setup.get().into_future(), setup.get().into_future());
            for get in [&mut first, &mut second] {
                block_on(futures_lite::future::poll_once(get));
            }
            let _never_polled = (!is_cancelled).then_some(first);
            block_on(second)
        });
        assert_eq!(reading.unwrap().values(), ["direct"]);
    }
}

#[test]
fn each_get_in_a_vector_keeps_its_deadline() {
    let setup = Setup::new(NO_HEDGING);
    setup.set([Replica::IsSlow; 3]);
    let gets = || [setup.client.get("ignored").deadline(SHORT / 10), setup.get()];
    let (results, _) = setup.watch_vectors(|| block_on(setup.client.batch(gets())));
    assert_eq!(latest(results), [None, Some("direct".into())]);
}

#[test]
fn get_many_keeps_the_order_and_an_oversized_key_fails_alone() {
    let setup = Setup::new(NO_HEDGING);
    let mut keys = Vec::from_iter((0..600).map(|number| Bytes::from(format!("echo{number}"))));
    keys[300] = vec![0; 32 << 20].into();
    let (results, vectors) = setup.watch_vectors(|| block_on(setup.client.get_many(&keys).into_future()));
    assert_eq!(results[300].as_ref().unwrap_err().problem().code, Code::BadKey);
    let expected = keys.iter().map(|key| key.starts_with(b"echo").then(|| key.clone()));
    assert_eq!(latest(results), Vec::from_iter(expected));
    assert_eq!(vectors.iter().map(Vec::len).max(), Some(128));
    assert_eq!(block_on(setup.client.get_many([""; 0]).into_future()), []);
}

#[test]
fn direct_reads_back_off_when_most_keys_are_declined() {
    let setup = Setup::new(NO_HEDGING);
    setup.watch_vectors(|| block_on(setup.client.get_many(["map"; 100]).into_future()));
    let (_, requests) = setup.watch(setup.client.get("map"));
    assert!(matches!(requests[..], [(_, Request::Key(KeyRequest::Read(_)))]), "{requests:?}");
}
