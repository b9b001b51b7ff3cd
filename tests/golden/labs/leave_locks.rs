//! Leaves two transactions unfinished, for `make.py`. One has committed, and the other has not.

#[path = "../../support/dead_client.rs"]
mod dead_client;

use std::time::Duration;

use starling::client::{Authority, Client, ConnectOptions, Role};

fn main() -> Result<(), Box<dyn std::error::Error>> {
    let node = std::env::args().nth(1).ok_or("usage: leave_locks ADDRESS")?.parse()?;
    let credentials =
        Authority::load_or_create_development()?.issue_client("sample", Role::Writer)?.credentials()?;
    async_std::task::block_on(async {
        let (client, patience) =
            (Client::connect(ConnectOptions::new([node], credentials)).await?, Duration::from_secs(20));
        for key in ["committed/a", "committed/b"] {
            client.set(key, "old").await?;
        }
        dead_client::abandon_transaction(&client, ["committed/a", "committed/b"], "new", true, patience)
            .await;
        dead_client::abandon_transaction(&client, ["aborted/a", "aborted/b"], "new", false, patience).await;
        Ok(())
    })
}
