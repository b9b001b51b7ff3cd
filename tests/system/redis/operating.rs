//! Starting, reloading and monitoring a gateway.

use std::fs::{self, File};
use std::os::unix::fs::PermissionsExt;
use std::process::Stdio;

use super::connection::Connection;
use super::{Gateway, Process};
use crate::lab::{TestLab, poll};
use crate::program::{Place, eventually, free_address, signal};

#[test]
fn gateway_waits_for_its_cluster_if_asked_to() {
    let (place, address) = (Place::new(), free_address().to_string());
    let socket = place.text("redis.sock");
    let flags = ["gateway", "--connect", &address, "--redis", &socket, "--deadline", "30s", "--wait"];
    let [mut patient, mut stopped] = ["patient", "stopped"].map(|log| {
        Process(
            place
                .command(&flags)
                .stdout(Stdio::null())
                .stderr(File::create(place.path(log)).unwrap())
                .spawn()
                .unwrap(),
        )
    });
    place.run(&[&flags[..], &["1s"]].concat()).failed(1, "gave up waiting for the cluster");
    for log in ["patient", "stopped"] {
        eventually("it waits", || {
            fs::read_to_string(place.path(log)).unwrap().contains("waiting for the cluster")
        });
    }
    signal(stopped.0.id().into(), "-TERM");
    assert!(poll("the gateway exits", || stopped.0.try_wait().unwrap()).success());

    let _node = place.node(&["--data", &place.text("data"), "--listen", &address]);
    let mut redis = poll("the gateway listens", || {
        assert_eq!(patient.0.try_wait().unwrap(), None);
        Connection::open(&format!("unix://{socket}")).ok()
    });
    redis.check("INCR k", ":1");
}

#[test]
fn socket_has_its_mode_and_sighup_reloads() {
    let (lab, place) = (TestLab::start(1), Place::new());
    let (socket, file) = (place.text("redis.sock"), place.text("tokens"));
    let token = place.run(&["token", "add", "app", "--file", &file]).ok().out;
    lab.run(&["gateway", "--socket-mode", "660"]).failed(2, "needs a Unix socket");
    let gateway = Gateway::start(&lab, &["--redis", &socket, "--socket-mode", "660", "--tokens", &file]);
    assert_eq!(fs::metadata(&socket).unwrap().permissions().mode() & 0o777, 0o660);
    signal(gateway.process.0.id().into(), "-HUP");
    eventually("the tokens are reloaded", || gateway.log().contains("reloaded"));
    gateway.connect().check(&format!("AUTH {}; PING", token.trim()), "+PONG");
}

#[test]
fn metrics_count_commands_errors_and_latency_and_their_port_serves_no_keys() {
    let lab = TestLab::start(1);
    let gateway = Gateway::start(&lab, &["--metrics", "127.0.0.1:0"]);
    let mut redis = gateway.connect();
    redis.check("SET k a; SET k b; LLEN k; NOSUCH; EVAL \"return redis.error_reply('MINE no')\" 0", "-MINE");
    let url = gateway.metrics_url.as_ref().unwrap();
    let metrics = ureq::get(url).call().unwrap().body_mut().read_to_string().unwrap();
    for line in [
        "starling_redis_commands_total{command=\"set\"} 2",
        "starling_redis_commands_total{command=\"unknown\"} 1",
        "starling_redis_errors_total{code=\"WRONGTYPE\"} 1",
        "starling_redis_errors_total{code=\"other\"} 1",
        "starling_redis_errors_total{code=\"UNKNOWN\"} 0",
        "starling_redis_command_duration_seconds_count 5",
        "starling_redis_connections 1",
    ] {
        assert!(metrics.lines().any(|found| found == line), "{line} is not in {metrics}");
    }
    assert!(redis.run("INFO stats").text().contains("total_commands_processed:5\r"));
    let read = ureq::get(url.replace("/metrics", "/v1/value?key=k")).call();
    assert!(matches!(read, Err(ureq::Error::StatusCode(404))), "{read:?}");
    assert!(ureq::get(url.replace("/metrics", "/ready")).call().is_ok());
}

#[test]
fn unsupported_commands_are_counted_and_logged_even_if_a_script_hides_the_error() {
    let lab = TestLab::start(1);
    let gateway = Gateway::start(&lab, &["--metrics", "127.0.0.1:0"]);
    let mut redis = gateway.connect();
    redis.check("PUBLISH c 1; PUBLISH c 2; SORT a; hunter2", "-ERR");
    redis.check("EVAL \"redis.pcall('scan', 0) return 1\" 0", ":1");
    let url = gateway.metrics_url.as_ref().unwrap();
    let metrics = ureq::get(url).call().unwrap().body_mut().read_to_string().unwrap();
    for (feature, count) in
        [("pubsub", 2), ("several_keys", 1), ("script_keys", 1), ("other", 1), ("streams", 0)]
    {
        let line = format!("starling_redis_unsupported_total{{feature=\"{feature}\"}} {count}");
        assert!(metrics.lines().any(|found| found == line), "{line} is not in {metrics}");
    }
    eventually("the last feature is logged", || gateway.log().contains("script_keys"));
    let log = gateway.log().to_uppercase();
    assert_eq!((log.matches("PUBLISH").count(), log.contains("HUNTER2")), (1, false), "{log}");
}
