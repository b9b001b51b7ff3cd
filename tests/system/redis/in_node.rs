//! `starling node --redis` and `--rediss`.

use starling::client::Authority;

use super::connection::{Connection, Reply, encode};
use super::transactions::allows_non_atomic;
use crate::lab::poll;
use crate::program::{Node, Place, eventually, free_address, signal};

pub(super) struct RedisNode {
    process: Node,
    /// The address for other nodes.
    seed: String,
    /// The command that authenticates a writer.
    pub(super) auth: String,
}

impl RedisNode {
    pub(super) fn start(place: &Place, name: &str, flags: &[&str]) -> RedisNode {
        let (tokens, data, seed) = (place.text("tokens"), place.text(name), free_address().to_string());
        let auth = format!("AUTH {}", place.run(&["token", "add", name, "--file", &tokens]).ok().out.trim());
        let common = ["--name", name, "--data", &data, "--listen", &seed, "--tokens", &tokens];
        let process = place.node(&[&common[..], &["--redis", "127.0.0.1:0"], flags].concat());
        RedisNode { process, seed, auth }
    }

    pub(super) fn address(&self, scheme: &str) -> String {
        poll("the node logs its URL", || {
            Some(self.process.log().split_once(&format!("{scheme}://"))?.1.split_once('"')?.0.to_owned())
        })
    }

    pub(super) fn connect(&self) -> Connection {
        let mut redis = Connection::open(&self.address("redis")).unwrap();
        redis.check("GET k", "-NOAUTH");
        redis.check(&self.auth, "+OK");
        eventually("the cluster accepts writes", || redis.run("SET ready 1").to_string() == "+OK");
        redis
    }
}

#[test]
fn node_never_serves_redis_without_a_token() {
    let place = Place::new();
    let (data, listen) = (place.text("data"), free_address().to_string());
    for flag in ["--redis", "--rediss"] {
        place.run(&["node", "--data", &data, "--listen", &listen, flag, "127.0.0.1:0"]).failed(1, "--tokens");
    }
    let node = RedisNode::start(&place, "n1", &[]);
    let mut redis = node.connect();
    std::fs::remove_file(place.path("tokens")).unwrap();
    eventually("the token is revoked", || redis.run("GET k").to_string().starts_with("-NOAUTH"));
}

#[test]
fn nodes_share_keys_and_answer_received_commands_before_they_stop() {
    let place = Place::new();
    let config = place.write("node.toml", b"found = 3\n[redis]\nprefix = 'app/'");
    let mut first = RedisNode::start(&place, "n1", &["--config", &config]);
    // This gateway connects before the cluster has formed.
    Connection::open(&first.address("redis")).unwrap().check(&first.auth, "+OK");
    let others = ["n2", "n3"]
        .map(|name| RedisNode::start(&place, name, &["--config", &config, "--seed", &first.seed]));
    let [mut busy, mut second, mut third] = [&first, &others[0], &others[1]].map(RedisNode::connect);

    busy.send("INCR a\r\nINCR b\r\n".repeat(20));
    assert_eq!(busy.receive().integer(), Some(1));
    signal(first.process.child.id().into(), "-TERM");
    assert!(busy.rest().ends_with(":20\r\n:20\r\n"));
    assert!(poll("the node exits", || first.process.child.try_wait().unwrap()).success());
    second.check("INCR a", ":21");
    third.check("INCR a", ":22");
    assert_eq!(place.run(&["list", "--connect", &others[0].seed]).ok().out, "app/a\napp/b\napp/ready\n");
}

