//! Injects faults into real nodes from the web page, and checks what the page shows.

use super::{WebLab, cause_a_split_brain, click_command, open_panel, pictures, request, sees_success};
use crate::browser::{Browser, ENTER, TAB};
use crate::program::eventually;

/// Watches a key that has a replica on `replica` but not on `other`.
fn watch_key(lab: &WebLab, browser: &Browser, replica: &str, other: &str) -> String {
    let fits = |key: &String| {
        let explained = lab.run(&format!("explain {key}")).ok().out;
        explained.contains(replica) && !explained.contains(other)
    };
    let key = (1..500).map(|number| format!("cart{number}")).find(fits).unwrap();
    browser.fill("#key", &format!("{key}{ENTER}"));
    key
}

fn put(browser: &Browser, value: &str, via: &str, level: &str) {
    browser.fill("#value", value);
    browser.click(&format!("#via [value={via}]"));
    browser.click(&format!("#level [value={level}]"));
    browser.click("#put");
    browser.sees("#key-answer", "committed");
}

fn tab_to(browser: &Browser, id: &str) {
    eventually(id, || {
        browser.press(TAB);
        browser.evaluate("document.activeElement.dataset.id") == id
    });
}

/// Stops the load, and waits until it has read all of its writes back.
fn stop_load(browser: &Browser) {
    browser.click("#load-switch");
    browser.sees("#load-switch", "Start");
    eventually("all writes are read back", || {
        let counts = browser.text("#writes .muted");
        counts.split(' ').next() == counts.split(' ').nth(2)
    });
}

#[test]
#[ignore = "runs in .ci/full"]
fn obvious_experiment_produces_siblings() {
    let Some((_lab, browser)) = WebLab::in_browser("5") else { return };
    assert_eq!(browser.text("main .primary"), "Cause a split brain");
    pictures::take(&browser, "welcome");
    cause_a_split_brain(&browser, || {
        pictures::take(&browser, "partition");
        // A partition that the nodes have noticed is repaired as soon as they reconnect.
        open_panel(&browser, "membership");
        browser.sees("#beliefs", "down");
    });
    open_panel(&browser, "timeline");
    browser.sees("#timeline", "partition");
    assert_eq!(browser.count("#timeline .operation.ok"), 4);
    assert_eq!(browser.errors(), [""; 0]);
}

#[test]
#[ignore = "runs in .ci/full"]
fn live_messages_are_drawn_and_die_at_a_cut_link() {
    let Some((lab, browser)) = WebLab::in_browser("3") else { return };
    browser.click("#start-experiment");
    let sees_message =
        |label: &str| eventually(label, || browser.count(&format!(".message[aria-label^='{label}']")) > 0);
    put(&browser, "milk", "n1", "all");
    ["Alice to n1: put milk", "n1 to n2: replicate milk, arrived", "n3 to n1: ack", "n1 to Alice: committed"]
        .into_iter()
        .for_each(sees_message);

    // Commands from a terminal are drawn too, and share the page's clients.
    lab.run("cut n1 > n3").ok();
    lab.run("put cart apple via n1 as alice").ok();
    sees_message("n1 to n3: replicate apple");
    eventually("the message dies", || {
        browser.count(".message.lost") > 0 && browser.count(".flight.dead") > 0
    });
    browser.sees("#key-marks [data-node=n1]", "apple{n1: 2}");
    lab.run("heal").ok();
    lab.run("wait").ok();

    browser.fill("#key", &format!("seat{ENTER}"));
    request(&browser, "bob", "get", "absent");
    // Otherwise n2 and n3 could finish the ballot before n1 has promised. A TTL rules out a fast ballot.
    lab.run("cut n2 > n3").ok();
    lab.run("put seat taken if-absent ttl=1h via n2 as bob").ok();
    ["n2 to n1: prepare", "n1 to n2: promise", "n2 to n1: accept #1 taken"]
        .into_iter()
        .for_each(sees_message);
    assert_eq!(browser.count(".message.gossip"), 0);
    browser.click("#gossip");
    browser.sees("#sequence", "heartbeat ack");
    assert_eq!(browser.errors(), [""; 0]);
}

