//! Tests of links over a network with injected faults.

use super::*;

fn node_with_faults(name: &str, seed: u64) -> (Endpoint, Arc<Faults>) {
    let faults = Arc::new(Faults::new(Rng::from_number(seed)));
    let options = EndpointOptions { faults: Some(Arc::clone(&faults)), ..EndpointOptions::default() };
    (node_with(name, options), faults)
}

#[test]
fn no_frame_is_lost_when_a_partition_heals_within_the_idle_timeout() {
    run(async {
        let ((a, faults), b) = (node_with_faults("n1", 1), node("n2"));
        let (mut dialled, accepted) = connect_pair(&a, &b, Protocol::Peer).await;
        async_std::task::spawn(echo(accepted));
        for direction in [Direction::Outbound, Direction::Inbound] {
            faults.set(b.local_address(), direction, Fault::CUT).unwrap();
        }
        for number in 0..100_u32 {
            push(&dialled.sender, &number.to_le_bytes());
        }
        // Wait until the partition has dropped a datagram.
        while faults.injected().cut == 0 {
            Timer::after(Duration::from_millis(5)).await;
        }
        let mut received = Vec::new();
        let answer = or(async { Some(dialled.receiver.next_batch(&mut received).await) }, async {
            Timer::after(Duration::from_millis(300)).await;
            None
        });
        assert_eq!(answer.await, None);
        faults.clear_all();
        for (number, payload) in (0_u32..).zip(read(&mut dialled.receiver, 100).await) {
            assert_eq!(payload[..], number.to_le_bytes());
        }
    });
}

#[test]
fn one_way_partition_closes_the_link_after_the_idle_timeout() {
    run(async {
        let faults = Arc::new(Faults::new(Rng::from_number(1)));
        let options = EndpointOptions {
            faults: Some(Arc::clone(&faults)),
            idle_timeout: Duration::from_millis(500),
            keep_alive_interval: Some(Duration::from_millis(100)),
            ..EndpointOptions::default()
        };
        let (a, b) = (node_with("n1", options), node("n2"));
        let (dialled, _accepted) = connect_pair(&a, &b, Protocol::Peer).await;
        faults.set(b.local_address(), Direction::Inbound, Fault::CUT).unwrap();
        assert_eq!(dialled.sender.closed().await, LinkError::TimedOut);
        assert!(faults.injected().cut > 0);
    });
}

#[test]
fn stateless_reset_requires_the_same_secret() {
    run(async {
        let faults = Arc::new(Faults::new(Rng::from_number(1)));
        let with = |secret| EndpointOptions {
            reset_secret: Some(ResetSecret::new([secret; ResetSecret::BYTES])),
            ..EndpointOptions::default()
        };
        let server = node_with("n1", EndpointOptions { faults: Some(Arc::clone(&faults)), ..with(1) });
        let client = client();
        let (mut dialled, accepted) = connect_pair(&client, &server, Protocol::Client).await;
        let address = server.local_address();
        // Simulates a killed process: its closing packets are dropped.
        faults.set(client.local_address(), Direction::Outbound, Fault::CUT).unwrap();
        drop((server, accepted));
        let another = bind_again(address, with(2)).await;
        push(&dialled.sender, b"said to nobody");
        let mut payloads = Vec::new();
        let received = or(async { Some(dialled.receiver.next_batch(&mut payloads).await) }, async {
            Timer::after(Duration::from_millis(500)).await;
            None
        });
        assert_eq!(
            received.await,
            None,
            "a node with a different reset secret must not reset the connection"
        );
        drop(another);
        let _restarted = bind_again(address, with(1)).await;
        // Well before the idle timeout: QUIC retransmits the pushed frame until the new process answers with a reset.
        let received = or(async { Some(dialled.receiver.next_batch(&mut payloads).await) }, async {
            Timer::after(Duration::from_secs(5)).await;
            None
        });
        assert_eq!(received.await, Some(Err(LinkError::Forgotten)));
    });
}

/// Binds an endpoint to an address that another endpoint is releasing.
async fn bind_again(address: SocketAddr, options: EndpointOptions) -> Endpoint {
    // Use new credentials, since a node under the development CA gets a new certificate at every start.
    let credentials = node_credentials("n1");
    loop {
        match Endpoint::bind(address, &credentials, options.clone()) {
            Ok(endpoint) => return endpoint,
            Err(_) => futures_lite::future::yield_now().await,
        }
    }
}

fn assert_frames_arrive_in_order(
    seed: u64,
    outbound: Fault,
    inbound: Fault,
) -> starling::transport::faults::Injected {
    let (a, faults) = node_with_faults("n1", seed);
    let counters = Arc::clone(&faults);
    run(async move {
        let b = node("n2");
        let (mut dialled, accepted) = connect_pair(&a, &b, Protocol::Peer).await;
        // Set after the handshake, since lost handshake packets are retried only after a second or more.
        faults.set(b.local_address(), Direction::Outbound, outbound).unwrap();
        faults.set(b.local_address(), Direction::Inbound, inbound).unwrap();
        async_std::task::spawn(echo(accepted));
        let payload = |number: u32| {
            let mut payload = number.to_le_bytes().to_vec();
            payload.resize(4 + number as usize * 7 % 900, number as u8);
            payload
        };
        // Sent in bursts, which produces many datagrams of various sizes rather than a few full ones.
        for burst in 0..50 {
            let numbers = burst * 20..(burst + 1) * 20;
            for number in numbers.clone() {
                push(&dialled.sender, &payload(number));
            }
            for (number, arrived) in numbers.zip(read(&mut dialled.receiver, 20).await) {
                assert_eq!(arrived, payload(number));
            }
        }
    });
    counters.injected()
}

#[test]
fn frames_arrive_in_order_under_delay() {
    let fault = Fault { delay_ms: 10, jitter_ms: 5, ..Fault::default() };
    assert!(assert_frames_arrive_in_order(1, fault, Fault::default()).delayed > 50);
}

#[test]
fn frames_arrive_in_order_under_loss() {
    let fault = Fault { loss_per_mille: 200, ..Fault::default() };
    assert!(assert_frames_arrive_in_order(2, fault, fault).lost > 10);
}

#[test]
fn frames_arrive_in_order_under_duplication_and_reordering() {
    let fault = Fault { duplicate_per_mille: 300, reorder_per_mille: 300, ..Fault::default() };
    let injected = assert_frames_arrive_in_order(3, fault, Fault::default());
    assert!(injected.duplicated > 10 && injected.reordered > 10, "{injected:?}");
}

#[test]
fn fault_rule_affects_only_its_address() {
    run(async {
        let (a, faults) = node_with_faults("n1", 1);
        let b = node("n2");
        faults.set(b.local_address(), Direction::Outbound, Fault::CUT).unwrap();
        assert_serves(&a).await;
        assert_eq!(faults.injected().cut, 0);
    });
}
