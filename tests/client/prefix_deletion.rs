//! How a prefix deletion handles the keys that a bulk write does not commit.

use std::sync::atomic::{AtomicBool, Ordering};

use starling::client::{DeletePrefixError, PrefixDeletion};
use starling::protocol::wire::client::Mutation;
use starling::protocol::wire::insert::{Inserted, Insertion};

use super::*;

/// Deletes the key `k`. Its bulk write ends with `bulk`, and a single write with `single`. Returns the requests
/// after the listing.
fn delete(bulk: Insertion, single: Answer) -> (Result<PrefixDeletion, DeletePrefixError>, Vec<Request>) {
    // A refusal shows what later reads return.
    let later = if let Answer::ConditionFailed { found, .. } = &single {
        Answer::Read(*found.clone())
    } else {
        value("v")
    };
    let is_written = AtomicBool::new(false);
    let cluster = Cluster::start(3, move |_, frame| {
        Reaction::Answer(match &frame.request {
            Request::Range(RangeRequest::ListKeys(_)) => {
                Answer::Keys(ListedKeys { keys: vec!["k".into()], ..ListedKeys::default() })
            }
            Request::Range(RangeRequest::Insert(_)) => Answer::Inserted(Inserted { outcomes: vec![bulk] }),
            Request::Key(KeyRequest::Write(write)) if write.mutation.is_conditional() => committed(3),
            Request::Key(KeyRequest::Write(_)) => {
                is_written.store(true, Ordering::Relaxed);
                single.clone()
            }
            _ if is_written.load(Ordering::Relaxed) => later.clone(),
            _ => value("v"),
        })
    });
    let result = block_on(cluster.dialled_client(cluster.options()).delete_prefix("k").into_future());
    let requests = cluster.seen().into_iter().map(|(_, frame)| frame.request);
    (
        result,
        requests
            .skip_while(|request| !matches!(request, Request::Range(RangeRequest::ListKeys(_))))
            .skip(1)
            .collect(),
    )
}

#[test]
fn committed_entry_needs_no_single_delete() {
    let (result, requests) = delete(Insertion::Committed(dot(2)), committed(1));
    let [Request::Key(KeyRequest::Read(_)), Request::Range(RangeRequest::Insert(insert))] = &requests[..]
    else {
        panic!("{requests:?}")
    };
    assert_eq!((result.unwrap().deleted, insert.entries[0].1.context()), (1, Some(&token())));
}

#[test]
fn unknown_entry_is_retried_with_its_operation_id_and_context_and_not_read_again() {
    let (result, requests) = delete(Insertion::Unknown, committed(1));
    let [
        Request::Key(KeyRequest::Read(_)),
        Request::Range(RangeRequest::Insert(insert)),
        Request::Key(KeyRequest::Write(retry)),
    ] = &requests[..]
    else {
        panic!("{requests:?}")
    };
    assert_eq!(
        (retry.operation, retry.attempt, &retry.mutation),
        (insert.operation, 2, &insert.entries[0].1)
    );
    assert_eq!(result.unwrap().deleted, 1);

    let error = delete(Insertion::Unknown, refused(Code::Forbidden, "no")).0.unwrap_err();
    assert_eq!((error.deleted, error.unknown), (0, 1));
}

#[test]
fn register_that_has_changed_since_the_read_is_deleted_only_if_it_has_the_same_value() {
    for bulk in [Insertion::NotApplied, Insertion::Unknown] {
        for (now, is_lease, deleted) in [("new", false, 0), ("v", true, 0), ("v", false, 1)] {
            let Answer::Read(mut found) = value(now) else { panic!() };
            found.is_lease = is_lease;
            let changed = Answer::ConditionFailed { found: Box::new(found), is_final: false };
            let (result, requests) = delete(bulk, changed);
            assert_eq!(result.unwrap().deleted, deleted);
            let without_context = requests.iter().filter_map(|request| match request {
                Request::Key(KeyRequest::Write(write)) if write.mutation.context() != Some(&token()) => {
                    Some(write.mutation.clone())
                }
                _ => None,
            });
            let conditional =
                Mutation::DeleteIf { condition: starling::client::Condition::Value("v".into()) };
            assert_eq!(Vec::from_iter(without_context), vec![conditional; deleted as usize]);
        }
    }
}

#[test]
fn failure_to_read_ahead_is_reported_after_the_earlier_page_is_deleted() {
    let cluster = Cluster::start(3, |_, frame| match &frame.request {
        Request::Range(RangeRequest::ListKeys(list)) if list.range.from <= "k000" => {
            let keys = Vec::from_iter((0..1_000).map(|number| Bytes::from(format!("k{number:03}"))));
            Reaction::Answer(Answer::Keys(ListedKeys {
                through: keys.last().cloned(),
                keys,
                undecided: vec![],
            }))
        }
        Request::Range(RangeRequest::ListKeys(_)) => {
            Reaction::Answer(Answer::Keys(ListedKeys { keys: vec!["kz".into()], ..ListedKeys::default() }))
        }
        Request::Key(KeyRequest::Read(read)) if read.key == "kz" => {
            Reaction::Answer(refused(Code::Forbidden, "no"))
        }
        Request::Range(RangeRequest::Insert(insert)) => {
            let outcomes = vec![Insertion::Committed(dot(2)); insert.entries.len()];
            Reaction::Later(SHORT, Answer::Inserted(Inserted { outcomes }))
        }
        _ => Reaction::Answer(value("v")),
    });
    let client = cluster.dialled_client(cluster.options());
    let error = block_on(client.delete_prefix("k").into_future()).unwrap_err();
    assert_eq!((error.deleted, error.unknown, error.problem.code), (1_000, 0, Code::Forbidden));
}
