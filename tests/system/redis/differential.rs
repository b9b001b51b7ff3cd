//! Sends the same commands to the gateway and to Valkey, and compares the replies.
//!
//! `STARLING_SEED` selects other commands, and `STARLING_PIPELINES` sets how many pipelines are sent.

use std::collections::BTreeSet;

use starling::protocol::rng::Rng;

use super::connection::{Connection, Reply, encode};
use super::generator::{Generator, Words};
use super::{Gateway, Valkey};
use crate::lab::TestLab;
use crate::program::{PATIENCE, environment_number};

/// Errors that are compared only up to here. All others must match in full.
const ERROR_PREFIXES: &[&str] = &["-ERR unknown command", "-ERR AUTH", "-NOSCRIPT"];

const SCRIPTS: &[&str] = &[
    "return {1, 2.9, -2.9, 'a', true, false, {2, {}}, nil, 3}",
    "return {KEYS, ARGV, #ARGV, _VERSION}",
    "return {redis.status_reply('FINE'), redis.error_reply('MINE it failed'), redis.error_reply('oops')}",
    "return redis.sha1hex('')",
    "error({err = 'MINE it failed'})",
    "return missing",
    "new_global = 1",
    "return nil + 1",
    "return {pcall(redis.call, 'incrby', KEYS[1], 'x')}",
    "return {xpcall(function() error('a', 0) end, function(message) return message .. 'b' end)}",
    "redis.call('set', KEYS[1], 1700000000123) redis.call('append', KEYS[1], 0.25) return redis.call('get', KEYS[1])",
    "return cjson.encode({1, 2.5, 'a\"', {b = {true, cjson.null}}, {}, {[2] = 1}})",
    "local t = cjson.decode('{\"a\": [1, null, \"\\\\u00e9\"]}') return {t.a[1], t.a[2] == cjson.null, t.a[3]}",
    "return {{map = {a = 1}}, {set = {b = true}}, {double = 1.5}, {double = 3}, {double = 'x'}}",
    "redis.set_repl(redis.REPL_ALL) return {type(redis.REDIS_VERSION), type(redis.REDIS_VERSION_NUM)}",
    r"return cjson.encode({'a/b\0\8\11\12\127\255', 1/3, -1e-5, 0.0001, 1e14, 1e14 - 1, 123456789012345678, 1e100})",
    "return {cjson.encode({[1.5] = 1}), cjson.encode({[10] = 1}), (pcall(cjson.encode, {[11] = 1}))}",
    "return {(pcall(cjson.encode, 1/0)), (pcall(cjson.encode, {[true] = 1}))}",
    "return string.format('%.17g', cjson.decode('0.21291890726713458'))",
    "return {redis.call('echo', 1e21), redis.call('echo', 1.5e-7), redis.call('echo', 2^53)}",
    "local t = {3, 1} table.insert(t, 2) table.insert(t, 1, 9) table.sort(t) return {table.remove(t), unpack(t)}",
    "return {string.format('%5.1f', 2), ('ab'):rep(2), tostring(1e15), ('a=1'):gsub('(%a)=(%d)', '%2=%1')}",
];

/// A connection to the gateway, and one to Valkey.
struct Pair {
    connections: [Connection; 2],
    used_commands: BTreeSet<String>,
    differences: Vec<String>,
}

impl Pair {
    fn new(gateway: &Gateway, valkey: &Valkey) -> Pair {
        let connections = [gateway.connect(), valkey.connect()];
        Pair { connections, used_commands: BTreeSet::new(), differences: Vec::new() }
    }

    fn both<T>(&mut self, call: impl FnMut(&mut Connection) -> T) -> [T; 2] {
        self.connections.each_mut().map(call)
    }

    fn compare(&mut self, pipeline: &[Words]) {
        let requests: Vec<u8> = pipeline.iter().flat_map(|words| encode(words)).collect();
        self.both(|connection| connection.send(&requests));
        for words in pipeline {
            let name = String::from_utf8_lossy(&words[0]).to_lowercase();
            let [ours, theirs] = self.both(|connection| normalize(&name, connection.receive()));
            if ours != theirs && !differ_by_timing(&name, &ours, &theirs) {
                let lines = Vec::from_iter(pipeline.iter().map(|words| words.join(&b' ')));
                let sent = lines.join(&b';').escape_ascii().to_string();
                self.differences.push(format!("{name} in {sent}\n  gateway: {ours}\n  Valkey:  {theirs}"));
            }
            self.used_commands.insert(name);
        }
    }
}

/// Removes the parts of a reply that may differ between two correct servers.
fn normalize(command: &str, reply: Reply) -> Reply {
    match reply {
        // Lua rounds the largest integers up to 2^63, and C leaves the conversion back undefined.
        Reply::Line(_) if command.starts_with("eval") && reply.integer() == Some(i64::MIN) => {
            Reply::Line(format!(":{}", i64::MAX))
        }
        Reply::Line(line) => {
            let prefix = ERROR_PREFIXES.iter().copied().find(|prefix| line.starts_with(prefix));
            Reply::Line(prefix.or(line.split(" script: ").next()).unwrap().to_owned())
        }
        Reply::Nested(marker, mut items) => {
            match command {
                "eval" | "eval_ro" => {
                    items = items.into_iter().map(|item| normalize(command, item)).collect()
                }
                "keys" | "sunion" | "sinter" | "sdiff" | "smembers" | "spop" | "srandmember"
                | "zrandmember" | "hrandfield" => items.sort(),
                "sscan" => items[1] = normalize("keys", items[1].clone()),
                "time" => items.fill(Reply::Bulk(Vec::new())),
                // The server's name, version and modules, and the connection's id.
                "hello" => [1, 3, 7, 13].into_iter().for_each(|index| items[index] = Reply::Bulk(Vec::new())),
                _ => {}
            }
            Reply::Nested(marker, items)
        }
        bulk => bulk,
    }
}

