//! Transfers with `WATCH`, Lua and HTTP, while nodes and gateways are killed.

use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

use serde_json::{Value, json};
use starling::protocol::rng::Rng;

use super::Gateway;
use super::connection::encode;
use crate::lab::TestLab;
use crate::program::{PATIENCE, eventually};

const ACCOUNTS: [&str; 6] = ["a", "b", "c", "d", "e", "f"];
const TOTAL: i64 = 600;

/// Takes its keys from `ARGV`, so the gateway has to discover them.
const TRANSFER: &str = "redis.call('decrby', ARGV[1], ARGV[3]) return redis.call('incrby', ARGV[2], ARGV[3])";

/// One transfer or audit between two accounts, through the gateway with these Redis and HTTP addresses. Fails if the
/// gateway dies or returns an error, and returns whether it has had its effect.
type Client = fn(&[String; 2], [&str; 2], i64) -> io::Result<bool>;

fn connect(address: &str) -> io::Result<BufReader<TcpStream>> {
    let stream = TcpStream::connect(address)?;
    stream.set_read_timeout(Some(PATIENCE))?;
    Ok(BufReader::new(stream))
}

/// The numbers in the reply, whether they are integers or strings. Nil has none.
fn call(redis: &mut BufReader<TcpStream>, words: &[&str]) -> io::Result<Vec<i64>> {
    redis.get_mut().write_all(&encode(words))?;
    let (mut numbers, mut lines_left) = (Vec::new(), 1);
    while lines_left > 0 {
        let line = redis.lines().next().ok_or(io::ErrorKind::UnexpectedEof)??;
        lines_left -= 1;
        match line.split_at(1) {
            ("*", count) => lines_left += count.parse().unwrap_or(0_u32),
            ("$", length) if length != "-1" => {
                numbers.push(redis.lines().next().ok_or(io::ErrorKind::UnexpectedEof)??.parse().unwrap());
            }
            (":", number) => numbers.push(number.parse().unwrap()),
            ("-", error) => return Err(io::Error::other(error)),
            _ => {}
        }
    }
    Ok(numbers)
}

fn post(address: &str, path: &str, body: &Value) -> io::Result<Value> {
    let (mut stream, body, mut response) = (connect(address)?, body.to_string(), String::new());
    write!(stream.get_mut(), "POST {path} HTTP/1.0\r\nContent-Length: {}\r\n\r\n{body}", body.len())?;
    stream.read_to_string(&mut response)?;
    Ok(serde_json::from_str(response.split_once("\r\n\r\n").unwrap_or_default().1)?)
}

fn with_watch([address, _]: &[String; 2], [from, to]: [&str; 2], amount: i64) -> io::Result<bool> {
    let redis = &mut connect(address)?;
    call(redis, &["WATCH", from, to])?;
    let [left, right] = [call(redis, &["GET", from])?[0] - amount, call(redis, &["GET", to])?[0] + amount];
    call(redis, &["MULTI"])?;
    call(redis, &["MSET", from, &left.to_string(), to, &right.to_string()])?;
    call(redis, &["EXISTS", from])?;
    Ok(call(redis, &["EXEC"])? == [1])
}

fn with_lua([address, _]: &[String; 2], [from, to]: [&str; 2], amount: i64) -> io::Result<bool> {
    call(&mut connect(address)?, &["EVAL", TRANSFER, "0", from, to, &amount.to_string()]).map(|_| true)
}

fn with_http([_, address]: &[String; 2], [from, to]: [&str; 2], amount: i64) -> io::Result<bool> {
    let then =
        [(from, -amount), (to, amount)].map(|(key, by)| json!({"op": "increment", "key": key, "by": by}));
    Ok(post(address, "/v1/transaction", &json!({"then": then}))?["outcome"] == "committed")
}

fn audit([redis, http]: &[String; 2], _: [&str; 2], _: i64) -> io::Result<bool> {
    let balances = call(&mut connect(redis)?, &[&["MGET"], &ACCOUNTS[..]].concat())?;
    assert_eq!(balances.iter().sum::<i64>(), TOTAL, "{balances:?}");
    let gets = json!({"operations": ACCOUNTS.map(|key| json!({"op": "get", "key": key}))});
    let read = post(http, "/v1/batch?consistent", &gets)?;
    let Some(results) = read["results"].as_array() else { return Ok(false) };
    let balance = |result: &Value| result["body"]["values"][0].as_str().unwrap().parse::<i64>().unwrap();
    assert_eq!(results.iter().map(balance).sum::<i64>(), TOTAL, "{read}");
    Ok(true)
}

/// Stops the clients, also if the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, SeqCst);
    }
}

#[test]
fn total_is_kept_while_nodes_and_gateways_are_killed() {
    let lab = TestLab::start(3);
    let start = || Gateway::start(&lab, &["--http", "127.0.0.1:0"]);
    let addresses_of = |gateway: &Gateway| {
        [&gateway.url, gateway.http_url.as_ref().unwrap()]
            .map(|url| url.rsplit('/').next().unwrap().to_owned())
    };
    let mut gateways = [start(), start()];
    gateways[0].connect().check(&format!("MSET {} 100", ACCOUNTS.join(" 100 ")), "+OK");
    let addresses = &Mutex::new(gateways.each_ref().map(addresses_of));
    let clients: [Client; 4] = [with_watch, with_lua, with_http, audit];
    let (successes, stops) = (&[(); 4].map(|()| AtomicU64::new(0)), &AtomicBool::new(false));
    std::thread::scope(|scope| {
        let _stop = StopOnDrop(stops);
        let threads =
            Vec::from_iter(clients.into_iter().zip(successes).zip(1..).map(|((client, done), seed)| {
                scope.spawn(move || {
                    let mut rng = Rng::from_number(seed);
                    while !stops.load(SeqCst) {
                        let (gateway, from) = (addresses.lock().unwrap()[rng.index(2)].clone(), rng.index(6));
                        let accounts = [ACCOUNTS[from], ACCOUNTS[(from + 1 + rng.index(5)) % 6]];
                        done.fetch_add(
                            client(&gateway, accounts, 1 + rng.below(9) as i64).unwrap_or(false).into(),
                            SeqCst,
                        );
                    }
                })
            }));
        let wait_for_every_client = || {
            for ((thread, done), before) in
                threads.iter().zip(successes).zip(successes.each_ref().map(|done| done.load(SeqCst)))
            {
                eventually("a client succeeds", || {
                    assert!(!thread.is_finished(), "the total is wrong");
                    done.load(SeqCst) >= before + 3
                });
            }
        };
        for (round, node) in ["n1", "n2", "n3"].into_iter().enumerate() {
            wait_for_every_client();
            lab.command(&format!("kill {node}")).ok();
            wait_for_every_client();
            gateways[round % 2] = start();
            *addresses.lock().unwrap() = gateways.each_ref().map(addresses_of);
            wait_for_every_client();
            lab.command(&format!("restart {node}")).ok();
            lab.command("wait").ok();
        }
    });
    eventually("a last audit succeeds", || audit(&addresses_of(&gateways[0]), [""; 2], 0).unwrap_or(false));
}
