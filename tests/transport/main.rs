//! Tests of links between real sockets on loopback: order, limits, unauthenticated peers, certificates, faults.
#![cfg(feature = "transport")]

mod faults;
mod invitations;
mod raw;

use std::future::Future;
use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use async_io::Timer;
use bytes::Bytes;
use futures_lite::future::or;
use starling::client::ClusterId;
use starling::protocol::rng::Rng;
use starling::protocol::wire::frame::CLIENT_FRAME_BYTES_MAX;
use starling::transport::faults::{Direction, Fault, Faults};
use starling::transport::{
    Authority, BindError, CloseCode, ConnectError, Credentials, Endpoint, EndpointOptions, Identity, Link,
    LinkError, LinkReceiver, LinkSender, Protocol, PushError, ResetSecret, Role,
};

static AUTHORITY: LazyLock<Authority> = LazyLock::new(|| Authority::create("test").unwrap());
static OTHER_AUTHORITY: LazyLock<Authority> = LazyLock::new(|| Authority::create("other").unwrap());

const ANY_PORT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Runs a test on async-std. Fails after 60 seconds, far more than any successful run takes.
fn run(test: impl Future<Output = ()>) {
    async_std::task::block_on(or(test, async {
        Timer::after(Duration::from_secs(60)).await;
        panic!("the test timed out");
    }));
}

/// Options for tests that wait for the handshake timeout.
fn short_handshake_timeout() -> EndpointOptions {
    EndpointOptions { handshake_timeout: Duration::from_millis(300), ..EndpointOptions::default() }
}

fn node_credentials(name: &str) -> Credentials {
    AUTHORITY.issue_node("c", name).unwrap().credentials().unwrap()
}

fn node_with(name: &str, options: EndpointOptions) -> Endpoint {
    Endpoint::bind(ANY_PORT, &node_credentials(name), options).unwrap()
}

fn node(name: &str) -> Endpoint {
    node_with(name, EndpointOptions::default())
}

fn client_of(authority: &Authority, options: EndpointOptions) -> Endpoint {
    let credentials = authority.issue_client("shop", Role::Writer).unwrap().credentials().unwrap();
    Endpoint::bind(ANY_PORT, &credentials, EndpointOptions { accepts: false, ..options }).unwrap()
}

fn client() -> Endpoint {
    client_of(&AUTHORITY, EndpointOptions::default())
}

async fn connect_pair(from: &Endpoint, to: &Endpoint, protocol: Protocol) -> (Link, Link) {
    let (dialled, accepted) =
        futures_lite::future::zip(from.connect(to.local_address(), protocol), to.accept()).await;
    (dialled.unwrap(), accepted.unwrap())
}

fn push(sender: &LinkSender, payload: &[u8]) {
    sender.push(|out| out.extend_from_slice(payload)).unwrap();
}

/// Reads exactly `count` frames.
async fn read(receiver: &mut LinkReceiver, count: usize) -> Vec<Bytes> {
    let mut frames = Vec::new();
    while frames.len() < count {
        receiver.next_batch(&mut frames).await.unwrap();
    }
    assert_eq!(frames.len(), count, "more frames than were sent");
    frames
}

/// Sends every frame back, until the link ends. Returns why it ended.
async fn echo(mut link: Link) -> LinkError {
    let mut batch = Vec::new();
    loop {
        if let Err(error) = link.receiver.next_batch(&mut batch).await {
            return error;
        }
        for payload in batch.drain(..) {
            push(&link.sender, &payload);
        }
    }
}

/// Asserts that a node still accepts links and answers.
async fn assert_serves(server: &Endpoint) {
    let client = client();
    let (mut dialled, accepted) = connect_pair(&client, server, Protocol::Client).await;
    let echo = async_std::task::spawn(echo(accepted));
    push(&dialled.sender, b"still there?");
    assert_eq!(read(&mut dialled.receiver, 1).await[0], "still there?");
    dialled.close(CloseCode::DONE, "yes");
    echo.await;
}

