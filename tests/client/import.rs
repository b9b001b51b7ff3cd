//! Tests the requests that `starling import` sends after a bulk insert that did not commit every record.

use std::process::Command;

use starling::protocol::wire::insert::{Inserted, Insertion};

use super::*;

#[test]
fn insert_with_an_unknown_outcome_is_retried_as_the_same_operation() {
    let store = ScriptedStore::default();
    let cluster = Cluster::start(3, move |_, frame| {
        let Request::Range(RangeRequest::Insert(insert)) = &frame.request else {
            return Reaction::Answer(store.answer(frame));
        };
        let outcome = |(key, _): &(Bytes, _)| match &key[..] {
            b"unknown" => Insertion::Unknown,
            b"refused" => Insertion::NotApplied,
            _ => Insertion::Committed(dot(1)),
        };
        Reaction::Answer(Answer::Inserted(Inserted {
            outcomes: insert.entries.iter().map(outcome).collect(),
        }))
    });
    let folder = tempfile::tempdir().unwrap();
    let paths = cluster
        .authority
        .issue_client("importer", Role::Writer)
        .unwrap()
        .save(folder.path(), "importer")
        .unwrap();
    // One file per outcome, since the importer decides which records share a batch.
    for (key, are_writes_repetitions) in [("committed", &[][..]), ("unknown", &[true]), ("refused", &[false])]
    {
        let file = folder.path().join(format!("{key}.tsv"));
        std::fs::write(&file, format!("{key}\tvalue\n")).unwrap();
        let before = cluster.seen().len();
        let ran = Command::new(env!("CARGO_BIN_EXE_starling"))
            .args(["import", "--connect", &cluster.address(0).to_string()])
            .arg(file)
            .envs([
                ("STARLING_CA", &paths.ca),
                ("STARLING_CERT", &paths.certificate),
                ("STARLING_KEY", &paths.key),
            ])
            .env("STARLING_CONFIG_DIR", folder.path())
            .output()
            .unwrap();
        assert!(ran.status.success(), "{ran:?}");
        let (mut inserts, mut writes) = (Vec::new(), Vec::new());
        for (_, frame) in cluster.seen().drain(before..) {
            match frame.request {
                Request::Range(RangeRequest::Insert(insert)) => inserts.push(insert.operation),
                Request::Key(KeyRequest::Write(write)) => writes.push((write.operation, write.attempt > 1)),
                _ => {}
            }
        }
        assert_eq!(inserts.len(), 1, "{key}");
        writes.dedup_by_key(|(operation, _)| *operation);
        let repeats = writes.iter().map(|(operation, is_retry)| *operation == inserts[0] && *is_retry);
        assert_eq!(Vec::from_iter(repeats), are_writes_repetitions, "{key}");
    }
}
