//! `starling import redis://` and `starling export --format resp`.

use std::collections::BTreeMap;
use std::fs::File;
use std::process::Command;

use starling::client::Authority;

use super::connection::{Connection, Reply};
use super::in_node::RedisNode;
use super::{Gateway, Valkey};
use crate::lab::{TestLab, poll};
use crate::program::{Place, eventually, free_address, is_installed};

const BINARY: &[u8] = b"\xff\xc0starling-redis\0\r\n 0123456789abcdef";

/// Each key's type and contents, and whether it expires.
fn dump(redis: &mut Connection) -> BTreeMap<Reply, String> {
    let keys = redis.run("KEYS *");
    let describe = |key: &Reply| {
        let Reply::Bulk(name) = key else { panic!("{key}") };
        let kind = redis.call(&[b"TYPE", name]).to_string();
        let contents = match &*kind {
            "+string" => redis.call(&[b"GET", name]),
            "+hash" => redis.call(&[b"HGETALL", name]),
            "+list" => redis.call(&[b"LRANGE", name, b"0", b"-1"]),
            "+zset" => redis.call(&[b"ZRANGE", name, b"0", b"-1", b"WITHSCORES"]),
            _ => {
                let mut members = redis.call(&[b"SMEMBERS", name]).items().to_vec();
                members.sort();
                Reply::Nested('*', members)
            }
        };
        let days = redis.call(&[b"TTL", name]).integer().unwrap().div_euclid(86_400);
        (key.clone(), format!("{kind} {contents} for {days} days"))
    };
    keys.items().iter().map(describe).collect()
}

#[test]
fn keys_of_every_type_survive_the_round_trip() {
    let (Some(old), Some(new)) = (Valkey::start(), Valkey::start()) else { return };
    let mut source = old.connect();
    source.check("SET elsewhere 1; SELECT 2; SET '' empty; SET session ada EX 200000", "+OK");
    for command in [
        &[&b"SET"[..], BINARY, BINARY][..],
        &[b"HSET", b"hash", BINARY, b""],
        &[b"SADD", b"set", BINARY, b"1"],
    ] {
        assert!(!source.call(command).to_string().starts_with('-'));
    }
    source.check("ZADD zset -inf a 0.1 b 1e300 c; EXPIRE zset 300000", ":1");
    // More than one page of the scan, and more than one command of the export.
    let fill = "for n = 1, 1100 do redis.call('rpush', 'list', n) redis.call('set', 'k' .. n % 600, n) end";
    source.check(&format!("EVAL \"{fill}\" 0"), "$-1");
    let expected = dump(&mut source);
    source.check("XADD stream * a 1; SETRANGE large 1100000 x; SETRANGE huge 3000000 x", ":3000001");
    source.check("CONFIG SET requirepass p@ss", "+OK");

    let (lab, url) = (TestLab::start(1), format!("redis://:p%40ss@127.0.0.1:{}/2", old.port));
    lab.run(&["import", &url.replace(":p%40ss@", "")]).failed(1, "put the password in the URL");
    lab.run(&["import", &url.replace("p%40ss", "wrong")]).failed(1, "WRONGPASS");
    lab.run(&["import", &url, "--trim"]).failed(2, "do not apply");
    lab.run(&["import", &url, "--source-sni", "db"]).failed(2, "need rediss://");
    let ran = lab.run(&["import", &url, "--prefix", "app/"]).failed(1, "skipped \"stream\": the type stream");
    assert!(ran.out.starts_with("610 keys, 607 written, 0 unchanged"), "{}", ran.out);
    assert!(ran.out.contains("2 skipped because the value is too large"), "{}", ran.out);
    assert!(ran.err.contains("database 0 has 1 keys too") && !ran.err.contains("p%40ss"), "{}", ran.err);

    let gateway = Gateway::start(&lab, &["--prefix", "app/"]);
    let mut redis = gateway.connect();
    redis.check("SET first 1; SELECT 2", "+OK");
    assert_eq!(dump(&mut redis), expected);

    source.check("DEL stream large huge; PERSIST zset; PERSIST session; RPOP list", "\"1100\"");
    let repeated = lab.run(&["import", &url, "--prefix", "app/", "--json"]).ok().json_lines();
    assert_eq!((&repeated[0]["written"], &repeated[0]["unchanged"]), (&3.into(), &604.into()));
    [&mut source, &mut redis].into_iter().for_each(|redis| redis.check("EXPIRE hash 200000", ":1"));

    let file = new.place.text("commands");
    lab.run(&["export", &file, "--format", "resp", "--prefix", "app/"]).ok();
    let mut target = new.connect();
    target.check("SELECT 2; RPUSH list stale", ":1");
    let mut pipe = Command::new("valkey-cli");
    let piped = pipe
        .args(["-p", &new.port.to_string(), "--pipe"])
        .stdin(File::open(&file).unwrap())
        .output()
        .unwrap();
    assert!(piped.status.success(), "{piped:?}");
    assert_eq!(dump(&mut target), dump(&mut source));
    target.check("SELECT 0; KEYS *", "*[\"first\"]");
}