#[test]
fn ten_thousand_pipelined_frames_come_back_in_order() {
    run(async {
        let (server, client) = (node("n1"), client());
        let (mut dialled, accepted) = connect_pair(&client, &server, Protocol::Client).await;
        assert_eq!(*accepted.identity(), Identity::client(Role::Writer, "shop").unwrap());
        assert_eq!(*dialled.identity(), Identity::node("c", "n1").unwrap());
        assert_eq!(accepted.protocol(), Protocol::Client);
        assert_eq!(accepted.remote_address(), client.local_address());
        let echo = async_std::task::spawn(echo(accepted));
        for number in 0..10_000_u32 {
            // Payloads of 4 to 303 bytes.
            let mut payload = number.to_le_bytes().to_vec();
            payload.resize(4 + number as usize % 300, number as u8);
            push(&dialled.sender, &payload);
        }
        for (number, payload) in (0_u32..).zip(read(&mut dialled.receiver, 10_000).await) {
            assert_eq!(payload[..4], number.to_le_bytes());
            assert_eq!(payload.len(), 4 + number as usize % 300);
            assert!(payload[4..].iter().all(|byte| *byte == number as u8));
        }
        dialled.close(CloseCode(300), "enough");
        let closed = LinkError::ClosedThere { code: CloseCode(300), reason: "enough".to_owned() };
        assert_eq!(echo.await, closed);
        let here = LinkError::ClosedHere { code: CloseCode(300), reason: "enough".to_owned() };
        assert_eq!(dialled.sender.closed().await, here);
        assert_eq!(dialled.sender.push(|_| ()), Err(PushError::Closed));
    });
}

#[test]
fn large_frames_arrive_between_nodes() {
    run(async {
        let (a, b) = (node("n1"), node("n2"));
        let (mut dialled, accepted) = connect_pair(&a, &b, Protocol::Peer).await;
        async_std::task::spawn(echo(accepted));
        let large: Vec<u8> = (0..12_u32 << 20).map(|n| (n / 7) as u8).collect();
        push(&dialled.sender, &large);
        push(&dialled.sender, b"small");
        let frames = read(&mut dialled.receiver, 2).await;
        assert!(frames[0] == large && frames[1] == "small");
    });
}

#[test]
fn unread_bulk_does_not_block_requests() {
    run(async {
        let (a, b) = (node("n1"), node("n2"));
        let (mut dialled, accepted) = connect_pair(&a, &b, Protocol::Peer).await;
        let bulk = accepted.receiver.bulk();
        async_std::task::spawn(echo(accepted));
        // More than all buffers and windows can hold.
        let large = vec![7_u8; 12 << 20];
        for _ in 0..2 {
            dialled.sender.push_bulk(|out| out.extend_from_slice(&large)).unwrap();
        }
        let mut unread = bulk.await.unwrap();
        for number in 0..100_u8 {
            push(&dialled.sender, &[number]);
            assert_eq!(read(&mut dialled.receiver, 1).await[0][..], [number]);
        }
        // The bulk data was only delayed, and arrives once it is read.
        let frames = read(&mut unread, 2).await;
        assert!(frames.iter().all(|frame| *frame == large));
    });
}

#[test]
fn bulk_arrives_in_order_both_ways_and_may_end_before_the_link() {
    run(async {
        let (a, b) = (node("n1"), node("n2"));
        let (mut dialled, mut accepted) = connect_pair(&a, &b, Protocol::Peer).await;
        let (to_b, to_a) = (accepted.receiver.bulk(), dialled.receiver.bulk());
        for number in 0..100_u8 {
            dialled.sender.push_bulk(|out| out.push(number)).unwrap();
            accepted.sender.push_bulk(|out| out.push(number)).unwrap();
        }
        let (mut to_b, mut to_a) = (to_b.await.unwrap(), to_a.await.unwrap());
        for bulk in [&mut to_b, &mut to_a] {
            let frames = read(bulk, 100).await;
            assert!((0..100_u8).zip(&frames).all(|(number, frame)| frame[..] == [number]));
        }
        push(&dialled.sender, b"last");
        let sender = dialled.sender.clone();
        let finished = async_std::task::spawn(async move { sender.finish().await });
        assert_eq!(to_b.next_batch(&mut Vec::new()).await, Err(LinkError::Finished));
        assert_eq!(dialled.sender.push_bulk(|_| ()), Err(PushError::Closed));
        assert_eq!(read(&mut accepted.receiver, 1).await[0], "last");
        finished.await.unwrap();
        push(&accepted.sender, b"the other direction goes on");
        assert_eq!(read(&mut dialled.receiver, 1).await[0], "the other direction goes on");
    });
}