#[test]
fn settings_allow_non_atomic_commands_and_a_full_flush() {
    for (settings, flags, is_allowed, flush) in [
        ("", &[][..], false, "-ERR"),
        ("allow_non_atomic = true", &[], true, "-ERR"),
        ("", &["--allow-full-flush"], false, "+OK"),
    ] {
        let place = Place::new();
        let config = place.write("node.toml", format!("[redis]\n{settings}").as_bytes());
        let node = RedisNode::start(&place, "n1", &[&["--config", &config], flags].concat());
        let mut redis = node.connect();
        assert_eq!(allows_non_atomic(&mut redis), is_allowed);
        redis.check("FLUSHDB", flush);
    }
}

#[test]
fn gateway_follows_a_raised_value_limit() {
    let place = Place::new();
    let config =
        place.write("node.toml", b"[limits]\nvalue_bytes_max = 1500000\n[redis]\npipelines = 'concurrent'");
    let node = RedisNode::start(&place, "n1", &["--config", &config]);
    let mut redis = node.connect();
    redis.check("SETRANGE k 1499999 x", ":1500000");
    redis.check("APPEND k x", "-ERR the value would exceed");
    assert_eq!(redis.call(&[b"SADD", b"set", &vec![b'x'; 1_400_000]]).integer(), Some(1));
}

#[test]
fn tls_carries_large_pipelines_and_follows_the_certificate() {
    let place = Place::new();
    let authority = Authority::create("test").unwrap().issuing_for_hosts(vec!["old.test".to_owned()]);
    let install = |authority: &Authority| {
        let issued = authority.issue_node("starling", "n1").unwrap();
        [("ca", issued.ca), ("cert", issued.chain), ("key", issued.key)]
            .map(|(name, pem)| format!("--{name}={}", place.write(name, pem.as_bytes())))
    };
    let [ca, cert, key] = install(&authority);
    let node = RedisNode::start(&place, "n1", &["--rediss", "127.0.0.1:0", &ca, &cert, &key]);
    node.connect().check("SET k 1", "+OK");
    let (address, ca_pem) = (node.address("rediss"), authority.certificate_pem().to_owned());
    let open = |host| Connection::open_tls(&address, host, &ca_pem);
    let mut redis = open("old.test").unwrap();
    redis.check("GET k", "-NOAUTH");
    redis.check(&node.auth, "+OK");
    let value = vec![b'x'; 1 << 20];
    // The replies exceed the output limit, so the last requests must be read ahead.
    redis.send(encode(&[&b"ECHO"[..], &value]).repeat(90));
    let expected = Reply::Bulk(value);
    assert!((0..90).all(|_| redis.receive() == expected));

    assert!(open("new.test").is_err());
    install(&authority.issuing_for_hosts(vec!["new.test".to_owned()]));
    eventually("the new certificate is served", || open("new.test").is_ok());
    redis.send("INCR k\r\nQUIT\r\n");
    assert_eq!(redis.rest(), ":2\r\n+OK\r\n");
}

/// The user CPU time, in clock ticks, of the node's threads whose names start with `name`.
fn cpu_ticks(node: &Node, name: &str) -> u64 {
    let threads = std::fs::read_dir(format!("/proc/{}/task", node.child.id())).unwrap();
    let stats = threads.filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("stat")).ok());
    let ticks =
        |stat: String| stat.rsplit_once(") ").unwrap().1.split(' ').nth(11).unwrap().parse::<u64>().unwrap();
    stats.filter(|stat| stat.contains(&format!("({name}"))).map(ticks).sum()
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
fn scripts_do_not_run_on_the_executor_of_the_node() {
    let place = Place::new();
    let node = RedisNode::start(&place, "n1", &[]);
    let mut redis = node.connect();
    let usage = || ["starling-redis", "async-std"].map(|name| cpu_ticks(&node.process, name));
    for keys in ["0", "1 k"] {
        let before = usage();
        let script = "local s = ('a'):rep(1e5) while true do s:upper() end";
        redis.check(&format!("EVAL \"{script}\" {keys}"), "-ERR the script was stopped");
        let after = usage();
        assert!(after[0] - before[0] > after[1] - before[1], "{before:?} {after:?}");
    }
}
