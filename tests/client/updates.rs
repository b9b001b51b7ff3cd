//! `update`, `update_merging`, atomic updates and contexts.

use starling::protocol::causality::Revision;
use starling::protocol::wire::client::ReadAnswer;

use super::*;

#[test]
fn update_merges_all_siblings_and_writes_with_their_context() {
    let store = Arc::new(ScriptedStore::default());
    let answers = Arc::clone(&store);
    let cluster = Cluster::start(3, move |_, frame| Reaction::Answer(answers.answer(frame)));
    let client = cluster.client();
    store.add_sibling("set", "b");
    store.add_sibling("set", "a");
    let union = |values: &[Bytes]| {
        let items: BTreeSet<&[u8]> =
            values.iter().flat_map(|value| value.split(|byte| *byte == b' ')).collect();
        items.into_iter().collect::<Vec<_>>().join(&b' ')
    };
    let with_c = |values: &[Bytes]| union(&[values, &[Bytes::from("c")]].concat());
    let updated = block_on(client.update("set", with_c)).unwrap();
    assert!(matches!(updated, Updated::Written(receipt) if receipt.siblings == 1));
    assert_eq!(block_on(client.get("set").into_future()).unwrap().values(), ["a b c"]);
    assert_eq!(cluster.writes()[0].1.mutation.context(), Some(&token()));

    // A key that was never written has no values, and is written without a context.
    block_on(client.update("fresh", |values: &[Bytes]| format!("{} before", values.len()))).unwrap();
    assert_eq!(block_on(client.get("fresh").into_future()).unwrap().values(), ["0 before"]);
    assert_eq!(cluster.writes()[1].1.mutation.context(), None);

    // An update may also keep the current values, or delete them.
    let kept = block_on(client.update("set", |_: &[Bytes]| starling::client::Edit::Keep)).unwrap();
    assert!(matches!(kept, Updated::Kept(reading) if reading.values() == ["a b c"]));
    assert_eq!(cluster.writes().len(), 2);
    block_on(client.update("set", |_: &[Bytes]| None::<Bytes>)).unwrap();
    assert!(block_on(client.get("set").into_future()).unwrap().is_deleted());
    let writes = cluster.writes().len();
    let kept = block_on(client.update("never written", |_: &[Bytes]| None::<Bytes>)).unwrap();
    assert!(matches!(kept, Updated::Kept(_)), "{kept:?}");
    assert_eq!(cluster.writes().len(), writes);
}

#[test]
fn update_merges_a_concurrent_write_and_applies_the_change_once() {
    let store = Arc::new(ScriptedStore::default());
    let (answers, other_writer) = (Arc::clone(&store), Arc::clone(&store));
    let cluster = Cluster::start(3, move |_, frame| {
        let answer = answers.answer(frame);
        match (&frame.request, answer) {
            // A concurrent write follows the first write of the update.
            (Request::Key(KeyRequest::Write(write)), Answer::Written(mut written))
                if write.mutation.value() == Some(&"old+mine".into()) =>
            {
                other_writer.add_sibling("log", "theirs");
                written.siblings = 2;
                Reaction::Answer(Answer::Written(written))
            }
            (_, answer) => Reaction::Answer(answer),
        }
    });
    let client = cluster.client();
    store.add_sibling("log", "old");
    let updated = block_on(client.update_merging(
        "log",
        |logs| logs.join(&b'|'),
        |log| [log.unwrap_or_default().as_ref(), b"+mine"].concat(),
    ));
    assert!(matches!(updated, Ok(Updated::Written(_))), "{updated:?}");
    assert_eq!(block_on(client.get("log").into_future()).unwrap().values(), ["old+mine|theirs"]);
}

#[test]
fn update_under_endless_contention_ends_as_committed_with_conflict() {
    let cluster = Cluster::start(3, |_, frame| {
        let two = ["a", "b"].map(|text| Sibling { dot: dot(text.len() as u64), value: Some(text.into()) });
        Reaction::Answer(if matches!(frame.request, Request::Key(KeyRequest::Read(_))) {
            found(&two)
        } else {
            committed(2)
        })
    });
    let error = block_on(cluster.client().update("k", |values: &[Bytes]| values.concat())).unwrap_err();
    let UpdateError::Unmerged(unmerged) = &error else { panic!("{error}") };
    assert_eq!(unmerged.reason, UnmergedReason::Contention(5));
    assert_eq!(unmerged.receipt.siblings, 2);
    assert!(error.to_string().contains("is committed (do not retry it)"), "{error}");
    assert_eq!(cluster.writes().len(), 5);
}

