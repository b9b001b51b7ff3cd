//! Backups and exports hold each transaction wholly or not at all.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::process::Stdio;

use starling::client::{Client, Reading, WriteError};

use super::Writer;
use crate::deployment::Cluster;
use crate::lab::TestLab;
use crate::program::{PATIENCE, Process, Ran, wait};

const ACCOUNTS: u64 = 1_000;
const BALANCE: u64 = 10;

fn account(number: u64) -> String {
    format!("bank/{:04}", number % ACCOUNTS)
}

fn open_accounts(client: &Client) {
    let put = |number| client.put_blind(account(number), BALANCE.to_string()).deadline(PATIENCE);
    assert!(wait(client.batch((0..ACCOUNTS).map(put))).iter().all(Result::is_ok));
}

fn number(value: &[u8]) -> u64 {
    str::from_utf8(value).unwrap().parse().unwrap()
}

/// Moves a whole balance, and deletes its account. The primary is `audit`, outside the bank's prefix.
fn transfer(client: &Client, from: u64, to: u64) {
    let (from, to) = (account(from), account(to));
    let transaction = client.transaction(["audit", &from, &to]).deadline(PATIENCE);
    wait(transaction.run(move |entries| {
        let sum: u64 =
            [&from, &to].into_iter().filter_map(|key| entries[key].value()).map(|value| number(value)).sum();
        entries[&from].delete();
        entries[&to].set(sum.to_string());
        entries["audit"].set("0");
        Ok::<_, WriteError>(())
    }))
    .unwrap();
}

/// Checks the total, the order of the keys, and the count that the command has reported, if it applies.
#[track_caller]
fn assert_whole(lines: &str, reported: Option<&Ran>) {
    let parse = |line| serde_json::from_str::<BTreeMap<String, String>>(line).unwrap();
    let records = Vec::from_iter(lines.lines().map(parse));
    assert_eq!(
        records.iter().map(|record| number(record["value"].as_bytes())).sum::<u64>(),
        ACCOUNTS * BALANCE
    );
    assert!(records.is_sorted_by(|one, next| one["key"] < next["key"]));
    assert!(
        reported.is_none_or(|ran| ran.err.starts_with(&format!("{} keys exported", records.len()))),
        "{reported:?}"
    );
}

/// Leaves the first half of an export in `all.partial`, as if it had failed there. Returns the name of the complete file.
fn half_an_export(lab: &TestLab) -> String {
    let (file, partial) = (lab.place.text("all"), lab.place.path("all.partial"));
    let _ = fs::remove_file(&file);
    fs::create_dir(&file).unwrap();
    lab.run(&["export", &file]).failed(1, "cannot rename");
    fs::remove_dir(&file).unwrap();
    let lines = fs::read(&partial).unwrap();
    fs::write(&partial, &lines[..lines.len() / 2]).unwrap();
    file
}

/// Runs `meanwhile` while an export is blocked on its pipe.
fn piped_export(lab: &TestLab, meanwhile: impl FnOnce()) -> Ran {
    let mut command = lab.place.command(&["export", "-", "--lab", &lab.place.text("lab")]);
    let mut export = Process(command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap());
    let (mut pipe, mut out, mut err) =
        (BufReader::new(export.0.stdout.take().unwrap()), String::new(), String::new());
    pipe.read_line(&mut out).unwrap();
    meanwhile();
    pipe.read_to_string(&mut out).unwrap();
    export.0.stderr.take().unwrap().read_to_string(&mut err).unwrap();
    Ran { code: export.0.wait().unwrap().code(), out, err }
}

/// Adds a key that precedes the accounts, and one that is too large for a pipe's buffer.
fn fill_pipes(client: &Client) {
    for (key, zeros) in [("a", 1), ("b", 500_000)] {
        wait(client.put_blind(key, "0".repeat(zeros)).deadline(PATIENCE)).unwrap();
    }
}

