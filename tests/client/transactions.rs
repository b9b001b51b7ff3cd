//! Tests transactions and consistent reads against real nodes in this process.

#[path = "../support/dead_client.rs"]
mod dead_client;

use std::panic::AssertUnwindSafe;
use std::sync::atomic::AtomicBool;

use async_std::task::spawn;
use futures_lite::FutureExt;
use starling::client::{Condition, Entries, OperationId, Reading, Scope, Transacted};
use starling::protocol::causality::LockRole;

use self::dead_client::abandon_transaction;
use super::real::{start_three, total};
use super::*;

type Error = Box<dyn std::error::Error + Send + Sync>;

const LONG: Duration = Duration::from_secs(60);

struct Nodes {
    authority: Authority,
    address: std::net::SocketAddr,
}

impl Nodes {
    async fn connect(&self, role: Role, prefixes: &[&'static str]) -> Client {
        let scope = if prefixes.is_empty() {
            Scope::default()
        } else {
            Scope::of_prefixes(prefixes.iter().copied()).unwrap()
        };
        let credentials =
            self.authority.issue_scoped_client("tester", role, &scope).unwrap().credentials().unwrap();
        let mut options = ConnectOptions::new([self.address], credentials);
        options.deadlines.request = LONG;
        Client::connect(options).await.unwrap()
    }
}

fn with_nodes(test: impl AsyncFnOnce(&Nodes, Client)) {
    block_on(async {
        let (dir, authority) = (tempfile::tempdir().unwrap(), Authority::create("test").unwrap());
        let running = start_three(&authority, dir.path()).await;
        let nodes = Nodes { authority, address: running[0].address };
        let client = nodes.connect(Role::Writer, &[]).await;
        client.put_blind("ready", "yes").w(Level::All).await.unwrap();
        test(&nodes, nodes.connect(Role::Writer, &[]).await).await;
        for node in running {
            node.stop.send(()).await.unwrap();
            node.ended.await.unwrap();
        }
    });
}

fn number(value: Option<&Bytes>) -> i64 {
    value.map_or(0, |value| str::from_utf8(value).unwrap().parse().unwrap())
}

fn sum(readings: &[Reading]) -> i64 {
    readings.iter().map(|reading| number(reading.single().unwrap())).sum()
}

fn add(entries: &mut Entries, key: &str, amount: i64) {
    let sum = number(entries[key].value()) + amount;
    entries[key].set(sum.to_string());
}

async fn values(client: &Client, keys: &[&str]) -> Vec<Vec<Bytes>> {
    client
        .get_many(keys)
        .consistent()
        .await
        .unwrap()
        .iter()
        .map(|reading| reading.values().to_vec())
        .collect()
}

async fn records(client: &Client, key: &str) -> Vec<starling::client::Record> {
    client
        .explain(key)
        .await
        .unwrap()
        .replicas
        .into_iter()
        .filter_map(|replica| replica.record.ok()?)
        .collect()
}

#[test]
fn every_consistent_read_has_the_right_total_during_transfers() {
    with_nodes(async |nodes, client| {
        let accounts = Vec::from_iter((0..5).map(|number| format!("account/{number}")));
        for account in &accounts {
            client.set(account, "100").await.unwrap();
        }
        let (is_done, mut callers) = (Arc::new(AtomicBool::new(false)), Vec::new());
        for process in 0..3 {
            let client = nodes.connect(Role::Writer, &[]).await;
            for caller in 0..4 {
                let (client, accounts, is_done) = (client.clone(), accounts.clone(), Arc::clone(&is_done));
                callers.push(spawn(async move {
                    let mut changes = [0; 5];
                    for turn in
                        (process + caller..).take_while(|turn| *turn < 15 || !is_done.load(Ordering::Relaxed))
                    {
                        let (from, to) = (turn % 5, (turn + 1 + caller) % 5);
                        let keys = [accounts[from].clone(), accounts[to].clone()];
                        let transaction = client.transaction(&keys);
                        let transfer = move |entries: &mut Entries| {
                            add(entries, &keys[0], -7);
                            add(entries, &keys[1], 7);
                            Ok::<_, WriteError>(())
                        };
                        transaction.run(transfer).await.unwrap();
                        (changes[from], changes[to]) = (changes[from] - 7, changes[to] + 7);
                    }
                    changes
                }));
            }
        }
        let reader = nodes.connect(Role::Reader, &["account/"]).await;
        for _ in 0..10 {
            assert_eq!(sum(&reader.get_many(&accounts).consistent().await.unwrap()), 500);
            assert_eq!(sum(&reader.list("account/").consistent().await.unwrap()), 500);
        }
        is_done.store(true, Ordering::Relaxed);
        let mut expected = [100; 5];
        for caller in callers {
            expected.iter_mut().zip(caller.await).for_each(|(balance, change)| *balance += change);
        }
        let balances = reader.list("account/").reverse().consistent().await.unwrap();
        assert_eq!(Vec::from_iter(balances.iter().rev().map(|balance| number(balance.latest()))), expected);
        assert!(total(&client, "transaction_commits").await > 0 && total(&client, "ballots_fast").await > 0);
    });
}

#[test]
fn one_of_many_sign_ups_wins_and_the_others_see_its_version() {
    with_nodes(async |nodes, client| {
        let clients = [client.clone(), nodes.connect(Role::Writer, &[]).await];
        let sign_up = |user: usize| {
            let when = clients[user % 2].when("email", Condition::Absent);
            when.set("email", user.to_string()).set_with_ttl(format!("user/{user}"), "Ada", LONG * 10)
        };
        let results = client.batch((0..12).map(sign_up)).await;
        let (email, users) =
            (client.get("email").await.unwrap(), client.list("user/").consistent().await.unwrap());
        let winner = number(email.latest()) as usize;
        assert!(
            matches!(&users[..], [only] if *only.key() == format!("user/{winner}") && only.expires().is_some())
        );
        for (user, result) in results.into_iter().enumerate() {
            match result.unwrap() {
                Transacted::Done => assert_eq!(user, winner),
                Transacted::NotDone(found) => {
                    assert!(user != winner && found[&b"email"[..]].version == email.version(), "{found:?}");
                }
            }
        }
        let leave = client.when("email", Condition::Version(email.version().unwrap())).delete("email");
        assert!(leave.delete(format!("user/{winner}")).await.unwrap().is_done());
        assert_eq!(client.list("user/").consistent().await.unwrap(), []);
    });
}

#[test]
fn transaction_that_fails_changes_no_value_and_no_kind() {
    with_nodes(async |_, client| {
        client.set("plain", "1").await.unwrap();
        client.map("map").put("eggs", "12").await.unwrap();
        assert!(
            !client
                .when("plain", Condition::Absent)
                .set("plain", "2")
                .set("new", "2")
                .await
                .unwrap()
                .is_done()
        );
        let refuse = |entries: &mut Entries| {
            add(entries, "plain", 1);
            Err::<(), Error>("no".into())
        };
        assert_eq!(client.transaction(["plain", "new"]).run(refuse).await.unwrap_err().to_string(), "no");
        let panic = |entries: &mut Entries| {
            add(entries, "plain", 1);
            add(entries, "not named", 1);
            Ok::<_, WriteError>(())
        };
        assert!(AssertUnwindSafe(client.transaction(["plain"]).run(panic)).catch_unwind().await.is_err());
        let on_a_map = client.when("map", Condition::Absent).set("plain", "2").await.unwrap_err();
        assert!(on_a_map.to_string().contains("\"map\": the key is a map"), "{on_a_map}");

        let large = Bytes::from(vec![0; 1 << 20]);
        let start = || client.when("plain", Condition::Value("1".into())).set("plain", "2");
        for (when, limit) in [
            (
                (0..10_000).fold(start(), |when, key| when.set(format!("{key}"), "")),
                "10001 keys; at most 10000",
            ),
            (
                (0..1_100).fold(start(), |when, key| when.set(format!("{key:1000}"), "")),
                "of key names; at most 1048576",
            ),
            (
                (0..16).fold(start(), |when, key| when.set(format!("{key}"), large.clone())),
                "values; at most 16777216",
            ),
        ] {
            let error = when.await.unwrap_err();
            assert!(
                matches!(error, WriteError::NotApplied { .. }) && error.to_string().contains(limit),
                "{error}"
            );
        }
        assert_eq!(values(&client, &["plain", "new"]).await, [vec!["1"], vec![]]);
        assert!(records(&client, "plain").await.iter().all(|record| !record.is_register()));
    });
}

#[test]
fn transaction_reads_a_counter_and_overwrites_a_map_or_siblings() {
    with_nodes(async |_, client| {
        client.increment("counter", 5).await.unwrap();
        client.map("map").put("eggs", "12").await.unwrap();
        for value in ["1", "2"] {
            client.put_blind("siblings", value).await.unwrap();
        }
        let add_to = |key: &'static str| {
            client.transaction([key]).run(move |entries| {
                add(entries, key, 1);
                Ok::<_, WriteError>(())
            })
        };
        add_to("counter").await.unwrap();
        assert_eq!(add_to("siblings").await, Err(WriteError::concurrent_values()));
        let overwrite =
            client.when("counter", Condition::Value("6".into())).set("map", "a").set("siblings", "b");
        assert!(overwrite.await.unwrap().is_done());
        assert_eq!(values(&client, &["map", "siblings", "map"]).await, [["a"], ["b"], ["a"]]);
    });
}

