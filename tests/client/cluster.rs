//! Connecting to a cluster, routing requests to its nodes, and refreshing the topology.

use std::time::Instant;

use starling::client::{Credentials, Issued};

use super::*;

#[test]
#[expect(clippy::disallowed_methods, reason = "waiting for real I/O needs a real clock")]
fn requests_are_spread_over_the_replicas_of_the_key() {
    let cluster = Cluster::start(5, |_, _| Reaction::Answer(value("v")));
    let client = cluster.client();
    for key in ["a", "b", "c"] {
        let mut asked = BTreeSet::new();
        // After one slow response, the client avoids a replica for up to 10 s.
        let began = std::time::Instant::now();
        for reads in 0.. {
            if reads >= 40 && (asked.len() >= 3 || began.elapsed() > Duration::from_secs(60)) {
                break;
            }
            let reading = block_on(client.get(key).into_future()).unwrap();
            assert_eq!(reading.values(), ["v"]);
            asked.insert(reading.coordinator().0 as usize - 1);
        }
        assert_eq!(asked, cluster.replicas_of(key).into_iter().collect(), "{key}");
        let replicas: Vec<usize> = client.owners(key).iter().map(|node| node.0 as usize - 1).collect();
        assert_eq!(replicas, cluster.replicas_of(key));
    }
}

#[test]
fn lost_node_is_avoided_until_it_is_back() {
    let mut cluster = Cluster::start(3, |_, _| Reaction::Answer(value("v")));
    let client = cluster.client();
    let read =
        |client: &Client| block_on(client.get("k").into_future()).unwrap().coordinator().0 as usize - 1;
    poll("every node to be used", || {
        read(&client);
        let used: BTreeSet<usize> = cluster.seen().iter().map(|(node, _)| *node).collect();
        (used.len() == 3).then_some(())
    });
    let asked_before = cluster.topology_requests();
    cluster.stop(1);
    for _ in 0..50 {
        assert_ne!(read(&client), 1);
    }
    poll("a topology request", || (cluster.topology_requests() > asked_before).then_some(()));
    cluster.restart(1);
    poll("the node to be used again", || (read(&client) == 1).then_some(()));
}

#[test]
fn client_survives_a_restart_of_all_nodes() {
    let mut cluster = Cluster::start(2, |_, _| Reaction::Answer(value("v")));
    let client = cluster.client();
    block_on(client.get("k").into_future()).unwrap();
    for index in 0..2 {
        cluster.stop(index);
    }
    let error = block_on(client.get("k").deadline(SHORT).into_future()).unwrap_err();
    assert!(matches!(error, ReadError::Unavailable(_)), "{error}");
    let error = block_on(client.put_blind("k", "v").deadline(SHORT).into_future()).unwrap_err();
    assert!(matches!(error, WriteError::NotApplied { .. }), "the write was never sent: {error}");
    for index in 0..2 {
        cluster.restart(index);
    }
    let get = client.get("k").deadline(Duration::from_secs(10));
    assert_eq!(block_on(get.into_future()).unwrap().values(), ["v"]);
}

#[test]
fn changed_ring_is_refreshed_at_once() {
    let told = Arc::new(AtomicUsize::new(0));
    let count = Arc::clone(&told);
    let cluster = Cluster::start(4, move |_, _| match count.fetch_add(1, Ordering::SeqCst) {
        0 => Reaction::Answer(refused(Code::RingChanged, "look again")),
        _ => Reaction::Answer(value("v")),
    });
    cluster.change_members(|members| {
        for member in &mut members[1..] {
            member.entry.phase.stage = starling::client::Stage::Learning;
        }
    });
    let client = cluster.client();
    assert_eq!(client.owners("k"), [NodeId(1)]);
    cluster.change_members(|members| {
        for member in members {
            member.entry.phase.stage = starling::client::Stage::Active;
        }
    });
    block_on(client.get("k").into_future()).unwrap();
    poll("the new ring", || (client.owners("k").len() == 3).then_some(()));
    assert_eq!(
        client.owners("k").iter().map(|n| n.0 as usize - 1).collect::<Vec<_>>(),
        cluster.replicas_of("k")
    );
}

#[test]
fn connect_needs_one_working_seed_or_reports_every_seed_error() {
    let cluster = Cluster::start(2, |_, _| Reaction::Answer(value("v")));
    let nobody = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    let nobody_address = nobody.local_addr().unwrap();
    let mut options = cluster.options();
    options.seeds = vec![nobody_address, cluster.address(1)];
    block_on(Client::connect(options)).unwrap();

    let strangers = Cluster::start(1, |_, _| Reaction::Silence);
    let mut options = cluster.options();
    options.seeds = vec![nobody_address, strangers.address(0)];
    let error = block_on(Client::connect(options)).unwrap_err();
    let text = error.to_string();
    for words in [
        format!("no response from {nobody_address}"),
        format!("{}: ", strangers.address(0)),
        "signed by an untrusted CA".to_owned(),
    ] {
        assert!(text.contains(&words), "{text:?} should say {words:?}");
    }

    let options = ConnectOptions::new([], cluster.credentials());
    assert!(matches!(block_on(Client::connect(options)), Err(ConnectError::NoSeeds)));
}

