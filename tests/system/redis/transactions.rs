//! Transactions and scripts, where a comparison with a single Valkey server is not enough.

use std::io::{BufRead, BufReader};
use std::process::Stdio;

use super::Gateway;
use super::connection::Connection;
use crate::lab::TestLab;
use crate::program::{Place, Process, eventually};

#[test]
fn watch_notices_every_change_through_another_gateway() {
    let lab = TestLab::start(1);
    let gateways = [(); 2].map(|()| Gateway::start(&lab, &[]));
    let [mut watcher, mut other] = gateways.each_ref().map(Gateway::connect);
    for (change, reply) in
        [("SET k 1; DEL k", ":1"), ("SET k 1", "+OK"), ("SET k 1", "+OK"), ("EXPIRE k 9999", ":1")]
    {
        watcher.check("WATCH k", "+OK");
        other.check(change, reply);
        watcher.check("MULTI; INCR k; SELECT 1; EXEC", "*-1");
    }
    watcher.check("WATCH k", "+OK");
    other.check("WATCH k; GET k", "\"1\"");
    watcher.check("MULTI; INCR k; EXEC", "*[:2]");

    watcher.check("WATCH a; WATCH k b; MULTI; INCR a; INCR c; EXEC", "*[:1, :1]");
    watcher.check("WATCH a b", "+OK");
    other.check("MSET b 1 d 1; DEL b", ":1");
    watcher.check("MULTI; INCR c; EXEC", "*-1");

    other.check("PEXPIRE k 50", ":1");
    eventually("the key expires", || watcher.run("EXISTS k").integer() == Some(0));
    watcher.check("EXPIRE k 9999; EXISTS k", ":0");
}

/// An `MSET` whose names are too long for one transaction.
fn oversized_mset(name_bytes: usize) -> Vec<String> {
    let pairs = (0..270).flat_map(|number| [format!("{number:0name_bytes$}"), "1".to_owned()]);
    ["MSET".to_owned()].into_iter().chain(pairs).collect()
}

/// Whether the gateway splits an oversized write. Its keys are invalid, so the result does not depend on a deadline.
pub(super) fn allows_non_atomic(redis: &mut Connection) -> bool {
    let reply = redis.check_call(&oversized_mset(5_000), "-ERR");
    assert!(reply.contains("the key has 5000 bytes") || reply.ends_with("--allow-non-atomic"), "{reply}");
    !reply.ends_with("--allow-non-atomic")
}

#[test]
fn requests_that_cannot_be_atomic_are_refused_and_change_nothing() {
    let lab = TestLab::start(1);
    let gateway = Gateway::start(&lab, &[]);
    let mut redis = gateway.connect();
    for (commands, error) in [
        ("MULTI; SET a 1; KEYS *; EXEC", "-EXECABORT"),
        ("EVAL \"redis.call('incr', 'a') redis.call('scan', 0)\" 1 a", "-UNSUPPORTED the 'scan' command"),
        (&format!("MULTI; {}EXEC", "INCR a; ".repeat(10_001)), "-EXECABORT"),
        ("EVAL \"for i = 0, 10000 do redis.call('incr', i) end\" 0", "-ERR too large to be atomic"),
        ("EVAL \"redis.call('mset', 'a', 1, 'b', 1) while true do end\" 1 a", "-ERR the script was stopped"),
        ("EVAL \"redis.call('mset', 'a', 1, 'b', ('x'):rep(1500000))\" 0", "-ERR the value would exceed"),
        ("BLPOP a 1", "-ERR unknown command 'BLPOP': Starling does not support blocking commands"),
        ("subscribe a", "-ERR unknown command 'subscribe': Starling does not support pub/sub"),
    ] {
        redis.check(commands, error);
    }
    let mut words = oversized_mset(4_000);
    assert!(redis.check_call(&words, "-ERR too large to be atomic").ends_with("--allow-non-atomic"));
    eventually("the log names the option", || gateway.log().contains("--allow-non-atomic"));
    redis.check("MULTI; SET a 1", "+QUEUED");
    redis.check_call(&words, "+QUEUED");
    redis.check("EXEC", "-EXECABORT too large to be atomic");
    for (command, error) in [("MSETNX", "-ERR too large to be atomic"), ("WATCH", "-ERR at most 10000 keys")]
    {
        words[0] = command.to_owned();
        redis.check_call(&words, error);
    }
    redis.check("MULTI; SET a 1; EXEC", "-EXECABORT Transaction discarded because WATCH failed");
    assert_eq!(lab.run(&["list"]).ok().out, "");
}

