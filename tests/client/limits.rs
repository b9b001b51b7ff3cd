//! The limits of requests that are made of several, in bytes and in time.

use super::*;

fn keys(keys: impl IntoIterator<Item = String>) -> Vec<Bytes> {
    keys.into_iter().map(Bytes::from).collect()
}

#[test]
fn page_of_long_keys_ends_before_its_limit() {
    let pages = AtomicUsize::new(0);
    let cluster = Cluster::start(3, move |_, _| {
        let page = pages.fetch_add(1, Ordering::SeqCst);
        let keys = keys((0..64).map(|number| format!("{:04096}", 64 * page + number)));
        Reaction::Answer(Answer::Keys(ListedKeys { through: keys.last().cloned(), keys, undecided: vec![] }))
    });
    let page = block_on(cluster.client().list("").into_future()).unwrap();
    assert!(page.keys.len() == 256 && page.next.as_ref() == page.keys.last());
}

/// Lists 1,000 undecided keys, and responds only to reads of the first 10.
fn mostly_silent_cluster() -> Cluster {
    Cluster::start(3, |_, frame| match &frame.request {
        Request::Range(RangeRequest::ListKeys(_)) => {
            let (keys, undecided) =
                (keys((0..1_000).map(|number| format!("{number:03}"))), (0..1_000).collect());
            Reaction::Answer(Answer::Keys(ListedKeys { keys, undecided, through: None }))
        }
        Request::Key(KeyRequest::Read(read)) if read.key < "010" => Reaction::Answer(value("v")),
        _ => Reaction::Silence,
    })
}

#[test]
fn reads_of_a_listing_share_its_deadline() {
    let cluster = mostly_silent_cluster();
    let client = cluster.dialled_client(cluster.options());
    let page = block_on(client.list("").deadline(Duration::from_secs(2)).into_future()).unwrap();
    assert_eq!((page.keys.len(), page.next), (10, Some("009".into())));
    let is_late = |frame: &ClientFrame| matches!(&frame.request, Request::Key(KeyRequest::Read(read)) if read.key > "500");
    assert!(!cluster.seen().iter().any(|(_, frame)| is_late(frame)), "a read began after the deadline");
}

#[test]
fn prefix_deletion_within_a_time_limit_says_where_to_continue() {
    let cluster = Cluster::start(3, |_, frame| match &frame.request {
        Request::Range(RangeRequest::ListKeys(_)) => {
            let keys = keys((0..1_000).map(|number| format!("k{number:03}")));
            Reaction::Answer(Answer::Keys(ListedKeys { keys, undecided: vec![], through: None }))
        }
        Request::Key(KeyRequest::Write(_)) => Reaction::Later(SHORT, committed(1)),
        Request::Range(RangeRequest::Insert(_)) => {
            Reaction::Answer(refused(Code::BadRequest, "no bulk writes"))
        }
        _ => Reaction::Answer(value("v")),
    });
    let client = cluster.dialled_client(cluster.options());
    let done = block_on(client.delete_prefix("k").within(Duration::from_secs(4)).into_future()).unwrap();
    assert!(done.deleted < 1_000);
    assert_eq!(done.next, Some(format!("k{:03}", done.deleted - 1).into()));
}

#[test]
fn prefix_deletion_within_a_time_limit_leaves_slow_keys_that_follow_fast_ones() {
    let cluster = Cluster::start(3, |_, frame| match &frame.request {
        Request::Range(RangeRequest::ListKeys(_)) => {
            let keys = keys((0..1_000).map(|number| format!("k{number:03}")));
            Reaction::Answer(Answer::Keys(ListedKeys { keys, undecided: vec![], through: None }))
        }
        Request::Key(KeyRequest::Write(write)) if write.key < "k500" => Reaction::Answer(committed(1)),
        Request::Key(KeyRequest::Write(_)) => Reaction::Later(Duration::from_secs(1), committed(1)),
        Request::Range(RangeRequest::Insert(_)) => {
            Reaction::Answer(refused(Code::BadRequest, "no bulk writes"))
        }
        _ => Reaction::Answer(value("v")),
    });
    let client = cluster.dialled_client(cluster.options());
    let done = block_on(client.delete_prefix("k").within(Duration::from_secs(6)).into_future()).unwrap();
    assert!(done.deleted < 1_000);
    assert_eq!(done.next, Some(format!("k{:03}", done.deleted - 1).into()));
}

#[test]
fn requests_for_a_lease_share_a_time_limit() {
    let cluster = Cluster::start(3, |_, _| Reaction::Silence);
    let client = cluster.dialled_client(cluster.options());
    let acquired = block_on(client.acquire_within(SHORT, None, b"job", b"me", Duration::from_secs(30)));
    assert!(matches!(acquired, Err(WriteError::Unknown(_))));
    let is_short_write = |frame: &ClientFrame| {
        matches!(frame.request, Request::Key(KeyRequest::Write(_))) && frame.deadline_ms <= 300
    };
    assert!(cluster.seen().iter().all(|(_, frame)| is_short_write(frame)), "no time is left for the read");
}
