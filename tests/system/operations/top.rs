//! `starling top`.

use serde_json::Value;
use starling::client::Level;

use super::Writer;
use crate::deployment::Cluster;
use crate::lab::poll;
use crate::program::{Place, Process, wait};
use crate::terminal::AtTerminal;

fn row<'a>(table: &'a Value, column: &str, text: &str) -> Option<&'a Value> {
    table.as_array()?.iter().find(|row| row[column] == text)
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs LD_PRELOAD")]
fn report_names_the_slow_disk_the_clients_and_the_keys() {
    let cluster = Cluster::with_slow_disks(3);
    let (client, http) = (cluster.client(), cluster.http(0));
    http.send("PUT /v1/keys/secret-large", &[], "VALUE".repeat(20_000)).is(200, "");
    cluster.write("n3.sync", "200000");
    let reader = Writer::start(move |_| drop(http.get("/v1/keys/secret-hot")));
    let writer = Writer::start(move |number| {
        drop(wait(client.put_blind(format!("secret/log:{number}"), "VALUE").w(Level::All)))
    });
    let report = poll("top shows the load", || {
        let report = cluster.run("top --once --json").ok().json();
        row(&report["slow_requests"], "waited_for", "n3")?;
        row(&report["clients"], "client", "token app").and(row(
            &report["clients"],
            "client",
            "ops@127.0.0.1",
        ))?;
        let growth = row(&report["prefixes"], "prefix", "secret/log:")?["growth_bytes_per_second"].as_i64();
        let sync = report["nodes"][2]["sync_micros"].as_u64();
        (growth > Some(0) && sync >= Some(200_000) && report["hot_keys"][0]["key"] == "secret-hot")
            .then_some(report)
    });
    assert!(
        report["largest_keys"][0]["key"] == "secret-large" && !report.to_string().contains("VALUE"),
        "{report}"
    );
    let log = String::from_iter(cluster.nodes.iter().map(|node| node.log()));
    assert!(log.contains("slow request") && !log.contains("secret/"), "{log}");

    let credentials = cluster.local("cert client --name shop --role writer --authority @old --out @shop");
    let text = cluster.local(&format!("top --once --connect {} {credentials}", cluster.addresses[0]));
    assert!(text.contains("slow request") && text.contains("admin") && !text.contains("secret"), "{text}");
    reader.stop();
    writer.stop();
}

#[test]
fn live_view_shows_a_key_as_text_and_restores_the_terminal() {
    let place = Place::new();
    let (_node, address) = place.lone_node();
    place.run(&["put", "a\x1b[8m\nb", "v", "--connect", &address]).ok();
    let mut top = AtTerminal::run(&place, &["top", "--connect", &address]);
    top.see(r"a\u{1b}[8m\nb");
    top.type_keys("q");
    top.see("\x1b[?1049l");
    assert!(top.ends().success());
}

#[test]
fn live_view_works_at_any_size_and_interactive_commands_end_with_their_terminal() {
    let place = Place::new();
    let (_node, address) = place.lone_node();
    let mut top = AtTerminal::run_without_sighup(&place, &["top", "--connect", &address]);
    for (rows, columns) in [(0, 0), (1, 1), (2, 200)] {
        top.resize(rows, columns);
        top.see("round trips");
    }
    top.see("q quits");
    let mut shell = AtTerminal::run_without_sighup(&place, &["shell", "--connect", &address]);
    shell.see("> ");
    for terminal in [top, shell] {
        let mut process = Process(terminal.hang_up());
        poll("the command exits", || process.0.try_wait().unwrap());
    }
}
