//! Tests the prompts on a pseudo-terminal: editing, Ctrl-C, and that the terminal's mode is restored.

use crate::program::{Place, children, eventually, runs, signal};
use crate::terminal::AtTerminal;

const CTRL_C: &str = "\x03";
const CTRL_D: &str = "\x04";

/// A lab of one node in a temporary directory.
fn lab(place: &Place) -> AtTerminal {
    let mut lab = AtTerminal::run(place, &["lab", "--nodes", "1"]);
    lab.see("1 node is running");
    lab
}

fn leaves_nothing(place: &Place, children: &[u64]) {
    assert!(!children.is_empty());
    eventually("all processes are gone", || children.iter().all(|pid| !runs(*pid)));
    eventually("the directory is gone", || std::fs::read_dir(place.path("tmp")).unwrap().next().is_none());
}

#[test]
fn terminal_is_restored_however_the_user_quits_a_lab() {
    let place = Place::new();
    for leave in ["stop\r", "exit\r", "QUIT\r", CTRL_D] {
        let mut lab = lab(&place);
        let children = children(lab.child.id());
        lab.ask("put k v", "k: committed");
        lab.see("lab> ");
        lab.type_keys(leave);
        assert!(lab.ends().success(), "{leave:?}");
        leaves_nothing(&place, &children);
        let prompts = lab.count("\x1b[?2004h");
        assert_eq!(prompts, 2, "{leave:?} must not show another prompt: {:?}", lab.all());
    }
}

#[test]
fn ctrl_c_drops_the_line_and_keeps_the_lab() {
    let place = Place::new();
    let mut lab = lab(&place);
    lab.see("lab> ");
    lab.type_keys("kill n");
    lab.see("kill n");
    lab.type_keys(CTRL_C);
    lab.ask("put k v", "k: committed");
    lab.see("lab> ");
    lab.type_keys(CTRL_C);
    lab.see("press Ctrl-C again");
    lab.ask("get k", "k: v");
    lab.see("lab> ");
    lab.type_keys(CTRL_C);
    lab.see("press Ctrl-C again");
    lab.see("lab> ");
    lab.type_keys(CTRL_C);
    assert!(lab.ends().success());
}

#[test]
fn ctrl_c_interrupts_a_long_command_and_keeps_the_lab() {
    let place = Place::new();
    let dir = place.text("lab");
    let mut lab = AtTerminal::run(&place, &["lab", "--nodes", "2", "--replicas", "2", "--dir", &dir]);
    lab.ask("cut n1 <> n2", "lab> ");
    eventually("n1 detects the dropped link", || {
        place.run(&["lab", "--dir", &dir, "members", "n1"]).out.contains("  no ")
    });
    lab.type_keys("wait 10m\r");
    lab.is_at_work();
    lab.type_keys(CTRL_C);
    lab.see("interrupted while waiting for n1 to see n2");
    lab.ask("wait 1ms", "still waiting for n1 to see n2");
    lab.see("lab> ");
    lab.type_keys(CTRL_D);
    assert!(lab.ends().success());
}

#[test]
fn ctrl_c_discards_input_after_the_interrupted_command() {
    let place = Place::new();
    let mut lab = lab(&place);
    lab.ask("get k", "k: absent");
    lab.ask("pause n1", "n1");
    for (begin, end) in [("\x1b[200~", "\x1b[201~\r"), ("", "\r")] {
        lab.see("lab> ");
        lab.type_keys(format!("{begin}get k deadline=10m\rkill n1\rput k v{end}"));
        lab.is_at_work();
        lab.type_keys(CTRL_C);
        lab.see("interrupted while waiting for the response");
    }
    lab.ask("status", "paused");
    lab.ask("resume n1", "n1");
    lab.ask("get k", "k: absent");
    assert_eq!(lab.count("discarded the remaining pasted commands"), 1, "{}", lab.all());
    lab.see("lab> ");
    lab.type_keys(CTRL_D);
    assert!(lab.ends().success());
}

#[test]
fn ctrl_c_on_a_dumb_terminal_does_not_interrupt_the_next_command() {
    let place = Place::new();
    let mut lab = AtTerminal::run_at("dumb", &place, &["lab", "--nodes", "1"]);
    for key in ["a", "b"] {
        lab.see("lab> ");
        lab.type_keys("kill n1");
        lab.type_keys(CTRL_C);
        lab.see("^C");
        lab.type_keys(format!("put {key} v\r"));
        lab.see(&format!("{key}: committed"));
    }
    lab.see("lab> ");
    lab.type_keys(CTRL_D);
    assert!(lab.ends().success());
}

