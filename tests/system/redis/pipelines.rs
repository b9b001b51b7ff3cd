//! The order of pipelined commands, and what happens to them when the cluster or the client fails.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream};

use super::Gateway;
use super::connection::Connection;
use super::resending_client::run_pipeline;
use crate::lab::TestLab;
use crate::program::{PATIENCE, eventually, signal};

const MODES: [&str; 2] = ["ordered", "concurrent"];

/// Keys in a lab of four nodes that have a majority without n1 and n2, and keys that do not.
pub(super) fn keys_with_and_without_quorum(lab: &TestLab) -> (Vec<String>, Vec<String>) {
    let client = lab.client();
    let survives = |node: &_| ["n3", "n4"].contains(&client.name_of(*node).unwrap().as_str());
    (0..200)
        .map(|n| format!("k{n}"))
        .partition(|key| client.owners(key).into_iter().filter(survives).count() == 2)
}

fn value_of(redis: &mut Connection, key: &str) -> String {
    redis.run(&format!("GET {key}")).to_string()
}

#[test]
fn only_concurrent_commands_overtake_and_never_on_a_key_or_past_a_transaction() {
    let lab = TestLab::start(4);
    let (live, stuck) = keys_with_and_without_quorum(&lab);
    let (stuck, [overtakes, in_order, blocked, after_select, queued, ..]) = (&stuck[0], &live[..]) else {
        panic!("too few keys")
    };
    let [ordered, concurrent] = MODES.map(|mode| Gateway::start(&lab, &["--pipelines", mode]));
    let (mut observer, mut first) = (ordered.connect(), ordered.connect());
    let [mut second, mut third] = [(); 2].map(|()| concurrent.connect());
    lab.command("pause n1,n2").ok();
    first.send(format!("EXISTS {stuck}\r\nINCR {in_order}\r\n"));
    second.send(format!("INCR {stuck}\r\nMGET {stuck} {blocked}\r\nINCR {blocked}\r\nINCR {overtakes}\r\n"));
    second.send(format!("SELECT 0\r\nINCR {after_select}\r\n"));
    third.send(format!("EXISTS {stuck}\r\nMULTI\r\nINCR {queued}\r\nEXEC\r\n"));
    eventually("a command overtakes", || value_of(&mut observer, overtakes) == "\"1\"");
    for key in [in_order, blocked, after_select, queued] {
        assert_eq!(value_of(&mut observer, key), "$-1");
    }
    lab.command("resume n1,n2").ok();
    let replies = [(); 6].map(|()| second.receive().to_string());
    assert_eq!(replies, [":1", "*[\"1\", $-1]", ":1", ":1", "+OK", ":1"]);
    assert_eq!([(); 4].map(|()| third.receive())[3].to_string(), "*[:1]");
}

#[test]
fn keys_without_a_quorum_fail_at_once_and_invite_a_retry_only_at_the_end_of_the_input() {
    let lab = TestLab::start(4);
    let (live, dead) = keys_with_and_without_quorum(&lab);
    lab.command("kill n1,n2").ok();
    eventually("the nodes are declared down", || {
        ["n3", "n4"]
            .iter()
            .all(|node| lab.command(&format!("members {node}")).ok().out.matches(" down ").count() == 2)
    });
    for (mode, live) in MODES.into_iter().zip(&live) {
        // Without failing at once, no reply would arrive before the test gives up.
        let gateway = Gateway::start(&lab, &["--pipelines", mode, "--deadline", "1h"]);
        let commands = Vec::from_iter(dead.iter().chain([live]).map(|key| format!("INCR {key}")));
        let mut replies = run_pipeline(&gateway.url, &commands, PATIENCE).unwrap();
        assert_eq!(replies.pop().unwrap(), ":1");
        assert!(replies.iter().all(|reply| reply.starts_with("-NOTAPPLIED ")), "{replies:?}");

        let (mut redis, dead) = (gateway.connect(), &dead[0]);
        redis.check(&format!("GET {dead}"), "-TRYAGAIN ");
        redis.check(&format!("MULTI; INCR {dead}; EXEC"), "-TRYAGAIN ");
        redis.check(&format!("MULTI; INCR {dead}; INCR {live}; EXEC"), "-TRYAGAIN ");
        redis.check(&format!("GET {live}"), "\"1\"");
        let next = "*1\r\n$4\r\nPING\r\n";
        for arrived in 1..next.len() {
            redis.send(format!("INCR {dead}\r\n{}", &next[..arrived]));
            assert!(redis.receive().to_string().starts_with("-NOTAPPLIED "), "after {arrived} bytes");
            redis.send(&next[arrived..]);
            assert_eq!(redis.receive().to_string(), "+PONG");
        }
    }
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "other systems report a closed socket later")]
fn commands_are_dropped_when_the_client_has_gone_but_not_when_it_has_only_stopped_sending() {
    let lab = TestLab::start(1);
    let node = lab.pid_of("n1").unwrap();
    for mode in MODES {
        let gateway = Gateway::start(&lab, &["--pipelines", mode, "--prefix", mode]);
        signal(node, "-STOP");
        let [gone, mut listening] = ["gone", "listening"].map(|name| {
            let mut stream = TcpStream::connect(&gateway.url["redis://".len()..]).unwrap();
            stream.set_read_timeout(Some(PATIENCE)).unwrap();
            // A `DEL` of two keys shares no request with the commands around it.
            let commands = format!(
                "PING\r\nINCR {name}\r\n{}",
                format!("DEL {name} other\r\nINCRBY {name} 5\r\n").repeat(2)
            );
            stream.write_all(commands.as_bytes()).unwrap();
            stream.read_exact(&mut [0; 7]).unwrap();
            stream
        });
        drop(gone);
        listening.shutdown(Shutdown::Write).unwrap();
        signal(node, "-CONT");
        assert_eq!(
            io::read_to_string(&mut listening).unwrap(),
            format!(":1\r\n{}", ":1\r\n:5\r\n".repeat(2))
        );
        drop(listening);
        let mut redis = gateway.connect();
        eventually("both are closed", || redis.run("INFO clients").text().contains("connected_clients:1\r"));
        redis.check("MGET gone listening", "*[\"1\", \"5\"]");
    }
}

#[test]
fn resending_client_counts_exactly_while_a_node_is_killed() {
    const COUNTERS: usize = 500;
    let lab = TestLab::start(3);
    let gateway = Gateway::start(&lab, &["--pipelines", "concurrent"]);
    let commands = Vec::from_iter((0..2_000).map(|index| format!("INCR counter{}", index % COUNTERS)));
    let run_round = |round: usize| {
        let replies = run_pipeline(&gateway.url, &commands, PATIENCE).unwrap();
        let counts = (0..commands.len()).map(|index| (round * commands.len() + index) / COUNTERS + 1);
        assert_eq!(replies, Vec::from_iter(counts.map(|count| format!(":{count}"))));
    };
    let (node, mut observer) = (lab.pid_of("n1").unwrap(), gateway.connect());
    std::thread::scope(|scope| {
        scope.spawn(|| (0..2).for_each(run_round));
        eventually("the pipeline has started", || value_of(&mut observer, "counter0") != "$-1");
        signal(node, "-KILL");
    });
}
