#![allow(clippy::unwrap_used, reason = "tests may panic")]

use starling_core::ring::entry::Name;
use starling_transport::authority::Authority;
use starling_transport::endpoint::EndpointOptions;
use starling_transport::tls::Protocol;

use super::*;

fn endpoint(authority: &Authority, name: &str) -> Endpoint {
    let credentials = authority.issue_node("test", name).unwrap().credentials().unwrap();
    Endpoint::bind("127.0.0.1:0".parse().unwrap(), &credentials, EndpointOptions::default()).unwrap()
}

fn hello(node: u64, name: &str, incarnation: u64) -> Hello {
    let name = Name::new(name).unwrap();
    Hello {
        node: NodeId(node),
        name,
        cluster: None,
        incarnation: Incarnation(incarnation),
        version: String::new(),
    }
}

fn messages(bytes: usize) -> Option<Vec<u8>> {
    Some(vec![0; bytes])
}

/// Creates two endpoints with `links` links between them. Returns the dialling ends, then the accepting ends.
async fn linked(links: usize) -> (Endpoint, Endpoint, Vec<Link>, Vec<Link>) {
    let authority = Authority::create("test").unwrap();
    let (here, there) = (endpoint(&authority, "n1"), endpoint(&authority, "n2"));
    let (mut dialled, mut accepted) = (Vec::new(), Vec::new());
    for _ in 0..links {
        dialled.push(here.connect(there.local_address(), Protocol::Peer).await.unwrap());
        accepted.push(there.accept().await.unwrap());
    }
    (here, there, dialled, accepted)
}

#[test]
fn link_serials_are_never_reused() {
    async_std::task::block_on(async {
        let (here, _there, dialled, _accepted) = linked(2).await;
        let peers = Peers::new(here, Clock::start());
        let (own, other) = (hello(1, "n1", 1), hello(2, "n2", 1));
        let first = peers.register(&own, &other, own.node, &dialled[0].sender);
        peers.lock().links.clear();
        let second = peers.register(&own, &other, own.node, &dialled[1].sender);
        assert_ne!(first.serial, second.serial);
    });
}

#[test]
fn both_nodes_keep_the_link_opened_by_the_lower_id_unless_it_was_abandoned() {
    async_std::task::block_on(async {
        let (here, _there, dialled, _accepted) = linked(2).await;
        let kept = |own: u64, old: (u64, u64), new: (u64, u64), later: Duration| {
            let peer_link = |(opened_by, incarnation), serial, sender: &LinkSender| PeerLink {
                sender: sender.clone(),
                incarnation: Incarnation(incarnation),
                opened_by: NodeId(opened_by),
                since: Moment::default(),
                last_received: Arc::new(AtomicU64::new((Moment::default() + later).0)),
                probe: None,
                serial,
            };
            let (peer, mut table) = (NodeId(3 - own), ConnectionTable::default());
            table.links.insert(peer, peer_link(old, 1, &dialled[0].sender));
            let new = peer_link(new, 2, &dialled[1].sender);
            let redundant = table.register(NodeId(own), peer, new, Moment::default() + later).unwrap();
            assert_eq!(redundant.serial + table.links[&peer].serial, 3);
            table.links[&peer].serial
        };
        let shortly_after = Duration::from_millis(50);
        for own in [1, 2] {
            assert_eq!(kept(own, (1, 1), (2, 1), shortly_after), 1);
            assert_eq!(kept(own, (2, 1), (1, 1), shortly_after), 2);
            // If a node dials again long after a link was opened, it must be unable to use that link, so the
            // new one wins.
            assert_eq!(kept(own, (1, 1), (2, 1), DIAL_RACE_MAX), 2);
            // A link to a restarted peer wins, and a late link from the peer's previous process loses.
            assert_eq!(kept(own, (1, 1), (2, 2), shortly_after), 2);
            assert_eq!(kept(own, (2, 2), (1, 1), DIAL_RACE_MAX), 1);
        }
        drop(here);
    });
}

#[test]
fn link_is_stale_only_when_sent_data_is_not_acknowledged() {
    async_std::task::block_on(async {
        let (here, there, dialled, accepted) = linked(1).await;
        let peers = Peers::new(here, Clock::start());
        let mut peer_link =
            peers.register(&hello(1, "n1", 1), &hello(2, "n2", 1), NodeId(1), &dialled[0].sender);
        let mut now = Moment(peer_link.last_received.load(Ordering::Relaxed)) + Duration::from_secs(3_600);
        assert!(!peer_link.check_stale(now), "nothing was sent in that hour");
        // A datagram was received since the probe.
        peer_link.probe = Some((Moment::default(), peer_link.sender.datagrams_received() - 1));
        assert!(!peer_link.check_stale(now));
        // The other endpoint is gone, so the count of received datagrams stops growing.
        drop((there, accepted));
        peer_link.sender.closed().await;
        let is_stale = (0..1_000).any(|_| {
            now = now + STALE_AFTER;
            peer_link.check_stale(now)
        });
        assert!(is_stale);
    });
}

