//! Keys on which native clients have left concurrent values.

use futures_lite::future::block_on;
use starling::client::Client;

use super::Gateway;
use crate::lab::TestLab;

const REFUSAL: &str = "-ERR nothing was written: the key has concurrent values";

fn put_siblings(lab: &TestLab, key: &str) {
    for value in ["1", "2"] {
        lab.run(&["put", key, value]).ok();
    }
}

fn value_count(client: &Client, key: &str) -> usize {
    block_on(client.get(key).into_future()).unwrap().values().len()
}

#[test]
fn writes_that_follow_a_read_are_refused() {
    let lab = TestLab::start(1);
    let gateway = Gateway::start(&lab, &[]);
    let (mut redis, client) = (gateway.connect(), lab.client());
    put_siblings(&lab, "k");
    for commands in [
        "INCR k",
        "GETDEL k",
        "GETSET k 3",
        "SET k 3 GET",
        "SET k 3 XX",
        "SET k 3 KEEPTTL",
        "GETEX k EX 100",
        "GETEX k PXAT 1",
        "EXPIRE k 0 NX",
        "RENAME k other",
        "WATCH k; MULTI; MSET other 1 k 3; EXEC",
        "MULTI; COPY k copy; RENAME copy k; EXEC",
        "EVAL \"return redis.call('SET', KEYS[1], redis.call('GET', KEYS[1]) .. 3)\" 1 k",
        "EVAL \"return redis.pcall('GET', KEYS[1]) == '2' and redis.pcall('DEL', KEYS[1])\" 1 k",
        "MULTI; GET k; SET k 3; EXEC",
        "MULTI; GET k; DEL k; EXEC",
        "MULTI; GETDEL k; SET k 3; EXEC",
        "MULTI; MGET k other; MSET k 3; EXEC",
        "WATCH k; MULTI; SET k 3; EXEC",
        "WATCH k; MULTI; UNLINK k; EXEC",
    ] {
        let replies = Vec::from_iter(commands.split("; ").map(|command| redis.run(command).to_string()));
        assert!(replies.last().unwrap().contains(REFUSAL), "{commands}: {replies:?}");
    }
    redis.check("EVAL \"return redis.call('GET', KEYS[1])\" 1 k", "\"2\"");
    redis.check("SETNX k 3", ":0");
    assert_eq!(value_count(&client, "k"), 2);
}

#[test]
fn blind_writes_replace_them() {
    let lab = TestLab::start(1);
    let gateway = Gateway::start(&lab, &["--allow-full-flush"]);
    let (mut redis, client) = (gateway.connect(), lab.client());
    for (key, commands, reply, values) in [
        ("a", "GET a; SET a 3", "+OK", 1),
        ("b", "SET b 3 EXAT 4000000000", "+OK", 1),
        ("c", "MULTI; SETEX c 100 3; GETSET c 4; EXEC", "*[+OK, \"3\"]", 1),
        ("d", "MULTI; DEL d; RPUSH d a; EXEC", "*[:1, :1]", 1),
        ("e", "GET e; DEL e", ":1", 0),
        ("g", "MSET other 1 g 2", "+OK", 1),
        ("h", "RENAME other h", "+OK", 1),
        ("i", "DEL g h i", ":3", 0),
        ("f", "FLUSHDB", "+OK", 0),
    ] {
        put_siblings(&lab, key);
        redis.check(commands, reply);
        assert_eq!(value_count(&client, key), values, "{commands}");
    }
}
