use starling_core::wire::client::Level;
use starling_core::wire::client::{Health, Outcome};

use super::super::expectation::{Condition, MemberState};
use super::super::link_faults::LinkFaults;
use super::super::script::ContextSource;
use super::super::script::{DiskState, SimFault};
use super::super::target::{ReplicaContent, TargetKind};
use super::requests::DEADLINE;
use super::*;

fn parse(text: &str) -> Scenario {
    Scenario::parse(text).unwrap_or_else(|error| panic!("{error}"))
}

fn fails(text: &str) -> String {
    Scenario::parse(text).expect_err("the scenario is invalid").to_string()
}

const WHOLE: &str = "\
# A title.
# More.

only in sim   # a comment
nodes 3
replicas 2
key cart owned by n2, n1
at 500ms  put cart 'two # words' w=all via n3 as alice  # why
          expect in lab committed or not applied
          expect acks n1,n2
then   get cart r=2 atomic via=n1 deadline=1.5s as bob
       expect values apple 'two # words' or absent
at 2s  delete cart with alice's context blind
at 2s  explain cart
       expect n3 holds nothing
       expect n1 holds deletion or n1 holds apple
       expect at most 3 actors
then   members n2
       expect n1 down or n1 unreachable
at 1m  clock n1 n2 -1h
       # nothing
then   disk n3 slow
then   cut n1 > n2
then   rot n2 cart
then   lose n2 cart
then   echo 90s n1 > n2 n3
then   put hat red with alice's context of cart size=2KiB as bob
then   disk n3 lagging
";

#[test]
fn parses_every_element_of_the_language() {
    let scenario = parse(WHOLE);
    assert_eq!((scenario.title.as_str(), scenario.only_in_sim, scenario.nodes), ("A title.", Some(4), 3));
    assert_eq!(scenario.replica_count(), 2);
    assert_eq!(
        scenario.keys,
        [KeyReplicas { line: 7, key: "cart".into(), replicas: vec!["n2".into(), "n1".into()] }]
    );
    let steps = &scenario.steps;
    assert_eq!(steps.len(), 13);
    assert_eq!(steps[0].start, StepStart::At(Duration::from_millis(500)));
    assert_eq!(steps[0].text, "put cart 'two # words' w=all via n3 as alice");
    let (key, value) = ("cart".into(), "two # words".into());
    let put = ClientOperation::Put {
        is_bulk: false,
        key,
        value,
        size: 0,
        w: Level::All,
        sloppy: false,
        ttl: None,
        condition: None,
        context: ContextSource::Own,
    };
    let (alice, n3) = (Some("alice".to_owned()), Some("n3".to_owned()));
    assert_eq!(
        steps[0].action,
        StepAction::Request(ClientRequest {
            client: alice,
            via: n3,
            deadline: DEADLINE,
            reads_first: false,
            repeat: None,
            operation: put
        })
    );
    let expected = &steps[0].expectations;
    assert_eq!((expected[0].only_on, expected[1].only_on), (Some(TargetKind::Lab), None));
    assert_eq!(
        expected[0].any_of,
        [Condition::Outcome(Outcome::Committed), Condition::Outcome(Outcome::NotApplied)]
    );
    assert_eq!(expected[1].any_of, [Condition::Acks(["n1".to_owned(), "n2".to_owned()].into())]);
    let StepAction::Request(get) = &steps[1].action else { panic!() };
    assert_eq!(
        get.operation,
        ClientOperation::Get {
            key: "cart".into(),
            r: Level::Count(2),
            atomic: Some(true),
            from: Vec::new(),
            beside: None
        }
    );
    assert_eq!((get.deadline, get.via.as_deref()), (Duration::from_millis(1_500), Some("n1")));
    let values = ["apple".to_owned(), "two # words".to_owned()];
    assert_eq!(steps[1].expectations[0].any_of, [Condition::Values(values.into()), Condition::Absent]);
    let holds = |held| Condition::Holds("n1".into(), held);
    let apple = ReplicaContent::Values(vec!["apple".into()]);
    assert_eq!(steps[3].expectations[1].any_of, [holds(ReplicaContent::Deletion), holds(apple)]);
    assert_eq!(steps[3].expectations[2].any_of, [Condition::ActorsAtMost(3)]);
    let member_states = [MemberState::Health(Health::Down), MemberState::Reachable(false)];
    assert_eq!(
        steps[4].expectations[0].any_of,
        member_states.map(|member_state| Condition::Member("n1".into(), member_state))
    );
    assert_eq!(
        steps[5].action,
        StepAction::Command(Command::Clock(vec!["n1".into(), "n2".into()], -3_600_000))
    );
    assert_eq!(steps[6].action, StepAction::SimFault(SimFault::Disk(vec!["n3".into()], DiskState::Slow)));
    assert_eq!(steps[8].action, StepAction::SimFault(SimFault::Rot(vec!["n2".into()], "cart".into())));
    let echo = SimFault::Echo(Duration::from_secs(90), vec!["n1".into()], vec!["n2".into(), "n3".into()]);
    assert_eq!(steps[9].action, StepAction::SimFault(SimFault::Lose(vec!["n2".into()], "cart".into())));
    assert_eq!(steps[10].action, StepAction::SimFault(echo));
    let StepAction::Request(ClientRequest { operation: ClientOperation::Put { context, size, .. }, .. }) =
        &steps[11].action
    else {
        panic!()
    };
    assert_eq!((context, *size), (&ContextSource::OtherKey("alice".into(), "cart".into()), 2 << 10));
    assert_eq!(steps[12].action, StepAction::SimFault(SimFault::Disk(vec!["n3".into()], DiskState::Lagging)));
    assert!(scenario.check_for_lab().unwrap_err().contains("line 4"));
}

