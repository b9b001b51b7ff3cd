//! The life cycle of client connections: admission, certificate expiry, draining and reconnecting.

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::sync::Arc;

use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, Issuer, KeyPair, SanType};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use starling::client::{Client, Code, ConnectOptions, Credentials, WriteError};
use starling::transport::tls::default_provider;
use time::{Duration, OffsetDateTime};

use crate::browser::Browser;
use crate::deployment::{Cluster, Http};
use crate::lab::poll;
use crate::program::{
    PATIENCE, Place, eventually, free_address, free_tcp_address, is_installed, signal, wait,
};

/// An HTTP/1.1 connection that stays open between requests.
struct KeepAlive<S>(BufReader<S>);

fn connect(address: &str) -> TcpStream {
    let stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    stream
}

impl<S: Read + Write> KeepAlive<S> {
    /// Sends `bytes` and returns the next response, or an empty string if the connection fails.
    fn send(&mut self, bytes: &str) -> String {
        let _ = self.0.get_mut().write_all(bytes.as_bytes());
        let mut response = String::new();
        while self.0.read_line(&mut response).is_ok_and(|length| length > 2) {}
        let length = response.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
        self.0.by_ref().take(length.unwrap_or(0)).read_to_string(&mut response).unwrap();
        response
    }
}

fn status_request(token: &str) -> String {
    format!("GET /v1/status HTTP/1.1\r\nAuthorization: Bearer {token}\r\n\r\n")
}

fn authenticated(address: &str, token: &str) -> KeepAlive<TcpStream> {
    poll("an authenticated connection", || {
        let mut connection = KeepAlive(BufReader::new(connect(address)));
        connection.send(&status_request(token)).starts_with("HTTP/1.1 200").then_some(connection)
    })
}

#[test]
fn only_anonymous_connections_are_evicted() {
    let cluster = Cluster::start(1, "http.connections_max = 3");
    let (address, http) = (cluster.address(0, "http"), cluster.http(0));
    let mut first = authenticated(&address, &cluster.token);
    let mut anonymous: Vec<TcpStream> = (0..50).map(|_| connect(&address)).collect();
    http.send("PUT /v1/value?key=k", &[], "v").is(200, "committed");
    assert_eq!(anonymous[0].read(&mut [0]).unwrap(), 0, "the oldest anonymous connection is closed");
    assert!(first.send(&status_request(&cluster.token)).starts_with("HTTP/1.1 200"));

    let _others = [(); 2].map(|()| authenticated(&address, &cluster.token));
    http.get("/v1/keys").is(503, "3 connections");
    http.get("/v1/watch").is(200, "retry: 1000\nevent: waiting\ndata: {\"event\":\"waiting\",\"error\":{");
    http.get("/health").is(200, "");
}

/// A writer's certificate and key, valid for a few seconds.
fn short_lived_certificate(cluster: &Cluster) -> (String, String) {
    let read = |file| fs::read_to_string(cluster.place.path(file)).unwrap();
    let issuer =
        Issuer::from_ca_cert_pem(&read("old/ca.pem"), KeyPair::from_pem(&read("old/ca.key")).unwrap());
    let mut params = CertificateParams::default();
    params.not_after = OffsetDateTime::now_utc() + Duration::seconds(4);
    params.subject_alt_names.push(SanType::URI("starling://client/writer/brief".try_into().unwrap()));
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    let key = KeyPair::generate().unwrap();
    (params.signed_by(&key, &issuer.unwrap()).unwrap().pem(), key.serialize_pem())
}

fn tls_connection(
    address: &str,
    ca: &str,
    certificate: &str,
    key: &str,
) -> KeepAlive<impl Read + Write + use<>> {
    let der = |pem: &str| CertificateDer::from_pem_slice(pem.as_bytes()).unwrap();
    let mut roots = RootCertStore::empty();
    roots.add(der(ca)).unwrap();
    let config = ClientConfig::builder_with_provider(Arc::new(default_provider()))
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(
            vec![der(certificate)],
            PrivateKeyDer::from_pem_slice(key.as_bytes()).unwrap(),
        );
    let tls = ClientConnection::new(Arc::new(config.unwrap()), "localhost".try_into().unwrap()).unwrap();
    KeepAlive(BufReader::new(StreamOwned::new(tls, connect(address))))
}

#[test]
fn expired_certificate_stops_working_on_open_connections() {
    const REQUEST: &str = "GET /v1/status HTTP/1.1\r\n\r\n";
    let cluster = Cluster::start(1, "");
    let ca = fs::read_to_string(cluster.place.path("ops.ca")).unwrap();
    // On a slow machine the certificate may expire before both connections are open.
    let (mut https, client) = poll("connections with a valid certificate", || {
        let (certificate, key) = short_lived_certificate(&cluster);
        let credentials = Credentials::from_pem(&ca, &certificate, &key).ok()?;
        let options = ConnectOptions::new([cluster.addresses[0].parse().unwrap()], credentials);
        let client = wait(Client::connect(options)).ok()?;
        let mut https = tls_connection(&cluster.address(0, "https"), &ca, &certificate, &key);
        let works = https.send(REQUEST).starts_with("HTTP/1.1 200") && wait(client.get("k")).is_ok();
        works.then_some((https, client))
    });
    let refusal = poll("a refusal", || Some(https.send(REQUEST)).filter(|reply| !reply.contains("200 OK")));
    for part in ["HTTP/1.1 401", "has expired", "connection: close"] {
        assert!(refusal.contains(part), "{refusal}");
    }
    let Err(WriteError::NotApplied { problem }) = wait(client.put_blind("k", "v")) else {
        panic!("not refused")
    };
    assert!(problem.code == Code::Forbidden && problem.message.contains("has expired"), "{problem}");
    cluster.http(0).get("/v1/value?key=k").is(404, "");
}

