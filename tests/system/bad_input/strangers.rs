//! Malformed packets, handshakes and frames, from senders with and without a certificate.

use std::net::UdpSocket;
use std::sync::Arc;
use std::time::Duration;

use quinn::crypto::rustls::QuicClientConfig;
use quinn::{Connection, ConnectionError, SendStream};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use starling::protocol::codec;
use starling::protocol::id::{Incarnation, Lsn, NodeId};
use starling::protocol::ring::entry::Name;
use starling::protocol::rng::Rng;
use starling::protocol::wire::boot::BootRecord;
use starling::protocol::wire::link::{Authentication, LinkMessage};
use starling::protocol::wire::peer::{Hello, PeerMessage};
use starling::protocol::wire::run_history::RunHistory;
use starling::transport::authority::Issued;
use starling::transport::runtime::AsyncStd;
use starling::transport::tls::default_provider;
use starling::transport::{CloseCode, Endpoint, EndpointOptions, LinkError, Protocol};

use super::*;

fn local_socket() -> UdpSocket {
    UdpSocket::bind("127.0.0.1:0").unwrap()
}

/// Opens a raw QUIC connection with this certificate and protocol name, without a greeting.
async fn connect_raw(
    target: &TestNode,
    issued: &Issued,
    alpn: &str,
) -> (quinn::Endpoint, Result<Connection, ConnectionError>) {
    let mut roots = rustls::RootCertStore::empty();
    let authority = target.authority();
    roots.add(CertificateDer::from_pem_slice(authority.certificate_pem().as_bytes()).unwrap()).unwrap();
    let chain = vec![CertificateDer::from_pem_slice(issued.chain.as_bytes()).unwrap()];
    let key = PrivateKeyDer::from_pem_slice(issued.key.as_bytes()).unwrap();
    let provider = Arc::new(default_provider());
    let mut tls = rustls::ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .with_root_certificates(roots)
        .with_client_auth_cert(chain, key)
        .unwrap();
    tls.alpn_protocols = vec![alpn.as_bytes().to_vec()];
    let mut endpoint =
        quinn::Endpoint::new(quinn::EndpointConfig::default(), None, local_socket(), Arc::new(AsyncStd))
            .unwrap();
    let config = QuicClientConfig::try_from(tls).unwrap();
    endpoint.set_default_client_config(quinn::ClientConfig::new(Arc::new(config)));
    let connection = endpoint.connect(target.address(), "node.starling.internal").unwrap().await;
    (endpoint, connection)
}

/// Opens a raw QUIC connection and performs the transport handshake, as a link does.
async fn connect_and_greet(
    target: &TestNode,
    issued: &Issued,
    alpn: &str,
) -> (quinn::Endpoint, Connection, SendStream) {
    let (endpoint, connection) = connect_raw(target, issued, alpn).await;
    let connection = connection.unwrap();
    let (mut send, mut receive) = connection.open_bi().await.unwrap();
    send.write_all(&[0; 4]).await.unwrap();
    receive.read_exact(&mut [1; 4]).await.unwrap();
    (endpoint, connection, send)
}

fn client(target: &TestNode) -> Issued {
    target.authority().issue_client("stranger", Role::Admin).unwrap()
}

/// Waits until the node closes the connection. Returns the code and reason.
async fn closed(connection: &Connection) -> (u64, String) {
    match connection.closed().await {
        ConnectionError::ApplicationClosed(close) => {
            (close.error_code.into_inner(), String::from_utf8_lossy(&close.reason).into_owned())
        }
        other => panic!("{other}"),
    }
}

#[test]
fn garbage_datagrams_are_ignored() {
    let mut target = TestNode::start();
    let mut rng = Rng::from_number(7);
    let socket = local_socket();
    for number in 0..5_000_u64 {
        let mut datagram: Vec<u8> = (0..rng.below(1_500)).map(|_| rng.below(256) as u8).collect();
        // Every second datagram begins like the first packet of a QUIC connection.
        if number % 2 == 0 && datagram.len() > 5 {
            datagram[0] |= 0xc0;
            datagram[1..5].copy_from_slice(&[0, 0, 0, 1]);
        }
        // A datagram may be lost when the buffer is full.
        let _ = socket.send_to(&datagram, target.address());
    }
    target.assert_unharmed();
}

#[test]
fn unfinished_handshakes_do_not_block_others() {
    let mut target = TestNode::start();
    // Valid first packets of handshakes, each resent from an address that never answers.
    let sink = local_socket();
    sink.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
    let options =
        EndpointOptions { handshake_timeout: Duration::from_millis(10), ..EndpointOptions::dialling_only() };
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let dialler = Endpoint::bind(any, &target.credentials(Role::Admin), options).unwrap();
    let mut silent = Vec::new();
    for _ in 0..300 {
        block_on(dialler.connect(sink.local_addr().unwrap(), Protocol::Client)).unwrap_err();
        let mut packet = [0; 1_500];
        let (bytes, _) = sink.recv_from(&mut packet).unwrap();
        let socket = local_socket();
        socket.send_to(&packet[..bytes], target.address()).unwrap();
        silent.push(socket);
    }
    target.assert_unharmed();
}

#[test]
fn connection_without_a_stream_is_closed() {
    let mut target = TestNode::start();
    let (code, reason) = block_on(async {
        let (_endpoint, connection) = connect_raw(&target, &client(&target), Protocol::Client.alpn()).await;
        closed(&connection.unwrap()).await
    });
    assert_eq!(code, u64::from(CloseCode::TOO_SLOW.0), "{reason}");
    assert!(reason.contains("timed out waiting for the greeting"), "{reason}");
    target.assert_unharmed();
}

