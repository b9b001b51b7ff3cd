//! Certificates and tokens that are limited to key prefixes.

use async_std::task::block_on;
use starling::client::{Client, Code, ConnectOptions, Credentials, WatchEvent};

use crate::deployment::{Cluster, Http};
use crate::http::foreign_clients::output;
use crate::program::{PATIENCE, eventually, is_installed};

fn cluster_with_keys() -> Cluster {
    let cluster = Cluster::start(1, "");
    for key in ["bank/a", "shop", "shop/a", "shop0"] {
        cluster.run(&format!("put {key} 1")).ok();
    }
    cluster
}

#[test]
fn nodes_confine_a_certificate_to_its_prefixes() {
    let cluster = cluster_with_keys();
    cluster.local("cert client --authority @old --name shop --prefix shop/ --prefix tea --out @certs");
    let files = ["ca.pem", "shop.pem", "shop.key"].map(|file| cluster.place.path("certs").join(file));
    let credentials = Credentials::load(&files[0], &files[1], &files[2]).unwrap();
    let options = ConnectOptions::new([cluster.addresses[0].parse().unwrap()], credentials);
    let (shop, admin) = (block_on(Client::connect(options)).unwrap(), cluster.client());
    block_on(async {
        assert_eq!(shop.list("shop/").from("a").to("z").await.unwrap().keys, ["shop/a"]);
        assert_eq!(shop.atomic("teas").increment(1, None).await, Ok(1));
        for key in ["bank/a", "shop", "shop0"] {
            let codes = [
                shop.get(key).await.unwrap_err().problem().code,
                shop.delete(key).await.unwrap_err().problem().code,
                shop.atomic(key).revision().await.unwrap_err().problem().code,
                shop.list(key).await.unwrap_err().problem().code,
                shop.watch(key).await.err().unwrap().problem().code,
                shop.track_decisions(key, PATIENCE).await.err().unwrap().problem().code,
            ];
            assert_eq!(codes, [Code::Forbidden; 6]);
            assert!(shop.explain(key).await.is_err());
        }
        assert!(shop.list("").from("shop/").to("teb").await.is_err(), "shop0 lies between the prefixes");

        let mut changes = shop.watch("shop/").await.unwrap();
        for key in ["bank/a", "shop/a"] {
            admin.set(key, "2").await.unwrap();
        }
        loop {
            if let WatchEvent::Changed(change) = changes.next_event().await.unwrap() {
                break assert_eq!(change.key(), "shop/a");
            }
        }
    });

    cluster.write("rows.jsonl", "{\"key\":\"bank/b\",\"value\":\"1\"}\n");
    let import = format!(
        "import @rows.jsonl --connect {} --ca @certs/ca.pem --cert @certs/shop.pem --key @certs/shop.key",
        cluster.addresses[0]
    );
    let refused = cluster.with_words(&import, |words| cluster.place.run(words));
    assert!(refused.err.contains("access is limited"), "{}", refused.err);
    assert_eq!(cluster.run("list bank/").ok().out, "bank/a\n");

    // The HTTP API reaches the node with the node's own certificate, so it has to check the scope itself.
    if is_installed(&["curl", "--version"], "apt install curl") {
        for (key, status) in [("shop/a", "200"), ("bank/a", "403")] {
            let line = format!(
                "-s -o /dev/null -w %{{http_code}} --cacert @certs/ca.pem --cert @certs/shop.pem --key @certs/shop.key https://{}/v1/keys/{key}",
                cluster.address(0, "https")
            );
            assert_eq!(cluster.with_words(&line, |words| output("curl", words)), status);
        }
    }
}

#[test]
fn token_is_confined_to_its_prefix_until_it_expires() {
    let cluster = cluster_with_keys();
    let issue = |flags: &str| {
        let token = cluster.local(&format!("token add {flags} --file @tokens")).trim().to_owned();
        Http { token: Some(token), ..cluster.http(0) }
    };
    let (shop, brief) = (issue("shop --prefix shop/ --ttl 1h"), issue("brief --ttl 1s"));
    eventually("the token is loaded", || shop.get("/v1/keys/shop/a").status == 200);
    shop.get("/v1/keys?prefix=shop/&from=a&after=a&to=z").is(200, r#""keys":["shop/a"]"#);
    for request in [
        "GET /v1/keys/shop0",
        "GET /v1/value?key=bank/a",
        "GET /v1/entry?key=shop",
        "PUT /v1/value?key=bank/a",
        "DELETE /v1/keys/bank/a",
        "POST /v1/counters/bank/a",
        "PUT /v1/ttl?key=bank/a&ttl=1s",
        "GET /v1/keys",
        "GET /v1/keys?prefix=shop",
        "DELETE /v1/keys?prefix=bank/&confirm",
        "GET /v1/watch",
        "POST /v1/lease?key=bank/l&ttl=9s",
    ] {
        shop.send(request, &[], "").is(403, "access is limited");
    }
    shop.send("POST /v1/batch", &[], r#"{"operations":[{"op":"get","key":"bank/a"}]}"#)
        .is(200, r#""status":403"#);
    shop.send("DELETE /v1/keys?prefix=shop/&after=a&confirm", &[], "").is(200, r#""deleted":1"#);
    let is_expired = || String::from_utf8_lossy(&brief.get("/v1/keys/shop").body).contains("has expired");
    eventually("the other token expires", is_expired);
    brief.get("/v1/keys/shop").is(401, "");
}