/// `CommittedWithConflict` and `Unmerged` are the same variant, so this `match` is exhaustive.
#[test]
fn committed_update_never_looks_like_a_failed_one() {
    let first_names = |error: &UpdateError| match error {
        UpdateError::Read(_) => "read",
        UpdateError::Write(_) => "write",
        UpdateError::Unmerged(_) => "unmerged",
    };
    let two = || ["mine", "theirs"].map(|text| Sibling { dot: dot(1), value: Some(text.into()) });
    for (code, how) in [(Code::TooManySiblings, "not applied"), (Code::Timeout, "unknown")] {
        let cluster = Cluster::start(3, move |_, frame| match &frame.request {
            Request::Key(KeyRequest::Read(_)) => Reaction::Answer(found(&two())),
            Request::Key(KeyRequest::Write(write)) if write.mutation.value() == Some(&"mine".into()) => {
                Reaction::Answer(committed(2))
            }
            _ if how == "unknown" => Reaction::Answer(scripted::unknown(code)),
            _ => Reaction::Answer(not_applied(code)),
        });
        let mut options = cluster.options();
        options.deadlines.request = SHORT;
        let client = block_on(Client::connect(options)).unwrap();
        let mut rounds = 0;
        let change = |_: &[Bytes]| {
            rounds += 1;
            if rounds == 1 { "mine" } else { "merged" }
        };
        let error = block_on(client.update("k", change)).unwrap_err();
        assert_eq!(first_names(&error), "unmerged");
        assert_eq!(error.committed().map(|receipt| receipt.siblings), Some(2));
        let (text, debug) = (error.to_string(), format!("{error:?}"));
        assert!(!text.contains("nothing was written") && !text.contains("not known whether"), "{text}");
        assert!(debug.starts_with("CommittedWithConflict("), "{debug}");
        assert!(matches!(error, CommittedWithConflict(_)));
    }
}

#[test]
fn context_is_sent_with_its_own_key() {
    let cluster = Cluster::start(3, |_, frame| match frame.request {
        Request::Key(KeyRequest::Read(_)) => Reaction::Answer(value("v")),
        _ => Reaction::Answer(committed(1)),
    });
    let client = cluster.client();
    let reading = block_on(client.get("k").r(Level::One).atomic().into_future()).unwrap();
    let stored = reading.context().to_bytes();
    let context = Context::from_bytes(&stored).unwrap();
    block_on(client.put_with(&context, "w").into_future()).unwrap();
    block_on(client.delete_with(reading.context()).into_future()).unwrap();
    block_on(client.delete("k").into_future()).unwrap();
    let sent: Vec<_> = cluster
        .writes()
        .into_iter()
        .map(|(_, w)| (w.key, w.mutation.value().cloned(), w.mutation.context().cloned()))
        .collect();
    let key = Bytes::from("k");
    assert_eq!(
        sent,
        [
            (key.clone(), Some("w".into()), Some(token())),
            (key.clone(), None, Some(token())),
            (key, None, Some(token()))
        ]
    );
    // A delete with an empty context must not be sent: the nodes would delete every current value.
    let nothing = Context::from_token("k", None);
    let error = block_on(client.delete_with(&nothing).into_future()).unwrap_err();
    assert!(matches!(error, WriteError::NotApplied { .. }), "{error}");
    assert_eq!(cluster.writes().len(), 3);
    let first = &cluster.seen()[0].1.request;
    assert!(
        matches!(first, Request::Key(KeyRequest::Read(read)) if read.r == Level::One && read.atomic == Some(true))
    );
}

#[test]
fn atomic_get_in_the_batch_of_an_unknown_write_can_be_repeated() {
    let requests = AtomicUsize::new(0);
    let cluster =
        Cluster::start(3, move |_, _| match (requests.fetch_add(1, Ordering::Relaxed), found(&[])) {
            // The get joins the update while that fetches the key's state.
            (0, Answer::Read(absent)) => {
                let fetched = ReadAnswer { revision: Some(Revision::UNWRITTEN), ..absent };
                Reaction::Later(SHORT, Answer::Read(fetched))
            }
            _ => Reaction::Answer(unknown(Code::Timeout)),
        });
    let key = cluster.client().atomic("k");
    let (written, read) = block_on(futures_lite::future::zip(key.increment(1, None), key.get()));
    assert!(matches!(written, Err(WriteError::Unknown(_))), "{written:?}");
    assert!(matches!(read, Err(ReadError::Unavailable(_))), "{read:?}");
}