#[test]
#[ignore = "runs in .ci/full"]
fn page_shows_divergence_during_a_partition_and_convergence_after_it() {
    let Some((lab, browser)) = WebLab::in_browser("5") else { return };
    browser.click("#start-experiment");
    open_panel(&browser, "load");
    browser.click("#load-switch");
    let key = watch_key(&lab, &browser, "n1", "n2");
    put(&browser, "milk", "n1", "all");
    request(&browser, "bob", "get", "milk");

    browser.drag("mouse", "#cluster", (0.3, 0.25), (0.8, 0.65));
    sees_success(&browser, "partition n1,n2 | n3,n4,n5");
    open_panel(&browser, "membership");
    browser.sees("#beliefs [data-node=n1]", "n1 – alive down down down");
    browser.sees("#beliefs [data-node=n4]", "n4 down down alive – alive");
    browser.sees("#agreement", "2 different views");
    assert_eq!(browser.count("#sides path"), 2);
    let matrix = lab.place.run(&["members", "--matrix", "--lab", &lab.place.text("lab")]).ok().out;
    assert!(
        matrix.split_whitespace().collect::<Vec<_>>().join(" ").contains("n1 - alive down down down"),
        "{matrix}"
    );

    open_panel(&browser, "replicas");
    browser.click("[data-client=alice]");
    put(&browser, "apple", "n1", "sloppy");
    sees_success(&browser, &format!("put {key} apple via n1 sloppy as alice"));
    browser.sees("#copies [data-node=n2]", "hint for");
    browser.sees("#comparison", "{n1: 2} dominates {n1: 1}");
    browser.click("#level [value=majority]");
    browser.sees("#preview", "n1 can reach 1 of the 3 replicas, and needs 2");
    request(&browser, "alice", "get", "unavailable");
    browser.click("[data-client=bob]");
    put(&browser, "bread", "n3", "majority");
    browser.sees("#copies [data-node=n1]", "apple (write 2 of n1) {n1: 2}");
    browser.sees("#key-changes", "replaced milk with bread");
    browser.sees("#comparison", "are concurrent");
    browser.hover("#copies [data-node=n1] .ahead");
    browser.sees("#tooltip", "Write 2 coordinated by n1. Stored as the timestamp");

    click_command(&browser, &[], "heal");
    browser.sees("#key-state", "replicas agree on 2 siblings");
    browser.sees("#key-changes", "kept concurrent writes as siblings: apple | bread");
    eventually("the hint is delivered", || browser.text("#copies [data-node=n2]").is_empty());
    open_panel(&browser, "load");
    stop_load(&browser);
    browser.sees("#writes", "No acknowledged write lost");

    pictures::use_screen(&browser, pictures::PHONE);
    browser.drag("touch", "#cluster", (0.15, 0.6), (0.85, 0.6));
    sees_success(&browser, "partition n1,n2,n5 | n3,n4");
    assert_eq!(browser.errors(), [""; 0]);
}