#[test]
fn export_selects_either_every_database_or_none() {
    let lab = TestLab::start(1);
    let gateway = Gateway::start(&lab, &[]);
    let export = |flags: &[&str]| {
        let ran = lab.run(&[&["export", "-", "--format", "resp"], flags].concat()).ok();
        let words = Vec::from_iter(ran.out.lines().filter(|line| !line.starts_with(['*', '$'])));
        (words.join(" "), ran.err.contains("--database"))
    };
    gateway.connect().check("SET a x; SET b y", "+OK");
    assert_eq!(export(&[]), ("SET a x SET b y".into(), false));
    gateway.connect().check("SELECT 1; SET a z", "+OK");
    assert_eq!(export(&[]), ("SELECT 0 SET a x SELECT 1 SET a z SELECT 0 SET b y".into(), true));
    assert_eq!(export(&["--database", "1"]), ("SET a z".into(), false));
    lab.run(&["export", "-", "--database", "1"]).failed(2, "needs --format resp");
}

#[test]
fn import_that_may_miss_data_says_so() {
    let (Some(valkey), Some(primary)) = (Valkey::start(), Valkey::start()) else { return };
    let (lab, mut source) = (TestLab::start(1), valkey.connect());
    let import = |user: &str| lab.run(&["import", &format!("redis://{user}127.0.0.1:{}", valkey.port)]);
    source.check("HSET h f v g w; HSET plain f v; HEXPIRE h 600 FIELDS 1 f", "*[:1]");
    source.check("ACL SETUSER app on >pw ~* +@read; ACL SETUSER strict on >pw ~* +@read -hpttl", "+OK");
    import("").failed(1, "skipped \"h\": the hash has fields with a TTL (--drop-field-ttls");
    import("app:pw@").failed(1, "fields with a TTL").failed(1, "refused INFO");
    import("strict:pw@").failed(1, "skipped \"plain\": the server refused HPTTL");
    assert_eq!(lab.run(&["list"]).ok().out, "plain\n");
    lab.run(&["import", &format!("redis://127.0.0.1:{}", valkey.port), "--drop-field-ttls"]).ok();
    assert_eq!(lab.run(&["list"]).ok().out, "h\nplain\n");
    primary.connect().check("CONFIG SET repl-diskless-sync-delay 0", "+OK");
    source.check(&format!("REPLICAOF 127.0.0.1 {}", primary.port), "+OK");
    eventually("the replica is in sync", || source.run("INFO").text().contains("master_link_status:up"));
    assert!(import("").ok().err.contains("is a replica, so its data may be stale"));
    drop(primary);
    eventually("the link is down", || source.run("INFO").text().contains("master_link_status:down"));
    import("").failed(1, "lost its primary");
}

#[test]
fn import_does_not_make_its_source_evict_keys() {
    let Some(valkey) = Valkey::start() else { return };
    let mut source = valkey.connect();
    let fill = "for n = 1, 200 do redis.call('hset', 'k' .. n, 'f', ('x'):rep(1e5)) end";
    source
        .check(&format!("EVAL \"{fill}\" 0; CONFIG SET maxmemory 30mb maxmemory-policy allkeys-lru"), "+OK");
    let ran = TestLab::start(1).run(&["import", &format!("redis://127.0.0.1:{}", valkey.port)]).ok();
    assert!(ran.out.starts_with("200 keys, 200 written"), "{}", ran.out);
    source.check("DBSIZE", ":200");
}

