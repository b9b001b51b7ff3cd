//! A client of the bank. It runs as a process of its own, so that it can be killed at any step of a transaction.

use std::io::{self, Write};
use std::path::Path;
use std::time::Duration;

use futures_lite::future::block_on;
use starling_client::{Client, ConnectOptions, Entries};
use starling_core::rng::Rng;

use super::accounts::{self, BALANCE};
use crate::record::{LabError, LabRecord};

const TRANSFERS_IN_FLIGHT: usize = 2;

/// Leaves CPU time for the soak's other clients.
const PAUSE_MAX_MS: u64 = 40;

type Error = Box<dyn std::error::Error + Send + Sync>;

/// Transfers money in the lab in `dir` until standard input ends. Prints one byte for each committed transfer.
pub fn run(dir: &Path, seed: u64) -> Result<(), LabError> {
    let record = LabRecord::load(dir)?;
    let options = ConnectOptions::new(record.addresses(), record.client_credentials()?);
    std::thread::spawn(move || {
        let (client, mut rng) = (connect(&options), Rng::from_number(seed));
        for _ in 0..TRANSFERS_IN_FLIGHT {
            let (client, rng) = (client.clone(), rng.fork());
            std::thread::spawn(move || keep_transferring(&client, rng));
        }
    });
    // The input ends when the soak does, however it exits.
    let _ = io::copy(&mut io::stdin(), &mut io::sink());
    Ok(())
}

fn connect(options: &ConnectOptions) -> Client {
    loop {
        match block_on(Client::connect(options.clone())) {
            Ok(client) => return client,
            Err(_) => std::thread::sleep(Duration::from_millis(PAUSE_MAX_MS)),
        }
    }
}

fn keep_transferring(client: &Client, mut rng: Rng) {
    let names = accounts::names();
    loop {
        let keys = Vec::from_iter((0..rng.between(2, 4)).map(|_| names[rng.index(names.len())].clone()));
        let amount = rng.between(1, BALANCE);
        if block_on(client.transaction(keys.clone()).run(move |entries| transfer(entries, &keys, amount)))
            .is_ok()
        {
            let _ = io::stdout().write_all(b"\n");
        }
        std::thread::sleep(Duration::from_millis(rng.below(PAUSE_MAX_MS)));
    }
}

/// Moves up to `amount` from each account to the next. An empty account is deleted.
fn transfer(entries: &mut Entries, keys: &[String], amount: u64) -> Result<(), Error> {
    let balance =
        |entries: &Entries, key: &str| entries[key].value().map_or(Ok(0), |value| accounts::parse(value));
    for [from, to] in keys.array_windows() {
        let held = balance(entries, from)?;
        let moved = held.min(amount);
        match held - moved {
            0 => entries[from.as_str()].delete(),
            left => entries[from.as_str()].set(left.to_string()),
        }
        let sum = balance(entries, to)? + moved;
        entries[to.as_str()].set(sum.to_string());
    }
    Ok(())
}