#[test]
fn connect_does_not_wait_for_a_frozen_seed() {
    let cluster = Cluster::start(2, |_, _| Reaction::Answer(value("v")));
    cluster.freeze(0, true);
    let mut options = cluster.options();
    options.seeds = vec![cluster.address(0), cluster.address(1)];
    block_on(Client::connect(options.clone())).unwrap();
    options.seeds.pop();
    options.deadlines.connect = SHORT;
    let error = block_on(Client::connect(options)).unwrap_err();
    // Any of three timeouts may fire first: the handshake's, the request's or the overall one.
    let text = error.to_string();
    let ends =
        ["no response within 0.3 s", "no response from", "accepted the connection but did not respond"];
    assert!(ends.iter().any(|end| text.contains(end)), "{text}");
}

#[test]
fn connect_reports_a_certificate_from_another_ca() {
    let cluster = Cluster::start(1, |_, _| Reaction::Silence);
    // The client trusts the cluster's CA, but its own certificate comes from another one.
    let (ours, other) = (cluster.authority.certificate_pem(), Authority::create("test").unwrap());
    let foreign = other.issue_client("stranger", Role::Admin).unwrap();
    let both = format!("{ours}\n{}", foreign.ca);
    let credentials = starling::client::Credentials::from_pem(&both, &foreign.chain, &foreign.key).unwrap();
    let error =
        block_on(Client::connect(ConnectOptions::new([cluster.address(0)], credentials))).unwrap_err();
    assert!(error.to_string().contains("rejected our certificate"), "{error}");
}

#[test]
fn via_sends_all_requests_to_one_node() {
    let cluster = Cluster::start(5, |_, _| Reaction::Answer(value("v")));
    let client = block_on(Client::connect(cluster.options().via(name("n4")))).unwrap();
    for key in ["a", "b", "c", "d"] {
        assert_eq!(block_on(client.get(key).into_future()).unwrap().coordinator(), NodeId(4));
    }
    assert_eq!(block_on(client.topology()).unwrap().node, NodeId(4));
    let error = block_on(Client::connect(cluster.options().via(name("n9")))).unwrap_err();
    assert!(
        error.to_string().contains("no node n9 in the cluster; its nodes are n1, n2, n3, n4, n5"),
        "{error}"
    );
}

#[test]
fn topology_of_another_cluster_is_ignored() {
    let cluster = Cluster::start(2, |_, _| Reaction::Answer(refused(Code::RingChanged, "look again")));
    let client = cluster.client();
    assert_eq!(client.owners("k").len(), 2);
    cluster.change_cluster(2);
    cluster.change_members(|members| members.truncate(1));
    let looks = cluster.topology_requests();
    poll("two more topology requests", || {
        block_on(client.get("k").deadline(SHORT).into_future()).unwrap_err();
        (cluster.topology_requests() >= looks + 2).then_some(())
    });
    assert_eq!(client.owners("k").len(), 2);
    assert_eq!(
        block_on(client.topology()).unwrap().cluster,
        Some(ClusterId(2)),
        "an explicit topology request still returns the other cluster's topology"
    );
}

#[test]
fn node_with_another_name_at_a_known_address_is_refused() {
    let cluster = Cluster::start(1, |node, frame| match frame.request {
        Request::Server(ServerRequest::Relay(_)) => {
            Reaction::Answer(Answer::Refused(Problem::new(Code::Unavailable, "no link")))
        }
        _ => Reaction::Answer(status(node)),
    });
    let address = cluster.address(0);
    cluster.change_members(|members| members.push(member(1, address)));
    let mut options = cluster.options();
    options.deadlines.request = SHORT;
    let client = block_on(Client::connect(options)).unwrap();
    assert!(block_on(client.status(&name("n1"))).is_ok());
    let error = block_on(client.status(&name("n2"))).unwrap_err();
    assert!(error.to_string().contains("now belongs to node n1 of cluster test"), "{error}");
}

