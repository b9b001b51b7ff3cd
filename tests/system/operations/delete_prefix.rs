//! Prefix deletion through the command line, HTTP and the library.

use std::time::Duration;

use serde_json::json;
use starling::client::{Acquired, Client, Code, Condition, Level};

use crate::deployment::Cluster;
use crate::lab::poll;
use crate::program::{PATIENCE, wait};
use crate::terminal::AtTerminal;

const HOUR: Duration = Duration::from_secs(3_600);

fn fill(client: &Client, prefix: &str, count: usize) {
    let puts =
        (0..count).map(|number| client.put_blind(format!("{prefix}{number:04}"), "x").deadline(PATIENCE));
    assert!(wait(client.batch(puts)).iter().all(Result::is_ok));
}

#[test]
fn every_kind_of_key_is_deleted_after_a_confirmation_except_held_leases() {
    let cluster = Cluster::start(1, "");
    let (client, http) = (cluster.client(), cluster.http(0));
    fill(&client, "old:", 1_100);
    for write in [
        client.put_blind("old", "outside"),
        client.put_blind("old;", "outside"),
        client.put_blind("old:0000", "sibling"),
        client.put_blind(b"old:\xff", "never expires, so no lease 0123456789abcdef"),
        client.increment("old:counter", 5),
    ] {
        wait(write).unwrap();
    }
    wait(client.put_if("old:session", Condition::Absent, "register").ttl(HOUR)).unwrap();
    let Acquired::Held(mut lease) = wait(client.acquire("old:lease", "me", HOUR)).unwrap() else { panic!() };

    cluster.run("delete --prefix old:").failed(1, "found 1104 keys with the prefix old:");
    cluster.run("delete --prefix= --yes").failed(2, "--all");
    for conflict in ["old --prefix old: --yes", "old --dry-run", "--prefix old: --yes --if-value x", "--yes"]
    {
        assert_eq!(cluster.run(&format!("delete {conflict}")).code, Some(2), "{conflict}");
    }
    http.send("DELETE /v1/keys?prefix=old:", &[], "").is(400, "confirm");
    http.send("DELETE /v1/keys?confirm", &[], "").is(400, "the prefix is empty");
    http.send("DELETE /v1/keys?prefix=old:&confirm", &[("If-Match", "*")], "")
        .is(400, "cannot have a condition");
    assert_eq!(wait(client.delete_prefix("")).unwrap_err().problem.code, Code::BadRequest);
    http.send("DELETE /v1/keys?prefix=old:&confirm&dry_run", &[], "").is(200, r#"{"count":1104}"#);
    assert_eq!(cluster.run("delete --all --yes --dry-run --json").ok().json(), json!({"count": 1106}));

    let line = format!(
        "delete --prefix old: --connect {} --ca @ops.ca --cert @ops.pem --key @ops.key",
        cluster.addresses[0]
    );
    for (answer, result) in
        [("\r", "nothing was deleted"), ("y\r", "deleted 1103 keys; kept 1 key in use as a lease")]
    {
        let mut terminal = cluster.with_words(&line, |words| AtTerminal::run(&cluster.place, words));
        terminal.see("Delete 1104 keys with the prefix old:?");
        terminal.type_keys(answer);
        terminal.see(result);
    }
    assert_eq!(wait(client.list("")).unwrap().keys, ["old", "old:lease", "old;"]);

    fill(&client, "old:", 5);
    let (mut deleted, mut next) = (Vec::new(), json!("/v1/keys?prefix=old:&confirm&limit=2"));
    while let Some(page) = next.as_str().map(|next| http.send(&format!("DELETE {next}"), &[], "").json()) {
        deleted.push(page["deleted"].as_u64().unwrap());
        next = page["next"].clone();
    }
    assert_eq!(deleted[..3], [2, 2, 1]);
    assert_eq!(cluster.run("delete --all --yes --json").ok().json()["deleted"], 2);
    assert_eq!(wait(client.list("")).unwrap().keys, ["old:lease"]);
    assert!(wait(lease.renew()).unwrap());
}

#[test]
fn failed_deletion_reports_its_progress_and_can_be_repeated() {
    let mut cluster = Cluster::start(4, "");
    let (client, http) = (cluster.client(), cluster.http(0));
    fill(&client, "k", 60);
    cluster.nodes.pop();
    cluster.addresses.pop();
    // With w=all, only keys that have no replica on the stopped node can be deleted.
    let reply = poll("the listing avoids the stopped node", || {
        Some(http.send("DELETE /v1/keys?prefix=k&confirm&w=all", &[], "")).filter(|reply| reply.status != 503)
    });
    let deleted = reply.is(504, "incomplete").json()["deleted"].as_u64().unwrap();
    assert!(deleted < 60);

    // The deletion stops at its first failure, so the key that sorts first must be one that it can delete.
    let avoids_stopped_node =
        |key: &String| wait(client.get(key).r(Level::All).wait_for_owners(Duration::ZERO)).is_ok();
    let first = (0..200).map(|number| format!("l-{number}")).find(avoids_stopped_node).unwrap();
    wait(client.put_blind(first, "x").deadline(PATIENCE)).unwrap();
    fill(&client, "l", 59);
    let error = wait(client.delete_prefix("l").w(Level::All).wait_for_owners(Duration::ZERO)).unwrap_err();
    let left = wait(client.delete_prefix("l").deadline(PATIENCE).count()).unwrap();
    assert!(
        error.deleted > 0 && (error.deleted..=error.deleted + error.unknown).contains(&(60 - left)),
        "{error:?}"
    );
    cluster.run("delete --all --yes --deadline 60s").ok();
    assert_eq!(cluster.run("list --count --deadline 60s").ok().out, "0\n");
}
