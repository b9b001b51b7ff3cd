//! Tests of the lab with real processes: its commands, and that no process outlives it.

use std::net::{SocketAddr, TcpStream, UdpSocket};
use std::process::Stdio;
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use socket2::{Domain, Socket, Type};
use starling::lab::record::LabRecord;

use crate::lab::TestLab;
use crate::program::{Place, Ran, eventually, runs, signal};

/// A detached lab that is stopped when the test ends, even if it fails.
struct Detached<'a> {
    place: &'a Place,
    dir: String,
}

impl<'a> Detached<'a> {
    fn start(place: &'a Place, nodes: &str) -> Detached<'a> {
        let dir = place.text("lab");
        place.run(&["lab", "--dir", &dir, "--nodes", nodes, "--detach"]).ok();
        Detached { place, dir }
    }

    fn command(&self, line: &str) -> Ran {
        self.place.run(&["lab", "--dir", &self.dir, "--json", line])
    }

    fn status(&self) -> Vec<Value> {
        self.command("status").ok().json_lines()
    }

    fn pids(&self) -> Vec<u64> {
        self.status().iter().filter_map(|node| node["pid"].as_u64()).collect()
    }

    fn supervisor(&self) -> u64 {
        std::fs::read_to_string(self.place.path("lab/lab.lock")).unwrap().trim().parse().unwrap()
    }

    fn get(&self, key: &str, more: &[&str]) -> Ran {
        let mut arguments = vec!["get", key, "--json", "--lab", &self.dir];
        arguments.extend_from_slice(more);
        self.place.run(&arguments)
    }
}

impl Drop for Detached<'_> {
    fn drop(&mut self) {
        let _ = self.command("stop");
    }
}

#[test]
fn faults_survive_restarts_and_pauses() {
    let place = Place::new();
    let lab = Detached::start(&place, "3");
    place.run(&["put", "k", "v", "--w", "all", "--lab", &lab.dir]).ok();
    place
        .run(&["lab", "--dir", &lab.dir, "--nodes", "3", "--detach"])
        .failed(1, "a lab is already running in");

    lab.command("kill n2").ok();
    let killed = &lab.status()[1];
    assert_eq!((&killed["process"], &killed["pid"]), (&"down".into(), &Value::Null));
    assert_eq!(lab.get("k", &[]).ok().json()["values"], serde_json::json!(["v"]));

    lab.command("cut n1 > n2").ok();
    lab.command("delay 5ms n2 > n3").ok();
    lab.command("restart n2").ok();
    let status = lab.status();
    assert_eq!(status[0]["faults"], serde_json::json!(["cut > n2"]));
    assert_eq!(status[1]["faults"], serde_json::json!(["delay 5±0 ms > n3"]));
    assert_eq!(status[1]["process"], "running");

    lab.command("pause n3").ok();
    assert_eq!(lab.status()[2]["process"], "paused");
    let healed = lab.command("heal").ok().json();
    assert!(
        healed["said"].to_string().contains("n3: paused; the change applies when it is resumed"),
        "{healed}"
    );
    lab.command("resume n3").ok();
    lab.command("wait").ok();
    assert_eq!(lab.get("k", &["--r", "all"]).ok().json()["values"], serde_json::json!(["v"]));

    let pids = lab.pids();
    let supervisor = lab.supervisor();
    lab.command("stop").ok();
    assert!(pids.iter().all(|pid| !runs(*pid)), "stop returns only after all nodes have exited");
    eventually("the supervisor exits", || !runs(supervisor));
    place.run(&["lab", "--dir", &lab.dir, "--detach"]).ok();
    assert_eq!(lab.get("k", &["--r", "all"]).ok().json()["values"], serde_json::json!(["v"]));
    assert_eq!(lab.status().len(), 3);
}

