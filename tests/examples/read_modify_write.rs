//! A high score: read all versions, merge them, write one back.
//!
//! ```text
//! starling lab --nodes 3                                        # in another terminal; it prints the addresses
//! cargo run --example read_modify_write -- 127.0.0.1:PORT 42
//! ```

use std::cmp::max;
use std::error::Error;

use async_std::task;
use starling::client::{Authority, Bytes, Client, CommittedWithConflict, ConnectOptions, Role, Updated};

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let (Some(address), Some(score)) = (arguments.next(), arguments.next()) else {
        return Err("usage: read_modify_write ADDRESS SCORE".into());
    };
    task::block_on(submit(&address, score.parse()?))
}

async fn submit(address: &str, score: u64) -> Result<(), Box<dyn Error>> {
    // For local development, the development CA issues the client certificate. For a real cluster, load the
    // one that its CA issued with `Credentials::load`.
    let authority = Authority::load_or_create_development()?;
    let credentials = authority.issue_client("example", Role::Writer)?.credentials()?;
    let client = Client::connect(ConnectOptions::new([address.parse()?], credentials)).await?;

    // The closure gets all concurrent values. It may run again on its own result, so it must be idempotent.
    let updated = client
        .update("high score", |scores: &[Bytes]| scores.iter().flat_map(number).fold(score, max).to_string())
        .await;
    match updated {
        Ok(Updated::Written(receipt)) => println!("written to {} nodes", receipt.acks.len()),
        Ok(Updated::Kept(_)) => println!("nothing to change"),
        // The write committed, but concurrent scores remain as siblings. Do not retry: the next update merges
        // them.
        Err(CommittedWithConflict(left)) => println!("written, but not merged: {}", left.reason),
        Err(error) => return Err(error.into()),
    }

    let reading = client.get("high score").await?;
    println!("the high score is {}", reading.values().iter().flat_map(number).fold(0, max));
    client.close().await;
    Ok(())
}

fn number(value: &Bytes) -> Option<u64> {
    str::from_utf8(value).ok()?.parse().ok()
}
