use std::time::Duration;

use bytes::Bytes;
use starling_core::wire::client::Level;

use super::*;
use crate::verbs::Verb;

fn line(line: &str) -> Result<Operation, String> {
    Operation::parse_line(line, false)
}

#[test]
fn words_are_quoted_as_in_a_shell() {
    let put = line(r#"put 'my key' "a \"b\"" w=one sloppy"#).unwrap();
    assert_eq!((put.key.as_ref(), put.action), (&b"my key"[..], Action::Put(Bytes::from(r#"a "b""#))));
    assert_eq!(put.options, Options { w: Level::One, sloppy: Some(true), ..Options::default() });
    assert_eq!(line("put k ''").unwrap().action, Action::Put(Bytes::new()));
    assert!(line("put k 'open").unwrap_err().contains("quote"));
}

#[test]
fn options_have_three_spellings() {
    for words in ["get k r=2 atomic", "get k --r=2 --atomic", "get k --r 2 --atomic"] {
        let get = line(words).unwrap();
        assert_eq!(
            get.options,
            Options { r: Level::Count(2), atomic: Some(true), ..Options::default() },
            "{words}"
        );
    }
}

#[test]
fn increment_defaults_to_one() {
    for (typed, number) in [
        ("increment k", 1),
        ("increment k w=one", 1),
        ("increment k -5", -5),
        ("increment k -- -5", -5),
        ("INCREMENT k 7 --w one", 7),
        (r#"{"op":"increment","key":"k"}"#, 1),
        (r#"{"op":"increment","key":"k","value":-5,"w":"one"}"#, -5),
        (r#"{"op":"increment","key":"k","value":"7"}"#, 7),
    ] {
        assert_eq!(line(typed).unwrap().action, Action::Increment(number), "{typed}");
    }
}

#[test]
fn value_may_look_like_an_option() {
    assert_eq!(line("put k w=one").unwrap().action, Action::Put(Bytes::from("w=one")));
    assert_eq!(line("put --k {}").unwrap().key, "--k");
}

#[test]
fn value_may_be_in_a_file() {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, b"\xff\n").unwrap();
    let name = file.path().display();
    let put = line(&format!("put k --file '{name}' w=one")).unwrap();
    assert_eq!((put.action, put.options.w), (Action::Put(Bytes::from_static(b"\xff\n")), Level::One));
    assert!(line("put k --file /none").unwrap_err().contains("cannot open /none"));
    assert!(line("put k --file").unwrap_err().contains("expected a file"));
    assert!(line("put k --file sloppy").unwrap_err().contains("cannot open sloppy"));
    assert_eq!(line("put -- k --file").unwrap().action, Action::Put(Bytes::from("--file")));
}

#[test]
fn json_and_words_parse_to_the_same_operation() {
    let word = line("put k v w=all context=-_8B via=n2 deadline=1500").unwrap();
    let object =
        r#"{"op":"put","key":"k","value":"v","w":"all","context":"-_8B","via":"n2","deadline":1500}"#;
    assert_eq!(line(object), Ok(word));
    let get = line(r#" {"op":"get","key":{"base64":"/w=="},"r":1,"latest":true,"atomic":false}"#).unwrap();
    assert_eq!(get.key.as_ref(), [0xff]);
    assert_eq!(
        get.options,
        Options { r: Level::Count(1), latest: true, atomic: Some(false), ..Options::default() }
    );
    assert_eq!(line(r#"{"op":"delete","key":"k","context":null}"#), line("delete k"));
}

#[test]
fn invalid_operations_are_refused_with_a_reason() {
    for (text, reason) in [
        ("", "no operation given"),
        ("fetch k", "unknown operation"),
        ("put k", "usage: put KEY VALUE|--file FILE"),
        ("set k v context=last", "set has no option"),
        ("set k v if-absent", "set has no option"),
        ("get", "usage: get KEY"),
        ("get k v", "has no option \"v\""),
        ("get k w=one", "has no option \"w=one\""),
        ("put k v w=most", "not a consistency level"),
        ("put k v w=0", "not a consistency level"),
        ("put k v w", "needs a value"),
        ("get k --r", "needs a value"),
        ("get k deadline=soon", "not a valid duration"),
        ("put k v ttl=60", "unit"),
        ("put k v ttl=0s", "the TTL must be greater than zero"),
        ("delete k ttl=1s", "has no option"),
        ("increment k 1.5", "not an integer"),
        ("increment k 1 sloppy strict", "not both"),
        (r#"{"op":"increment","key":"k","value":"many"}"#, "not an integer"),
        ("get k atomic=perhaps", "true or false"),
        ("delete k context=%", "invalid context"),
        ("get k via=a/b", "not a valid node name"),
        (r#"{"op":"get"}"#, "missing field `key`"),
        (r#"{"op":"put","key":"k"}"#, "needs a \"value\""),
        (r#"{"op":"get","key":"k","value":"v"}"#, "takes no \"value\""),
        (r#"{"op":"get","key":"k","ttl":1}"#, "\"ttl\""),
        (r#"{"op":"drop","key":"k"}"#, "unknown operation"),
        (r#"{"op":"get","key":"k","r":[1]}"#, "cannot be"),
        (r#"{"op":"get","key":"k""#, "EOF"),
    ] {
        let error = line(text).unwrap_err();
        assert!(error.contains(reason), "{text}: {error}");
    }
}

#[test]
fn base64_words_can_encode_any_bytes() {
    let put = Operation::parse_line("put /w== AA== w=one", true).unwrap();
    assert_eq!((put.key.as_ref(), put.action), (&[0xff][..], Action::Put(Bytes::from_static(&[0]))));
}

#[test]
fn words_are_case_insensitive_and_deadlines_may_contain_a_space() {
    assert_eq!(line("GET Key R=ALL Atomic"), line("get Key r=all atomic"));
    assert_eq!(line("put K V W=Majority Sloppy=TRUE"), line("put K V w=majority sloppy"));
    assert_eq!(line("get k deadline=0.5 s r=one"), line("get k deadline=500ms r=one"));
    assert_eq!(line("get k --deadline 2 s").unwrap().options.deadline, Some(Duration::from_secs(2)));
    let assumed = line("get k deadline=1500").unwrap().options.assumed;
    assert_eq!(assumed, ["1500 has no unit; assuming 1500 ms"]);
}

#[test]
fn misspelled_words_get_a_suggestion() {
    for (text, meant) in [
        ("gte k", "did you mean get?"),
        ("get k atomc", "did you mean atomic?"),
        ("put k v --slopy", "did you mean sloppy?"),
    ] {
        let error = line(text).unwrap_err();
        assert!(error.contains(meant), "{text}: {error}");
    }
}

#[test]
fn any_text_is_a_key_after_two_dashes() {
    let put = line("put -- --key --value w=one").unwrap();
    assert_eq!((put.key.as_ref(), put.action), (&b"--key"[..], Action::Put(Bytes::from("--value"))));
    assert_eq!(put.options.w, Level::One);
    assert_eq!(line("delete -- --al").unwrap().key, "--al");
    assert_eq!(line("get --").unwrap().key, "--");
}

#[test]
fn option_in_place_of_a_key_is_refused_at_a_prompt() {
    let check = |line: &str| refuse_options_as_arguments(&words::split(line).unwrap());
    for (typed, example) in [
        ("delete --al", "delete -- --al"),
        ("get --r 2 k", "get -- --r"),
        ("put k --help", "put -- k --help"),
        ("put k --w=one", "put -- k --w=one"),
    ] {
        let error = check(typed).unwrap_err();
        assert!(error.contains(example) && error.contains("KEY"), "{typed}: {error}");
    }
    for typed in [
        "delete -- --al",
        "put k -5",
        "put k ---",
        "put k --draft",
        "put -- k --help",
        "get k --r 2",
        "kill --x",
    ] {
        assert_eq!(check(typed), Ok(()), "{typed}");
    }
}

#[test]
fn value_may_begin_with_a_hash() {
    assert_eq!(line("put color #ff0000 #why").unwrap().action, Action::Put(Bytes::from("#ff0000")));
    assert_eq!(line("get k # why"), line("get k"));
}

#[test]
fn context_last_refers_to_the_last_printed_context() {
    let put = line("put k v context=last").unwrap().options;
    assert_eq!((put.last_context, put.context), (true, None));
    assert_eq!(line(r#"{"op":"put","key":"k","value":"v","context":"last"}"#), line("put k v context=last"));
}

#[test]
fn strict_quorum_has_the_same_meaning_in_every_spelling() {
    assert_eq!(line("increment k").unwrap().options.sloppy, None);
    for strict in [
        "increment k strict",
        "increment k 1 --strict",
        "increment k sloppy=false",
        r#"{"op":"increment","key":"k","strict":true}"#,
        r#"{"op":"increment","key":"k","sloppy":false}"#,
    ] {
        assert_eq!(line(strict).unwrap().options.sloppy, Some(false), "{strict}");
    }
}

fn step(line: &str) -> Result<Operation, ParseError> {
    let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
    parse_scenario_step(Verb::named(&words[0]).unwrap(), &words[1..])
}

#[test]
fn prompts_and_scenarios_accept_each_others_spellings() {
    for spellings in [
        ["put k v w=one via=n1 ttl=2s", "put k v --w one via n1 --ttl 2 s", "PUT k v W=ONE --via=n1 ttl=2 s"],
        ["increment k 1 via=n1", "increment k via n1", "increment k -- 1 --via n1"],
        ["get k atomic", "get k --atomic", "get k atomic=true"],
    ] {
        let expected = line(spellings[0]).unwrap();
        for text in spellings {
            assert_eq!((line(text).as_ref(), step(text).as_ref()), (Ok(&expected), Ok(&expected)), "{text}");
        }
    }
}

#[test]
fn each_dialect_refuses_the_options_of_the_other() {
    for text in ["put k v as alice", "put k v blind", "get k from n1,n2", "put k v size=1KiB"] {
        assert!(step(text).is_ok() && line(text).unwrap_err().contains("has no option"), "{text}");
    }
    for text in ["put k v context=last", "get k latest", "list k count"] {
        assert!(line(text).is_ok() && step(text).unwrap_err().message.contains("has no option"), "{text}");
    }
    assert_eq!(step("get k from n1, n2 n3 as bob").unwrap().options.scenario.from, ["n1", "n2", "n3"]);
}

#[test]
fn list_options_do_not_take_over_the_prefixes_of_earlier_releases() {
    let parsed = |line| {
        Operation::parse_line(line, false).map(|list| (list.key, list.options.reverse, list.options.r))
    };
    assert_eq!(parsed("list reverse"), Ok(("".into(), true, Level::Majority)));
    assert_eq!(parsed("list -- reverse"), Ok(("reverse".into(), false, Level::Majority)));
    assert_eq!(parsed("list -- r=a/ reverse"), Ok(("r=a/".into(), true, Level::Majority)));
    assert_eq!(parsed("list r=one reverse"), Ok(("".into(), true, Level::One)));
    assert_eq!(parsed("list --reverse"), Ok(("".into(), true, Level::Majority)));
    assert!(parsed("list a r=all").unwrap_err().contains("one or majority"));
}

#[test]
fn scenario_never_reads_a_file() {
    assert_eq!(step("put k --file").unwrap().action, Action::Put("--file".into()));
    assert_eq!(step("put k --file Cargo.toml").unwrap_err().word, 2);
}

#[test]
fn map_value_is_optional() {
    let action = |line| Operation::parse_line(line, false).map(|operation| operation.action);
    for (line, value) in [
        ("map put cart milk", ""),
        ("MAP Put cart milk w=one", ""),
        ("map put cart milk via n1", ""),
        ("map put cart milk -2 --ttl 1m", "-2"),
        ("map put -- cart milk w=one", "w=one"),
        (r#"{"op":"map put","key":"cart","field":"milk","value":"2"}"#, "2"),
        (r#"{"op":"map put","key":"cart","field":{"base64":"bWlsaw=="}}"#, ""),
    ] {
        assert_eq!(action(line), Ok(Action::MapPut { field: "milk".into(), value: value.into() }), "{line}");
    }
    for (line, error) in [
        ("map add cart milk", "expected map put"),
        ("map put cart w=one", "expected a field"),
        ("map put cart milk --tll", "no option"),
        ("map remove cart milk 2", "no option"),
        (r#"{"op":"map remove","key":"cart"}"#, "missing field `field`"),
    ] {
        assert!(action(line).unwrap_err().contains(error), "{line}");
    }
}
