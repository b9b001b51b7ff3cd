//! How Redis data appears to native clients and in backups.

use std::time::Duration;

use futures_lite::future::block_on;
use starling::client::Acquired;

use super::Gateway;
use super::connection::Reply;
use crate::lab::TestLab;
use crate::program::Place;

#[test]
fn collections_and_look_alike_strings_survive_backup_and_restore() {
    const LEASE: &str = "n1 (starling-lease) 0123456789abcdef";
    let (old, new, place) = (TestLab::start(1), TestLab::start(1), Place::new());
    let gateway = Gateway::start(&old, &[]);
    let mut redis = gateway.connect();
    redis.check(&format!("HSET hash field '{LEASE}'; PEXPIREAT hash 4000000000123"), ":1");
    redis.check(&format!("SET like-a-lease '{LEASE}' EX 9999"), "+OK");
    let stored_hash = block_on(old.client().get("hash").into_future()).unwrap().values()[0].to_vec();
    assert_eq!(redis.call(&[b"SET", b"like-a-hash", &stored_hash]).to_string(), "+OK");
    redis.check("RPUSH list b a; SADD set b a; ZADD zset 2 a 1 b", ":2");
    redis.check("SELECT 3; SET hash elsewhere", "+OK");

    old.run(&["backup", &place.text("backup")]).ok();
    new.run(&["restore", &place.text("backup")]).ok();
    let gateway = Gateway::start(&new, &[]);
    let mut redis = gateway.connect();
    assert_eq!(redis.run("HGET hash field").text(), LEASE);
    redis.check("HINCRBY hash visits 1; HLEN hash", ":2");
    redis.check("PEXPIRETIME hash", ":4000000000123");
    assert_eq!(redis.run("GET like-a-lease").text(), LEASE);
    assert_eq!(redis.run("GET like-a-hash"), Reply::Bulk(stored_hash));
    redis.check("LRANGE list 0 -1", "*[\"b\", \"a\"]");
    redis.check("SMISMEMBER set a c", "*[:1, :0]");
    redis.check("ZRANGE zset 0 0 WITHSCORES", "*[\"b\", \"1\"]");
    redis.check("HGETALL like-a-hash", "-WRONGTYPE");
    redis.check("SELECT 3; MGET hash like-a-hash", "*[\"elsewhere\", $-1]");
}

#[test]
fn strings_are_shared_with_native_clients_and_flushing_spares_their_leases() {
    let lab = TestLab::start(1);
    let gateway = Gateway::start(&lab, &["--allow-full-flush"]);
    let mut redis = gateway.connect();
    lab.run(&["set", "fruit", "apple"]).ok();
    redis.check("APPEND fruit s", ":6");
    assert_eq!(lab.run(&["get", "fruit"]).ok().out, "apples\n");

    let acquired = block_on(lab.client().acquire("job", "me", Duration::from_secs(600))).unwrap();
    let Acquired::Held(mut lease) = acquired else { panic!("{acquired:?}") };
    let copy = "me (starling-lease) 0123456789abcdef";
    redis.check(&format!("SET session '{copy}' EX 600"), "+OK");
    assert_eq!(lab.run(&["get", "session"]).ok().out.trim_end(), copy);
    redis.check("EXPIRE job 500", ":1");
    redis.check("FLUSHDB; FLUSHALL; KEYS *", "*[\"job\"]");
    assert_eq!(block_on(lease.renew()), Ok(true));
}

#[test]
fn flush_that_would_reach_other_clients_keys_is_refused() {
    let lab = TestLab::start(1);
    let gateway = Gateway::start(&lab, &[]);
    let mut redis = gateway.connect();
    lab.run(&["set", "customer:1", "ada"]).ok();
    for commands in ["FLUSHDB", "FLUSHDB ASYNC", "FLUSHALL", "SELECT 1; SET k 1; FLUSHALL"] {
        redis.check(commands, "-ERR 'flush");
    }
    assert!(redis.run("FLUSHALL").to_string().ends_with("--allow-full-flush"));
    redis.check("DBSIZE", ":1");
    redis.check("FLUSHDB", "+OK");
    assert_eq!(lab.run(&["list"]).ok().out, "customer:1\n");
    crate::program::eventually("the log names the option", || gateway.log().contains("--allow-full-flush"));
}