#[test]
fn invalid_utf8_drops_the_line_and_keeps_the_lab() {
    let place = Place::new();
    let mut lab = lab(&place);
    lab.see("lab> ");
    lab.type_keys(b"put k f\xfcr");
    lab.see("not valid UTF-8");
    lab.ask("get k", "k: absent");
    lab.ask("put k für", "k: committed");
    lab.see("lab> ");
    lab.type_keys(CTRL_D);
    assert!(lab.ends().success());
}

#[test]
fn terminal_is_restored_when_a_signal_or_command_ends_the_lab() {
    let place = Place::new();
    for by in ["-TERM", "-HUP", "stop"] {
        let mut lab = lab(&place);
        lab.see("lab> ");
        lab.type_keys("half a li");
        lab.see("half a li");
        let children = children(lab.child.id());
        if by == "stop" {
            let dir = std::fs::read_dir(place.path("tmp")).unwrap().next().unwrap().unwrap().path();
            place.run(&["lab", "--dir", dir.to_str().unwrap(), "stop"]).ok();
        } else {
            signal(u64::from(lab.child.id()), by);
        }
        assert!(lab.ends().success(), "{by}");
        leaves_nothing(&place, &children);
    }
    let mut lab = lab(&place);
    lab.see("lab> ");
    signal(u64::from(lab.child.id()), "-QUIT");
    assert!(!lab.ends().success());
}

#[test]
fn lab_survives_resizing_and_exits_when_the_window_is_closed() {
    let place = Place::new();
    let mut lab = lab(&place);
    lab.see("lab> ");
    for _ in 0..600 {
        signal(u64::from(lab.child.id()), "-WINCH");
    }
    lab.type_keys("put k v\r");
    lab.see("k: committed");
    lab.see("lab> ");
    let children = children(lab.child.id());
    let mut child = lab.hang_up();
    child.wait().unwrap();
    leaves_nothing(&place, &children);
}

#[test]
fn input_typed_or_pasted_ahead_is_kept() {
    let place = Place::new();
    let mut lab = lab(&place);
    lab.see("lab> ");
    lab.type_keys("put a 1\rput b 2\rput c 3\r");
    for key in ["a: committed", "b: committed", "c: committed"] {
        lab.see(key);
    }
    lab.see("lab> ");
    let pasted = "lab> put fruit apple\rfruit: committed at n1\rlab> get fruit\rfruit: apple";
    lab.type_keys(format!("\x1b[200~{pasted}\x1b[201~\r"));
    lab.see("fruit: committed at n1\r\n");
    lab.see("fruit: apple  (n1 replied)");
    lab.ask("lab> get a", "a: 1");
    assert_eq!(lab.count("unknown command"), 0, "{}", lab.all());
}

#[test]
fn terminal_is_restored_however_the_user_quits_a_shell() {
    let place = Place::new();
    let (_node, address) = place.lone_node();
    let shell = |place: &Place| AtTerminal::run(place, &["shell", "--connect", &address]);
    for leave in ["exit\r", "quit\r", CTRL_D] {
        let mut shell = shell(&place);
        shell.ask("put k v", "k: committed");
        shell.see("starling> ");
        shell.type_keys("half a li");
        shell.see("half a li");
        shell.type_keys(CTRL_C);
        shell.see("starling> ");
        shell.type_keys(b"\xff");
        shell.see("not valid UTF-8");
        shell.see("starling> ");
        shell.type_keys(CTRL_C);
        shell.see("press Ctrl-C again");
        shell.ask("get k", "k: v");
        shell.see("starling> ");
        shell.type_keys(leave);
        assert!(shell.ends().success(), "{leave:?}");
    }
    for by in ["-TERM", "-HUP", "-QUIT"] {
        let mut shell = shell(&place);
        shell.see("starling> ");
        signal(u64::from(shell.child.id()), by);
        assert!(!shell.ends().success(), "{by}");
    }
}

#[test]
fn prompt_shows_a_context_only_for_siblings_or_on_request() {
    let place = Place::new();
    let mut lab = lab(&place);
    lab.ask("put k a", "k: committed");
    lab.ask("get k", "k: a");
    lab.ask("put k b context=last", "k: committed");
    assert_eq!(lab.count("  context="), 0);
    lab.ask("get k show-context", "k: b  (n1 replied)  context=");
    lab.ask("put k c", "2 concurrent values");
    lab.ask("get k", "with this context)  context=");
}
