//! The examples of `docs/applications/client.md`, run against real nodes. The page quotes them word for word.

use std::error::Error;
use std::net::SocketAddr;

use futures_lite::StreamExt;
use starling::client::{
    Acquired, AtomicEntry, Condition, Credentials, Decided, Entries, Reading, Receipt, Transacted,
};

use super::real::{Running, start};
use super::*;

type Done = Result<(), Box<dyn Error>>;

const HALF_AN_HOUR: Duration = Duration::from_secs(30 * 60);
const HALF_A_MINUTE: Duration = Duration::from_secs(30);

async fn readme(address: SocketAddr, credentials: Credentials) -> Done {
    let client = Client::connect(ConnectOptions::new([address], credentials)).await?;
    client.set("fruit", "apple").await?;
    assert_eq!(client.get("fruit").await?.values(), ["apple"]);
    Ok(())
}

async fn greet(client: &Client) -> Done {
    client.set("greeting", "hello").await?;
    client.set("greeting", "good morning").await?;
    assert_eq!(client.get("greeting").await?.values(), ["good morning"]);
    Ok(())
}

async fn edit_a_page(client: &Client) -> Result<Receipt, Box<dyn Error>> {
    // Send the context to the browser along with the text, in a hidden form field.
    let page = client.get("page:home").await?;
    let hidden_field = page.context().to_bytes();

    // When the form is submitted, replace only the text that the user saw.
    let seen = Context::from_bytes(&hidden_field)?;
    let receipt = client.put_with(&seen, "Opening hours: 9 to 5").await?;
    if receipt.siblings > 1 {
        println!("somebody else has saved the page meanwhile: show both texts");
    }
    Ok(receipt)
}

async fn pay(client: &Client) -> Done {
    let order = client.get("order:7").await?;
    match client.put_with(order.context(), "paid").await {
        Ok(receipt) => println!("on {} disks", receipt.acks.len()),
        Err(WriteError::NotApplied { problem }) => println!("nothing has changed: {problem}"),
        Err(WriteError::Unknown(_)) => println!("it may have been written: read the key to find out"),
    }
    Ok(())
}

async fn keep_a_session(client: &Client) -> Done {
    client.put_blind("session:4711", "user 8").ttl(HALF_AN_HOUR).await?;

    // When the user returns, extend the session by half an hour.
    if !client.atomic("session:4711").set_ttl(Some(HALF_AN_HOUR)).await? {
        println!("the session has ended");
    }
    Ok(())
}

async fn count_visits(client: &Client) -> Done {
    client.increment("visits", 1).await?;
    let visits = client.get("visits").await?;
    if let Some(visits) = visits.latest() {
        println!("{} visits", String::from_utf8_lossy(visits));
    }

    // Bill the visits so far by subtracting them. Concurrent visits remain for the next bill.
    let billed = visits.latest().map(|sum| String::from_utf8_lossy(sum).parse::<i64>());
    client.increment("visits", -billed.transpose()?.unwrap_or_default()).await?;
    Ok(())
}

async fn fill_a_cart(client: &Client) -> Done {
    let cart = client.map("cart:7");
    cart.put("eggs", "12").w(Level::One).await?;
    cart.put("milk", "1").await?;

    let shown = cart.get().await?;
    for (item, amounts) in shown.fields() {
        println!("{item:?}: {:?}", amounts[0].value);
    }
    // Remove the milk that the user was shown, but not any that has been added since.
    client.map_with(shown.context()).remove("milk").await?;
    Ok(())
}

async fn write_on_conditions(client: &Client) -> Done {
    // Leader election: if several clients try this at once, only one succeeds.
    match client.put_if("leader", Condition::Absent, "n1").await? {
        Decided::Done(_) => println!("n1 leads"),
        Decided::NotDone(found) => println!("{:?} leads", found.values),
    }

    // Write the new value only if the key has not changed since it was read.
    let settings = client.get("settings").await?;
    if let Some(version) = settings.version() {
        let decided = client.put_if("settings", Condition::Version(version), "dark").await?;
        println!("changed: {}", decided.is_done());
    }
    Ok(())
}

async fn update_atomically(client: &Client) -> Done {
    // Admit ten requests every half minute. The first request starts the window.
    let count = client.atomic("rate:alice").increment(1, Some(HALF_A_MINUTE)).await?;
    println!("admitted: {}", count <= 10);

    // Redeem a code. If several clients try at once, only one gets the prize.
    let redeem = |code: &mut AtomicEntry| {
        let prize = code.value().cloned();
        code.delete();
        prize
    };
    println!("won: {:?}", client.atomic("code:7").update(redeem).await?);
    Ok(())
}

async fn write_a_report(client: &Client) -> Done {
    if let Acquired::Held(mut lease) = client.acquire("nightly report", "n1", HALF_A_MINUTE).await? {
        // The service that stores the report can reject it if it has already seen a higher fencing token.
        let token = lease.token();
        println!("writes the first half with the token {token}");
        if lease.renew().await? {
            println!("writes the second half");
        }
        lease.release().await?;
    }
    Ok(())
}