#[test]
fn repetitions_with_an_idempotency_key_take_effect_once() {
    with_nodes(async |nodes, client| {
        let operation = OperationId { started: client.node_time(), nonce: 7 };
        let pay = |entries: &mut Entries| {
            if entries["paid"].value().is_some() {
                return Err(Error::from("a repetition must not report this"));
            }
            add(entries, "paid", 1);
            add(entries, "total", 30);
            Ok(())
        };
        let clients = [client.clone(), client.clone(), nodes.connect(Role::Writer, &[]).await];
        let results = client
            .batch(clients.map(|client| client.transaction(["paid", "total"]).run_once(operation, pay)))
            .await;
        assert!(
            results.iter().all(Result::is_ok) && results.iter().flatten().flatten().count() <= 1,
            "{results:?}"
        );
        assert_eq!(values(&client, &["paid", "total"]).await, [["1"], ["30"]]);

        let once = |value| {
            client.when("x", Condition::Absent).set("x", value).set("y", value).idempotency_key(operation)
        };
        assert!(once("1").await.unwrap().is_done() && once("1").await.unwrap().is_done());
        assert!(once("2").await.unwrap_err().to_string().contains("already used for a different write"));
    });
}

#[test]
fn nodes_finish_or_undo_the_transaction_of_a_dead_client() {
    with_nodes(async |nodes, client| {
        let patience = Duration::from_secs(3);
        abandon_transaction(&client, ["secret/a", "open/a"], "new", true, patience).await;
        let reader = nodes.connect(Role::Reader, &["open/"]).await;
        for (client, shown) in [(&client, "secret/a"), (&reader, "")] {
            let records = records(client, "open/a").await;
            let role = &records.iter().find_map(|record| record.lock()).unwrap().role;
            assert!(matches!(role, LockRole::Secondary { primary, .. } if primary.key == shown), "{role:?}");
        }
        abandon_transaction(&client, ["secret/b", "open/b"], "new", false, patience).await;
        assert_eq!(values(&reader, &["open/a", "open/b"]).await, [vec!["new"], vec![]]);
        assert_eq!(values(&client, &["secret/a", "secret/b"]).await, [vec!["new"], vec![]]);
        assert!(total(&client, "transaction_aborts").await > 0);

        let writer = nodes.connect(Role::Writer, &["open/"]).await;
        let outside = writer.when("open/b", Condition::Absent).set("open/b", "x").set("secret/b", "x").await;
        assert_eq!(outside.unwrap_err().problem().code, Code::Forbidden);
        assert_eq!(values(&client, &["open/b", "secret/b"]).await, [[""; 0]; 2]);
    });
}

#[test]
#[ignore = "runs in .ci/full"]
fn largest_transaction_commits_with_the_default_deadline() {
    with_nodes(async |nodes, _| {
        let credentials =
            nodes.authority.issue_client("tester", Role::Writer).unwrap().credentials().unwrap();
        let client = Client::connect(ConnectOptions::new([nodes.address], credentials)).await.unwrap();
        let fill = |entries: &mut Entries| {
            for (index, (_, entry)) in entries.iter_mut().enumerate() {
                entry.set(vec![1; if index == 0 { 1 << 20 } else { 1_573 }]);
            }
            Ok::<_, WriteError>(())
        };
        client.transaction((0..10_000).map(|key| format!("large/{key:098}"))).run(fill).await.unwrap();
        assert_eq!(client.list("large/").deadline(LONG).consistent().await.unwrap().len(), 10_000);
        client.set("large/one more", "").await.unwrap();
        assert!(matches!(client.list("large/").consistent().await, Err(ReadError::Refused(_))));
    });
}