#[test]
fn healing_reaches_a_node_that_is_slow_after_its_pause() {
    let place = Place::new();
    let lab = Detached::start(&place, "3");
    let pid = Pid::from_raw(lab.pids()[1].try_into().unwrap());
    lab.command("cut n1 <> n2").ok();
    lab.command("pause n2").ok();
    lab.command("heal").ok();
    std::thread::scope(|scope| {
        // The node stays unresponsive for longer than the lab waits for one answer.
        scope.spawn(|| {
            let until = Instant::now() + Duration::from_secs(5);
            while Instant::now() < until {
                kill(pid, Signal::SIGSTOP).unwrap();
                std::thread::sleep(Duration::from_micros(20));
            }
            kill(pid, Signal::SIGCONT).unwrap();
        });
        lab.command("resume n2").ok();
    });
    lab.command("wait").ok();
}

#[test]
fn value_outlives_one_wrong_clock_and_one_dead_node() {
    let place = Place::new();
    let lab = Detached::start(&place, "3");
    let offset_of_n3 = || {
        let nodes = place.run(&["status", "--json", "--lab", &lab.dir]).json_lines();
        nodes.iter().find(|node| node["node"] == "n3").and_then(|node| node["clock_offset_ms"].as_i64())
    };
    place.run(&["put", "k", "v", "--ttl", "30m", "--w", "all", "--lab", &lab.dir]).ok();
    lab.command("clock n3 +3h").ok();
    eventually("n3 knows that it is ahead", || offset_of_n3().is_some_and(|ms| ms > 10_000_000));
    lab.command("kill n1").ok();
    for via in ["n2", "n3"] {
        assert_eq!(lab.get("k", &["--via", via]).ok().json()["values"], serde_json::json!(["v"]));
    }
    place.run(&["lab", "--dir", &lab.dir, "clock", "n3", "-3h"]).ok();
    eventually("n3's clock is right again", || offset_of_n3().is_some_and(|ms| ms.abs() < 500));
}

#[test]
fn put_resolves_its_file_against_the_callers_directory() {
    let place = Place::new();
    let lab = Detached::start(&place, "1");
    place.write("value", b"from a file");
    for command in [&["put k --file value"][..], &["put", "k", "--file", "value", "w=one"]] {
        let mut put = place.command(&[&["lab", "--dir", &lab.dir], command].concat());
        assert!(put.current_dir(place.path("")).status().unwrap().success(), "{command:?}");
    }
    assert_eq!(lab.get("k", &[]).ok().json()["values"], serde_json::json!(["from a file"]));
}

#[test]
fn killed_lab_leaves_no_process_not_even_paused_ones() {
    let place = Place::new();
    let lab = Detached::start(&place, "3");
    lab.command("pause n2").ok();
    let pids = lab.pids();
    assert_eq!(pids.len(), 3);
    signal(lab.supervisor(), "-KILL");
    eventually("all nodes are gone", || pids.iter().all(|pid| !runs(*pid)));
    // The directory can be used again.
    eventually("the lab starts again", || place.run(&["lab", "--dir", &lab.dir, "--detach"]).code == Some(0));
    assert_eq!(lab.pids().len(), 3);
}

#[test]
fn command_to_a_suspended_lab_times_out() {
    let place = Place::new();
    let lab = Detached::start(&place, "1");
    let supervisor = lab.supervisor();
    signal(supervisor, "-STOP");
    let ran = lab.command("status");
    signal(supervisor, "-CONT");
    assert_eq!(ran.code, Some(1), "{}", ran.err);
    assert!(ran.err.contains(&format!("kill -CONT {supervisor}")), "{}", ran.err);
    assert_eq!(lab.status().len(), 1);
}