#[test]
fn files_of_a_redis_server_are_recognised() {
    let Some(valkey) = Valkey::start() else { return };
    let mut redis = valkey.connect();
    redis.check("CONFIG SET appendonly yes", "+OK");
    eventually("the log is set up", || {
        redis.run("INFO persistence").text().contains("aof_rewrite_in_progress:0")
    });
    redis.check("CONFIG SET appendfsync always; SET k v; SAVE", "+OK");
    let files =
        std::fs::read_dir(valkey.place.path("appendonlydir")).unwrap().map(|file| file.unwrap().path());
    let paths =
        Vec::from_iter(files.chain(["dump.rdb", "appendonlydir"].map(|name| valkey.place.path(name))));
    assert_eq!(paths.len(), 5, "{paths:?}");
    for path in paths {
        valkey.place.run(&["import", path.to_str().unwrap()]).failed(1, "starling import redis://");
    }
}

#[test]
fn import_over_tls_verifies_the_server() {
    let place = Place::new();
    let authority = Authority::create("test").unwrap().issuing_for_hosts(vec!["localhost".to_owned()]);
    let issued = authority.issue_node("starling", "n1").unwrap();
    let [ca, cert, key] = [("ca", issued.ca), ("cert", issued.chain), ("key", issued.key)]
        .map(|(name, pem)| format!("--{name}={}", place.write(name, pem.as_bytes())));
    let source = RedisNode::start(&place, "n1", &["--rediss", "127.0.0.1:0", &ca, &cert, &key]);
    source.connect().check("SADD set a", ":1");
    let address = source.address("rediss").replace("127.0.0.1", "localhost");
    let (lab, url) = (TestLab::start(1), format!("rediss://:{}@{address}", &source.auth["AUTH ".len()..]));
    lab.run(&["import", &url]).failed(1, "--source-ca");
    lab.run(&["import", &url.replace("rediss", "redis")]).failed(1, "use rediss://");
    let with_ca = ["import", &url, "--source-ca", &place.text("ca")];
    lab.run(&[&with_ca[..], &["--source-sni", "other"]].concat()).failed(1, "not valid for name");
    // This source has no `HPTTL`, like Redis before 7.4.
    source.connect().check("HSET hash f v", ":1");
    lab.run(&with_ca).ok();
    assert_eq!(lab.run(&["list"]).ok().out, "hash\nready\nset\n");
}

#[test]
fn import_accepts_tls_1_2_with_home_made_certificates_and_uneven_members() {
    let Some(valkey) = Valkey::start().filter(|_| is_installed(&["openssl", "version"], "install openssl"))
    else {
        return;
    };
    let (lab, mut source, path) = (TestLab::start(1), valkey.connect(), |name: &str| valkey.place.text(name));
    let leaf = "-CA self -CAkey self.key -addext basicConstraints=CA:FALSE";
    for (name, flags) in [("self", ""), ("other", ""), ("leaf", leaf)] {
        let words = format!(
            "req -x509 -newkey rsa:2048 -nodes -keyout {name}.key -out {name} -subj /CN={name} {flags}"
        );
        let ran =
            Command::new("openssl").args(words.split_whitespace()).current_dir(path("")).output().unwrap();
        assert!(ran.status.success(), "{ran:?}");
    }
    let fill =
        "redis.call('zadd', 'z', 0, ('x'):rep(1e5)) for n = 1, 5000 do redis.call('zadd', 'z', n, n) end";
    source.check(&format!("EVAL \"{fill}\" 0; CONFIG SET tls-auth-clients no tls-protocols TLSv1.2"), "+OK");
    for name in ["self", "leaf"] {
        source.check(&format!("CONFIG SET tls-cert-file {0} tls-key-file {0}.key", path(name)), "+OK");
        let url = poll("Valkey serves TLS", || {
            let port = free_address().port();
            let is_set = source.run(&format!("CONFIG SET tls-port {port}")).to_string() == "+OK";
            is_set.then(|| format!("rediss://127.0.0.1:{port}"))
        });
        lab.run(&["import", &url, "--source-ca", &path("other")]).failed(1, "--source-ca");
        lab.run(&["import", &url, "--source-ca", &path("self")]).ok();
        assert!(lab.run(&["import", &url, "--source-insecure"]).ok().out.contains("1 unchanged"));
    }
}
