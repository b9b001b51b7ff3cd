//! Sockets, limits and shutdown.

use nix::sys::resource::{Resource, getrlimit, setrlimit};

use super::Gateway;
use super::connection::{Reply, encode};
use crate::lab::{TestLab, poll};
use crate::program::{Place, eventually, signal};

#[test]
fn bad_input_closes_only_its_own_connection() {
    let lab = TestLab::start(1);
    let gateway = Gateway::start(&lab, &[]);
    let mut bystander = gateway.connect();
    for (input, output) in [
        ("POST / HTTP/1.1\r\nHost: localhost\r\n\r\n", ""),
        ("PING\r\n*1\r\n:1\r\n", "+PONG\r\n-ERR Protocol error: expected '$'\r\n"),
        ("QUIT\r\n", "+OK\r\n"),
    ] {
        let mut redis = gateway.connect();
        redis.send(format!("{input}SET k 1\r\n"));
        assert_eq!(redis.rest(), output);
    }
    bystander.check("EXISTS k", ":0");
}

#[test]
fn large_values_replies_and_pipelines_are_bounded() {
    let lab = TestLab::start(1);
    let gateway = Gateway::start(&lab, &[]);
    let mut redis = gateway.connect();
    let value = vec![b'x'; 1 << 20];
    assert_eq!(redis.call(&[b"SET", b"k", &value]).to_string(), "+OK");
    redis.check("APPEND k x", "-ERR the value would exceed");
    redis.send("SETRANGE k 0 x\r\nAPPEND k x\r\nSETRANGE k 9999999 x\r\nSTRLEN k\r\n");
    assert_eq!([(); 4].map(|()| redis.receive().integer()), [Some(1 << 20), None, None, Some(1 << 20)]);
    redis.check(
        "MULTI; APPEND k x; STRLEN k; EXEC",
        "*[-ERR the value would exceed the cluster's size limit, :1048576]",
    );
    redis.check(&format!("MGET{}", " k".repeat(65)), "-ERR the command was executed, but its reply exceeds");
    redis.check(&format!("SET {} 1", "k".repeat(5_000)), "-ERR ");

    // More than the sockets can buffer is sent before anything is read.
    redis.send(encode(&[&b"ECHO"[..], &value]).repeat(40));
    // These replies exceed the output limit, so the last command must wait until the client reads.
    redis.send("GET k\r\n".repeat(96) + "SET done 1\r\n");
    let (mut other, expected) = (gateway.connect(), Reply::Bulk(value));
    for _ in 0..10 {
        other.check("STRLEN k; EXISTS done", ":0");
    }
    assert!((0..136).all(|_| redis.receive() == expected));
    assert_eq!(redis.receive().to_string(), "+OK");
}

#[test]
fn concurrent_pipeline_holds_one_large_reply_at_a_time() {
    const KEYS: usize = 6;
    let lab = TestLab::start(1);
    let gateway = Gateway::start(&lab, &["--pipelines", "concurrent"]);
    let (mut redis, mut other) = (gateway.connect(), gateway.connect());
    let script = "redis.call('incr', KEYS[1]) local s = ('x'):rep(1e6) local t = {} for i = 1, 30 do t[i] = s end return t";
    redis.send(String::from_iter((0..KEYS).map(|key| format!("EVAL \"{script}\" 1 k{key}\r\n"))));
    // The third reply exceeds the output limit.
    eventually("three scripts have run", || other.run("EXISTS k2").integer() == Some(1));
    for _ in 0..10 {
        other.check("EXISTS k3 k4 k5", ":0");
    }
    assert!((0..KEYS).all(|_| redis.receive().items().len() == 30));
    other.check("MGET k0 k5", "*[\"1\", \"1\"]");
}

#[test]
fn buffered_input_is_bounded_over_all_connections() {
    let lab = TestLab::start(1);
    let gateway = Gateway::start(&lab, &[]);
    let message = vec![b'x'; 15 << 20];
    let queue_15_mib = || {
        let mut redis = gateway.connect();
        redis.check("MULTI", "+OK");
        assert_eq!(redis.call(&[b"ECHO", &message]).to_string(), "+QUEUED");
        redis.check("PING", "+QUEUED");
        redis
    };
    let mut holders = Vec::from_iter((0..17).map(|_| queue_15_mib()));

    // Less than 1 MiB is left.
    let mut refused = gateway.connect();
    refused.check("MULTI", "+OK");
    assert!(refused.call(&[b"ECHO", &message]).to_string().starts_with("-OOM "));
    refused.check("SET k 1; EXEC", "-EXECABORT");
    refused.check("INCR k", ":1");

    holders[0].check("DISCARD", "+OK");
    holders[0].check("PING", "+PONG");
    queue_15_mib();
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
fn thousand_connections_fit_in_100_mib_and_further_ones_are_refused() {
    let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, soft.max(4_096).min(hard), hard).unwrap();
    let lab = TestLab::start(1);
    let gateway = Gateway::start(&lab, &["--max-connections", "1000"]);
    let mut connections = Vec::from_iter((0..1_000).map(|_| gateway.connect()));
    // Buffers that kept this size would exceed the limit.
    let message = vec![b'x'; 128 << 10];
    for redis in &mut connections {
        assert!(matches!(redis.call(&[b"ECHO", &message]), Reply::Bulk(echo) if echo == message));
    }
    connections.iter_mut().for_each(|redis| redis.send("INCR k\r\n"));
    assert_eq!(connections.iter_mut().map(|redis| redis.receive().integer().unwrap()).max(), Some(1_000));
    let status = std::fs::read_to_string(format!("/proc/{}/status", gateway.process.0.id())).unwrap();
    let kib: u64 = status.split_once("VmRSS:").unwrap().1.split_whitespace().next().unwrap().parse().unwrap();
    println!("resident memory: {kib} KiB");
    assert!(kib < 100 << 10);

    assert_eq!(gateway.connect().rest(), "-ERR max number of clients reached\r\n");
    connections.pop();
    eventually("a place is free", || connections[0].run("INFO").text().contains("connected_clients:999\r"));
    gateway.connect().check("PING", "+PONG");
}

#[test]
fn unix_socket_is_reclaimed_after_a_crash_and_sigterm_drains_it() {
    let (lab, place) = (TestLab::start(1), Place::new());
    let (socket, file) = (place.text("redis.sock"), place.write("file", b"data"));
    drop(Gateway::start(&lab, &["--redis", &socket]));
    let mut gateway = Gateway::start(&lab, &["--redis", &socket]);
    for taken in [&socket, &file] {
        lab.run(&["gateway", "--redis", taken]).failed(1, "cannot listen on");
    }
    assert_eq!(std::fs::read(file).unwrap(), b"data");

    let (mut idle, mut busy) = (gateway.connect(), gateway.connect());
    let node = lab.pid_of("n1").unwrap();
    signal(node, "-STOP");
    busy.send("PING\r\nINCR a\r\n");
    assert_eq!(busy.receive().to_string(), "+PONG");
    // The gateway reads no further while a single command waits, so these stay in the socket.
    busy.send("INCR b\r\n".to_owned() + &"PING\r\n".repeat(10_000));
    signal(gateway.process.0.id().into(), "-TERM");
    assert_eq!(idle.rest(), "");
    signal(node, "-CONT");
    assert_eq!(busy.rest(), ":1\r\n:1\r\n".to_owned() + &"+PONG\r\n".repeat(10_000));
    assert!(poll("the gateway exits", || gateway.process.0.try_wait().unwrap()).success());
    assert!(!place.path("redis.sock").exists());
}
