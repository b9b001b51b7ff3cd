//! Requests with invalid keys, values, contexts or syntax.

use bytes::Bytes;
use serde_json::json;
use starling::client::{Code, Context, WriteError};
use starling::protocol::causality::ContextToken;

use super::*;

/// Asserts that a write is refused with this code and message, and was not applied.
#[track_caller]
fn assert_refused(write: starling::client::Put, code: Code, words: &str) {
    let error = block_on(write.into_future()).unwrap_err();
    assert!(matches!(error, WriteError::NotApplied { .. }), "{error:?}");
    assert_eq!(error.problem().code, code, "{error}");
    assert!(error.to_string().contains(words), "{words:?} is not in {error}");
}

#[test]
fn empty_and_over_long_keys_are_refused() {
    let mut target = TestNode::start();
    let longest = "k".repeat(4_096);
    target.run(&["put", &longest, "v"]).ok();
    assert_eq!(target.run(&["get", &longest]).ok().out, "v\n");
    let too_long = "k".repeat(4_097);
    for verb in [&["put", &too_long, "v"][..], &["get", &too_long], &["delete", &too_long]] {
        target.run(verb).failed(1, "4097 bytes").failed(1, "4096");
    }
    for verb in [&["put", "", "v"][..], &["get", ""], &["delete", ""]] {
        target.run(verb).failed(1, "the key is empty");
    }
    let json = target.run(&["put", "", "v", "--json"]);
    assert_eq!((json.code, &json.json()["outcome"]), (Some(1), &json!("not_applied")));
    assert_eq!(json.json()["error"]["code"], json!("bad_key"));
    target.assert_unharmed();
}

#[test]
fn values_above_one_mebibyte_are_refused() {
    let mut target = TestNode::start();
    let client = target.client();
    let largest = Bytes::from(vec![b'v'; 1 << 20]);
    block_on(client.put_blind("large", largest.clone()).into_future()).unwrap();
    for bytes in [(1 << 20) + 1, 3 << 20] {
        let seen = block_on(client.get("kept").into_future()).unwrap().into_context();
        let error = block_on(client.put_with(&seen, vec![0; bytes]).into_future()).unwrap_err();
        assert!(matches!(error, WriteError::NotApplied { .. }), "{error:?}");
        assert_eq!(error.problem().code, Code::ValueTooLarge, "{error}");
        assert!(error.to_string().contains("at most"), "{error}");
    }
    assert_eq!(block_on(client.get("large").into_future()).unwrap().values(), [largest]);
    target.assert_unharmed();
}

#[test]
fn context_of_another_key_is_refused() {
    let mut target = TestNode::start();
    let client = target.client();
    let seen = block_on(client.get("kept").into_future()).unwrap().into_context();
    let moved = Context::from_token("other", seen.token().cloned());
    assert_refused(client.put_with(&moved, "v"), Code::ContextOfAnotherKey, "another key");
    assert_refused(client.delete_with(&moved), Code::ContextOfAnotherKey, "another key");
    assert!(block_on(client.get("other").into_future()).unwrap().is_absent());
    target.assert_unharmed();
}

#[test]
fn context_with_any_corrupt_byte_is_refused() {
    let mut target = TestNode::start();
    let client = target.client();
    let seen = block_on(client.get("kept").into_future()).unwrap().into_context();
    let token = seen.token().unwrap().as_bytes().clone();
    let corrupt = |bytes: Vec<u8>| Context::from_token("kept", Some(ContextToken::from(Bytes::from(bytes))));
    let assert_refused = |bytes: Vec<u8>| {
        let error = block_on(client.put_with(&corrupt(bytes), "v").into_future()).unwrap_err();
        let code = error.problem().code;
        assert!([Code::ContextDamaged, Code::ContextOfAnotherKey].contains(&code), "{error}");
        assert!(matches!(error, WriteError::NotApplied { .. }), "{error:?}");
    };
    for at in 0..token.len() {
        let mut bytes = token.to_vec();
        bytes[at] ^= 1;
        assert_refused(bytes);
        assert_refused(token[..at].to_vec());
    }
    assert_refused([&token[..], b"x"].concat());
    assert_refused(vec![0xff; 1 << 16]);
    target.assert_unharmed();
}