#[test]
fn client_links_have_no_bulk_stream() {
    run(async {
        let (server, client) = (node("n1"), client());
        let (dialled, accepted) = connect_pair(&client, &server, Protocol::Client).await;
        for sender in [&dialled.sender, &accepted.sender] {
            assert_eq!(sender.push_bulk(|out| out.push(1)), Err(PushError::Closed));
        }
        // A client that tries to open the bulk stream anyway is not allowed to.
        let raw = raw::RawEndpoint::client(Protocol::Client.alpn().as_bytes());
        let (connection, _send, _receive) = raw.connect_and_greet(server.local_address()).await;
        let opened = async { connection.open_uni().await.is_ok() };
        let timed_out = async {
            Timer::after(Duration::from_millis(200)).await;
            false
        };
        assert!(!or(opened, timed_out).await);
    });
}

#[test]
fn frames_pushed_before_finish_arrive() {
    run(async {
        let (a, b) = (node("n1"), node("n2"));
        let (dialled, mut accepted) = connect_pair(&a, &b, Protocol::Peer).await;
        let payload = vec![7; 3 << 20];
        push(&dialled.sender, &payload);
        let reader = async_std::task::spawn(async move {
            let frames = read(&mut accepted.receiver, 1).await;
            (frames[0].len(), accepted.receiver.next_batch(&mut Vec::new()).await)
        });
        dialled.sender.finish().await.unwrap();
        assert_eq!(dialled.sender.push(|_| ()), Err(PushError::Closed));
        assert_eq!(reader.await, (3 << 20, Err(LinkError::Finished)));
    });
}

#[test]
fn push_fails_for_long_frames_and_for_a_full_queue() {
    run(async {
        let server = node("n1");
        let options = EndpointOptions { queued_bytes_max: 1 << 20, ..EndpointOptions::default() };
        let client = client_of(&AUTHORITY, options);
        let (dialled, _accepted) = connect_pair(&client, &server, Protocol::Client).await;
        let long = dialled.sender.push(|out| out.resize(out.len() + CLIENT_FRAME_BYTES_MAX + 1, 0));
        let max = CLIENT_FRAME_BYTES_MAX;
        assert_eq!(long, Err(PushError::TooLong { bytes: max + 1, max }));
        // The other side does not read, so first the windows and then the queue fill up.
        for attempt in 0.. {
            assert!(attempt < 10_000, "the queue has no bound");
            if let Err(error) = dialled.sender.push(|out| out.resize(out.len() + (64 << 10), 0)) {
                assert_eq!(error, PushError::Full);
                // Until the windows are full, the writer may have made room again since the push.
                if dialled.sender.queued_bytes() >= 1 << 20 {
                    break;
                }
            }
            futures_lite::future::yield_now().await;
        }
    });
}

/// Uses a raw connection, since a link's own sender refuses such a frame.
#[test]
fn received_over_long_frame_closes_the_link() {
    run(async {
        let server = node("n1");
        let raw = raw::RawEndpoint::client(Protocol::Client.alpn().as_bytes());
        let (connection, mut send, _receive) = raw.connect_and_greet(server.local_address()).await;
        let mut link = server.accept().await.unwrap();
        let mut stream = Vec::new();
        stream.extend_from_slice(&2_u32.to_le_bytes());
        stream.extend_from_slice(b"ok");
        stream.extend_from_slice(&(CLIENT_FRAME_BYTES_MAX as u32 + 1).to_le_bytes());
        send.write_all(&stream).await.unwrap();
        assert_eq!(read(&mut link.receiver, 1).await[0], "ok");
        let error = link.receiver.next_batch(&mut Vec::new()).await.unwrap_err();
        assert!(matches!(error, LinkError::FrameTooLong(_)), "{error}");
        let reason = connection.closed().await.to_string();
        assert!(reason.contains("at most 3670016 are allowed"), "{reason}");
        assert_serves(&server).await;
    });
}

