#![allow(clippy::unwrap_used, reason = "tests may panic")]

use std::collections::BTreeMap;
use std::sync::Mutex;

use super::*;

type Hosts = Arc<Mutex<BTreeMap<&'static str, Vec<&'static str>>>>;

/// A resolver for these hosts, and its lookup table, which a test may change.
fn hosts(all: &[(&'static str, &[&'static str])]) -> (Hosts, Resolver) {
    let hosts: Hosts = Arc::new(Mutex::new(all.iter().map(|(name, ips)| (*name, ips.to_vec())).collect()));
    let known = Arc::clone(&hosts);
    let resolver = Resolver::new(move |text| {
        if let Ok(address) = text.parse() {
            return Ok(vec![address]);
        }
        let (host, port) = text.rsplit_once(':').unwrap();
        let ips = known.lock().unwrap().get(host).cloned();
        let ips = ips.ok_or_else(|| io::Error::other("unknown host"))?;
        Ok(ips.iter().map(|ip| SocketAddr::new(ip.parse().unwrap(), port.parse().unwrap())).collect())
    });
    (hosts, resolver)
}

fn names(seeds: &[&str], advertise: &[&str], listen: &str, resolver: &Resolver) -> Result<HostNames, String> {
    let owned = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
    HostNames::new(&owned(seeds), &owned(advertise), listen.parse().unwrap(), resolver.clone())
        .map_err(|error| error.to_string())
}

fn addresses(texts: &[&str]) -> Vec<SocketAddr> {
    texts.iter().map(|text| text.parse().unwrap()).collect()
}

#[test]
fn unresolved_seed_is_omitted_until_it_resolves() {
    let (hosts, resolver) = hosts(&[("db1", &["10.0.0.1"])]);
    let mut names = names(&["db1:7400", "db2:7400"], &[], "0.0.0.0:7400", &resolver).unwrap();
    assert_eq!(names.seed_addresses(), addresses(&["10.0.0.1:7400"]));
    assert!(names.has_unresolved_name() && !names.awaits_seeds());
    hosts.lock().unwrap().insert("db2", vec!["10.0.0.2"]);
    names.refresh();
    assert_eq!(names.seed_addresses(), addresses(&["10.0.0.1:7400", "10.0.0.2:7400"]));
    hosts.lock().unwrap().clear();
    names.refresh();
    assert_eq!(names.seed_addresses().len(), 2, "a failed lookup keeps the known addresses");
    assert!(names.has_unresolved_name());
}

#[test]
fn node_awaits_seeds_when_none_resolves() {
    let (_, resolver) = hosts(&[]);
    assert!(names(&["db1:7400"], &[], "10.0.0.3:7400", &resolver).unwrap().awaits_seeds());
    assert!(!names(&[], &[], "10.0.0.3:7400", &resolver).unwrap().awaits_seeds());
}

#[test]
fn advertised_name_is_resolved_again_and_address_order_is_ignored() {
    let (hosts, resolver) = hosts(&[("me", &["fd00::1", "10.0.0.1", "10.0.1.1"])]);
    let mut names = names(&[], &["me:7400"], "0.0.0.0:7400", &resolver).unwrap();
    assert_eq!(names.own_addresses(), addresses(&["10.0.0.1:7400", "10.0.1.1:7400"]));
    hosts.lock().unwrap().insert("me", vec!["10.0.1.1", "10.0.0.1"]);
    names.refresh();
    assert_eq!(names.own_addresses(), addresses(&["10.0.0.1:7400", "10.0.1.1:7400"]));
    hosts.lock().unwrap().insert("me", vec!["10.0.2.1"]);
    names.refresh();
    assert_eq!(names.own_addresses(), addresses(&["10.0.2.1:7400"]));
}

#[test]
fn listen_address_is_advertised_when_no_other_is_usable() {
    let (_, resolver) = hosts(&[]);
    let mut picked = names(&[], &["127.0.0.1:0"], "127.0.0.1:0", &resolver).unwrap();
    picked.set_listen_address("127.0.0.1:9".parse().unwrap());
    assert_eq!(picked.own_addresses(), addresses(&["127.0.0.1:9"]));
    assert_eq!(
        names(&[], &["me:1"], "10.0.0.1:7400", &resolver).unwrap().own_addresses(),
        addresses(&["10.0.0.1:7400"])
    );
    assert_eq!(names(&[], &["me:1"], "0.0.0.0:7400", &resolver).unwrap().own_addresses(), []);
}

#[test]
fn host_without_a_port_is_a_seed_on_the_default_port_or_advertised_on_the_listen_port() {
    let (_, resolver) = hosts(&[("db1", &["10.0.0.1"])]);
    let names = names(&["db1", ":7401"], &["10.0.0.2"], "0.0.0.0:7500", &resolver).unwrap();
    assert_eq!(names.seed_addresses(), addresses(&["10.0.0.1:7400", "127.0.0.1:7401"]));
    assert_eq!(names.own_addresses(), addresses(&["10.0.0.2:7500"]));
}

#[test]
fn malformed_addresses_are_errors() {
    let (_, resolver) = hosts(&[]);
    let system = Resolver::default();
    for (text, reason) in [
        ("", "it is empty"),
        ("db1:http", "\"http\" is not a valid port"),
        ("db1:70000", "\"70000\" is not a valid port"),
        ("http://db1:7400", "is not a valid host name"),
        ("10.0.0.256:7400", "is not a valid HOST:PORT"),
    ] {
        for resolver in [&resolver, &system] {
            let error = names(&[text], &[], "127.0.0.1:1", resolver).unwrap_err();
            assert!(error.contains(reason) && error.contains("seeds"), "{text}: {error}");
        }
    }
}

#[test]
fn names_are_looked_up_often_while_caches_may_be_stale() {
    let is_due = |uptime, since_lookup, has_problem| {
        is_lookup_due(Duration::from_secs(uptime), Duration::from_secs(since_lookup), has_problem)
    };
    assert!(is_due(35, 5, false));
    assert!(!is_due(600, 5, false));
    assert!(is_due(600, 5, true) && is_due(600, 60, false));
}