#[test]
fn stopping_node_finishes_requests_in_flight() {
    let mut cluster = Cluster::start(1, "");
    let address = cluster.address(0, "http");
    let mut idle = authenticated(&address, &cluster.token);
    let mut events = cluster.http(0).open("GET /v1/watch", &[], b"").into_body().into_reader();
    let mut upload = authenticated(&address, &cluster.token);
    let head = format!(
        "PUT /v1/value?key=k HTTP/1.1\r\nAuthorization: Bearer {}\r\nContent-Length: 5\r\nExpect: 100-continue\r\n\r\n",
        cluster.token
    );
    assert!(upload.send(&head).starts_with("HTTP/1.1 100"));

    signal(cluster.nodes[0].child.id().into(), "-TERM");
    assert_eq!(idle.send(""), "", "an idle connection is closed");
    assert!(TcpStream::connect(&address).is_err());
    let response = upload.send("apple");
    assert!(response.contains("committed") && response.contains("connection: close"), "{response}");
    let mut text = String::new();
    events.read_to_string(&mut text).unwrap();
    assert!(text.contains("event: waiting") && text.contains("the node is stopping"), "{text}");
    assert!(cluster.nodes[0].child.wait().unwrap().success());
    assert!(!cluster.nodes[0].log().contains("still in flight"));
}

#[test]
fn event_source_survives_an_overloaded_node_and_a_restart() {
    let Some(browser) = Browser::start() else { return };
    let place = Place::new();
    let (tokens, data, listen) = (place.text("tokens"), place.text("data"), free_address().to_string());
    let token = place.run(&["token", "add", "app", "--file", &tokens]).ok().out.trim().to_owned();
    let address = free_tcp_address().to_string();
    let config =
        place.write("node.toml", format!("[http]\nlisten = '{address}'\nconnections_max = 4").as_bytes());
    let start = || {
        let node =
            place.node(&["--data", &data, "--listen", &listen, "--tokens", &tokens, "--config", &config]);
        eventually("the node listens", || node.log().contains("listening for HTTP/1.1"));
        node
    };
    let sees = |text: &str| eventually(text, || browser.evaluate("seen").to_string().contains(text));

    let mut node = start();
    let all_slots = [(); 4].map(|()| authenticated(&address, &token));
    browser.open(&format!("http://{address}/health"));
    browser.evaluate(&format!(
        "window.seen = [], window.events = new EventSource('/v1/watch?access_token={token}'),
         ['waiting', 'checkpoint', 'change'].forEach(name => events.addEventListener(name, event => seen.push(event.data)))"
    ));
    sees("overloaded");
    drop(all_slots);
    sees("checkpoint");

    signal(node.child.id().into(), "-TERM");
    sees("the node is stopping");
    node.child.wait().unwrap();
    let _node = start();
    let http = Http { url: format!("http://{address}"), token: Some(token) };
    eventually("a write succeeds after the restart", || {
        http.send("PUT /v1/value?key=k", &[], "after the restart").status == 200
    });
    sees("after the restart");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs network namespaces")]
fn dual_stack_node_serves_http_without_an_ipv6_loopback_address() {
    let tools = ["unshare", "--map-root-user", "--net", "sh", "-c", "ip link && curl --version"];
    if !is_installed(&tools, "apt install iproute2 curl, and allow user namespaces") {
        return;
    }
    // The ports are private to the network namespace. The advertised address does not lead back to the node, as behind NAT.
    let script = r#"
        ip link set lo up && ip -6 address flush dev lo || exit
        token=$("$0" token add app --file tokens)
        "$0" node --data data --name n1 --listen '[::]:7400' --advertise 127.0.0.1:7401 --http 127.0.0.1:7480 --tokens tokens &
        curl -fsS --noproxy '*' --retry 60 --retry-delay 1 --retry-max-time 60 --retry-all-errors --oauth2-bearer "$token" \
            http://127.0.0.1:7480/v1/keys
        kill -KILL $!"#;
    let place = Place::new();
    let mut command = Command::new("unshare");
    command.args(&tools[1..5]).args([script, env!("CARGO_BIN_EXE_starling")]).current_dir(place.path(""));
    let ran = command.env("STARLING_CONFIG_DIR", place.path("config")).output().unwrap();
    assert!(ran.stdout.starts_with(br#"{"keys":[]"#), "{}", String::from_utf8_lossy(&ran.stderr));
}