/// The servers run each command at slightly different times. Absolute expiries must still match exactly.
fn differ_by_timing(command: &str, ours: &Reply, theirs: &Reply) -> bool {
    const FIRST_ABSOLUTE_SECOND: i64 = 4_000_000_000;
    let (Some(ours @ 0..), Some(theirs @ 0..)) = (ours.integer(), theirs.integer()) else { return false };
    let per_second = if command.starts_with('p') { 1_000 } else { 1 };
    let is_relative = command.ends_with("ttl")
        || (command.ends_with("expiretime") && theirs / per_second < FIRST_ABSOLUTE_SECOND);
    is_relative && (ours - theirs).abs() / per_second < PATIENCE.as_secs() as i64
}

#[test]
fn replies_match_those_of_valkey() {
    compare_with_valkey("ordered", environment_number("STARLING_SEED", 1));
}

#[test]
#[ignore = "runs in .ci/full"]
fn replies_in_concurrent_pipelines_match_those_of_valkey() {
    compare_with_valkey("concurrent", environment_number("STARLING_SEED", 2));
}

#[test]
#[cfg_attr(not(target_arch = "x86_64"), ignore = "Valkey's `long double` depends on the CPU")]
fn float_increments_match_those_of_valkey() {
    let Some(valkey) = Valkey::start() else { return };
    let lab = TestLab::start(1);
    let gateway = Gateway::start(&lab, &[]);
    let mut pair = Pair::new(&gateway, &valkey);
    let mut rng = Rng::from_number(environment_number("STARLING_SEED", 1));
    let words = |line: String| Words::from_iter(line.split(' ').map(Vec::from));
    for _ in 0..environment_number("STARLING_PIPELINES", 100) {
        let mut pipeline = vec![words(format!("SET k {}", random_float(&mut rng)))];
        pipeline.extend((0..10).map(|_| words(format!("INCRBYFLOAT k {}", random_float(&mut rng)))));
        pipeline.push(words("DEL k".to_owned()));
        pipeline.extend((0..10).map(|_| words(format!("HINCRBYFLOAT k f {}", random_float(&mut rng)))));
        pair.compare(&pipeline);
    }
    assert!(pair.differences.is_empty(), "{}", pair.differences.join("\n"));
}

/// Some have no digits, or are out of range.
fn random_float(rng: &mut Rng) -> String {
    let mut digits = || {
        let count = [0, 1, 1, 2, 3, 5, 17, 22][rng.index(8)];
        String::from_iter((0..count).map(|_| char::from(b'0' + rng.below(10) as u8)))
    };
    let (whole, fraction) = (digits(), digits());
    let (sign, point) = (["", "", "-", "+"][rng.index(4)], [".", ".", ""][rng.index(3)]);
    let exponent = match rng.below(100) {
        0 => format!("e{}", rng.below(10_000) as i64 - 5_000),
        1..20 => format!("E{}", rng.below(40) as i64 - 25),
        _ => String::new(),
    };
    format!("{sign}{whole}{point}{fraction}{exponent}")
}

fn compare_with_valkey(pipelines: &str, seed: u64) {
    let Some(valkey) = Valkey::start() else { return };
    let lab = TestLab::start(1);
    let gateway = Gateway::start(&lab, &["--pipelines", pipelines, "--allow-full-flush"]);
    let mut pair = Pair::new(&gateway, &valkey);

    let supported = Vec::from_iter(gateway.connect().run("COMMAND LIST").items().iter().map(Reply::text));
    for name in &supported {
        // The name, the arity and the positions of the keys.
        let [ours, theirs] = pair.both(|connection| {
            let info = connection.run(&format!("COMMAND INFO {name}"));
            [0, 1, 3, 4, 5].map(|field| info.items()[0].items()[field].to_string())
        });
        assert_eq!(ours, theirs);
    }
    let words = |words: &[&str]| Words::from_iter(words.iter().map(|word| word.as_bytes().to_vec()));
    for protocol in ["3", "2"] {
        pair.compare(&[words(&["HELLO", protocol])]);
        for script in SCRIPTS {
            pair.compare(&[words(&["EVAL", script, "1", "a", "argument"])]);
        }
    }
    let mut generator = Generator::new(seed);
    for number in 0..environment_number("STARLING_PIPELINES", 1_500) {
        pair.compare(&generator.pipeline());
        if number % 20 == 0 {
            assert!(pair.differences.is_empty(), "{}", pair.differences.join("\n"));
            let options = ["COUNT 2", "MATCH a*", "TYPE hash"][number as usize % 3];
            let [ours, theirs] = pair.both(|connection| BTreeSet::from_iter(connection.scan(options)));
            assert_eq!(ours, theirs, "SCAN {options}");
        }
    }
    let [ours, theirs] =
        pair.both(|connection| connection.run("INFO persistence replication cluster").text());
    assert!(ours.contains("loading:0") && ours.lines().all(|line| theirs.contains(line)), "{ours}");
    pair.compare(&[words(&["QUIT"])]);
    assert!(pair.differences.is_empty(), "{}", pair.differences.join("\n"));
    assert_eq!(pair.both(Connection::rest), ["", ""]);
    let not_generated = Vec::from_iter(supported.iter().filter(|name| !pair.used_commands.contains(*name)));
    assert_eq!(not_generated, ["info", "command"]);
}