#[test]
#[ignore = "runs in .ci/full"]
fn mouse_and_keyboard_inject_node_and_link_faults() {
    let Some((lab, browser)) = WebLab::in_browser("3") else { return };
    let sees_in = |panel: &str, selector: &str, text: &str| {
        open_panel(&browser, panel);
        browser.sees(selector, text);
    };
    let member =
        |name: &str, text: &str| sees_in("membership", &format!("#members [data-node={name}]"), text);
    browser.click("#start-experiment");
    let text = "--<img src=x onerror=alert(1)> it's #ä";
    browser.fill("#key", text);
    put(&browser, text, "n1", "all");
    sees_in("replicas", "#copies .value", text);
    sees_in("commands", "#log", "<img src=x");
    assert_eq!(browser.count("main img"), 0);

    for (command, fault) in [
        ("delay 500ms n1 <> n2", "delay 500"),
        ("loss 20% n1 <> n2", "loss 20.0% to n2"),
        ("cut n1 > n2", "cut"),
    ] {
        browser.click("[data-select='n1 n2']");
        click_command(&browser, &[], command);
        member("n1", fault);
    }
    click_command(&browser, &[], "heal");
    click_command(&browser, &["n3"], "pause n3");
    browser.sees("#beliefs [data-node=n3]", "is paused");
    click_command(&browser, &[], "resume n3");

    for id in ["n2", "kill n2"] {
        tab_to(&browser, id);
        browser.press(ENTER);
    }
    member("n2", "down");
    click_command(&browser, &["n2"], "wipe n2");
    click_command(&browser, &[], "restart n2");
    sees_in("replicas", "#copies [data-node=n2]", text);

    lab.run("wait").ok();
    open_panel(&browser, "membership");
    // Until it is rebuilt, n2 needs both other replicas.
    eventually("n2 is rebuilt", || browser.text("#members [data-node=n2]") == "n2 running 16,384 1 0 1");
    click_command(&browser, &["n1"], "kill n1");
    member("n1", "down");
    click_command(&browser, &["n1"], "replace n1");
    sees_in("replicas", "#key-changes", "the key moved from n1, n2, n3 to n2, n3, n4");
    sees_in("ring", "#moves", "moved 16,384 of 49,152 slot copies (33 %)");
    member("n1", "left");
    click_command(&browser, &[], "add");
    lab.run("wait").ok();
    click_command(&browser, &["n2"], "leave n2");
    member("n2", "left");
    member("n5", "running 16,384");
    sees_in("replicas", "#copies [data-node=n5]", text);
    assert_eq!(browser.errors(), [""; 0]);
}

#[test]
#[ignore = "runs in .ci/full"]
fn wiping_the_only_copy_is_reported_as_a_loss() {
    let Some((_lab, browser)) = WebLab::in_browser("3") else { return };
    browser.click("#start-experiment");
    click_command(&browser, &["n1"], "partition n1");
    put(&browser, "milk", "n1", "one");
    browser.sees("#key-marks [data-node=n1]", "milk");
    click_command(&browser, &["n1"], "kill n1");
    browser.sees("#key-marks [data-node=n1]", "last seenmilk");
    assert!(!browser.text("#key-state").contains("loss"));
    click_command(&browser, &["n1"], "wipe n1");
    browser.sees("#key-state", "Data loss: milk was committed, but its last copy was on n1");
    assert_eq!(browser.errors(), [""; 0]);
}

#[test]
#[ignore = "runs in .ci/full"]
fn page_reports_a_lost_write_a_missing_token_and_a_stopped_lab() {
    let Some((lab, browser)) = WebLab::in_browser("1") else { return };
    browser.click("#start-experiment");
    open_panel(&browser, "commands");
    browser.fill("#line", &format!("load on keys=1{ENTER}"));
    open_panel(&browser, "load");
    browser.sees("#writes", "No acknowledged write lost");
    eventually("operations are drawn", || {
        browser.text("#charts b").split(' ').nth(1).unwrap().parse().is_ok_and(|done: u32| done > 0)
    });
    stop_load(&browser);
    eventually("the load notices that its value is gone", || {
        ["load off", "delete load/0", "load 1000 keys=1"]
            .into_iter()
            .for_each(|line| drop(lab.run(line).ok()));
        !lab.run("load").ok().out.contains(" 0 lost")
    });
    browser.sees("#writes .bad", "lost");

    browser.open(lab.address.split('#').next().unwrap());
    browser.sees("#problem", "access token in this URL is missing");
    browser.open(&lab.url("experiment"));
    browser.sees("#key-marks", "replica");
    drop(lab);
    browser.sees("#problem", "The lab is not responding");
}