#[test]
fn garbage_datagrams_do_not_affect_links() {
    run(async {
        let (server, client) = (node("n1"), client());
        let (mut dialled, accepted) = connect_pair(&client, &server, Protocol::Client).await;
        async_std::task::spawn(echo(accepted));
        let stranger = UdpSocket::bind(ANY_PORT).unwrap();
        let mut rng = Rng::from_number(3);
        for number in 0..3_000_u32 {
            let mut datagram: Vec<u8> = (0..rng.below(1_400)).map(|_| rng.bits() as u8).collect();
            // A third look like QUIC version 1 Initial packets, and a third like those of an unknown version.
            if number % 3 != 0 && datagram.len() > 6 {
                datagram[0] = 0xc0 | (datagram[0] & 0x0f);
                datagram[1..5].copy_from_slice(&if number % 3 == 1 { [0, 0, 0, 1] } else { [9; 4] });
                datagram[5] = 8;
                datagram.resize(1_200, 0);
            }
            stranger.send_to(&datagram, server.local_address()).unwrap();
            if number % 100 == 0 {
                push(&dialled.sender, b"ping");
                assert_eq!(read(&mut dialled.receiver, 1).await[0], "ping");
            }
        }
        assert_serves(&server).await;
    });
}

#[test]
fn client_keeps_its_link_to_a_new_node_only_if_that_joins_its_cluster() {
    run(async {
        let (server, own, foreign) = (node("n1"), client(), client());
        own.set_cluster(ClusterId(1));
        foreign.set_cluster(ClusterId(2));
        let (kept, mut accepted) = connect_pair(&own, &server, Protocol::Client).await;
        let (mut closed, _accepted) = connect_pair(&foreign, &server, Protocol::Client).await;

        server.set_cluster(ClusterId(1));
        let error = closed.receiver.next_batch(&mut Vec::new()).await.unwrap_err();
        assert!(matches!(error, LinkError::ClosedThere { code: CloseCode::WRONG_CLUSTER, .. }), "{error}");
        let error = foreign.connect(server.local_address(), Protocol::Client).await.unwrap_err();
        assert!(matches!(error, ConnectError::Refused { code: CloseCode::WRONG_CLUSTER, .. }), "{error}");
        push(&kept.sender, b"hello");
        accepted.receiver.next_batch(&mut Vec::new()).await.unwrap();
        connect_pair(&own, &server, Protocol::Client).await;
    });
}

#[test]
fn links_without_a_greeting_are_closed_with_a_reason() {
    run(async {
        // Long enough for the handshakes that have to succeed.
        let handshake_timeout = Duration::from_secs(2);
        let server = node_with("n1", EndpointOptions { handshake_timeout, ..EndpointOptions::default() });
        let raw = raw::RawEndpoint::client(Protocol::Client.alpn().as_bytes());
        // One connection without a stream, and one whose stream does not start with a greeting.
        let idle = raw.connection(server.local_address()).await.unwrap();
        let malformed = raw.connection(server.local_address()).await.unwrap();
        malformed.open_bi().await.unwrap().0.write_all(b"GET / HTTP/1.1").await.unwrap();
        let reason = idle.closed().await.to_string();
        assert!(reason.contains("timed out waiting for the greeting"), "{reason}");
        let reason = malformed.closed().await.to_string();
        assert!(reason.contains("must begin with an empty frame"), "{reason}");
        assert_serves(&server).await;
    });
}

#[test]
fn unfinished_handshakes_are_limited_and_do_not_block_others() {
    run(async {
        // Two handshakes without address validation, and one more for a validated address.
        let options =
            EndpointOptions { handshakes_unproven_max: 2, handshakes_max: 3, ..EndpointOptions::default() };
        let server = node_with("n1", options);
        // Valid first packets of handshakes that are never continued.
        let stranger = UdpSocket::bind(ANY_PORT).unwrap();
        for _ in 0..20 {
            // Each dialler gets its own recorder: a cancelled dialler sends a closing packet, which must not be
            // recorded as a first packet.
            let recorder = UdpSocket::bind(ANY_PORT).unwrap();
            recorder.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
            let dialler = client_of(&AUTHORITY, short_handshake_timeout());
            let target = recorder.local_addr().unwrap();
            let dialling =
                async_std::task::spawn(async move { dialler.connect(target, Protocol::Client).await });
            let mut packet = [0; 2_000];
            let (bytes, _) = recorder.recv_from(&mut packet).unwrap();
            dialling.cancel().await;
            stranger.send_to(&packet[..bytes], server.local_address()).unwrap();
        }
        // Now the server requires address validation, which a normal dialler completes automatically.
        assert_serves(&server).await;
    });
}

