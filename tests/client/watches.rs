//! The requests of a watch.

use starling::client::WatchEvent;
use starling::protocol::ring::version::RingVersion;
use starling::protocol::wire::changes::{ChangePage, WatchCursor};

use super::*;

#[test]
#[expect(clippy::disallowed_methods, reason = "the pause is what is tested")]
fn watch_polls_again_before_it_reads_for_a_caller_that_has_paused() {
    let cluster = Cluster::start(1, |_, frame| {
        let Request::Range(RangeRequest::PollChanges(_)) = frame.request else {
            return Reaction::Answer(value("v"));
        };
        let (cluster, ring, logs) = (ClusterId(1), RingVersion::FIRST, Default::default());
        let cursor = WatchCursor {
            cluster,
            ring,
            caught_up_at: NODE_TIME,
            logs,
            most_replicas: None,
            undecided_through: None,
        };
        let (changes, undecided, collected) = (Vec::new(), vec!["k".into()], Vec::new());
        let page = ChangePage {
            changes,
            undecided,
            collected,
            pending: None,
            has_gaps: false,
            cursor,
            is_reset: false,
            has_more: false,
        };
        Reaction::Answer(Answer::Changes(page))
    });
    let client = block_on(Client::connect(cluster.options())).unwrap();
    let mut changes = block_on(client.watch("").into_future()).unwrap();
    let before = cluster.seen().len();
    std::thread::sleep(Duration::from_millis(1_100));
    let event = block_on(changes.next_event()).unwrap();
    assert!(matches!(&event, WatchEvent::Changed(reading) if reading.key() == "k"), "{event:?}");
    let requests = Vec::from_iter(cluster.seen().into_iter().skip(before).map(|(_, frame)| frame.request));
    assert!(
        matches!(
            requests[..],
            [Request::Range(RangeRequest::PollChanges(_)), .., Request::Key(KeyRequest::Read(_))]
        ),
        "{requests:?}"
    );
}