#[test]
fn signal_stops_a_lab_gracefully() {
    let place = Place::new();
    let dir = place.text("lab");
    let mut child = place
        .command(&["lab", "--dir", &dir, "--nodes", "3"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .unwrap();
    eventually("the lab runs", || place.run(&["lab", "--dir", &dir, "status"]).code == Some(0));
    let status = place.run(&["lab", "--dir", &dir, "--json", "status"]).ok().json_lines();
    let pids: Vec<u64> = status.iter().filter_map(|node| node["pid"].as_u64()).collect();
    assert_eq!(pids.len(), 3);
    signal(u64::from(child.id()), "-TERM");
    assert!(child.wait().unwrap().success());
    assert!(pids.iter().all(|pid| !runs(*pid)));
    let log = std::fs::read_to_string(place.path("lab/n1/log")).unwrap();
    assert!(log.trim_end().ends_with("stopped"), "{log}");
}

#[test]
fn taken_port_is_replaced() {
    let place = Place::new();
    let dir = place.text("lab");
    place.run_with(&["lab", "--dir", &dir, "--nodes", "3"], "put k v w=all\n").ok();
    let record: Value = serde_json::from_slice(&std::fs::read(place.path("lab/lab.json")).unwrap()).unwrap();
    let address = record["nodes"][1]["address"].as_str().unwrap();
    // If this fails, another process has taken the port already.
    let _thief = UdpSocket::bind(address);
    let ran = place.run_with(&["lab", "--dir", &dir, "--json"], "status\nget k r=all\n").ok();
    let lines = ran.json_lines();
    assert_ne!(lines[1]["address"], address);
    assert_eq!(lines[3]["values"], serde_json::json!(["v"]));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /proc/self/exe")]
fn lab_restarts_nodes_after_its_binary_was_replaced() {
    let place = Place::new();
    let (program, dir) = (place.path("starling"), place.text("lab"));
    // Copy with `cp`. If this process opened the file for writing, children of other tests could inherit the
    // descriptor, and the file could not be executed while they held it.
    let copied = std::process::Command::new("cp").arg(env!("CARGO_BIN_EXE_starling")).arg(&program).status();
    assert!(copied.unwrap().success());
    let started = std::process::Command::new(&program)
        .args(["lab", "--dir", &dir, "--nodes", "2", "--replicas", "2", "--detach"])
        .env("STARLING_CONFIG_DIR", place.path("config"))
        .output()
        .unwrap();
    assert!(started.status.success(), "{started:?}");
    let lab = Detached { place: &place, dir };
    lab.command("put k v w=all").ok();
    let restarted = lab.command("restart n1").ok().json();
    assert_eq!(restarted["said"].as_array().unwrap().len(), 1, "{restarted}");
    // Replace the binary on disk, as a build does.
    let built = place.write("built", b"#!/bin/sh\nexit 1\n");
    std::fs::rename(built, &program).unwrap();
    lab.command("kill n2").ok();
    let restarted = lab.command("restart n1,n2").ok().json();
    assert!(restarted["said"][2].as_str().unwrap().contains("starling has changed since"), "{restarted}");
    lab.command("wait").ok();
    assert_eq!(lab.get("k", &["--r", "all"]).ok().json()["values"], serde_json::json!(["v"]));
}

#[test]
fn prompt_accepts_any_case_and_spacing() {
    let place = Place::new();
    let dir = place.text("lab");
    let script = "lab> DELAY 0.5s N1 > n2\nwait 1m\nHeal\nput color #ff0000 via=N1\nget color\nPut color red context=last\n\
                  get color\nexit\n";
    let ran = place.run_with(&["lab", "--dir", &dir, "--nodes", "2", "--replicas", "2"], script).ok();
    assert!(ran.out.contains("color: #ff0000  (") && ran.out.contains("color: red  ("), "{ran:#?}");
    let ran = place.run_with(&["lab", "--dir", &dir], "stauts\n").failed(1, "did you mean status?");
    assert!(!ran.err.contains("has no unit"), "{ran:#?}");
    let script = "#it's a comment\nheal #let's go on\nring #note\nput color #123456 # isn't it\nget color\n";
    let ran = place.run_with(&["lab", "--dir", &dir], script).ok();
    assert!(ran.out.contains("removed all network faults") && ran.out.contains("#123456"), "{ran:#?}");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs /dev/full")]
fn fails_if_output_cannot_be_written() {
    let place = Place::new();
    let dir = place.text("lab");
    for (script, arguments) in [("help\nput k v\n", &["--nodes", "1"][..]), ("stop\n", &["--json"])] {
        let full = std::fs::File::options().write(true).open("/dev/full").unwrap();
        let script = std::fs::File::open(place.write("script", script.as_bytes())).unwrap();
        let mut lab = place.command(&[&["lab", "--dir", &dir], arguments].concat());
        let ran = lab.stdin(script).stdout(full).output().unwrap();
        assert_eq!(ran.status.code(), Some(1), "{ran:?}");
        assert!(String::from_utf8_lossy(&ran.stderr).contains("cannot write to standard output"), "{ran:?}");
    }
    let mut unreadable = place.command(&["lab", "--dir", &dir]);
    let ran = unreadable.stdin(std::fs::File::open(place.path("lab")).unwrap()).output().unwrap();
    assert_eq!(ran.status.code(), Some(1), "{ran:?}");
    assert!(String::from_utf8_lossy(&ran.stderr).contains("cannot read standard input"), "{ran:?}");
}

#[test]
fn heal_waits_until_nodes_are_connected() {
    let place = Place::new();
    let lab = Detached::start(&place, "3");
    lab.command("partition n1 | n2 | n3").ok();
    eventually("n1 detects the partition", || {
        let members = lab.command("members n1").ok().json_lines();
        members.iter().filter(|member| member["reachable"] == false).count() == 2
    });
    eventually("every node detects the partition", || {
        let beliefs = lab.command("members matrix").ok().json_lines();
        let sees_nobody = |row: &serde_json::Value| {
            let members = row["members"].as_object().unwrap().values();
            members.filter(|member| member["reachable"] == false).count() == 2
        };
        beliefs.len() == 3 && beliefs.iter().all(sees_nobody)
    });
    lab.command("heal").ok();
    lab.command("put k v w=all").ok();
}

#[test]
fn members_of_a_lab_are_replaced_leave_and_come_back() {
    let place = Place::new();
    let lab = Detached::start(&place, "3");
    place.run(&["put", "k", "v", "--w", "all", "--lab", &lab.dir]).ok();
    lab.command("leave n4").failed(1, "there is no node");
    lab.command("remove n2").failed(1, "n2 is running: `leave n2`");
    lab.command("replace n2").ok();
    lab.command("wait").ok();
    let processes = || {
        let status = lab.status();
        let process = |node: &Value| format!("{}: {}", node["node"], node["process"]).replace('"', "");
        status.iter().map(process).collect::<Vec<_>>()
    };
    assert_eq!(processes(), ["n1: running", "n2: left", "n3: running", "n4: running"]);
    lab.command("restart n2").failed(1, "`add n2` starts a new node with this name");
    assert_eq!(lab.get("k", &["--r", "all", "--via", "n4"]).ok().json()["values"], serde_json::json!(["v"]));

    // The lab remembers its members across a restart.
    lab.command("stop").ok();
    place.run(&["lab", "--dir", &lab.dir, "--detach"]).ok();
    eventually("n2 exits again", || processes()[1] == "n2: left");
    lab.command("add n2").ok();
    lab.command("wait").ok();
    assert_eq!(processes()[1], "n2: running");
    let owned = lab.status()[1]["slots_owned"].as_u64().unwrap();
    assert!(owned > 0, "n2 owns {owned} slots");
}

#[test]
fn node_keeps_its_ports_while_it_is_down() {
    let lab = TestLab::start(1);
    let addresses = || {
        let printed = lab.command("http").ok().out;
        let http = printed.split_whitespace().find_map(|word| word.strip_prefix("N1=http://")).unwrap();
        (LabRecord::load(lab.dir().as_ref()).unwrap().nodes[0].address, http.parse::<SocketAddr>().unwrap())
    };
    let (quic, http) = addresses();
    lab.command("kill n1").ok();
    assert!(UdpSocket::bind(quic).is_err());
    assert!(Socket::new(Domain::IPV4, Type::STREAM, None).unwrap().bind(&http.into()).is_err());
    assert!(TcpStream::connect_timeout(&http, Duration::from_secs(1)).is_err());
    lab.command("restart n1").ok();
    assert_eq!(addresses(), (quic, http));
    TcpStream::connect(http).unwrap();
}

#[test]
fn explain_shows_both_sides_of_a_partition_and_a_saved_session_replays() {
    let (lab, place) = (TestLab::start(3), Place::new());
    let file = place.text("session.scenario");
    lab.command(&format!("save {file}")).failed(1, "nothing was saved");
    for line in ["set cart milk w=all via=n1", "get cart as alice", "get cart as bob", "partition n1"] {
        lab.command(line).ok();
    }
    for line in
        ["put cart apple w=one via=n1 as alice", "put cart 'rye bread' via=n2 as bob", "lose-reply off"]
    {
        lab.command(line).ok();
    }
    let explained = lab.command("explain cart").ok().out;
    for copy in [
        "n1 holds apple (n1: 2), version vector {n1: 2}",
        r#"n3 holds "rye bread" (n2: 1), version vector {n1: 1, n2: 1}"#,
    ] {
        assert!(explained.contains(copy), "{explained}");
    }
    lab.command("get cart via=n1 deadline=1s").failed(1, "");
    // The second kill does nothing, and would stop a scenario.
    for line in ["heal", "kill n1", "kill n1", "restart n1", "wait"] {
        lab.command(line).ok();
    }
    let both = lab.command("get cart r=all").ok().out;
    let context = both.split_whitespace().last().unwrap();
    lab.command(&format!("put cart milk w=all via=n1 {context}")).ok();
    let explained = lab.command("explain cart").ok().out;
    assert!(explained.contains("{n1: 2, n1.2: 1, n2: 1}"), "{explained}");
    for line in ["get cart", "expire cart 1h"] {
        lab.command(line).ok();
    }

    let saved = lab.command(&format!("save {file}")).ok().out;
    assert!(
        saved.contains("left out: `lose-reply off`") && saved.contains("left out: `expire cart 1h`"),
        "{saved}"
    );
    let text = std::fs::read_to_string(&file).unwrap();
    for line in [
        "expect unavailable",
        "expect values apple 'rye bread'",
        "'s context",
        "expect values milk~2",
        "expect n1 holds apple",
    ] {
        assert!(text.contains(line), "{line} is not in {text}");
    }
    for target in ["sim", "lab"] {
        place.run(&[target, "--scenario", &file]).ok();
    }
    lab.command(&format!("save {file}")).ok();
    lab.command(&format!("save {}", place.write("notes", b"mine"))).failed(1, "is not a saved session");
}

#[test]
fn every_command_says_what_it_did() {
    let script =
        "loss 0.5\nloss 0\ndelay 50 n1 > n2\ncut n2 > n1\nheal\nclock n1 +1h\nlose-reply next\nstop\n";
    let place = Place::new();
    let ran = place.run_with(&["lab", "--nodes", "2", "--lab", &place.text("lab")], script).ok();
    let expected = [
        "0.5% of the datagrams on all links are lost",
        "0% of",
        "delayed by 50 ms",
        "both directions",
        "removed",
        "by 1h",
        "the next write",
    ];
    assert!(ran.out.lines().zip(expected).all(|(line, text)| line.contains(text)), "{}", ran.out);
    assert!(ran.out.ends_with("stopped the lab\n"), "{}", ran.out);

    let lab = TestLab::start(1);
    lab.command("load on").ok();
    lab.command("kill n1").ok();
    eventually("the load fails", || {
        lab.command("load").ok().out.split_once("; ").is_some_and(|(_, failed)| !failed.starts_with("0 "))
    });
}
