//! Tests the client against real nodes in this process, with QUIC, disks and a partition.

use std::net::SocketAddr;
use std::path::Path;

use async_std::channel::{Sender, bounded};
use async_std::task::JoinHandle;
use starling::client::{Fault, Reading, Scope};
use starling::disk::DiskOptions;
use starling::protocol::config::NodeConfig;
use starling::server::{RunError, ServerOptions, run};

use super::*;

pub(super) struct Running {
    pub(super) address: SocketAddr,
    pub(super) stop: Sender<()>,
    pub(super) ended: JoinHandle<Result<(), RunError>>,
}

pub(super) async fn start(authority: &Authority, dir: &Path, node: &str, seeds: &[SocketAddr]) -> Running {
    let listen: SocketAddr = "127.0.0.1:0".parse().unwrap();
    let mut config = NodeConfig::new(name(node), listen);
    config.found = Some(3);
    config.seeds = seeds.to_vec();
    let disk = DiskOptions { segment_bytes: 1 << 20, free_space_floor: 0, ..DiskOptions::default() };
    let credentials = authority.issue_node("test", node).unwrap().credentials().unwrap();
    let launch = ServerOptions {
        chosen_id: None,
        node: config,
        listen,
        names: Default::default(),
        data: dir.join(node),
        disk,
        credentials,
        faults: true,
        http3: None,
        recovery: Default::default(),
    };
    let ((told, heard), (stop, stopped)) = (bounded(1), bounded::<()>(1));
    let observer = move |address| {
        let _ = told.try_send(address);
    };
    let ended = async_std::task::spawn(async move { run(launch, observer, &stopped).await });
    Running { address: heard.recv().await.unwrap(), stop, ended }
}

pub(super) async fn start_three(authority: &Authority, dir: &Path) -> [Running; 3] {
    let n1 = start(authority, dir, "n1", &[]).await;
    let n2 = start(authority, dir, "n2", &[n1.address]).await;
    let n3 = start(authority, dir, "n3", &[n1.address]).await;
    [n1, n2, n3]
}

/// Partitions `one` from `others`, or heals the partition.
async fn cut(client: &Client, one: (&str, SocketAddr), others: &[(&str, SocketAddr)], is_cut: bool) {
    let fault = Fault { cut: is_cut, ..Fault::default() };
    let towards = |peer| AdminRequest::SetFault { peer, outbound: fault, inbound: fault };
    for other in others {
        client.admin(&name(one.0), towards(other.1)).await.unwrap();
        client.admin(&name(other.0), towards(one.1)).await.unwrap();
    }
}

/// The sum of a status counter over the three nodes.
pub(super) async fn total(client: &Client, count: &str) -> u64 {
    let mut total = 0;
    for node in ["n1", "n2", "n3"] {
        let counts = client.status(&name(node)).await.unwrap().counts;
        total += counts.into_iter().find(|(known, _)| known == count).unwrap().1;
    }
    total
}

/// Reads the cart at least a hundred times, until the nodes have counted some direct reads. A client sends no
/// direct reads until it is connected to all replicas, and pauses them for a while after a replica has
/// declined one.
async fn read_until_direct(client: &Client, check: impl Fn(Reading)) {
    let before = total(client, "direct_reads").await;
    let reads = async {
        while total(client, "direct_reads").await < before + 20 {
            for _ in 0..100 {
                check(client.get("cart").await.unwrap());
            }
        }
    };
    async_std::future::timeout(Duration::from_secs(60), reads).await.expect("the client reads directly");
}

#[test]
fn direct_reads_never_return_values_from_a_stale_replica() {
    block_on(async {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::create("test").unwrap();
        let [n1, n2, n3] = start_three(&authority, dir.path()).await;
        let credentials = authority.issue_client("tester", Role::Admin).unwrap().credentials().unwrap();
        let options = ConnectOptions::new([n1.address], credentials);
        let client = Client::connect(options.clone()).await.unwrap();
        let written =
            client.put_blind("cart", "old").w(Level::All).deadline(Duration::from_secs(30)).await.unwrap();
        let coordinated = client.get("cart").coordinated().await.unwrap();
        read_until_direct(&client, |reading| {
            assert_eq!(
                (reading.siblings(), reading.context()),
                (coordinated.siblings(), coordinated.context())
            );
        })
        .await;

        cut(&client, ("n3", n3.address), &[("n1", n1.address), ("n2", n2.address)], true).await;
        let writer = Client::connect(options.via(name("n1"))).await.unwrap();
        writer.put_with(&written.context, "new").await.unwrap();
        read_until_direct(&client, |reading| assert_eq!(reading.values(), ["new"])).await;
        for node in [n1, n2, n3] {
            node.stop.send(()).await.unwrap();
            node.ended.await.unwrap();
        }
    });
}

