//! Transactions and scripts, where a comparison with a single Valkey server is not enough.

use super::Gateway;
use crate::lab::TestLab;
use crate::program::eventually;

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