#[test]
fn keywords_are_case_insensitive_but_values_are_not() {
    let script = "at 1s put k Nothing\nat 2s put k b WITH alice's CONTEXT OF cart\nat 3s get k\nEXPECT IN sim Values a OR Absent\n\
                  at 4s explain k\nexpect N1 holds NOTHING OR n2 holds Deletion Or n3 holds Nothing";
    let steps = parse(script).steps;
    let StepAction::Request(ClientRequest { operation: ClientOperation::Put { context, .. }, .. }) =
        &steps[1].action
    else {
        panic!()
    };
    assert_eq!(*context, ContextSource::OtherKey("alice".into(), "cart".into()));
    let expected = &steps[2].expectations[0];
    assert_eq!(expected.only_on, Some(TargetKind::Sim));
    assert_eq!(expected.any_of, [Condition::Values(["a".to_owned()].into()), Condition::Absent]);
    let holds = |node: &str, held| Condition::Holds(node.into(), held);
    let put = ReplicaContent::Values(vec!["Nothing".into()]);
    assert_eq!(
        steps[3].expectations[0].any_of,
        [holds("n1", ReplicaContent::Nothing), holds("n2", ReplicaContent::Deletion), holds("n3", put)]
    );
}

#[test]
fn cut_between_groups_is_a_partition() {
    let scenario = parse("at 1s partition n1,n2 | n3,n4,n5\nat 1s partition n1 n2 | n3 n4 n5\nat 2s heal");
    assert_eq!(scenario.steps[0].action, scenario.steps[1].action);
    let StepAction::Command(Command::Partition(groups)) = &scenario.steps[0].action else { panic!() };
    let mut faults = LinkFaults::default();
    faults.partition(groups);
    assert!(faults.of("n1", "n3").cut && faults.of("n5", "n2").cut && !faults.of("n1", "n2").cut);
}

