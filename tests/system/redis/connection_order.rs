//! Ordered pipelines, whose commands on different keys run in batches.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use starling::protocol::rng::Rng;

use super::Gateway;
use super::connection::Connection;
use super::pipelines::keys_with_and_without_quorum;
use crate::lab::{TestLab, count, poll};
use crate::program::{environment_number, eventually, wait};

/// A `GET`, a `SET` or a `GETSET`.
#[derive(Debug)]
struct Command {
    key: usize,
    writes: Option<String>,
    /// The value that the reply showed, if it shows one.
    saw: Option<Option<String>>,
    sent: Instant,
    answered: Instant,
}

/// Whether some order of all commands explains their replies, and respects both real time and each connection's order.
fn is_linearizable(connections: &[Vec<Command>]) -> bool {
    let mut states = BTreeSet::from([(vec![0; connections.len()], BTreeMap::<usize, String>::new())]);
    for _ in connections.iter().flatten() {
        let mut next = BTreeSet::new();
        for (positions, values) in &states {
            let heads = || connections.iter().zip(positions).map(|(commands, at)| commands.get(*at));
            let first_answer = heads().flatten().map(|command| command.answered).min();
            for (index, command) in heads().enumerate().filter_map(|(index, head)| Some((index, head?))) {
                if Some(command.sent) <= first_answer
                    && command.saw.as_ref().is_none_or(|saw| saw.as_ref() == values.get(&command.key))
                {
                    let (mut positions, mut values) = (positions.clone(), values.clone());
                    positions[index] += 1;
                    values.extend(command.writes.clone().map(|value| (command.key, value)));
                    next.insert((positions, values));
                }
            }
        }
        states = next;
    }
    !states.is_empty()
}

#[test]
fn checker_rejects_commands_that_overtook_on_other_keys() {
    let now = Instant::now();
    let command = |key, writes: Option<&str>, saw: Option<Option<&str>>| Command {
        key,
        writes: writes.map(str::to_owned),
        saw: saw.map(|saw| saw.map(str::to_owned)),
        sent: now,
        answered: now,
    };
    let sets_then_gets =
        |own: usize, saw| vec![command(own, Some("1"), None), command(1 - own, None, Some(saw))];
    assert!(is_linearizable(&[sets_then_gets(0, None), sets_then_gets(1, Some("1"))]));
    assert!(!is_linearizable(&[sets_then_gets(0, None), sets_then_gets(1, None)]));
}

/// Sends random commands on the round's keys as one pipeline.
fn run_pipeline(redis: &mut Connection, round: u64, name: usize, rng: &mut Rng) -> Vec<Command> {
    let write_share = [0, 300, 1_000][rng.index(3)];
    let draw = |number| {
        (rng.index(12), rng.chance(write_share).then(|| format!("{name}.{number}")), rng.chance(500))
    };
    let planned = Vec::from_iter((0..10).map(draw));
    let lines = planned.iter().map(|(key, writes, reads)| match writes {
        Some(value) => format!("{} {round}:{key} {value}\r\n", if *reads { "GETSET" } else { "SET" }),
        None => format!("GET {round}:{key}\r\n"),
    });
    let sent = Instant::now();
    redis.send(String::from_iter(lines));
    let receive = |(key, writes, _)| {
        let reply = redis.receive();
        let saw = match reply.to_string().as_str() {
            "+OK" => None,
            "$-1" => Some(None),
            _ => Some(Some(reply.text())),
        };
        Command { key, writes, saw, sent, answered: Instant::now() }
    };
    planned.into_iter().map(receive).collect()
}

fn total(lab: &TestLab, name: &str) -> u64 {
    let client = lab.client();
    client.members().iter().filter_map(|member| count(&client, member.entry.name.as_str(), name)).sum()
}

