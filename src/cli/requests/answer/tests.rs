use bytes::Bytes;
use starling_core::causality::{ContextToken, Dot, Sibling};
use starling_core::id::Actor;
use starling_core::time::Timestamp;
use starling_core::time::WallTime;

use super::*;

fn names() -> NodeNames {
    [(NodeId(1), "n1".to_owned()), (NodeId(2), "n2".to_owned())].into_iter().collect()
}

fn dot(actor: u64, millis: u64) -> Dot {
    Dot { actor: Actor(actor), at: Timestamp::at(WallTime(millis)) }
}

fn context() -> Option<ContextToken> {
    Some(ContextToken::from(Bytes::from_static(&[0xfb, 0xff, 1])))
}

fn operation(line: &str) -> Operation {
    Operation::parse_line(line, false).unwrap()
}

fn written() -> Answer {
    Answer::Written(Written {
        outcome: Outcome::Committed,
        context: context(),
        dot: Some(dot(10, 5)),
        siblings: 1,
        acks: vec![NodeId(2), NodeId(1)],
        hinted: vec![],
        problem: None,
        found: None,
    })
}

fn read(values: Vec<Sibling>) -> ReadAnswer {
    ReadAnswer {
        available: true,
        values,
        deleted: false,
        context: context(),
        replies: vec![NodeId(1), NodeId(0xff)],
        problem: None,
        expires: None,
        others_expire: Vec::new(),
        is_lease: false,
        has_expired: false,
        revision: None,
        fields: Vec::new(),
    }
}

fn sibling(actor: u64, millis: u64, value: Option<&'static [u8]>) -> Sibling {
    Sibling { dot: dot(actor, millis), value: value.map(Bytes::from_static) }
}

fn unavailable() -> Problem {
    Problem::new(Code::Unavailable, "1 of 2 replicas replied")
}

/// The names and order of the fields are a contract: scripts parse these lines.
#[test]
fn put_result_as_json() {
    assert_eq!(
        written().json(&operation("put k v"), &names(), false),
        r#"{"op":"put","key":"k","outcome":"committed","context":"-_8B","dot":"000000000000000a@5.0","siblings":1,"acks":["n1","n2"],"hinted":[],"error":null}"#
    );
    let failed = Answer::failed(&operation("delete k"), unavailable());
    assert_eq!(
        failed.json(&operation("delete k"), &names(), false),
        r#"{"op":"delete","key":"k","outcome":"not_applied","context":null,"dot":null,"siblings":0,"acks":[],"hinted":[],"error":{"code":"unavailable","message":"1 of 2 replicas replied"}}"#
    );
}

#[test]
fn get_result_as_json() {
    let two = Answer::Read(read(vec![sibling(1, 9, Some(b"new")), sibling(2, 5, Some(&[0xff]))]));
    assert_eq!(
        two.json(&operation("get k"), &names(), false),
        r#"{"op":"get","key":"k","outcome":"ok","values":["new",{"base64":"/w=="}],"deleted":false,"context":"-_8B","replies":["00000000000000ff","n1"],"error":null,"version":"327680"}"#
    );
    let absent = Answer::Read(ReadAnswer { context: None, replies: vec![], ..read(vec![]) });
    assert_eq!(
        absent.json(&operation("get k"), &names(), false),
        r#"{"op":"get","key":"k","outcome":"ok","values":[],"deleted":false,"context":null,"replies":[],"error":null}"#
    );
    let failed = Answer::failed(&operation("get k"), unavailable());
    assert_eq!(
        failed.json(&operation("get k"), &names(), true),
        r#"{"op":"get","key":{"base64":"aw=="},"outcome":"unavailable","values":[],"deleted":false,"context":null,"replies":[],"error":{"code":"unavailable","message":"1 of 2 replicas replied"}}"#
    );
}

#[test]
fn latest_shows_only_the_newest_write_even_if_it_deleted() {
    let latest = operation("get k latest");
    let newest_value = read(vec![sibling(1, 9, Some(b"new")), sibling(2, 5, Some(b"old"))]);
    assert_eq!(shown_values(&newest_value, &latest), [b"new"]);
    let newest_deletion = read(vec![sibling(1, 5, Some(b"old")), sibling(2, 9, None)]);
    assert!(shown_values(&newest_deletion, &latest).is_empty());
    assert_eq!(shown_values(&newest_deletion, &operation("get k")), [b"old"]);
}

#[test]
fn explain_result_as_json() {
    let explanation = Explanation {
        slot: 7,
        replicas: vec![
            starling_core::wire::client::ReplicaView { node: NodeId(1), reachable: true, record: Ok(None) },
            starling_core::wire::client::ReplicaView {
                node: NodeId(2),
                reachable: false,
                record: Err(unavailable()),
            },
        ],
        reaping: None,
    };
    assert_eq!(
        Answer::Explained(Ok(explanation)).json(&operation("explain k"), &names(), false),
        r#"{"op":"explain","key":"k","outcome":"ok","slot":7,"replicas":[{"node":"n1","reachable":true,"siblings":[],"context":[],"error":null},{"node":"n2","reachable":false,"siblings":[],"context":[],"error":{"code":"unavailable","message":"1 of 2 replicas replied"}}],"reaping":null,"error":null}"#
    );
}

