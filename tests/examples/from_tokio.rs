//! Using the client from tokio: many concurrent requests over one connection per node.
//!
//! ```text
//! cargo run --example from_tokio -- 127.0.0.1:PORT
//! ```

use std::error::Error;

use starling::client::{Authority, Client, ConnectOptions, Level, Role, WriteError};

// The client runs its own timers and sockets on async-std's threads, so tokio's drivers need not be enabled.
#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn Error>> {
    let address = std::env::args().nth(1).ok_or("usage: from_tokio ADDRESS")?;
    let authority = Authority::load_or_create_development()?;
    let credentials = authority.issue_client("example", Role::Writer)?.credentials()?;
    let client = Client::connect(ConnectOptions::new([address.parse()?], credentials)).await?;

    // `put_blind` suits keys that are written only once, like these measurements. A client is cheap to clone.
    let writers: Vec<_> = (0..100)
        .map(|number| {
            let client = client.clone();
            tokio::spawn(async move {
                let key = format!("measurement:{number}");
                client.put_blind(key, format!("{number} degrees")).w(Level::All).await
            })
        })
        .collect();
    for writer in writers {
        match writer.await? {
            Ok(_) => {}
            // The write had no effect and never will, so it is safe to retry it or to drop it.
            Err(WriteError::NotApplied { problem }) => println!("not written: {problem}"),
            // The write may or may not take effect. Read the key to find out.
            Err(WriteError::Unknown(unknown)) => println!("perhaps written: {}", unknown.problem),
        }
    }

    let reading = client.get("measurement:42").await?;
    println!("{:?}", reading.latest());
    client.close().await;
    Ok(())
}