async fn transfer(client: &Client) -> Result<(), Box<dyn Error + Send + Sync>> {
    type Failure = Box<dyn std::error::Error + Send + Sync>;

    fn transfer(entries: &mut Entries, amount: i64) -> Result<(), Failure> {
        for (name, change) in [("account:alice", -amount), ("account:bob", amount)] {
            let balance: i64 = str::from_utf8(entries[name].value().ok_or("no such account")?)?.parse()?;
            if balance + change < 0 {
                return Err("not enough money".into());
            }
            entries[name].set((balance + change).to_string());
        }
        Ok(())
    }

    client.transaction(["account:alice", "account:bob"]).run(|entries| transfer(entries, 30)).await?;
    Ok(())
}

async fn sign_up(client: &Client) -> Done {
    let sign_up = client.when("email:ada", Condition::Absent).set("email:ada", "u1").set("user:u1", "Ada");
    match sign_up.await? {
        Transacted::Done => println!("welcome"),
        Transacted::NotDone(found) => println!("the address is taken: {found:?}"),
    }
    Ok(())
}

async fn read_balances(client: &Client) -> Result<Vec<Reading>, Box<dyn Error>> {
    let both = client.get_many(["account:alice", "account:bob"]).consistent().await?;
    let all = client.list("account:").consistent().await?;
    Ok([both, all].concat())
}

async fn list_orders(client: &Client) -> Result<Vec<Bytes>, Box<dyn Error>> {
    let mut page = client.list("order:").limit(100).await?;
    let mut orders = page.keys;
    while let Some(last) = page.next {
        page = client.list("order:").after(last).limit(100).await?;
        orders.extend(page.keys);
    }
    Ok(orders)
}

async fn print_orders(client: &Client) -> Done {
    let mut orders = client.list("order:").values();
    while let Some(order) = orders.try_next().await? {
        println!("{:?}: {:?}", order.key(), order.values());
    }
    Ok(())
}

async fn delete_orders(client: &Client) -> Done {
    let deletion = client.delete_prefix("order:");
    println!("deleting {} orders", deletion.count().await?);
    let done = deletion.await?;
    println!("deleted {}", done.deleted);
    Ok(())
}

#[test]
fn the_examples_of_the_manual_work() {
    block_on(async {
        let dir = tempfile::tempdir().unwrap();
        let authority = Authority::create("test").unwrap();
        let first = start(&authority, dir.path(), "n1", &[]).await;
        let mut nodes = Vec::from([first]);
        for name in ["n2", "n3"] {
            nodes.push(start(&authority, dir.path(), name, &[nodes[0].address]).await);
        }
        let credentials = authority.issue_client("tester", Role::Writer).unwrap().credentials().unwrap();
        let client = Client::connect(ConnectOptions::new([nodes[0].address], credentials)).await.unwrap();
        // Until the cluster is bootstrapped, nodes answer that they are not ready, and the client retries.
        client.put_blind("page:home", "Welcome").deadline(Duration::from_secs(30)).await.unwrap();

        assert_eq!(edit_a_page(&client).await.unwrap().siblings, 1);
        assert_eq!(client.get("page:home").await.unwrap().values(), ["Opening hours: 9 to 5"]);

        readme(nodes[0].address, authority.issue_client("app", Role::Writer).unwrap().credentials().unwrap())
            .await
            .unwrap();
        greet(&client).await.unwrap();
        pay(&client).await.unwrap();
        assert_eq!(client.get("order:7").await.unwrap().values(), ["paid"]);

        keep_a_session(&client).await.unwrap();
        assert_eq!(client.get("session:4711").await.unwrap().values(), ["user 8"]);

        client.increment("visits", 41).await.unwrap();
        count_visits(&client).await.unwrap();
        assert_eq!(client.get("visits").await.unwrap().values(), ["0"]);

        fill_a_cart(&client).await.unwrap();
        assert_eq!(client.get("cart:7").await.unwrap().values(), ["eggs=12"]);

        client.put_blind("settings", "light").await.unwrap();
        write_on_conditions(&client).await.unwrap();
        assert_eq!(client.get("leader").await.unwrap().values(), ["n1"]);
        assert_eq!(client.get("settings").await.unwrap().values(), ["dark"]);

        client.put_blind("code:7", "a pear").await.unwrap();
        update_atomically(&client).await.unwrap();
        assert_eq!(client.get("rate:alice").await.unwrap().values(), ["1"]);
        assert!(client.get("code:7").await.unwrap().is_deleted());

        write_a_report(&client).await.unwrap();
        assert!(client.get("nightly report").await.unwrap().is_deleted());

        client.set("account:alice", "100").await.unwrap();
        client.set("account:bob", "20").await.unwrap();
        transfer(&client).await.unwrap();
        let balances = read_balances(&client).await.unwrap();
        assert_eq!(Vec::from_iter(balances.iter().flat_map(Reading::values)), ["70", "50", "70", "50"]);
        sign_up(&client).await.unwrap();
        assert_eq!(client.get("user:u1").await.unwrap().values(), ["Ada"]);

        let orders = (0..250).map(|order| client.put_blind(format!("order:{order}"), "new"));
        assert!(client.batch(orders).await.iter().all(Result::is_ok));
        assert_eq!(list_orders(&client).await.unwrap().len(), 250);
        print_orders(&client).await.unwrap();
        delete_orders(&client).await.unwrap();
        assert!(list_orders(&client).await.unwrap().is_empty());

        client.close().await;
        for Running { stop, ended, .. } in nodes {
            stop.send(()).await.unwrap();
            ended.await.unwrap();
        }
    });
}
