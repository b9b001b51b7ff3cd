//! Atomic updates on real nodes.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_std::task::{block_on, spawn};
use futures_lite::FutureExt;
use starling::client::{AtomicEntry, AtomicKey, Client, Code, Level, WriteError};

use crate::cluster::Cluster;
use crate::program::eventually;

const HOUR: Duration = Duration::from_secs(3_600);

fn key(client: &Client, name: &str) -> AtomicKey {
    client.atomic(name).deadline(Duration::from_secs(50))
}

async fn text(key: &AtomicKey) -> Option<String> {
    key.get().await.unwrap().value().map(|value| String::from_utf8(value.to_vec()).unwrap())
}

#[test]
#[ignore = "runs in .ci/full"]
fn hot_key_counts_exactly_while_each_replica_is_killed() {
    let mut cluster = Cluster::found();
    let clients = [(); 3].map(|()| cluster.client());
    let is_over = Arc::new(AtomicBool::new(false));
    let count = |client: &Client| {
        let (hits, is_over) = (key(client, "hits"), Arc::clone(&is_over));
        spawn(async move {
            let mut results = Vec::new();
            while !is_over.load(Ordering::Relaxed) {
                results.push(hits.increment(1, None).await.unwrap());
            }
            results
        })
    };
    let tasks: Vec<_> = clients.iter().cycle().take(24).map(count).collect();
    let total = || block_on(text(&key(&clients[0], "hits"))).map_or(0, |text| text.parse::<i64>().unwrap());
    for index in 0..3 {
        let before = total();
        eventually("the clients make progress", || total() >= before + 1_000);
        cluster.restart(index);
        eventually("all nodes serve", || cluster.all(3, "serving", &true.into()));
    }
    is_over.store(true, Ordering::Relaxed);
    let results: Vec<Vec<i64>> = tasks.into_iter().map(block_on).collect();
    assert!(results.iter().all(|results| results.len() > 10 && results.is_sorted()));
    let mut all = results.concat();
    all.sort_unstable();
    assert!(all.into_iter().eq(1..=total()), "each number is returned exactly once");
}

#[test]
fn update_starts_from_any_kind_of_key_and_keeps_its_expiry() {
    let cluster = Cluster::found();
    let client = cluster.client();
    block_on(async {
        for value in ["10", "20"] {
            client.put_blind("siblings", value).w(Level::All).await.unwrap();
        }
        let siblings = key(&client, "siblings");
        assert!(siblings.get().await.unwrap().has_siblings());
        for refused in
            [siblings.increment(1, None).await.map(drop), siblings.set_ttl(Some(HOUR)).await.map(drop)]
        {
            assert!(refused.unwrap_err().to_string().contains("concurrent values"));
        }
        assert_eq!(client.get("siblings").await.unwrap().values().len(), 2);
        siblings.update(|entry| entry.overwrite("30", None)).await.unwrap();
        assert_eq!(siblings.increment(1, None).await, Ok(31));

        client.increment("counter", 5).await.unwrap();
        assert_eq!(
            key(&client, "counter").update(|entry| entry.value().cloned()).await.unwrap().unwrap(),
            "5"
        );
        client.increment("counter", 2).await.expect("an update that changes nothing leaves the counter");
        let counter = key(&client, "counter");
        assert_eq!(counter.increment(1, Some(HOUR)).await, Ok(8));
        assert!(client.increment("counter", 1).await.is_err());

        let expires = counter.get().await.unwrap().expires().unwrap();
        assert_eq!(counter.increment(1, Some(2 * HOUR)).await, Ok(9));
        assert_eq!(counter.get().await.unwrap().expires(), Some(expires));
        assert_eq!(counter.increment(i64::MAX, None).await.unwrap_err().problem().code, Code::BadRequest);
        assert_eq!(counter.set_ttl(Some(Duration::from_millis(50))).await, Ok(true));
    });
    let counter = key(&client, "counter");
    eventually("the key expires", || block_on(text(&counter)).is_none());
    eventually("all clocks agree", || block_on(counter.update(|entry| entry.value().is_none())).unwrap());
    assert_eq!(block_on(counter.set_ttl(None)), Ok(false));
    assert_eq!(block_on(counter.increment(1, None)), Ok(1));
}

