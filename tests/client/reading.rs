//! Reads: retries, hedging, pipelining and cancellation.

use super::*;

#[test]
fn batch_returns_the_result_of_each_request_in_order() {
    let cluster = Cluster::start(3, |_, frame| {
        let Request::Key(KeyRequest::Read(read)) = &frame.request else {
            panic!("expected a read: {frame:?}")
        };
        match read.key.as_ref() {
            b"k7" => Reaction::Answer(refused(Code::BadKey, "not this one")),
            key => {
                Reaction::Answer(found(&[Sibling { dot: dot(1), value: Some(Bytes::copy_from_slice(key)) }]))
            }
        }
    });
    let client = cluster.client();
    let keys: Vec<String> = (0..200).map(|number| format!("k{number}")).collect();
    let readings = block_on(super::is_send(client.batch(keys.iter().map(|key| client.get(key)))));
    assert_eq!(readings.len(), keys.len());
    for (key, reading) in keys.iter().zip(readings) {
        match reading {
            Ok(reading) => assert_eq!(reading.values(), [key.as_bytes()]),
            Err(error) => {
                assert!(key == "k7" && error.to_string().contains("not this one"), "{key}: {error}")
            }
        }
    }
}

#[test]
fn get_many_reads_only_a_few_large_values_ahead_of_its_stream() {
    let large: &str = "v".repeat(1 << 20).leak();
    let cluster = Cluster::start(1, move |_, _| Reaction::Answer(value(large)));
    let client = block_on(Client::connect(cluster.options())).unwrap();
    let get = client.get_many((0..200).map(|number| number.to_string())).deadline(Duration::from_secs(60));
    let first =
        futures_lite::stream::block_on(get.stream()).take(2).map(|reading| reading.unwrap().key().clone());
    assert_eq!(Vec::from_iter(first), ["0", "1"]);
    assert!(cluster.seen().len() <= 32, "{} reads", cluster.seen().len());
}

#[test]
fn read_is_retried_while_the_key_is_unavailable() {
    let tries = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&tries);
    let cluster = Cluster::start(3, move |_, _| match count.fetch_add(1, Ordering::SeqCst) {
        0..4 => Reaction::Answer(refused(Code::Unavailable, "two of three replicas are gone")),
        _ => Reaction::Answer(value("v")),
    });
    let client = cluster.client();
    let error = block_on(client.get("k").attempts(2).into_future()).unwrap_err();
    assert_eq!(error.problem().code, Code::Unavailable);
    assert!(error.to_string().contains("two of three replicas"), "{error}");
    assert_eq!(block_on(client.get("k").into_future()).unwrap().values(), ["v"]);
    assert_eq!(tries.load(Ordering::SeqCst), 5);
}

#[test]
fn slow_read_is_hedged_and_the_first_response_wins() {
    let slow: Arc<AtomicUsize> = Arc::new(AtomicUsize::new(usize::MAX));
    let slow_node = Arc::clone(&slow);
    let cluster = Cluster::start(3, move |node, frame| {
        // The client picks a node by latency, so stall whichever one it asks first for this key.
        if matches!(&frame.request, Request::Key(KeyRequest::Read(read)) if read.key == "stall") {
            let _ = slow_node.compare_exchange(usize::MAX, node, Ordering::SeqCst, Ordering::SeqCst);
        }
        if node == slow_node.load(Ordering::SeqCst) {
            Reaction::Silence
        } else {
            Reaction::Answer(value("v"))
        }
    });
    let mut options = cluster.options();
    options.hedge = true;
    let client = block_on(Client::connect(options)).unwrap();
    for _ in 0..64 {
        block_on(client.get("k").coordinated().into_future()).unwrap();
    }
    let before = cluster.seen().len();
    for _ in 0..20 {
        // The deadline is shorter than the 1.5 s `patience`, so only hedged reads can succeed.
        let reading =
            block_on(client.get("stall").coordinated().deadline(Duration::from_secs(1)).into_future())
                .unwrap();
        assert_ne!(reading.coordinator().0 as usize - 1, slow.load(Ordering::SeqCst));
    }
    assert!(cluster.seen()[before..].iter().any(|(node, _)| *node == slow.load(Ordering::SeqCst)));
}

#[test]
fn dropping_a_request_does_not_affect_others_on_its_connection() {
    let cluster = Cluster::start(1, |_, frame| match &frame.request {
        Request::Key(KeyRequest::Read(read)) if read.key.starts_with(b"slow") => Reaction::Silence,
        Request::Key(KeyRequest::Read(read)) => {
            let sibling = Sibling { dot: dot(1), value: Some(read.key.clone()) };
            // The delay makes responses arrive out of order.
            Reaction::Later(Duration::from_millis(u64::from(read.key[0]) % 7), found(&[sibling]))
        }
        other => panic!("{other:?}"),
    });
    let client = cluster.client();
    block_on(async {
        let mut given_up = Vec::new();
        for index in 0..50 {
            let mut get = client.get(format!("slow {index}")).into_future();
            assert!(futures_lite::future::poll_once(&mut get).await.is_none());
            given_up.push(get);
        }
        let tasks: Vec<_> = (0..200_u32)
            .map(|index| {
                let client = client.clone();
                async_std::task::spawn(async move {
                    let key = index.to_le_bytes();
                    let reading = client.get(key).await.unwrap();
                    assert_eq!(reading.values(), [Bytes::copy_from_slice(&key)]);
                })
            })
            .collect();
        drop(given_up);
        for task in tasks {
            task.await;
        }
    });
}

#[test]
fn listing_that_times_out_without_keys_returns_its_cursor() {
    let cluster = Cluster::start(3, |_, frame| match &frame.request {
        Request::Range(RangeRequest::ListKeys(ask)) if ask.range.from.is_empty() => {
            Reaction::Answer(Answer::Keys(ListedKeys { through: Some("m".into()), ..ListedKeys::default() }))
        }
        _ => Reaction::Silence,
    });
    let client = cluster.dialled_client(cluster.options());
    let page = block_on(client.list("").deadline(SHORT).into_future()).unwrap();
    assert_eq!((page.keys.len(), page.next.as_deref()), (0, Some(&b"m"[..])));
}