#[test]
fn oversized_delete_runs_in_parts_and_other_writes_only_with_the_option() {
    let lab = TestLab::start(1);
    let [plain, allowing] = [&[][..], &["--allow-non-atomic"]].map(|flags| Gateway::start(&lab, flags));
    let mut words = oversized_mset(4_000);
    allowing.connect().check_call(&words, "+OK");
    let mut redis = plain.connect();
    for (command, reply) in [("EXISTS", ":270"), ("UNLINK", ":270"), ("EXISTS", ":0")] {
        words[0] = command.to_owned();
        redis.check_call(&words, reply);
    }
}

#[test]
fn script_finds_keys_that_depend_on_values_or_on_chance() {
    let lab = TestLab::start(1);
    let gateway = Gateway::start(&lab, &[]);
    let mut redis = gateway.connect();
    let follow = "local k = KEYS[1] for i = 1, 3 do k = redis.call('getdel', k) end return k";
    redis.check(&format!("MSET a b b c c end; EVAL \"{follow}\" 1 a"), "\"end\"");
    let members = String::from_iter((0..200).map(|number| format!(" m{number}")));
    let pop = "for _, k in ipairs(redis.call('spop', 'set', 5)) do redis.call('set', k, 1) end";
    redis.check(&format!("SADD set{members}; EVAL \"{pop}\" 2 no keys; EXISTS a b c{members}"), ":5");
    redis.check("SCARD set", ":195");
}

#[test]
fn mget_shows_a_map_as_nil_and_mset_replaces_it() {
    let lab = TestLab::start(1);
    lab.run(&["map", "put", "map", "field", "1"]).ok();
    let gateway = Gateway::start(&lab, &[]);
    let mut redis = gateway.connect();
    redis.check("SET a 1; MGET map", "*[$-1]");
    redis.check("MGET a map", "*[\"1\", $-1]");
    redis.check("DEL a map", "-WRONGTYPE");
    redis.check("MSET b 2 map 3; MGET a b map", "*[\"1\", \"2\", \"3\"]");
}

#[test]
fn lab_passes_its_options_to_its_gateway() {
    let place = Place::new();
    let dir = place.text("lab");
    let flags = ["--allow-non-atomic", "--allow-full-flush"];
    let exec = ["lab", "--nodes", "1", "--dir", &dir, "--exec", r#"echo "$REDIS_URL"; cat"#];
    let mut command = place.command(&[&exec[..], &flags].concat());
    let mut background = Process(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap());
    let of_exec = BufReader::new(background.0.stdout.take().unwrap()).lines().next().unwrap().unwrap();
    let foreground = TestLab::start_with(1, &flags);
    for url in [&of_exec, foreground.command("redis").ok().out.lines().next().unwrap()] {
        let mut redis = Connection::open(url).unwrap();
        assert!(allows_non_atomic(&mut redis));
        redis.check("FLUSHALL; DBSIZE", ":0");
    }
    place.run(&["lab", "--dir", &dir, flags[0], "redis"]).failed(2, "cannot be used with");
    assert!(background.0.wait().unwrap().success());
}

#[test]
fn transaction_that_computes_for_too_long_changes_nothing() {
    let lab = TestLab::start(1);
    let gateway = Gateway::start(&lab, &[]);
    let mut redis = gateway.connect();
    let script = "; EVAL \"local s = ('a'):rep(1e5) while true do s:upper() end\" 1 k";
    redis.check(&format!("MULTI; MSET k 1 other 1{}", script.repeat(5)), "+QUEUED");
    assert!(redis.run("EXEC").items()[0].to_string().contains("exceeded the time limit"));
    redis.check("EXISTS k other", ":0");
}