#[test]
fn link_is_closed_when_sent_data_stays_unacknowledged() {
    async_std::task::block_on(async {
        let (here, _there, dialled, _accepted) = linked(1).await;
        let peers = Peers::new(here, Clock::start());
        let mut link = peers.register(&hello(1, "n1", 1), &hello(2, "n2", 1), NodeId(1), &dialled[0].sender);
        let mut now = link.since;
        // Time jumps ahead faster than datagrams arrive.
        assert!((0..1_000).any(|_| {
            now = now + DEAD_AFTER;
            link.check_stale(now);
            link.sender.close_reason().is_some()
        }));
    });
}

#[test]
fn pending_messages_are_bounded_in_number_and_bytes() {
    let (target, now) = (Target::Node(NodeId(2)), Moment::default());
    let mut table = ConnectionTable::default();
    assert!(table.enqueue_or_dial(target, now, messages(1)));
    for _ in 0..2 * PENDING_MESSAGES_MAX {
        assert!(!table.enqueue_or_dial(target, now, messages(1)), "one attempt at a time");
    }
    assert_eq!(table.pending_connections[&target].messages.len(), PENDING_MESSAGES_MAX);
    assert!(table.enqueue_or_dial(Target::Node(NodeId(3)), now, None), "another node is dialled at once");
    table.take_pending(Target::Node(NodeId(3)));
    table.dial_failed(target, now);
    assert!(!table.enqueue_or_dial(target, now, messages(1)), "a failed dial is followed by a backoff");
    let now = now + REDIAL_PAUSE_MIN;
    assert!(table.enqueue_or_dial(target, now, messages(PENDING_MESSAGE_BYTES_MAX)));
    table.enqueue_or_dial(target, now, messages(1));
    assert_eq!(table.take_pending(target).len(), 1);
    assert!(table.pending_connections.is_empty());
}

#[test]
fn address_used_by_another_node_is_not_dialled() {
    async_std::task::block_on(async {
        let (here, there, dialled, _accepted) = linked(1).await;
        let address = there.local_address();
        let peers = Peers::new(here, Clock::start());
        peers.register(&hello(1, "n1", 1), &hello(2, "n2", 1), NodeId(1), &dialled[0].sender);
        let mut table = peers.lock();
        assert!(
            !table.is_used_by_another_node(address, NodeId(9)),
            "no node has replied at that address yet"
        );
        table.set_node_at_address(address, NodeId(2));
        assert!(table.is_used_by_another_node(address, NodeId(9)));
        assert!(!table.is_used_by_another_node(address, NodeId(2)));
        dialled[0].close(CloseCode::DONE, "gone");
        assert!(!table.is_used_by_another_node(address, NodeId(9)), "the node at that address is gone");
    });
}

#[test]
fn refusing_endpoint_gives_the_reason_and_keeps_open_links() {
    async_std::task::block_on(async {
        let (here, there, dialled, _accepted) = linked(1).await;
        there.refuse("the node is stopping");
        for protocol in [Protocol::Peer, Protocol::Client] {
            let error = here.connect(there.local_address(), protocol).await.unwrap_err();
            assert!(error.to_string().ends_with("refused the connection: the node is stopping"), "{error}");
        }
        assert_eq!(dialled[0].sender.close_reason(), None);
    });
}

#[test]
fn redundant_link_takes_over_when_the_active_link_is_lost() {
    async_std::task::block_on(async {
        let (here, _there, dialled, _accepted) = linked(2).await;
        let peers = Peers::new(here, Clock::start());
        let (own, other) = (hello(2, "n2", 1), hello(1, "n1", 1));
        // The node with the lower id opened the first link, so the second one is redundant.
        let used = peers.register(&own, &other, other.node, &dialled[0].sender);
        let spare = peers.register(&own, &other, own.node, &dialled[1].sender);
        let now = peers.clock.now().monotonic;
        let mut table = peers.lock();
        table.on_received(other.node, &spare, now);
        assert_eq!(table.links[&other.node].serial, used.serial, "a healthy link is kept");
        dialled[0].close(CloseCode::DONE, "lost");
        table.on_received(other.node, &spare, now);
        assert_eq!(table.links[&other.node].serial, spare.serial);
    });
}