#[test]
fn stalled_handshakes_at_the_limit_make_room_for_a_new_dialler() {
    run(async {
        let handshake_timeout = Duration::from_secs(3_600);
        let options = EndpointOptions { handshakes_max: 2, handshake_timeout, ..EndpointOptions::default() };
        let server = node_with("n1", options);
        let raw = raw::RawEndpoint::client(Protocol::Client.alpn().as_bytes());
        // Neither connection starts the transport handshake.
        let oldest = raw.connection(server.local_address()).await.unwrap();
        let newer = raw.connection(server.local_address()).await.unwrap();
        assert_serves(&server).await;
        oldest.closed().await;
        assert!(newer.close_reason().is_none());
    });
}

#[test]
fn links_above_the_limit_are_refused_until_one_closes() {
    run(async {
        let server = node_with("n1", EndpointOptions { links_max: 1, ..EndpointOptions::default() });
        let client = client();
        let (first, accepted) = connect_pair(&client, &server, Protocol::Client).await;
        let error = client.connect(server.local_address(), Protocol::Client).await.unwrap_err();
        assert_eq!(error, ConnectError::Busy { address: server.local_address() });
        first.close(CloseCode::DONE, "next, please");
        accepted.sender.closed().await;
        loop {
            match client.connect(server.local_address(), Protocol::Client).await {
                Ok(_) => break,
                Err(ConnectError::Busy { .. }) => futures_lite::future::yield_now().await,
                Err(error) => panic!("{error}"),
            }
        }
    });
}

#[test]
fn clients_at_their_limit_do_not_lock_out_peers() {
    run(async {
        let server = node_with("n1", EndpointOptions { links_max: 1, ..EndpointOptions::default() });
        let (client, peer) = (client(), node_with("n2", EndpointOptions::default()));
        let _open = connect_pair(&client, &server, Protocol::Client).await;
        let refused = client.connect(server.local_address(), Protocol::Client).await;
        assert!(matches!(refused, Err(ConnectError::Busy { .. })));
        let (link, _accepted) = connect_pair(&peer, &server, Protocol::Peer).await;
        assert_eq!(link.sender.close_reason(), None);
    });
}

#[test]
fn connect_fails_after_the_timeout_when_no_node_answers() {
    run(async {
        let idle = UdpSocket::bind(ANY_PORT).unwrap();
        let address = idle.local_addr().unwrap();
        let error = client_of(&AUTHORITY, short_handshake_timeout())
            .connect(address, Protocol::Client)
            .await
            .unwrap_err();
        let waited = Duration::from_millis(300);
        assert_eq!(error, ConnectError::NobodyAnswers { address, waited });
        assert!(error.to_string().contains("check that the node is running"), "{error}");
    });
}

#[test]
fn certificates_from_another_ca_are_rejected_by_both_sides() {
    run(async {
        let server = node("n1");
        // This client does not trust the server's certificate.
        let stranger = client_of(&OTHER_AUTHORITY, EndpointOptions::default());
        let error = stranger.connect(server.local_address(), Protocol::Client).await.unwrap_err();
        assert!(matches!(error, ConnectError::TheirCertificate { .. }), "{error:?}");
        assert!(error.to_string().contains("untrusted CA"), "{error}");
        // This one trusts the server, but has a certificate that the server does not trust.
        let raw = raw::RawEndpoint::new(
            &OTHER_AUTHORITY.issue_client("shop", Role::Admin).unwrap(),
            AUTHORITY.certificate_pem(),
            Protocol::Client.alpn().as_bytes(),
        );
        // In TLS 1.3 the dialler's handshake completes before the server rejects it.
        let connection = raw.connection(server.local_address()).await.unwrap();
        let reason = connection.closed().await.to_string();
        assert!(reason.contains("UnknownIssuer") || reason.contains("error 48"), "{reason}");
        assert_serves(&server).await;
    });
}

#[test]
fn untrusted_dialler_gets_an_error_about_its_own_certificate() {
    run(async {
        let server = node("n1");
        let issued = OTHER_AUTHORITY.issue_client("shop", Role::Admin).unwrap();
        // The client trusts both authorities, the server only one.
        let both = format!("{}{}", AUTHORITY.certificate_pem(), OTHER_AUTHORITY.certificate_pem());
        let credentials = Credentials::from_pem(&both, &issued.chain, &issued.key).unwrap();
        let client = Endpoint::bind(ANY_PORT, &credentials, EndpointOptions::dialling_only()).unwrap();
        let error = client.connect(server.local_address(), Protocol::Client).await.unwrap_err();
        assert!(matches!(error, ConnectError::OurCertificate { .. }), "{error:?}");
        assert!(error.to_string().contains("untrusted CA"), "{error}");
    });
}