#[test]
#[ignore = "runs in .ci/full"]
fn backups_and_exports_during_transfers_have_the_right_total() {
    let (lab, target) = (TestLab::start(3), Cluster::start(1, ""));
    let (client, restored) = (lab.client(), target.client());
    open_accounts(&client);
    let writers = [1, 2, 3].map(|seed| {
        let client = client.clone();
        Writer::start(move |count| {
            transfer(&client, count * 379 + seed, count * 379 + seed + 167 * (1 + count % 5))
        })
    });
    for (dir, prefix) in [("all", ""), ("bank", "bank/")] {
        for _full_then_incremental in 0..2 {
            writers[0].goes_on();
            let backup =
                lab.run(&["backup", &target.place.text(dir), "--prefix", prefix, "--json"]).ok().json();
            target.run(&format!("restore @{dir} --overwrite --prune --other-cluster")).ok();
            let readings = wait(restored.list(prefix).deadline(PATIENCE).consistent()).unwrap();
            let total: u64 = readings.iter().flat_map(Reading::values).map(|value| number(value)).sum();
            assert_eq!((total, Some(readings.len() as u64)), (ACCOUNTS * BALANCE, backup["keys"].as_u64()));
        }
        let file = lab.place.text("export");
        let ran = lab.run(&["export", &file, "--prefix", prefix]).ok();
        assert_whole(&fs::read_to_string(file).unwrap(), Some(&ran));
        let ran = lab.run(&["export", "-", "--prefix", prefix]).ok();
        assert_whole(&ran.out, Some(&ran));
        let commands = lab.run(&["export", "-", "--prefix", prefix, "--format", "resp"]).ok().out;
        let values = commands.split("*3\r\n$3\r\nSET\r\n").skip(1).map(|set| set.lines().nth(3).unwrap());
        assert_eq!(values.map(|value| number(value.as_bytes())).sum::<u64>(), ACCOUNTS * BALANCE);
    }
    writers.into_iter().for_each(|writer| _ = writer.stop());
}

#[test]
fn resumed_export_has_the_transactions_that_ran_in_between_or_starts_over() {
    let lab = TestLab::start(1);
    let (client, cursor) = (lab.client(), lab.place.path("all.partial.cursor"));
    open_accounts(&client);
    for (round, has_cursor) in [(0, true), (1, false)] {
        let file = half_an_export(&lab);
        transfer(&client, round, ACCOUNTS - 1);
        // The decision survives in the log.
        lab.command("kill n1").ok();
        lab.command("restart n1").ok();
        if !has_cursor {
            fs::remove_file(&cursor).unwrap();
        }
        let ran = lab.run(&["export", &file, "--resume"]).ok();
        assert_whole(&fs::read_to_string(file).unwrap(), None);
        assert_eq!(ran.err.contains("starting over"), !has_cursor, "{ran:?}");
        assert!(!cursor.exists());
    }
}

#[test]
fn export_to_a_pipe_fails_only_at_the_first_transaction() {
    let lab = TestLab::start(1);
    let client = lab.client();
    open_accounts(&client);
    fill_pipes(&client);
    piped_export(&lab, || transfer(&client, 0, ACCOUNTS - 1)).failed(1, "Discard the output");
    let ran = piped_export(&lab, || transfer(&client, 1, ACCOUNTS - 1)).ok();
    assert_whole(&ran.out, Some(&ran));
}

#[test]
#[ignore = "runs in .ci/full"]
fn exports_without_transactions_outlast_restarts_and_ring_changes() {
    let lab = TestLab::start(3);
    open_accounts(&lab.client());
    fill_pipes(&lab.client());
    let run = |commands: &[&str]| commands.iter().for_each(|command| _ = lab.command(command).ok());
    let restarts = ["kill n2", "restart n2", "wait", "kill n3", "restart n3", "wait"];
    let ran =
        piped_export(&lab, || run(&[&restarts[..], &["add", "wait", "leave n1", "wait"]].concat())).ok();
    assert_whole(&ran.out, Some(&ran));

    let file = half_an_export(&lab);
    run(&[&restarts[..], &["add", "wait"]].concat());
    let ran = lab.run(&["export", &file, "--resume"]).ok();
    assert!(!ran.err.contains("starting over"), "{ran:?}");
    assert_whole(&fs::read_to_string(file).unwrap(), None);
}