#[test]
fn pipelines_through_two_gateways_are_linearizable_in_each_connections_order() {
    let lab = TestLab::start(3);
    let gateways = [(); 2].map(|()| Gateway::start(&lab, &[]));
    let mut rng = Rng::from_number(environment_number("STARLING_SEED", 1));
    // After a conflict, batches avoid the key, and the connection pauses them. So each round has new keys and connections.
    for round in 0..environment_number("STARLING_PIPELINES", 60) {
        let history = std::thread::scope(|scope| {
            let clients = [0, 1, 2].map(|name| {
                let (mut redis, mut rng) = (gateways[name % 2].connect(), Rng::from_number(rng.bits()));
                scope.spawn(move || {
                    std::thread::sleep(Duration::from_millis(rng.below(20)));
                    Vec::from_iter(
                        (0..2).flat_map(|half| run_pipeline(&mut redis, round, 2 * name + half, &mut rng)),
                    )
                })
            });
            clients.map(|client| client.join().unwrap())
        });
        assert!(is_linearizable(&history), "round {round}: {history:#?}");
    }
    assert!(total(&lab, "transaction_commits") > 0 && total(&lab, "transaction_conflicts") > 0);
}

fn set_all(redis: &mut Connection, keys: &[String], value: &str) -> Vec<String> {
    redis.send(String::from_iter(keys.iter().map(|key| format!("SET {key} {value}\r\n"))));
    keys.iter().map(|_| redis.receive().to_string()).collect()
}

#[test]
fn key_without_a_quorum_fails_only_its_own_command_even_as_a_batchs_primary() {
    let lab = TestLab::start(4);
    let (mut live, stuck) = keys_with_and_without_quorum(&lab);
    // The smallest key becomes the primary.
    let stuck = stuck.into_iter().min().unwrap();
    live.retain(|key| *key > stuck);
    let keys = [&live[..8], &[stuck], &live[8..16]].concat();
    let gateway = Gateway::start(&lab, &["--deadline", "4s"]);
    lab.command("pause n1,n2").ok();
    let mut replies = set_all(&mut gateway.connect(), &keys, "new");
    assert!(replies.remove(8).starts_with('-') && replies.iter().all(|reply| reply == "+OK"), "{replies:?}");
}

#[test]
fn batch_that_loses_its_primarys_quorum_takes_effect_wholly_or_not_at_all() {
    let lab = TestLab::start(4);
    let (mut live, stuck) = keys_with_and_without_quorum(&lab);
    let primary = stuck.into_iter().min().unwrap();
    live.retain(|key| *key > primary);
    let keys = [&[primary], &live[..8]].concat();
    let [gateway, other] = [(); 2].map(|()| Gateway::start(&lab, &["--deadline", "2m"]));
    lab.command("kill-transaction after-commit next").ok();
    let mut redis = gateway.connect();
    redis.send(String::from_iter(keys.iter().map(|key| format!("SET {key} new\r\n"))));
    eventually("the batch sends its commit", || lab.command("status").out.contains("(1 injected)"));
    drop(gateway);
    lab.command("kill n1,n2").ok();
    let mut observer = other.connect();
    observer.check(&format!("SET {} unrelated", live[8]), "+OK");
    lab.command("restart n1,n2").ok();
    let values = poll("the locks are gone", || {
        Some(observer.run(&format!("MGET {}", keys.join(" "))))
            .filter(|reply| !reply.to_string().starts_with('-'))
    });
    // On a busy machine, the nodes may have aborted the batch before its commit arrived.
    let is_all = |shown: &str| values.items().iter().all(|value| value.to_string() == shown);
    assert!(is_all("\"new\"") || is_all("$-1"), "{values}");
}

#[test]
fn backup_that_holds_transactions_back_makes_a_pipeline_run_one_by_one() {
    let lab = TestLab::start(3);
    let (client, gateway) = (lab.client(), Gateway::start(&lab, &[]));
    let mut tracker = wait(client.track_decisions("", Duration::from_secs(600))).unwrap();
    let mut round = 0;
    // The backup places a hold of one second after a few rounds, and renews it while transactions commit.
    eventually("a batch is refused instead of waiting", || {
        round += 1;
        gateway.connect().check(&format!("MSET a{round} 1 b{round} 1"), "+OK");
        wait(tracker.next_rereads()).unwrap();
        let (before, keys) =
            (total(&lab, "transaction_commits"), Vec::from_iter((0..16).map(|n| format!("{round}:{n}"))));
        assert_eq!(set_all(&mut gateway.connect(), &keys, "1"), ["+OK"; 16]);
        total(&lab, "transaction_commits") == before && total(&lab, "transaction_conflicts") > 0
    });
}
