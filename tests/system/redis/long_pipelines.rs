//! Clients that send a whole pipeline before they read a reply.

use super::Gateway;
use super::connection::{Connection, encode};
use crate::lab::TestLab;
use crate::program::signal;

/// Sends commands of 1 MiB that do nothing and reply `OK`.
fn send_filler(redis: &mut Connection, count: usize) {
    let filler = encode(&[&b"CLIENT"[..], b"SETINFO", b"lib-name", &vec![b'x'; 1 << 20]]);
    (0..count).for_each(|_| redis.send(&filler));
}

/// The first word of each reply, with the length of each run of equal ones.
fn receive_runs(redis: &mut Connection, count: usize) -> Vec<(String, usize)> {
    let word = |_| redis.receive().to_string().split(' ').next().unwrap().to_owned();
    let words = Vec::from_iter((0..count).map(word));
    words.chunk_by(PartialEq::eq).map(|run| (run[0].clone(), run.len())).collect()
}

#[test]
fn pipeline_is_read_while_its_first_command_waits() {
    let lab = TestLab::start(1);
    let node = lab.pid_of("n1").unwrap();
    for mode in ["ordered", "concurrent"] {
        let gateway = Gateway::start(&lab, &["--pipelines", mode, "--prefix", mode, "--deadline", "1h"]);
        signal(node, "-STOP");
        // `WATCH` runs outside the pipeline.
        let mut connections = ["SET a 1", "WATCH b"].map(|first| {
            let mut redis = gateway.connect();
            redis.send(format!("{first}\r\nSELECT 0\r\n"));
            send_filler(&mut redis, 16);
            redis
        });
        signal(node, "-CONT");
        for redis in &mut connections {
            assert_eq!(receive_runs(redis, 18), [("+OK".to_owned(), 18)]);
        }
    }
}

#[test]
fn commands_beyond_the_budget_get_errors_and_the_connection_stays_open() {
    const PINGS: usize = 20_000;
    let lab = TestLab::start(1);
    let gateway = Gateway::start(&lab, &["--deadline", "1h"]);
    let (mut long, mut short, node) = (gateway.connect(), gateway.connect(), lab.pid_of("n1").unwrap());
    signal(node, "-STOP");
    long.send("INCR before\r\nSELECT 0\r\n");
    send_filler(&mut long, 216);
    // The budget of 224 MiB ends inside the transaction.
    long.send("MULTI\r\nINCR inside\r\n");
    send_filler(&mut long, 15);
    long.send("EXEC\r\nINCR after\r\nSELECT 1\r\n".to_owned() + &"PING\r\n".repeat(PINGS));
    send_filler(&mut long, 16);
    short.send("SET short 1\r\nSELECT 0\r\n");
    send_filler(&mut short, 3);
    signal(node, "-CONT");

    assert_eq!(receive_runs(&mut short, 5), [("+OK".to_owned(), 5)]);
    let runs = receive_runs(&mut long, 2 + 216 + 2 + 15 + 3 + PINGS + 16);
    assert_eq!(Vec::from_iter(runs.iter().map(|(word, _)| word)), [":1", "+OK", "+QUEUED", "-OOM"]);
    long.check("GET before", "-ERR an earlier SELECT was dropped");
    long.check("SELECT 0; MGET before inside after", "*[\"1\", $-1, $-1]");
}

#[test]
fn request_that_is_too_large_fails_alone_or_with_its_transaction() {
    let lab = TestLab::start(1);
    let gateway = Gateway::start(&lab, &[]);
    let (mut redis, too_large) = (gateway.connect(), encode(&[&b"SET"[..], b"k", &vec![b'x'; 16 << 20]]));
    redis.send([b"INCR k\r\n", &too_large[..], b"INCR k\r\nMULTI\r\n", &too_large].concat());
    let error = "-ERR the request is larger than 16777216 bytes";
    assert_eq!([(); 5].map(|()| redis.receive().to_string()), [":1", error, ":2", "+OK", error]);
    redis.check("INCR k; EXEC", "-EXECABORT");
    redis.check("GET k", "\"2\"");
}