#[test]
fn prefix_confines_listing_and_flushing() {
    let lab = TestLab::start(1);
    let gateways = ["shop/", "blog/"].map(|prefix| Gateway::start(&lab, &["--prefix", prefix]));
    let [mut shop, mut blog] = gateways.each_ref().map(Gateway::connect);
    blog.check("SET post 1", "+OK");
    // More than one page of a listing.
    let names = Vec::from_iter((0..1_010).map(|number| format!("k{number:04}")));
    shop.check(&format!("MSET {} v; DBSIZE", names.join(" v ")), ":1010");
    assert_eq!(shop.scan(""), names);
    blog.check("KEYS *", "*[\"post\"]");

    let resume = format!("SCAN {} COUNT 1", shop.run("SCAN 0 COUNT 1").items()[0].text());
    assert_eq!(gateways[0].connect().run(&resume).items()[1].to_string(), "*[\"k0001\"]");
    blog.check(&resume, "-ERR invalid cursor");

    shop.check("SELECT 1; SET a 1; FLUSHDB; SET b 1; KEYS *", "*[\"b\"]");
    shop.check("SELECT 0; DBSIZE", ":1010");
    shop.send("FLUSHALL\r\n");
    let mut other = gateways[0].connect();
    crate::program::eventually("the flush has begun", || other.run("EXISTS k0000").integer() == Some(0));
    other.check("SET later 1", "+OK");
    assert_eq!(shop.receive().to_string(), "+OK");
    assert_eq!(lab.run(&["list"]).ok().out, "blog/post\nshop/later\n");
}

#[test]
fn only_a_plain_set_changes_a_map() {
    let lab = TestLab::start(1);
    let gateway = Gateway::start(&lab, &["--allow-full-flush"]);
    let mut redis = gateway.connect();
    lab.run(&["map", "put", "cart", "7"]).ok();
    for command in ["GET cart", "INCR cart", "SADD cart milk", "SET cart v NX", "DEL cart"] {
        redis.check(command, "-WRONGTYPE");
    }
    redis.check("SET other v; FLUSHDB", "+OK");
    redis.check("KEYS *", "*[\"cart\"]");
    lab.run(&["map", "put", "cart", "milk"]).ok();
    assert_eq!(lab.run(&["map", "get", "cart"]).ok().out, "7\nmilk\n");
    redis.check("SET cart 1", "+OK");
    redis.check("INCR cart", ":2");
}

#[test]
fn no_reply_comes_from_a_state_that_another_gateway_has_replaced() {
    let lab = TestLab::start(1);
    let gateways = [(); 2].map(|()| Gateway::start(&lab, &[]));
    let [mut first, mut second] = gateways.each_ref().map(Gateway::connect);
    // Judged by the state that the first gateway last wrote, these would write, do nothing, fail, and write.
    for (change, command, reply) in [
        ("SET k 5", "INCR k", ":6"),
        ("DEL k", "SETNX k 7", ":1"),
        ("DEL k", "SADD k a", ":1"),
        ("SET k text", "INCR k", "-ERR"),
    ] {
        first.check("DEL k; INCR k", ":1");
        second.run(change);
        first.check(command, reply);
    }
}

#[test]
fn large_reads_beyond_the_reply_budget_wait_for_their_turn() {
    let lab = TestLab::start(1);
    let gateway = Gateway::start(&lab, &[]);
    gateway.connect().check("SETRANGE page 999999 x", ":1000000");
    let mut readers = Vec::from_iter((0..80).map(|_| gateway.connect()));
    readers.iter_mut().for_each(|reader| reader.send("STRLEN page\r\n"));
    assert!(readers.iter_mut().all(|reader| reader.receive().integer() == Some(1_000_000)));
}