#[test]
fn vector_serves_small_and_large_values_and_refuses_only_the_keys_outside_the_scope() {
    block_on(async {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::create("test").unwrap();
        let nodes = start_three(&authority, dir.path()).await;
        let connect = |issued: starling::client::Issued| {
            Client::connect(ConnectOptions::new([nodes[0].address], issued.credentials().unwrap()))
        };
        let admin = connect(authority.issue_client("admin", Role::Admin).unwrap()).await.unwrap();
        let entries = [("cart", 1), ("cart:large", 100_000), ("bank", 2), ("cart:medium", 10_000)];
        for (key, bytes) in entries {
            admin
                .put_blind(key, vec![7; bytes])
                .w(Level::All)
                .deadline(Duration::from_secs(30))
                .await
                .unwrap();
        }
        let scope = Scope::of_prefixes(["cart"]).unwrap();
        let shop =
            connect(authority.issue_scoped_client("shop", Role::Reader, &scope).unwrap()).await.unwrap();
        for _ in 0..3 {
            read_until_direct(&shop, drop).await;
            let results = shop.get_many(entries.map(|(key, _)| key)).await.into_iter();
            let sizes = results.map(|result| match result {
                Ok(reading) => Ok(reading.values()[0].len()),
                Err(error) => Err(error.problem().code),
            });
            assert_eq!(Vec::from_iter(sizes), [Ok(1), Ok(100_000), Err(Code::Forbidden), Ok(10_000)]);
        }
        let (from, deadline) = (["n1", "n2"].map(String::from), Duration::from_secs(30));
        let [cart, bank] = ["cart", "bank"].map(Bytes::from);
        assert!(shop.get_from(&cart, std::slice::from_ref(&bank), false, &from, deadline).await.is_some());
        assert_eq!(shop.get_from(&bank, &[], false, &from, deadline).await, None);
        assert_eq!(shop.get_from(&bank, &[cart], false, &from, deadline).await, None);
        for node in nodes {
            node.stop.send(()).await.unwrap();
            node.ended.await.unwrap();
        }
    });
}

#[test]
fn values_written_on_both_sides_of_a_partition_are_merged_after_it() {
    block_on(async {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::create("test").unwrap();
        let [n1, n2, n3] = start_three(&authority, dir.path()).await;
        let options = |seed: &Running| {
            let credentials = authority.issue_client("tester", Role::Admin).unwrap().credentials().unwrap();
            ConnectOptions::new([seed.address], credentials)
        };
        let client = Client::connect(options(&n1)).await.unwrap();
        // Until the cluster has bootstrapped, nodes report that they are not ready and the client retries.
        client.put_blind("cart", "milk").w(Level::All).deadline(Duration::from_secs(30)).await.unwrap();
        assert_eq!(client.get("cart").await.unwrap().values(), ["milk"]);

        let (here, there) = ([("n1", n1.address), ("n2", n2.address)], ("n3", n3.address));
        cut(&client, there, &here, true).await;
        let left = Client::connect(options(&n1).via(name("n1"))).await.unwrap();
        let right = Client::connect(options(&n3).via(name("n3"))).await.unwrap();
        let seen = left.get("cart").await.unwrap();
        left.put_with(seen.context(), "milk,bread").await.unwrap();
        let error = right.get("cart").deadline(SHORT).await.unwrap_err();
        assert!(matches!(error, ReadError::Unavailable(_)), "{error}");
        let seen = right.get("cart").r(Level::One).await.unwrap();
        assert_eq!(seen.values(), ["milk"]);
        right.put_with(seen.context(), "milk,apples").w(Level::One).await.unwrap();

        let other_key = Context::from_token("other", seen.context().token().cloned());
        let error = left.put_with(&other_key, "x").await.unwrap_err();
        assert!(matches!(error, WriteError::NotApplied { .. }), "{error}");
        assert_eq!(error.problem().code, Code::ContextOfAnotherKey);

        cut(&client, there, &here, false).await;
        let both = client.get("cart").r(Level::All).deadline(Duration::from_secs(30)).await.unwrap();
        assert_eq!(both.values().len(), 2, "{both:?}");
        let updated = client.update("cart", |carts: &[Bytes]| {
            let items: BTreeSet<&[u8]> =
                carts.iter().flat_map(|cart| cart.split(|byte| *byte == b',')).collect();
            items.into_iter().collect::<Vec<_>>().join(&b',')
        });
        assert!(matches!(updated.await.unwrap(), Updated::Written(receipt) if receipt.siblings == 1));
        let merged = client.get("cart").r(Level::All).await.unwrap();
        assert_eq!(merged.values(), ["apples,bread,milk"]);

        // With one node of three stopped, the cluster still serves.
        n2.stop.send(()).await.unwrap();
        n2.ended.await.unwrap();
        for round in 0..20 {
            client.put_blind(format!("key {round}"), "v").await.unwrap();
            assert_eq!(client.get(format!("key {round}")).await.unwrap().values(), ["v"]);
        }
        client.delete("cart").await.unwrap();
        assert!(client.get("cart").await.unwrap().is_deleted());
        for node in [n1, n3] {
            node.stop.send(()).await.unwrap();
            node.ended.await.unwrap();
        }
    });
}
