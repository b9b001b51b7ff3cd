//! A three-node cluster inside one program, which loses a node and none of its data. It writes to `./data`.

use std::time::Duration;

use starling::client::Level;
use starling::node::{Node, Options};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let options = |name| Options::new(format!("data/{name}")).listen("127.0.0.1:0").bootstrap(3);
    let first = Node::start(options("a")).await?;
    let second = Node::start(options("b").seed(first.address())).await?;
    let third = Node::start(options("c").seed(first.address())).await?;
    for node in [&first, &second, &third] {
        node.ready(Duration::from_secs(60)).await?;
    }
    first.client().await?.set("fruit", "apple").w(Level::All).await?;
    first.stop().await?;
    let reading = third.client().await?.get("fruit").await?;
    println!("{}", String::from_utf8_lossy(&reading.values()[0]));
    Ok(())
}
