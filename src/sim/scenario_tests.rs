//! How scenarios run in the simulator: expectations, clients, and steps that fail.

use starling_scenario::{Outcome, Scenario};

use super::{Recording, run_scenario};

fn run(text: &str) -> Outcome {
    let scenario = Scenario::parse(text).unwrap_or_else(|error| panic!("{error}"));
    let mut reported = Vec::new();
    let outcome = run_scenario(&scenario, 1, Recording::Nothing, &mut |line| reported.push(line.to_owned()));
    assert_eq!(reported, outcome.lines);
    outcome
}

#[test]
fn failed_expectations_are_reported() {
    let outcome = run(
        "key k owned by n1,n2,n3\nat 1s put k v via n1\nexpect not applied\nthen get k\nexpect values v w",
    );
    assert!(!outcome.is_ok());
    assert_eq!(
        outcome.failures,
        ["line 3: expect not applied, but got: committed by 2", "line 5: expect values v w, but got: v"]
    );
    assert!(outcome.lines.iter().any(|line| line.contains("FAILED  expect values v w")), "{outcome:#?}");
    assert!(outcome.violations.is_empty());
}

#[test]
fn same_scenario_gives_the_same_report() {
    let text = "at 1s put k v as a\nat 1s put k w as b\nat 2s loss 30%\nat 3s get k atomic\nexpect siblings 2\nat 4s heal";
    let outcome = run(text);
    assert!(outcome.is_ok(), "{outcome:#?}");
    assert_eq!(outcome.lines, run(text).lines);
}

#[test]
fn expectations_for_the_lab_are_skipped() {
    let outcome = run("at 1s put k v\nexpect in lab not applied\nexpect in sim committed");
    assert!(outcome.is_ok() && outcome.held == 1, "{outcome:#?}");
}

#[test]
fn impossible_step_ends_the_scenario() {
    let outcome = run("at 1s kill n1\nat 2s kill n1\nat 3s put k v");
    assert_eq!(outcome.failures, ["line 2: kill n1: n1 is not running"]);
    assert!(!outcome.lines.iter().any(|line| line.contains("put k v")));
}

#[test]
fn client_sends_one_request_at_a_time() {
    let outcome = run("\
key k owned by n1,n2,n3
at 1s   pause n1
at 1s   get k via n1 deadline=2s as a
        expect unavailable
at 1s   put k v via n2 as a
        expect committed
then    get k via n3
        expect values v
at 3s   resume n1");
    assert!(outcome.is_ok(), "{outcome:#?}");
    let put = outcome.lines.iter().find(|line| line.contains("put k v")).map(String::as_str);
    assert_eq!(put, Some("   3.0 s  put k v via n2 as a"), "{outcome:#?}");
}

#[test]
fn write_with_another_clients_context_replaces_its_values() {
    let outcome = run("\
at 1s put k old as alice
then  put k new with alice's context as bob
then  get k
      expect values new");
    assert!(outcome.is_ok(), "{outcome:#?}");
}

/// Recovery needs a majority of the members. Nodes that have left, or are added only later, do not count.
#[test]
fn wiped_node_recovers_without_former_and_future_members() {
    let outcome = run("\
nodes 4
at 1s put k v w=all
then  leave n4
then  wait 1m
then  wipe n3
then  restart n3
then  wait 1m
then  get k r=all via n3
      expect values v
then  add n5");
    assert!(outcome.is_ok(), "{outcome:#?}");
}

#[test]
fn node_can_leave_while_it_is_joining() {
    let outcome = run("nodes 3\nat 1s put k v w=all\nthen add\nthen leave n4");
    assert!(outcome.is_ok(), "{outcome:#?}");
}

#[test]
fn node_that_cannot_be_recovered_is_named_with_the_reason() {
    let outcome = run("nodes 3\nat 1s wipe n1,n2");
    assert!(outcome.failures[0].contains("n1 failed to start: it has lost its disk"), "{outcome:#?}");
}

#[test]
fn ring_change_that_did_not_happen_is_not_expected_by_the_checkers() {
    let outcome = run("nodes 3\nat 1s put k v w=all\nthen remove n3");
    assert_eq!(outcome.failures, ["line 3: remove n3: n3 is running, or is not a member"]);
    assert_eq!(outcome.violations, []);
}

#[test]
fn explain_shows_all_sides_of_a_partition_unless_it_has_via() {
    let outcome = run("\
nodes 3
at 1s put k old w=all as alice
then  partition n2
then  put k new via n2 w=one as alice
then  explain k
      expect n1 holds old
      expect n2 holds new
then  explain k via n1");
    assert!(outcome.is_ok(), "{outcome:#?}");
    assert!(outcome.lines.iter().any(|line| line.contains("n2 did not reply")), "{outcome:#?}");
}

#[test]
fn ids_determine_the_ring_whatever_the_seed() {
    let explain = String::from_iter((0..8).map(|key| format!("\nthen explain k{key}")));
    let scenario = Scenario::parse(&format!("nodes 3\nids a b c d\nthen add\nthen wait{explain}")).unwrap();
    let [one, other] = [1, 2].map(|seed| run_scenario(&scenario, seed, Recording::Nothing, &mut |_| {}));
    assert!(one.is_ok() && one.lines.iter().any(|line| line.contains("n4 nothing")), "{one:#?}");
    assert_eq!(one.lines, other.lines);
}
