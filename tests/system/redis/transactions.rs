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

    other.check("PEXPIRE k 50", ":1");
    eventually("the key expires", || watcher.run("EXISTS k").integer() == Some(0));
    watcher.check("EXPIRE k 9999; EXISTS k", ":0");
}

#[test]
fn requests_that_cannot_be_atomic_are_refused_and_change_nothing() {
    let lab = TestLab::start(1);
    let gateway = Gateway::start(&lab, &[]);
    let mut redis = gateway.connect();
    for (commands, error) in [
        ("MSET a 1 b 2", "-ERR 'mset' cannot be atomic across keys"),
        ("RENAME a b", "-ERR 'rename' cannot be atomic across keys"),
        ("MULTI; SET a 1; SET b 1; EXEC", "-EXECABORT Transaction discarded: MULTI cannot be atomic"),
        ("MULTI; GET a; GET b; EXEC", "-EXECABORT"),
        ("MULTI; MGET a b; EXEC", "-EXECABORT"),
        ("MULTI; SET a 1; SELECT 1; SET a 1; EXEC", "-EXECABORT"),
        ("MULTI; SET a 1; MSET b 1 c 1; EXEC", "-EXECABORT"),
        ("MULTI; SET a 1; MSETNX b 1 c 1; EXEC", "-EXECABORT"),
        ("WATCH a; MULTI; SET a 1; EVAL 'return 1' 2 a b; EXEC", "-EXECABORT"),
        (
            "EVAL \"redis.call('incr', 'a') redis.call('incr', 'b')\" 1 a",
            "-ERR a script can use only the key",
        ),
        ("EVAL \"redis.call('incr', 'a') redis.call('rename', 'a', 'b')\" 1 a", "-ERR the 'rename' command"),
        ("WATCH a b", "-ERR only one key can be watched"),
        ("MULTI; SET a 1; EXEC", "-EXECABORT Transaction discarded because WATCH failed"),
        ("WATCH a; WATCH b; MULTI; SET a 1; EXEC", "-EXECABORT"),
        ("WATCH a; MULTI; SET a 1; SET b 1; EXEC", "-EXECABORT Transaction discarded: after WATCH"),
        ("WATCH a; MULTI; SELECT 1; SET a 1; EXEC", "-EXECABORT"),
        ("MULTI; SET a 1; RENAME a b; EXEC", "-EXECABORT"),
        (&format!("MULTI; {}EXEC", "INCR a; ".repeat(10_001)), "-EXECABORT"),
        ("EVAL 'return 1' 2 a b", "-ERR a script can use only one key"),
        ("EVAL \"redis.call('incr', 'a')\" 0", "-ERR a script can use only the key in KEYS[1]"),
        ("EVAL \"redis.call('incr', 'a') while true do end\" 1 a", "-ERR the script was stopped"),
        ("MSETNX a 1 b 2", "-ERR 'msetnx' can use only one key"),
        ("BLPOP a 1", "-ERR unknown command 'BLPOP': Starling does not support blocking commands"),
        ("subscribe a", "-ERR unknown command 'subscribe': Starling does not support pub/sub"),
    ] {
        redis.check(commands, error);
    }
    assert_eq!(lab.run(&["list"]).ok().out, "");
    assert!(redis.run("MSET a 1 b 2").to_string().ends_with("--allow-non-atomic"));
    eventually("the log names the option", || gateway.log().contains("--allow-non-atomic"));
    redis.check("MSET a 1 a 2; RENAME a a; MGET a b", "*[\"2\", $-1]");
    redis.check("DEL a b", ":1");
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
        redis.check("MSET a 1 b 2; RENAME a c; MULTI; INCR b; INCR c; EXEC", "*[:3, :2]");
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
    redis.check(&format!("MULTI; SET k 1{}", script.repeat(5)), "+QUEUED");
    assert!(redis.run("EXEC").items()[0].to_string().contains("exceeded the time limit"));
    redis.check("EXISTS k", ":0");
}