#[test]
fn peer_protocol_is_refused_to_clients_and_other_clusters() {
    run(async {
        let server = node("n1");
        let refused = |error: ConnectError, expected: CloseCode| match error {
            ConnectError::Refused { code, reason, .. } if code == expected => reason,
            other => panic!("{other:?}"),
        };
        let error = client().connect(server.local_address(), Protocol::Peer).await.unwrap_err();
        let reason = refused(error, CloseCode::FORBIDDEN);
        assert!(reason.contains("client shop (writer)") && reason.contains("only nodes"), "{reason}");

        let credentials = AUTHORITY.issue_node("d", "n1").unwrap().credentials().unwrap();
        let foreign = Endpoint::bind(ANY_PORT, &credentials, EndpointOptions::default()).unwrap();
        let error = foreign.connect(server.local_address(), Protocol::Peer).await.unwrap_err();
        let reason = refused(error, CloseCode::WRONG_CLUSTER);
        assert!(reason.contains("cluster d") && reason.contains("cluster c"), "{reason}");
        assert_serves(&server).await;
    });
}

#[test]
fn unknown_protocol_is_reported_as_such() {
    run(async {
        let server = node("n1");
        let raw = raw::RawEndpoint::client(b"starling-client/99");
        let error = raw.connection(server.local_address()).await.unwrap_err();
        assert!(error.to_string().contains("error 120"), "{error}");
        // The reverse: a server that has a node certificate but is not a Starling node.
        let other = raw::RawEndpoint::server(&AUTHORITY.issue_node("c", "n9").unwrap(), b"h3");
        let error = client().connect(other.address(), Protocol::Client).await.unwrap_err();
        let expected = ConnectError::WrongProtocol { address: other.address(), protocol: Protocol::Client };
        assert_eq!(error, expected);
    });
}

#[test]
fn client_certificate_cannot_accept_links() {
    let credentials = AUTHORITY.issue_client("shop", Role::Admin).unwrap().credentials().unwrap();
    let error = Endpoint::bind(ANY_PORT, &credentials, EndpointOptions::default()).unwrap_err();
    assert!(matches!(error, BindError::NotANode { .. }), "{error}");
    run(async {
        // A raw server that accepts connections with a client's certificate.
        let impostor = raw::RawEndpoint::server(
            &AUTHORITY.issue_client("shop", Role::Admin).unwrap(),
            Protocol::Client.alpn().as_bytes(),
        );
        let error = client().connect(impostor.address(), Protocol::Client).await.unwrap_err();
        assert!(matches!(error, ConnectError::TheirCertificate { .. }), "{error:?}");
    });
}

#[test]
fn bind_reports_used_ports_and_foreign_addresses() {
    let first = node("n1");
    let bind = |address| Endpoint::bind(address, &node_credentials("n2"), EndpointOptions::default());
    let error = bind(first.local_address()).unwrap_err();
    assert!(matches!(error, BindError::InUse { .. }), "{error}");
    assert!(error.to_string().contains("in use"), "{error}");
    let error = bind("192.0.2.1:0".parse().unwrap()).unwrap_err();
    assert!(matches!(error, BindError::NotHere { .. }), "{error}");
}

#[test]
fn close_notifies_all_links_and_frees_the_port() {
    run(async {
        let (server, client) = (node("n1"), client());
        let (mut dialled, _accepted) = connect_pair(&client, &server, Protocol::Client).await;
        server.close("the node is stopping").await;
        assert!(server.accept().await.is_none());
        let error = dialled.receiver.next_batch(&mut Vec::new()).await.unwrap_err();
        let reason = "the node is stopping".to_owned();
        assert_eq!(error, LinkError::ClosedThere { code: CloseCode::DONE, reason });
        let address = server.local_address();
        drop((server, _accepted));
        // quinn's task closes the socket shortly after the last handle is dropped.
        while UdpSocket::bind(address).is_err() {
            futures_lite::future::yield_now().await;
        }
    });
}

