//! `starling transaction`, consistent reads, and the lab's faults for transactions.

use serde_json::json;

use crate::lab::{TestLab, count, poll};
use crate::program::Ran;

fn run(lab: &TestLab, line: &str) -> Ran {
    lab.run(&Vec::from_iter(line.split(' ')))
}

#[test]
fn command_applies_its_flags_in_order_or_exits_with_4() {
    let lab = TestLab::start(1);
    let sign_up = "transaction --if-absent email --set email u1 --set user Ada --expire user 1h";
    assert_eq!(run(&lab, sign_up).ok().out, "committed\n");
    assert!(run(&lab, "get user --json").ok().json()["expires_at_ms"].is_u64());
    run(&lab, sign_up).failed(4, "not done, a condition failed; email: u1 (version ");
    let failed = run(&lab, &format!("{sign_up} --json"));
    let (compared, version) =
        (&failed.json()["compared"], &run(&lab, "get email --json").ok().json()["version"]);
    assert_eq!(
        (failed.code, compared),
        (Some(4), &json!([{"key": "email", "values": ["u1"], "version": version}]))
    );

    let version = version.as_str().unwrap();
    let steps = "--increment n -3 --get n --set n 7 --increment n 1 --delete user --get user";
    let done = run(&lab, &format!("transaction --if-version email {version} {steps}")).ok();
    assert_eq!(done.out, "committed; n: -3; n: -3; n: 8; user: absent\n");
    run(&lab, "transaction --set n 0 --increment email 1")
        .failed(1, "\"email\": the value is not a 64-bit integer");
    run(&lab, "transaction --if-absent n").failed(2, "needs at least one");
    run(&lab, "transaction --expire n 5").failed(2, "unit");
    assert_eq!(run(&lab, "list --values --consistent").ok().out, "email: u1\nn: 8\n");
    let both = run(&lab, "get n user --consistent --json").ok().json_lines();
    assert_eq!([&both[0]["values"], &both[1]["values"]], [&json!(["8"]), &json!([])]);
    run(&lab, "list --consistent --limit 1").failed(2, "cannot be used with");
}

#[test]
fn command_releases_its_locks_before_it_exits() {
    let lab = TestLab::start(1);
    run(&lab, &format!("transaction{}", String::from_iter((100..400).map(|key| format!(" --set {key} 1")))))
        .ok();
    for key in ["100", "399"] {
        let replica = &run(&lab, &format!("explain {key} --json")).ok().json()["replicas"][0];
        assert!(replica["lock"].is_null() && replica["siblings"][0]["value"] == "1", "{replica}");
    }
}

#[test]
fn prompts_accept_words_and_json() {
    let lab = TestLab::start(1);
    assert_eq!(
        lab.command("transaction if-absent a set a 1 increment b 2 deadline=30s").ok().out,
        "committed; b: 2\n"
    );
    let lines = r#"{"op":"transaction","if":[{"key":"a","value":"1"}],"then":[{"op":"increment","key":"b"}]}
        transaction if-value a 2 delete a
        list consistent count"#;
    let shell =
        lab.place.run_with(&["shell", "--json", "--lab", lab.dir().to_str().unwrap()], lines).json_lines();
    assert_eq!(
        shell[0],
        json!({"op": "transaction", "outcome": "committed", "results": [{"key": "b", "value": 3}]})
    );
    assert_eq!([&shell[1]["outcome"], &shell[2]["count"]], [&json!("not_done"), &json!(2)]);
}

#[test]
fn nodes_undo_or_finish_a_transaction_whose_client_the_lab_kills() {
    let lab = TestLab::start(1);
    let values_after = |step: &str, outcome: &str| {
        lab.command(&format!("kill-transaction {step} next")).ok();
        run(&lab, "transaction --increment a 1 --increment b 1 --deadline 4s").failed(1, outcome);
        run(&lab, "list --values --consistent").ok().out
    };
    assert_eq!(values_after("before-commit", "not applied"), "");
    // On a busy machine, the node may abort the transaction before its commit arrives.
    let values = poll("a commit arrives in time", || {
        Some(values_after("after-commit", "unknown")).filter(|values| !values.is_empty())
    });
    assert_eq!(values, "a: 1\nb: 1\n");
    assert!(count(&lab.client(), "n1", "transaction_aborts") > Some(0));
    lab.command("lose-reply next").ok();
    assert_eq!(run(&lab, "transaction --increment a 1 --increment b 1").ok().out, "committed; a: 2; b: 2\n");
    assert!(lab.command("status").ok().out.contains("lose-reply next 1 (1 injected)"));
}
