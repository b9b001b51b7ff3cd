//! What Redis clients see when nodes fail.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::Gateway;
use super::connection::Connection;
use crate::lab::TestLab;
use crate::program::eventually;

#[test]
fn three_gateways_count_exactly_while_the_first_replica_is_killed() {
    let lab = TestLab::start(3);
    let client = lab.client();
    let first_replica = client.name_of(client.owners("hits")[0]).unwrap();
    let gateways = [(); 3].map(|()| Gateway::start(&lab, &[]));
    let stops = Arc::new(AtomicBool::new(false));
    let workers = Vec::from_iter(gateways.iter().cycle().take(12).map(|gateway| {
        let (mut redis, stops, progress) =
            (gateway.connect(), Arc::clone(&stops), Arc::new(AtomicU64::new(0)));
        let done = Arc::clone(&progress);
        let thread = std::thread::spawn(move || {
            let mut results = Vec::new();
            while !stops.load(Ordering::SeqCst) {
                let reply = redis.run("INCR hits");
                results.push(reply.integer().unwrap_or_else(|| panic!("{reply}")));
                done.fetch_add(1, Ordering::SeqCst);
            }
            assert!(results.is_sorted());
            results
        });
        (thread, progress)
    }));
    let wait_for_every_worker = || {
        let before = Vec::from_iter(workers.iter().map(|(_, progress)| progress.load(Ordering::SeqCst)));
        for ((thread, progress), before) in workers.iter().zip(before) {
            eventually("a worker makes progress", || {
                assert!(!thread.is_finished(), "an increment failed");
                progress.load(Ordering::SeqCst) >= before + 50
            });
        }
    };
    wait_for_every_worker();
    lab.command(&format!("kill {first_replica}")).ok();
    wait_for_every_worker();
    stops.store(true, Ordering::SeqCst);

    let mut results = Vec::from_iter(workers.into_iter().flat_map(|(thread, _)| thread.join().unwrap()));
    results.sort_unstable();
    assert_eq!(results, Vec::from_iter(1..=results.len() as i64));
    assert_eq!(gateways[0].connect().run("GET hits").text(), results.len().to_string());
}

#[test]
fn without_a_majority_commands_fail_and_the_connection_stays_open() {
    let lab = TestLab::start(3);
    let gateway = Gateway::start(&lab, &["--deadline", "1s"]);
    let mut redis = gateway.connect();
    eventually("a write succeeds", || redis.run("SET k 1").to_string() == "+OK");
    lab.command("pause n2,n3").ok();
    let reply = redis.run("SET k 2").to_string();
    assert!(reply.starts_with("-UNKNOWN ") || reply.starts_with("-TRYAGAIN "), "{reply}");
    redis.check("GET k; STRLEN k", "-TRYAGAIN ");
    redis.check("MSET a 1 b 2", "-TRYAGAIN ");
    redis.check("WATCH k; MULTI; SET k 3; EXEC", "*-1");
    lab.command("resume n2,n3").ok();
    eventually("the same connection works again", || redis.run("EXISTS k").integer() == Some(1));
}

#[test]
fn failed_watch_aborts_the_next_transaction_like_a_conflict() {
    let lab = TestLab::start(3);
    let gateway = Gateway::start(&lab, &["--deadline", "2s"]);
    let mut connections = [(); 5].map(|()| gateway.connect());
    eventually("a watch succeeds", || connections[4].run("WATCH k").to_string() == "+OK");
    lab.command("kill n2,n3").ok();
    connections[..4].iter_mut().for_each(|redis| redis.send("WATCH k\r\n"));
    connections[..4].iter_mut().for_each(|redis| assert!(redis.receive().to_string().starts_with('-')));
    let [same_key, watches_again, other_key, other_watch, loses_quorum] = &mut connections;
    // A client that got TRYAGAIN would resend this without the WATCH.
    loses_quorum.check("MULTI; SET k 1; EXEC", "*-1");

    lab.command("restart n2,n3").ok();
    lab.command("wait").ok();
    eventually("the cluster is back", || loses_quorum.run("SET other 0").to_string() == "+OK");
    same_key.check("MULTI; SET k 1; EXEC", "*-1");
    watches_again.check("WATCH k; MULTI; SET k 1; EXEC", "*-1");
    watches_again.check("WATCH k; MULTI; INCR k; EXEC", "*[:1]");
    other_key.check("MULTI; INCR other; EXEC", "*-1");
    other_watch.check("UNWATCH; WATCH other; MULTI; INCR other; EXEC", "*[:1]");
}

#[test]
fn lab_prints_the_url_of_a_gateway_that_outlives_nodes() {
    let lab = TestLab::start(3);
    let printed = lab.command("redis").ok().out;
    let url = printed.lines().next().unwrap().strip_prefix("REDIS_URL=redis://default:").unwrap();
    let (token, address) = url.split_once('@').unwrap();
    let mut redis = Connection::open(address).unwrap();
    redis.check("GET fruit", "-NOAUTH");
    redis.check(&format!("AUTH default {token}; SET fruit apple"), "+OK");
    lab.command("kill n1,n2,n3").ok();
    lab.command("restart n2,n3").ok();
    eventually("the gateway reconnects", || redis.run("GET fruit").to_string() == "\"apple\"");
    assert_eq!(lab.command("redis").ok().out, printed);
}