#[test]
fn errors_give_the_position_and_a_fix() {
    for (text, reason) in [
        ("", "line 1, column 1: the scenario has no steps"),
        ("at 1s fly n1", "line 1, column 7: \"fly\" is not a command; the commands are set, put, get"),
        ("at soon heal", "line 1, column 4: \"soon\" is not a valid duration"),
        ("at 2s heal\nat 1s heal", "line 2, column 4: \"1s\" is earlier than a previous step"),
        ("at 1s heal now", "line 1, column 7: unexpected argument \"now\""),
        ("at 1s kill n6", "there is no node \"n6\""),
        ("at 1s put k v via n6", "line 1, column 19: \"n6\" is not a node; the nodes are n1, n2"),
        ("at 1s put k", "line 1, column 13: expected a value"),
        (
            "at 1s get k w=one",
            "line 1, column 13: get has no option \"w=one\"; its options are r, atomic, from, beside, via, as",
        ),
        ("at 1s get k r=most", "\"most\" is not a consistency level"),
        ("at 1s get k r", "r needs a value, as in r=..."),
        ("at 1s put k 'open", "line 1, column 13: unclosed quote"),
        ("at 1s put k v with alice context", "\"alice\" must end in 's"),
        ("at 1s put k v\nthen put k v", "line 2, column 6: \"v\" was already written to k on line 1"),
        ("at 1s disk n1 slow", "add `only in sim` at the top"),
        ("at 1s clock n1 1h", "\"1h\" has no sign"),
        ("only in sim\nat 1s echo soon n1 > n2", "\"soon\" is not a valid duration"),
        ("only in sim\nat 1s echo 5s n1 n2", "expected the word >"),
        ("only in sim\nat 1s rot n1", "expected a key"),
        ("only in sim\nat 1s disk n1 full", "\"full\" is not a disk state"),
        ("only in lab\nat 1s heal", "line 1, column 9: \"lab\" should be sim"),
        ("expect committed", "must follow a step"),
        ("at 1s heal\nexpect committed", "does not apply to a fault, only to put, delete"),
        ("at 1s put k v\nexpect values v", "line 2, column 8: \"values\" does not apply to put, only to get"),
        ("at 1s put k v\nexpect success", "\"success\" is not a condition; the conditions are committed"),
        ("at 1s put k v\nexpect", "expected a condition: committed"),
        ("at 1s get k\nexpect values", "needs at least one value"),
        ("at 1s get k\nexpect absent indeed", "\"indeed\" is unexpected"),
        ("at 1s put k v size=big", "\"big\" is not a valid size: expected a value such as 200KiB or 1.5MiB"),
        ("at 1s put k v size=17MiB", "the maximum is 16MiB"),
        ("at 5 put k v", "line 1, column 4: \"5\" is not a valid duration without a unit: write 5s or 5ms"),
        ("at 1s get k size=1MiB", "get has no option \"size=1MiB\""),
        ("at 1s explain k\nexpect at most few actors", "\"few\" is not a number"),
        ("at 1s explain k\nexpect n1 has v", "\"has\" is not a condition on a node"),
        ("key k owned by n1,n2\nat 1s get k", "k is given 2 replicas, but keys in this scenario have 3"),
        ("key k owned by n1,n2,n3\nnodes 7\nat 1s get k", "must come before the line `key k owned by"),
        ("at 1s heal\nnodes 5", "after the first step, a line must start with at, then or expect"),
        ("nodes many\nat 1s heal", "\"many\" is not a valid number of nodes"),
        ("at 1s stop", "works only at the lab's prompt"),
        ("begin", "\"begin\" is not a keyword: a line must start with only, nodes"),
    ] {
        let error = fails(text);
        assert!(error.contains(reason), "{text}: {error}");
    }
}

#[test]
fn new_node_gets_the_next_number_or_reuses_a_departed_name() {
    let scenario = parse(
        "nodes 3\nat 1s add\nthen put k v via n4\nthen replace n2 N5\nthen leave n1,n4\nthen add n1\nthen kill n5",
    );
    let commands = scenario.steps.iter().filter_map(|step| match &step.action {
        StepAction::Command(command) => Some(command.clone()),
        _ => None,
    });
    let name = |name: &str| name.to_owned();
    assert_eq!(
        commands.collect::<Vec<_>>(),
        [
            Command::Add(Some(name("n4")), None),
            Command::Replace(name("n2"), Some(name("n5"))),
            Command::Leave(vec![name("n1"), name("n4")]),
            Command::Add(Some(name("n1")), None),
            Command::Kill(vec![name("n5")]),
        ]
    );
    assert_eq!((scenario.nodes, scenario.added, scenario.names().len()), (3, 2, 5));
    let wrong = [
        ("at 1s add n7", "the next new node must be named n6, not n7"),
        ("at 1s add n3", "the next new node must be named n6, not n3"),
        ("at 1s remove n6", "there is no node \"n6\""),
        ("at 1s replace", "missing the node to replace"),
        ("at 1s add n6 n7", "unexpected argument \"n7\""),
    ];
    for (text, message) in wrong {
        assert!(fails(text).contains(message), "{text}: {}", fails(text));
    }
}

#[test]
fn bulk_put_rejects_unsupported_options() {
    assert!(Scenario::parse("at 1s put k v bulk w=all via n1\n").is_ok());
    for options in ["bulk ttl=5s", "sloppy bulk", "bulk if-absent"] {
        let error = Scenario::parse(&format!("at 1s put k v {options}\n")).unwrap_err();
        assert!(error.message.contains("a bulk write has no"), "{error}");
    }
}

#[test]
fn disk_states_keep_their_old_names() {
    let action = |state| {
        Scenario::parse(&format!("only in sim\nat 1s disk n1 {state}")).unwrap().steps.remove(0).action
    };
    assert_eq!([action("well"), action("damaged")], [action("healthy"), action("corrupt")]);
}
