//! Certificates with the wrong CA, cluster or role.

use starling::client::{ConnectError, Level, WriteError};
use starling::transport::{CloseCode, Endpoint, EndpointOptions, Protocol};

use super::*;
use crate::program::free_address;

async fn dial(credentials: &Credentials, to: SocketAddr, protocol: Protocol) -> String {
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let endpoint = Endpoint::bind(any, credentials, EndpointOptions::dialling_only()).unwrap();
    let error = endpoint.connect(to, protocol).await.unwrap_err();
    if let starling::transport::ConnectError::Refused { code, .. } = &error {
        assert!([CloseCode::FORBIDDEN, CloseCode::WRONG_CLUSTER].contains(code), "{error:?}");
    }
    error.to_string()
}

#[test]
fn node_from_another_ca_cannot_join() {
    let mut target = TestNode::start();
    // A different configuration directory, and therefore a different development CA.
    let elsewhere = Place::new();
    let (data, own) = (elsewhere.text("data"), free_address().to_string());
    let stranger =
        elsewhere.node(&["--data", &data, "--name", "n2", "--listen", &own, "--seed", &target.address]);
    wait_for_log(&stranger, "signed by an untrusted CA");
    wait_for_log(&stranger, &target.address);
    assert_eq!(target.run(&["members", "--json"]).ok().json_lines().len(), 1);
    target.assert_unharmed();
}

#[test]
fn client_from_another_ca_is_refused() {
    let mut target = TestNode::start();
    let elsewhere = Place::new();
    elsewhere.create_ca();
    let get = elsewhere.run(&["get", "kept", "--connect", &target.address]);
    get.failed(1, "signed by an untrusted CA");
    let foreign = Authority::create("other").unwrap().issue_client("me", Role::Admin).unwrap();
    let options = ConnectOptions::new([target.address()], foreign.credentials().unwrap());
    assert!(matches!(block_on(Client::connect(options)), Err(ConnectError::NoNode(_))));
    target.assert_unharmed();
}

#[test]
fn unusable_credential_files_are_named() {
    let place = Place::new();
    let authority = Authority::create("prod").unwrap();
    let node = authority.issue_node("prod", "n1").unwrap();
    let client = authority.issue_client("me", Role::Admin).unwrap();
    let (ca, cert, key) = (
        place.write("ca.pem", node.ca.as_bytes()),
        place.write("n1.pem", node.chain.as_bytes()),
        place.write("n1.key", node.key.as_bytes()),
    );
    let (client_cert, client_key) =
        (place.write("me.pem", client.chain.as_bytes()), place.write("me.key", client.key.as_bytes()));
    let (broken, none) = (place.write("broken.pem", b"no PEM"), place.text("none.pem"));
    let data = place.text("data");
    let start = |ca: &str, cert: &str, key: &str| {
        let tls = ["--ca", ca, "--cert", cert, "--key", key];
        place.run(&[&["node", "--data", &data, "--name", "n1", "--cluster", "prod"], &tls[..]].concat())
    };
    start(&none, &cert, &key).failed(1, "none.pem");
    start(&ca, &broken, &key).failed(1, "broken.pem");
    start(&ca, &cert, &client_key).failed(1, "me.key");
    start(&ca, &client_cert, &client_key).failed(1, "starling cert node");
    assert!(!place.path("data").exists());
}

#[test]
fn client_certificate_cannot_use_the_peer_protocol() {
    let mut target = TestNode::start();
    let refusal = block_on(dial(&target.credentials(Role::Admin), target.address(), Protocol::Peer));
    assert!(refusal.contains("only nodes may use starling-peer"), "{refusal}");
    target.assert_unharmed();
}

#[test]
fn node_of_another_cluster_cannot_connect_as_peer_or_client() {
    let mut target = TestNode::start();
    let other = target.authority().issue_node("shop", "n1").unwrap().credentials().unwrap();
    for protocol in [Protocol::Peer, Protocol::Client] {
        let refusal = block_on(dial(&other, target.address(), protocol));
        assert!(refusal.contains("this node belongs to cluster starling"), "{refusal}");
    }
    target.assert_unharmed();
}

#[test]
fn reader_cannot_write() {
    let mut target = TestNode::start();
    let options = ConnectOptions::new([target.address()], target.credentials(Role::Reader));
    let reader = block_on(Client::connect(options)).unwrap();
    let seen = block_on(reader.get("kept").r(Level::All).into_future()).unwrap().into_context();
    for write in [reader.put_with(&seen, "mine"), reader.put_blind("kept", "mine"), reader.delete("kept")] {
        let error = block_on(write.into_future()).unwrap_err();
        assert!(matches!(error, WriteError::NotApplied { .. }), "{error}");
        assert!(error.to_string().contains("writer role, but the certificate's role is reader"), "{error}");
    }
    target.assert_unharmed();
}

#[test]
fn writer_cannot_administer() {
    use starling::protocol::wire::client::AdminRequest;
    let mut target = TestNode::start();
    let options = ConnectOptions::new([target.address()], target.credentials(Role::Writer));
    let writer = block_on(Client::connect(options)).unwrap();
    let name = starling::protocol::ring::entry::Name::new("n1").unwrap();
    let error = block_on(writer.admin(&name, AdminRequest::Stop)).unwrap_err();
    assert!(error.to_string().contains("admin role, but the certificate's role is writer"), "{error}");
    target.assert_unharmed();
}