#[test]
fn revision_reveals_a_key_that_was_created_and_deleted() {
    let cluster = Cluster::found();
    let (mine, theirs) = (key(&cluster.client(), "k"), key(&cluster.client(), "k"));
    block_on(async {
        let revision = mine.revision().await.unwrap();
        let is_unchanged = move |entry: &mut AtomicEntry| entry.is_unchanged_since(revision);
        assert_eq!(theirs.revision().await, Ok(revision));
        assert_eq!(mine.update(is_unchanged).await, Ok(true));
        let create_and_delete = |entry: &mut AtomicEntry| {
            entry.set("briefly");
            entry.delete();
        };
        theirs.update(create_and_delete).await.unwrap();
        assert_eq!(mine.update(is_unchanged).await, Ok(false));
    });
}

#[test]
fn failing_call_does_not_affect_the_rest_of_its_batch() {
    let cluster = Cluster::found();
    let client = cluster.client();
    let log = key(&client, "log");
    let append = |number: usize| {
        let function = move |entry: &mut AtomicEntry| {
            let suffix = vec![b'x'; if number == 7 { 2 << 20 } else { 1 }];
            entry.set([entry.value().map_or(&[][..], |value| value), &suffix].concat());
            assert_ne!(number, 3, "this function panics on purpose");
        };
        AssertUnwindSafe(log.update(function)).catch_unwind()
    };
    for (number, result) in block_on(client.batch((0..20).map(append))).into_iter().enumerate() {
        match (number, result) {
            (3, result) => assert!(result.is_err()),
            (7, Ok(Err(WriteError::NotApplied { problem }))) => assert_eq!(problem.code, Code::ValueTooLarge),
            (_, result) => assert_eq!(result.unwrap(), Ok(())),
        }
    }
    assert_eq!(block_on(text(&log)).unwrap().len(), 18);
}

#[test]
fn command_line_increments_and_changes_ttls() {
    let cluster = Cluster::found();
    let run = |line: &str| {
        let line = format!("{line} --deadline 30s --connect {}", cluster.addresses.join(","));
        cluster.place.run(&Vec::from_iter(line.split(' ')))
    };
    let expires = || run("get n --json").ok().out.contains("expires_at_ms");
    assert_eq!(run("increment n 5 --ttl 1h").ok().out, "5\n");
    assert!(run("increment n -1 --atomic --json").ok().out.contains(r#""outcome":"committed","value":4"#));
    assert!(expires());
    run("expire n never").ok();
    assert!(!expires());
    for misuse in ["increment n --ttl 1h --w one", "increment n --atomic --sloppy", "expire n 5"] {
        assert_eq!(run(misuse).code, Some(2), "{misuse}");
    }
    run("delete n").ok();
    assert_eq!(run("expire n 1h").code, Some(4));
    assert_eq!(run("get n").ok().out, "");
}

#[test]
fn concurrent_deletes_of_a_register_succeed_and_leave_no_increment_in_doubt() {
    let cluster = Cluster::found();
    let clients = [(); 3].map(|()| cluster.client());
    block_on(key(&clients[0], "hits").increment(1, None)).unwrap();
    let run = |(number, client): (usize, &Client)| {
        let client = client.clone();
        spawn(async move {
            match number % 2 {
                0 => client.delete("hits").deadline(Duration::from_secs(50)).await.map(drop),
                _ => key(&client, "hits").increment(1, None).await.map(drop),
            }
        })
    };
    let tasks = Vec::from_iter(clients.iter().cycle().take(200).enumerate().map(run));
    tasks.into_iter().for_each(|task| block_on(task).unwrap());
}

#[test]
fn update_keeps_the_expiry_time_and_refuses_a_counter() {
    let cluster = Cluster::of(1);
    let client = cluster.client();
    block_on(async {
        client.set("session", "ada").ttl(HOUR).await.unwrap();
        let expires = client.get("session").await.unwrap().expires();
        client.update("session", |_| "bob").await.unwrap();
        let reading = client.get("session").await.unwrap();
        assert!(expires.is_some() && reading.expires() == expires && reading.values() == ["bob"]);

        client.increment("visits", 5).await.unwrap();
        let error = client.update("visits", |_| "0").await.unwrap_err();
        assert!(error.to_string().contains("subtract the total"), "{error}");
    });
}
