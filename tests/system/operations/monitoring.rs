//! Health probes and metrics, and `deploy/monitoring` in a real Prometheus.

use std::fs::{self, File};
use std::process::Command;

use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;

use crate::deployment::{Cluster, Http};
use crate::lab::poll;
use crate::program::{Process, eventually, is_installed};

const ALERTS: &str = include_str!("../../../deploy/monitoring/alerts.yml");
const DASHBOARD: &str = include_str!("../../../deploy/monitoring/grafana.json");

fn start_prometheus(cluster: &Cluster) -> (Process, Http) {
    let config = include_str!("../../../deploy/monitoring/prometheus.yml").replace("15s", "1s");
    let config = (0..3).fold(config, |config, node| {
        config.replace(&format!("192.0.2.{}:7400", node + 1), &cluster.address(node, "https"))
    });
    cluster.write("prometheus.yml", &config.replace("ca.pem", "ops.ca"));
    cluster.write("alerts.yml", ALERTS);
    let log = cluster.place.path("prometheus.log");
    let mut command = Command::new("prometheus");
    command.args([
        "--config.file=prometheus.yml",
        "--storage.tsdb.path=series",
        "--web.listen-address=127.0.0.1:0",
    ]);
    let process = Process(
        command.current_dir(cluster.place.path("")).stderr(File::create(&log).unwrap()).spawn().unwrap(),
    );
    let url = poll("Prometheus is ready", || {
        let log = fs::read_to_string(&log).ok().filter(|log| log.contains("ready to receive"))?;
        Some(format!(
            "http://{}",
            log.split_once("Listening on")?.1.split_once("address=")?.1.split_whitespace().next()?
        ))
    });
    (process, Http { url, token: None })
}

#[test]
fn prometheus_fills_the_dashboard_and_notices_a_lost_majority() {
    if !is_installed(&["promtool", "--version"], "apt install prometheus") {
        return;
    }
    let mut cluster = Cluster::start(3, "replication.staleness_sample_per_mille = 1000");
    let (_process, prometheus) = start_prometheus(&cluster);
    let http = cluster.http(0);
    http.send("PUT /v1/keys/k", &[], "v").is(200, "");
    http.get("/v1/keys/k?r=one").is(200, "v");
    eventually("the read is compared", || cluster.run("status").out.contains("staleness: 0 of 1 sampled"));

    let metrics =
        Http { token: None, ..http.clone() }.get("/metrics").is(200, r#"operation="put",result="ok"} "#);
    let file = File::open(cluster.place.write("metrics", &metrics.body)).unwrap();
    assert!(Command::new("promtool").args(["check", "metrics"]).stdin(file).status().unwrap().success());
    let has_series = |query: &str| {
        let path = format!("/api/v1/query?query={}", utf8_percent_encode(query, NON_ALPHANUMERIC));
        eventually(query, || prometheus.get(&path).is(200, "").json()["data"]["result"].get(0).is_some());
    };
    for panel in serde_json::from_str::<Value>(DASHBOARD).unwrap()["panels"].as_array().unwrap() {
        has_series(
            &panel["targets"][0]["expr"]
                .as_str()
                .unwrap()
                .replace("$job", "starling")
                .replace("$__rate_interval", "1m"),
        );
    }
    // Prometheus gets the other metrics from gateways and from node_exporter.
    cluster.run("backup @b --metrics-file @b.prom").ok();
    let file = File::open(cluster.place.path("b.prom")).unwrap();
    assert!(Command::new("promtool").args(["check", "metrics"]).stdin(file).status().unwrap().success());
    let elsewhere = fs::read_to_string(cluster.place.path("b.prom")).unwrap()
        + include_str!("../../../src/redis/metrics.rs");
    let words = [
        ALERTS,
        include_str!("../../../docs/operations/monitoring.md"),
        include_str!("../../../docs/reference/metrics.md"),
    ]
    .map(|text| text.split(|c: char| !c.is_alphanumeric() && c != '_'));
    let names = words.into_iter().flatten().filter(|word| word.starts_with("starling_") && word.len() > 9);
    names
        .filter(|name| !elsewhere.contains(name))
        .for_each(|name| has_series(&format!("{name} or {name}_bucket")));
    has_series(r#"absent(ALERTS{severity="critical"})"#);

    cluster.issue_for(5, "old", "n1");
    cluster.write("n1.toml", "nonsense");
    cluster.nodes.truncate(1);
    eventually("the node is not ready", || http.get("/ready").status == 503);
    http.get("/ready").is(503, "1 of 3 members");
    http.get("/health").is(200, "");
    http.send("PUT /v1/keys/k", &[], "w").is(503, "unavailable");
    let written = http.send("PUT /v1/keys/k?w=one", &[], "w").is(200, "");
    http.send("DELETE /v1/keys/k?w=one", &[], "").is(503, "needs a majority at any consistency level");
    http.send("DELETE /v1/keys/k?w=one", &[("Starling-Context", written.header("starling-context"))], "")
        .is(200, "");
    for alert in
        ["NodeDown", "NodeNotReady", "QuorumLost", "QuorumFailures", "CertificateEnding", "ReloadFailed"]
    {
        has_series(&format!(r#"ALERTS{{alertname="Starling{alert}"}}"#));
    }
}

#[test]
fn alert_rules_pass_their_own_tests() {
    if is_installed(&["promtool", "--version"], "apt install prometheus") {
        let arguments =
            ["test", "rules", "deploy/monitoring/alerts.test.yml", "deploy/monitoring/backup-alert.test.yml"];
        let ran = Command::new("promtool").args(arguments).output().unwrap();
        assert!(ran.status.success(), "{}", String::from_utf8_lossy(&[ran.stdout, ran.stderr].concat()));
    }
}