#[test]
fn incomplete_frame_does_not_block_others() {
    let mut target = TestNode::start();
    let issued = client(&target);
    let _held = block_on(async {
        let (endpoint, connection, mut send) =
            connect_and_greet(&target, &issued, Protocol::Client.alpn()).await;
        send.write_all(&1_000_u32.to_le_bytes()).await.unwrap();
        send.write_all(b"the beginning").await.unwrap();
        (endpoint, connection, send)
    });
    target.assert_unharmed();
}

#[test]
fn over_long_frame_closes_the_connection() {
    let mut target = TestNode::start();
    for length in [(7 << 19) + 1, u32::MAX] {
        let (code, reason) = block_on(async {
            let (_endpoint, connection, mut send) =
                connect_and_greet(&target, &client(&target), Protocol::Client.alpn()).await;
            send.write_all(&length.to_le_bytes()).await.unwrap();
            closed(&connection).await
        });
        assert_eq!(code, u64::from(CloseCode::VIOLATION.0), "{reason}");
        assert!(reason.contains(&format!("{length} bytes")), "{reason}");
    }
    target.assert_unharmed();
}

#[test]
fn malformed_frame_closes_the_connection() {
    let mut target = TestNode::start();
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let credentials = target.credentials(Role::Admin);
    let mut rng = Rng::from_number(7);
    for bytes in [0, 1, 9, 15, 100_000] {
        let garbage: Vec<u8> = (0..bytes).map(|_| rng.below(256) as u8).collect();
        let ended = block_on(async {
            let endpoint = Endpoint::bind(any, &credentials, EndpointOptions::dialling_only()).unwrap();
            let mut link = endpoint.connect(target.address(), Protocol::Client).await.unwrap();
            link.sender.push(|out| out.extend_from_slice(&garbage)).unwrap();
            link.receiver.next_batch(&mut Vec::new()).await.unwrap_err()
        });
        let LinkError::ClosedThere { code, reason } = ended else { panic!("{bytes}: {ended}") };
        assert_eq!(code, CloseCode::VIOLATION);
        assert!(reason.contains("malformed request frame"), "{reason}");
    }
    target.assert_unharmed();
}

#[test]
fn peer_without_a_valid_hello_is_refused() {
    let mut target = TestNode::start();
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let peer = target.authority().issue_node("starling", "n2").unwrap().credentials().unwrap();
    let ended = block_on(async {
        let options = EndpointOptions { accepts: false, ..EndpointOptions::default() };
        let endpoint = Endpoint::bind(any, &peer, options).unwrap();
        let mut link = endpoint.connect(target.address(), Protocol::Peer).await.unwrap();
        link.sender.push(|out| out.extend_from_slice(b"nonsense")).unwrap();
        loop {
            // The node's own hello may arrive first.
            if let Err(error) = link.receiver.next_batch(&mut Vec::new()).await {
                return error;
            }
        }
    });
    assert!(matches!(ended, LinkError::ClosedThere { code: CloseCode::VIOLATION, .. }), "{ended}");
    target.wait_for_log("refused a peer: the first message was not a valid hello");
    target.assert_unharmed();
}

#[test]
fn malformed_peer_message_closes_the_link() {
    let mut target = TestNode::start();
    let any = SocketAddr::from(([127, 0, 0, 1], 0));
    let peer = target.authority().issue_node("starling", "n2").unwrap().credentials().unwrap();
    let options = EndpointOptions { accepts: false, ..EndpointOptions::default() };
    let endpoint = Endpoint::bind(any, &peer, options).unwrap();
    let ended = block_on(async {
        let mut link = endpoint.connect(target.address(), Protocol::Peer).await.unwrap();
        let encode = |message: PeerMessage| codec::encode(&message);
        let name = Name::new("n2").unwrap();
        let hello = Hello {
            node: NodeId(2),
            name,
            cluster: None,
            incarnation: Incarnation(1),
            version: "9.0.0".into(),
        };
        link.sender.push(|out| out.extend_from_slice(&encode(PeerMessage::Hello(hello)))).unwrap();
        let now =
            BootRecord { directory: Incarnation(1), incarnation: Incarnation(1), nonce: 1, position: Lsn(0) };
        let history = PeerMessage::RunHistory(RunHistory { earlier: Vec::new(), now, remembers: None });
        link.sender.push(|out| out.extend_from_slice(&encode(history))).unwrap();
        let method = PeerMessage::Link(LinkMessage::Authenticates(Authentication::OwnCa));
        link.sender.push(|out| out.extend_from_slice(&encode(method))).unwrap();
        link.sender.push(|out| out.extend_from_slice(b"nonsense")).unwrap();
        loop {
            if let Err(error) = link.receiver.next_batch(&mut Vec::new()).await {
                return error;
            }
        }
    });
    let LinkError::ClosedThere { code, reason } = ended else { panic!("{ended}") };
    assert_eq!((code, &*reason), (CloseCode::VIOLATION, "malformed peer frame"));
    target.assert_unharmed();
}

#[test]
fn other_protocol_versions_are_refused_and_logged_once() {
    let mut target = TestNode::start();
    for alpn in
        ["starling-client/1", "starling-client/2", "starling-peer/1", "starling-peer/2", "starling-client/99"]
    {
        let (_endpoint, connection) = block_on(connect_raw(&target, &client(&target), alpn));
        let error = connection.unwrap_err().to_string();
        assert!(error.contains("120"), "expected the TLS alert no_application_protocol: {error}");
    }
    target.wait_for_log("it runs another release of Starling");
    target.assert_unharmed();
    assert_eq!(target.node.log().matches("another release").count(), 1);
}
