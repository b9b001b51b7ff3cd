//! A shopping cart that survives partitions: read all versions, merge them, write one back.
//!
//! ```text
//! starling lab --nodes 3                                        # in another terminal; it prints the addresses
//! cargo run --example read_modify_write -- 127.0.0.1:PORT apple
//! ```

use std::collections::BTreeSet;
use std::error::Error;

use async_std::task;
use starling::client::{Authority, Bytes, Client, CommittedWithConflict, ConnectOptions, Role, Updated};

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let (Some(address), Some(item)) = (arguments.next(), arguments.next()) else {
        return Err("usage: read_modify_write ADDRESS ITEM".into());
    };
    task::block_on(add(&address, &item))
}

async fn add(address: &str, item: &str) -> Result<(), Box<dyn Error>> {
    // For local development, the development CA issues the client certificate. For a real cluster, load the
    // one that its CA issued with `Credentials::load`.
    let authority = Authority::load_or_create_development()?;
    let credentials = authority.issue_client("example", Role::Writer)?.credentials()?;
    let client = Client::connect(ConnectOptions::new([address.parse()?], credentials)).await?;

    // The closure gets every concurrent version of the cart. Merge them by set union, which is idempotent
    // (merging twice does no harm) and loses no added item.
    let updated = client
        .update("cart", |carts: &[Bytes]| {
            let mut items: BTreeSet<&[u8]> = carts.iter().flat_map(items_of).collect();
            items.insert(item.as_bytes());
            items.into_iter().collect::<Vec<_>>().join(&b',')
        })
        .await;
    match updated {
        Ok(Updated::Written(receipt)) => println!("written to {} nodes", receipt.acks.len()),
        Ok(Updated::Kept(_)) => println!("nothing to change"),
        // The write committed, but concurrent carts remain as siblings. Do not retry: the next update merges
        // them.
        Err(CommittedWithConflict(left)) => println!("written, but not merged: {}", left.reason),
        Err(error) => return Err(error.into()),
    }

    let cart = client.get("cart").await?;
    for item in cart.values().iter().flat_map(items_of) {
        println!("in the cart: {}", String::from_utf8_lossy(item));
    }
    client.close().await;
    Ok(())
}

fn items_of(cart: &Bytes) -> impl Iterator<Item = &[u8]> {
    cart.split(|byte| *byte == b',').filter(|item| !item.is_empty())
}
