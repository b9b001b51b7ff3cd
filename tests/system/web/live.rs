//! Injects faults into real nodes from the web page, and checks what the page shows.

use super::{WebLab, click_command, pictures, sees_success};
use crate::browser::{Browser, ENTER, TAB};
use crate::program::eventually;

/// Watches a key that has a replica on `owner` but not on `other`.
fn watch_key(lab: &WebLab, browser: &Browser, owner: &str, other: &str) -> String {
    let fits = |key: &String| {
        let explained = lab.run(&format!("explain {key}")).ok().out;
        explained.contains(owner) && !explained.contains(other)
    };
    let key = (1..500).map(|number| format!("cart{number}")).find(fits).unwrap();
    browser.fill("#key", &format!("{key}{ENTER}"));
    key
}

fn put(browser: &Browser, value: &str, via: usize, level: &str) {
    browser.fill("#value", value);
    browser.click(&format!("#via :nth-child({})", via + 1));
    browser.send_keys("#level", level);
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
fn page_shows_divergence_during_a_partition_and_convergence_after_it() {
    let Some((lab, browser)) = WebLab::in_browser("5") else { return };
    browser.click("#load-switch");
    let key = watch_key(&lab, &browser, "n1", "n2");
    put(&browser, "milk", 0, "all");
    browser.sees("#key-state", "replicas agree");

    browser.drag("mouse", "#cluster", (0.2, 0.2), (0.9, 0.7));
    sees_success(&browser, "partition n1,n2 | n3,n4,n5");
    browser.sees("#beliefs [data-node=n1]", "n1 – alive down down down");
    browser.sees("#beliefs [data-node=n4]", "n4 down down alive – alive");
    browser.sees("#agreement", "2 different views");
    assert_eq!(browser.evaluate("document.querySelectorAll('#sides path').length"), 2);
    let matrix = lab.place.run(&["members", "--matrix", "--lab", &lab.place.text("lab")]).ok().out;
    assert!(
        matrix.split_whitespace().collect::<Vec<_>>().join(" ").contains("n1 - alive down down down"),
        "{matrix}"
    );

    put(&browser, "apple", 1, "sloppy");
    sees_success(&browser, &format!("put {key} apple context=last via=n1 sloppy"));
    browser.sees("#copies [data-node=n2]", "hint for");
    browser.click("#get");
    browser.sees("#key-answer", "unavailable");
    browser.send_keys("#via", "n3");
    browser.click("#get");
    browser.sees("#key-answer", "milk");
    put(&browser, "bread", 3, "majority");
    browser.sees("#copies [data-node=n1]", "apple by n1 n1@");
    browser.sees("#key-changes", "replaced milk with bread");
    browser.sees("#key-state", "replicas differ");
    pictures::take(&browser, "partition");

    click_command(&browser, &[], "heal");
    browser.sees("#agreement", "all agree");
    browser.sees("#key-state", "replicas agree on 2 siblings");
    browser.sees("#key-changes", "merged concurrent writes: apple | bread");
    eventually("the hint is delivered", || browser.text("#copies [data-node=n2]").is_empty());
    stop_load(&browser);
    browser.sees("#writes", "No acknowledged write lost");

    pictures::use_screen(&browser, pictures::PHONE);
    browser.drag("touch", "#cluster", (0.15, 0.6), (0.85, 0.6));
    sees_success(&browser, "partition n1,n2,n5 | n3,n4");
    assert_eq!(browser.errors(), [""; 0]);
}

#[test]
fn mouse_and_keyboard_inject_node_and_link_faults() {
    let Some((lab, browser)) = WebLab::in_browser("3") else { return };
    let member = |name: &str, text: &str| browser.sees(&format!("#members [data-node={name}]"), text);
    let text = "--<img src=x onerror=alert(1)> it's #ä";
    browser.fill("#key", text);
    put(&browser, text, 0, "all");
    browser.sees("#copies .value", text);
    browser.sees("#log", "<img src=x");
    assert_eq!(browser.evaluate("document.querySelectorAll('main img').length"), 0);

    for (command, fault) in [
        ("delay 200ms n1 <> n2", "delay 200"),
        ("loss 20% n1 <> n2", "loss 20.0% > n2"),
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
    browser.sees("#copies [data-node=n2]", text);

    lab.run("wait").ok();
    // Until it is rebuilt, n2 needs both other replicas.
    eventually("n2 is rebuilt", || browser.text("#members [data-node=n2]") == "n2 running 16,384 1 0 1");
    click_command(&browser, &["n1"], "kill n1");
    member("n1", "down");
    click_command(&browser, &["n1"], "replace n1");
    browser.sees("#key-changes", "the key moved from n1, n2, n3 to n2, n3, n4");
    browser.sees("#slots", "n4");
    member("n1", "left");
    click_command(&browser, &[], "add");
    lab.run("wait").ok();
    click_command(&browser, &["n2"], "leave n2");
    member("n2", "left");
    member("n5", "running 16,384");
    browser.sees("#copies [data-node=n5]", text);
    assert_eq!(browser.errors(), [""; 0]);
}

#[test]
fn page_reports_a_lost_write_a_missing_token_and_a_stopped_lab() {
    let Some((lab, browser)) = WebLab::in_browser("1") else { return };
    browser.fill("#line", &format!("load on keys=1{ENTER}"));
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
    drop(lab);
    browser.sees("#problem", "The lab is not responding");
}