#[test]
fn context_of_another_cluster_is_refused() {
    let mut target = TestNode::start();
    let forger = TestNode::start();
    // A valid context for the same key, but signed with another cluster's secret.
    let (own, others) = (target.client(), forger.client());
    let forged = block_on(others.get("kept").into_future()).unwrap().into_context();
    assert_refused(own.put_with(&forged, "v"), Code::ContextDamaged, "read the key again");
    let text = target.run(&["put", "kept", "v", "--context", "Zm9yZ2Vk"]);
    text.failed(1, "read the key again");
    target.run(&["put", "kept", "v", "--context", "no base64!"]).failed(2, "--context");
    target.assert_unharmed();
}

#[test]
fn shell_reports_malformed_lines_and_continues() {
    let mut target = TestNode::start();
    let lines = [
        "put",
        "put k",
        "put k v w",
        "put k v w=",
        "put k v w=most",
        "put k v w=-1",
        "put k v colour=red",
        "put k v context=%%",
        "put 'k v",
        "get",
        "get k v",
        "get k r=none",
        "frobnicate k",
        "{",
        "{}",
        "[]",
        "{\"op\":\"put\",\"key\":\"k\"}",
        "{\"op\":\"put\",\"key\":\"k\",\"value\":\"v\",\"valeu\":1}",
        "{\"op\":\"put\",\"key\":1,\"value\":\"v\"}",
        "{\"op\":\"get\",\"key\":{\"base64\":\"!\"}}",
        "{\"op\":\"steal\",\"key\":\"k\"}",
        "put '' v",
        "\u{0}\u{1}\u{2}",
    ];
    let input = lines.join("\n") + "\nput good v\nget good\n";
    let ran = target.place.run_with(&["shell", "--json", "--connect", &target.address], &input);
    assert_eq!(ran.code, Some(1), "{ran:?}");
    let answers = ran.json_lines();
    assert_eq!(answers.len(), lines.len() + 2, "{ran:#?}");
    for (line, answer) in lines.iter().zip(&answers) {
        let message = answer["error"]["message"].as_str();
        assert!(message.is_some_and(|message| !message.is_empty()), "{line:?}: {answer}");
        assert_ne!(answer["outcome"], json!("committed"), "{line:?}");
    }
    assert_eq!(answers[lines.len()]["outcome"], json!("committed"));
    assert_eq!(answers[lines.len() + 1]["values"], json!(["v"]));
    let words = target.place.run_with(&["shell", "--connect", &target.address], "put k\nget good\n");
    assert!(words.out.starts_with("line 1: "), "{words:?}");
    assert_eq!(words.code, Some(1));
    assert!(target.run(&["get", "k", "--json"]).ok().json()["values"].as_array().unwrap().is_empty());
    target.assert_unharmed();
}

#[test]
fn import_loads_valid_lines_and_reports_the_others() {
    let mut target = TestNode::start();
    let long = "k".repeat(4_097);
    let text = format!("key\tvalue\na\t1\nno tab\n\t2\nb\t2\n{long}\tv\nc\t3\n");
    let file = target.place.write("words.tsv", text.as_bytes());
    let ran = target.run(&["import", &file, "--json"]);
    assert_eq!(ran.code, Some(1), "{ran:?}");
    for words in ["line 3: ", "line 4: the key is empty", "line 6: not loaded: "] {
        assert!(ran.err.contains(words), "{words:?} is not in {}", ran.err);
    }
    let summary = ran.json();
    assert_eq!(
        (&summary["written"], &summary["malformed"], &summary["failed"]),
        (&json!(3), &json!(2), &json!(1))
    );
    for (key, value) in [("a", "1\n"), ("b", "2\n"), ("c", "3\n")] {
        assert_eq!(target.run(&["get", key]).ok().out, value);
    }
    target.assert_unharmed();
}