#[test]
fn queries_and_admin_requests_go_to_the_named_node() {
    let cluster = Cluster::start(3, |node, frame| match &frame.request {
        Request::Node(NodeRequest::Status) => Reaction::Answer(status(node)),
        Request::Server(ServerRequest::Admin(AdminRequest::ListFaults)) => {
            Reaction::Answer(Answer::Admin(AdminAnswer::Faults(vec![])))
        }
        Request::Server(ServerRequest::Admin(AdminRequest::Stop)) => Reaction::HangUp,
        Request::Server(ServerRequest::Admin(_)) => {
            Reaction::Answer(refused(Code::Forbidden, "not without --faults"))
        }
        other => panic!("{other:?}"),
    });
    let client = cluster.client();
    for node in ["n1", "n2", "n3"] {
        assert_eq!(block_on(client.status(&name(node))).unwrap().name, name(node));
        assert_eq!(client.name_of(block_on(client.topology_of(&name(node))).unwrap().node), Some(name(node)));
    }
    let admin = |request| block_on(client.admin(&name("n2"), request));
    assert_eq!(admin(AdminRequest::ListFaults), Ok(AdminAnswer::Faults(vec![])));
    assert!(matches!(admin(AdminRequest::ClearFaults), Err(AdminError::NotDone(_))));
    assert!(matches!(admin(AdminRequest::Stop), Err(AdminError::Unknown(_))));
    assert!(matches!(block_on(client.status(&name("n7"))), Err(AskError::NoSuchNode(_))));
    assert_eq!(
        cluster
            .seen()
            .iter()
            .filter(|(_, f)| matches!(f.request, Request::Server(ServerRequest::Admin(_))))
            .count(),
        3
    );
}

#[test]
fn closed_client_fails_in_flight_and_later_requests() {
    let cluster = Cluster::start(1, |_, _| Reaction::Silence);
    let client = cluster.client();
    block_on(async {
        let waiting = async_std::task::spawn({
            let client = client.clone();
            async move { client.get("k").attempts(1).await }
        });
        poll("the request", || (cluster.seen().len() == 1).then_some(()));
        client.close().await;
        let error = waiting.await.unwrap_err();
        assert_eq!(error.problem().code, Code::Connection, "{error}");
        let error = client.put_blind("k", "v").attempts(1).await.unwrap_err();
        assert!(matches!(error, WriteError::NotApplied { .. }), "{error}");
    });
}

#[test]
fn new_credentials_replace_a_connection_after_its_last_response() {
    let cluster = Cluster::start(1, |_, _| Reaction::Later(SHORT, value("v")));
    let client = cluster.client();
    let waiting = async_std::task::spawn(client.get("k").attempts(1).into_future());
    poll("the request", || (cluster.seen().len() == 1).then_some(()));
    let renewed = cluster.authority.issue_client("renewed", Role::Admin).unwrap();
    client.use_credentials(&renewed.credentials().unwrap()).unwrap();
    assert_eq!(block_on(waiting).unwrap().values(), ["v"]);
    let is_replaced = || matches!(&cluster.clients()[..], [only] if only.contains("renewed"));
    poll("the old connection to close", || is_replaced().then_some(()));

    let stranger = Authority::create("test").unwrap().issue_client("stranger", Role::Admin).unwrap();
    client.use_credentials(&stranger.credentials().unwrap()).unwrap();
    assert_eq!(block_on(client.get("k").attempts(1).into_future()).unwrap().values(), ["v"]);
    assert!(is_replaced(), "the connection stays if the new credentials do not work");
}

#[test]
#[expect(clippy::disallowed_methods, reason = "waiting for real I/O needs a real clock")]
fn client_keeps_offering_new_credentials_and_reports_the_ones_in_use() {
    let cluster = Cluster::start(1, |_, _| Reaction::Answer(value("v")));
    let client = cluster.client();
    let days_left = || client.credentials_lifetime().unwrap().days_left();
    let new_authority = Authority::create("new").unwrap().issuing_for_days(1_000);
    let both = format!("{}{}", cluster.authority.certificate_pem(), new_authority.certificate_pem());
    let trusting_both = |issued: Issued| Credentials::from_pem(&both, &issued.chain, &issued.key).unwrap();

    // The node does not trust the new CA yet.
    client
        .use_credentials(&trusting_both(new_authority.issue_client("renewed", Role::Admin).unwrap()))
        .unwrap();
    let rejected_until = Instant::now() + Duration::from_millis(1_500);
    while Instant::now() < rejected_until {
        assert_eq!(block_on(client.get("k").attempts(1).into_future()).unwrap().values(), ["v"]);
    }
    assert!(days_left() <= 730);

    cluster.set_credentials(0, &trusting_both(cluster.authority.issue_node("test", "n1").unwrap()));
    poll("the renewal", || {
        matches!(&cluster.clients()[..], [only] if only.contains("renewed")).then_some(())
    });
    assert!(days_left() >= 999);
}