#[test]
fn invalid_line_produces_a_json_object() {
    assert_eq!(
        bad_line_json(3, "usage: get KEY"),
        r#"{"op":null,"line":3,"outcome":"not_applied","error":{"code":"bad_request","message":"usage: get KEY"}}"#
    );
}

#[test]
fn result_as_text_is_one_line() {
    let put = operation("put 'a key' v");
    assert_eq!(written().line(&put, &names(), false), r#""a key": committed at n1, n2  context=-_8B"#);
    let get = operation("get k");
    let two = Answer::Read(read(vec![sibling(1, 9, Some(b"a")), sibling(2, 5, Some(b"b"))]));
    let line = two.line(&get, &names(), false);
    assert!(line.starts_with("k: a | b  (00000000000000ff, n1 replied; 2 concurrent values"), "{line}");
    let failed = Answer::failed(&get, unavailable());
    assert_eq!(failed.line(&get, &names(), false), "k: unavailable: 1 of 2 replicas replied");
    let absent = Answer::Read(ReadAnswer { context: None, ..read(vec![]) });
    assert!(absent.line(&get, &names(), false).starts_with("k: absent"));
}

/// Tries every combination of the fields of a write result.
#[test]
fn text_of_a_write_result_never_contradicts_its_outcome() {
    let of_nothing = ["nothing was changed"];
    let of_something =
        ["on disk", "hinted", "may have stored", "read the key before", "concurrent", "context="];
    let of_success = ["k: committed", "k: deleted", " remain"];
    let holders = [vec![], vec![NodeId(1)], vec![NodeId(1), NodeId(2)]];
    let outcomes = [Outcome::Committed, Outcome::Unknown, Outcome::NotApplied];
    let mut lines = 0;
    for outcome in outcomes {
        for (acks, hinted) in holders.iter().flat_map(|acks| holders.iter().map(move |hinted| (acks, hinted)))
        {
            for (siblings, problem, context) in
                (0..=3).flat_map(|n| [(n, None, context()), (n, Some(unavailable()), None)])
            {
                for words in ["put k v", "delete k"] {
                    let written = Written {
                        outcome,
                        context: context.clone(),
                        dot: None,
                        siblings,
                        acks: acks.clone(),
                        hinted: hinted.clone(),
                        problem: problem.clone(),
                        found: None,
                    };
                    let line = Answer::Written(written).line(&operation(words), &names(), false);
                    let says = |words: &[&str]| words.iter().any(|word| line.contains(word));
                    assert!(!line.contains("nobody") && !line.contains(" ,"), "{line}");
                    match outcome {
                        Outcome::Committed => assert!(says(&of_success) && !says(&of_nothing), "{line}"),
                        Outcome::Unknown => {
                            assert!(
                                says(&of_something) && !says(&of_nothing) && !says(&of_success),
                                "{line}"
                            );
                            assert_eq!(
                                line.contains("on disk"),
                                !(acks.is_empty() && hinted.is_empty()),
                                "{line}"
                            );
                        }
                        Outcome::NotApplied => {
                            assert!(
                                says(&of_nothing) && !says(&of_something) && !says(&of_success),
                                "{line}"
                            );
                        }
                    }
                    lines += 1;
                }
            }
        }
    }
    assert_eq!(lines, 3 * 9 * 8 * 2);
}

#[test]
fn text_of_a_write_result_names_replicas_and_siblings() {
    let line = |acks: &[u64], siblings, words| {
        let Answer::Written(written) = written() else { panic!("expected a write result") };
        let acks = acks.iter().copied().map(NodeId).collect();
        let written = Written { acks, siblings, context: None, ..written };
        let unknown = Written { outcome: Outcome::Unknown, problem: Some(unavailable()), ..written.clone() };
        let line = |written| Answer::Written(written).line(&operation(words), &names(), false);
        (line(written), line(unknown))
    };
    assert_eq!(
        line(&[1], 2, "put k v"),
        (
            "k: committed at n1; the key now has 2 concurrent values, read it to resolve them".to_owned(),
            "k: unknown, it is on disk at n1, but too few replicas have confirmed it: 1 of 2 replicas \
             replied; read the key before you write it again"
                .to_owned()
        )
    );
    assert_eq!(
        line(&[], 1, "put k v").1,
        "k: unknown, some replicas may have stored it: 1 of 2 replicas replied; read the key before you write \
         it again"
    );
    assert_eq!(line(&[1, 2], 2, "delete k").0, "k: deleted at n1, n2; a concurrently written value remains");
}

#[test]
fn only_committed_writes_and_available_reads_are_successes() {
    assert!(written().is_success());
    assert!(Answer::Read(read(vec![])).is_success());
    assert!(!Answer::failed(&operation("get k"), unavailable()).is_success());
    assert!(!Answer::failed(&operation("put k v"), unavailable()).is_success());
    assert!(!Answer::failed(&operation("explain k"), unavailable()).is_success());
}
