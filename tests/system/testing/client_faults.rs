//! Each client fault on each protocol. Every write increments a counter, whose value shows what was applied.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::{Duration, Instant};

use futures_lite::future::block_on;
use starling::client::{Level, WriteError};

use crate::lab::TestLab;
use crate::program::{PATIENCE, eventually, is_installed};

const DELAY: Duration = Duration::from_millis(400);

/// A variable that the lab's `redis` or `http` command prints.
fn variable(printed: &str, name: &str) -> String {
    printed.split_whitespace().find_map(|word| word.strip_prefix(&format!("{name}="))).unwrap().to_owned()
}

/// Checks every fault. `increment` returns whether it got a reply, and `count` reads the counter.
fn check_faults(lab: &TestLab, mut increment: impl FnMut() -> bool, count: impl Fn() -> u32) {
    lab.command("lose-reply next 2").ok();
    assert_eq!(count(), 0, "reads use up no faults");
    assert_eq!([increment(), increment(), increment()], [false, false, true]);
    eventually("writes with lost replies are applied", || count() == 3);
    lab.command("lose-request 100%").ok();
    assert_eq!((increment(), count()), (false, 3));
    let status = lab.command("status").ok().out;
    assert!(status.contains("lose-request 100% (1 injected); lose-reply next 2 (2 injected)"), "{status}");
    lab.command("heal").ok();
    assert_eq!((increment(), count()), (true, 4));
    lab.command(&format!("delay-reply {}ms", DELAY.as_millis())).ok();
    let started = Instant::now();
    assert!(increment() && started.elapsed() >= DELAY);
    assert_eq!(count(), 5);
    lab.command("heal").ok();
}

/// Sends a pipeline on a new connection, and returns the lines that arrive before the connection closes.
fn redis(url: &str, commands: &[&str]) -> Vec<String> {
    let (password, address) = url.strip_prefix("redis://default:").unwrap().split_once('@').unwrap();
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream.write_all(format!("AUTH {password}\r\n{}\r\nQUIT\r\n", commands.join("\r\n")).as_bytes()).unwrap();
    BufReader::new(stream).lines().skip(1).map(Result::unwrap).collect()
}

#[test]
fn faults_hit_redis_clients() {
    let lab = TestLab::start(1);
    let url = variable(&lab.command("redis").ok().out, "REDIS_URL");
    let count = || redis(&url, &["GET n"])[1].parse().unwrap_or(0);
    check_faults(&lab, || !redis(&url, &["INCR n"]).is_empty(), count);

    lab.command("lose-reply next").ok();
    assert_eq!(redis(&url, &["GET n", "INCR n", "INCR n"]), ["$1", "5"], "the rest of a pipeline is dropped");
    assert_eq!(count(), 6);
    lab.command("lose-reply next").ok();
    assert!(redis(&url, &["EVALSHA 00 1 n"])[0].starts_with("-NOSCRIPT"));
    assert_eq!(redis(&url, &["MULTI", "INCR n", "INCR n", "EXEC"]), ["+OK", "+QUEUED", "+QUEUED"]);
    assert_eq!(count(), 8);
}

/// The body of the response, or `None` if the connection closes without one.
fn http(variables: &str, node: &str, request: &str) -> Option<String> {
    let mut stream = TcpStream::connect(variable(variables, node).strip_prefix("http://").unwrap()).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let token = variable(variables, "TOKEN");
    let headers = format!("Host: localhost\r\nAuthorization: Bearer {token}\r\nConnection: close");
    stream.write_all(format!("{request} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    Some(response.split_once("\r\n\r\n")?.1.to_owned())
}

#[test]
fn faults_hit_http_clients_and_are_counted_across_nodes() {
    let lab = TestLab::start(3);
    let variables = lab.command("http").ok().out;
    let mut nodes = ["N1", "N2", "N3"].into_iter().cycle();
    let increment = || http(&variables, nodes.next().unwrap(), "POST /v1/counter?key=n").is_some();
    check_faults(&lab, increment, || {
        http(&variables, "N1", "GET /v1/value?key=n").unwrap().parse().unwrap_or(0)
    });

    lab.command("lose-request next").ok();
    lab.command("restart n2").ok();
    assert!(http(&variables, "N1", "POST /nowhere").is_some(), "a rejected request uses up no fault");
    assert_eq!(http(&lab.command("http").ok().out, "N2", "POST /v1/counter?key=n"), None);
}

#[test]
fn faults_hit_http3_clients() {
    if !is_installed(
        &["python3", "-c", "import curl_cffi"],
        "pip install -r tests/system/http/requirements.txt",
    ) {
        return;
    }
    let lab = TestLab::start(1);
    let variables = lab.command("http").ok().out;
    let program = "import sys, curl_cffi as c; url, ca, token = sys.argv[1:]; \
                   c.post(url + '/v1/counter?key=n', verify=ca, headers={'Authorization': 'Bearer ' + token}, \
                   http_version=c.CurlHttpVersion.V3ONLY).raise_for_status()";
    let increment = || {
        let arguments = ["N1_H3", "CA", "TOKEN"].map(|name| variable(&variables, name));
        let ran = Command::new("python3").args(["-c", program]).args(arguments).env("no_proxy", "*").output();
        ran.unwrap().status.success()
    };
    check_faults(&lab, increment, || {
        http(&variables, "N1", "GET /v1/value?key=n").unwrap().parse().unwrap_or(0)
    });
}

#[test]
fn faults_hit_quic_clients_but_not_the_labs_own() {
    let lab = TestLab::start(1);
    let client = lab.client();
    let increment = || {
        // Only a write without a reply waits for its deadline, so give the others plenty of time.
        let rules = lab.command("status").ok().out;
        let is_lost =
            rules.contains("lose-request") || rules.contains("next 2 (0") || rules.contains("next 2 (1");
        let deadline = if is_lost { Duration::from_secs(1) } else { PATIENCE };
        match block_on(client.increment("n", 1).attempts(1).deadline(deadline).into_future()) {
            Ok(_) => true,
            Err(WriteError::Unknown(_)) => false,
            Err(error) => panic!("{error}"),
        }
    };
    let count = || {
        let reading = block_on(client.get("n").r(Level::All).into_future()).unwrap();
        reading.values().first().map_or(0, |value| str::from_utf8(value).unwrap().parse().unwrap())
    };
    check_faults(&lab, increment, count);

    lab.command("lose-reply next").ok();
    lab.command("set own write").ok();
    lab.command("lose-reply sometimes").failed(1, "usage: lose-reply");
    let rules = || lab.command("status").ok().out;
    assert!(rules().ends_with("client faults: lose-reply next 1 (0 injected)\n"));
    lab.run(&["increment", "n", "--deadline", "60s"]).ok();
    assert!(rules().ends_with("(1 injected)\n"));
    assert_eq!(count(), 6, "the CLI's retry is deduplicated");
}