#[test]
fn link_between_nodes_outlasts_the_idle_timeout_if_both_ask_for_rare_keep_alives() {
    run(async {
        let options = EndpointOptions {
            idle_timeout: Duration::from_millis(1_500),
            keep_alive_interval: None,
            ..EndpointOptions::default()
        };
        let with = |name, keep_alive| {
            Endpoint::bind_with_peer_keep_alive(
                ANY_PORT,
                &node_credentials(name),
                options.clone(),
                keep_alive,
            )
            .unwrap()
        };
        let rarely = Some(Duration::from_secs(600));
        let (n1, n2, old) = (with("n1", rarely), with("n2", rarely), with("n3", None));
        let (quiet, _accepted) = connect_pair(&n1, &n2, Protocol::Peer).await;
        // The dialler's keep-alives would come too late for this acceptor, which therefore sends its own.
        let impatient = with("n4", Some(Duration::from_millis(100)));
        let (mixed, _accepted) = connect_pair(&n1, &impatient, Protocol::Peer).await;
        for (acceptor, protocol) in [(&old, Protocol::Peer), (&n2, Protocol::Client)] {
            let (link, _accepted) = connect_pair(&n1, acceptor, protocol).await;
            assert_eq!(link.sender.closed().await, LinkError::TimedOut);
        }
        assert_eq!((quiet.sender.close_reason(), mixed.sender.close_reason()), (None, None));
    });
}

#[test]
fn idle_link_stays_open_only_with_keep_alive() {
    run(async {
        let short = Duration::from_millis(1_500);
        let with = |keep_alive_interval| EndpointOptions {
            idle_timeout: short,
            keep_alive_interval,
            ..EndpointOptions::default()
        };
        let server = node_with("n1", with(None));
        let (kept_alive, without_keep_alive) =
            (client_of(&AUTHORITY, with(Some(Duration::from_millis(50)))), client_of(&AUTHORITY, with(None)));
        let (kept_alive, _a) = connect_pair(&kept_alive, &server, Protocol::Client).await;
        let (without_keep_alive, _b) = connect_pair(&without_keep_alive, &server, Protocol::Client).await;
        assert_eq!(without_keep_alive.sender.closed().await, LinkError::TimedOut);
        assert_eq!(kept_alive.sender.close_reason(), None);
        // Wait for another idle timeout, so that only keep-alives can explain why the link is still open.
        let ended = or(async { Some(kept_alive.sender.closed().await) }, async {
            Timer::after(short).await;
            None
        });
        assert_eq!(ended.await, None);
    });
}

#[test]
fn links_work_on_a_tokio_runtime() {
    let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
    runtime.block_on(async {
        let server = node("n1");
        assert_serves(&server).await;
    });
}

#[test]
fn ipv6_wildcard_socket_serves_ipv4_and_ipv6() {
    run(async {
        // Without IPv6 the test does nothing.
        let Ok(_) = UdpSocket::bind("[::1]:0") else { return };
        let any = "[::]:0".parse().unwrap();
        let server = Endpoint::bind(any, &node_credentials("n1"), EndpointOptions::default()).unwrap();
        let (four, six) = (client(), node_credentials("n2"));
        let six = Endpoint::bind("[::1]:0".parse().unwrap(), &six, EndpointOptions::default()).unwrap();
        for (dialler, ip) in [(&four, "127.0.0.1"), (&six, "::1")] {
            let address = SocketAddr::new(ip.parse().unwrap(), server.local_address().port());
            let (dialled, accepted) =
                futures_lite::future::zip(dialler.connect(address, Protocol::Client), server.accept()).await;
            assert_eq!(dialled.unwrap().remote_address(), address);
            // The IPv4 address, not the IPv4-mapped IPv6 address that the socket reports.
            assert_eq!(accepted.unwrap().remote_address(), dialler.local_address());
        }
        let error = four.connect("[::1]:9".parse().unwrap(), Protocol::Client).await.unwrap_err();
        assert!(matches!(error, ConnectError::BadAddress { .. }), "{error}");
    });
}

#[test]
fn links_are_refused_when_the_accept_backlog_is_full() {
    run(async {
        let (server, client) = (node("n1"), client());
        let mut links = Vec::new();
        let error = loop {
            match client.connect(server.local_address(), Protocol::Client).await {
                Ok(link) => links.push(link),
                Err(error) => break error,
            }
            assert!(links.len() < 1_000, "the backlog has no bound");
        };
        assert_eq!(error, ConnectError::Busy { address: server.local_address() });
        // Accepting a link makes room for another one.
        server.accept().await.unwrap();
        client.connect(server.local_address(), Protocol::Client).await.unwrap();
    });
}
