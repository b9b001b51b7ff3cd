//! The request form sends what it shows, and predicts what happens.

use serde_json::json;

use super::{Url, WebLab, on_a_lab, open_file, open_lesson, request};
use crate::browser::{BACKSPACE, Browser, ENTER};

pub(super) fn agrees_with_the_picture(browser: &Browser, url: Url<'_>) {
    open_lesson(browser, url, "split-brain", 4);
    browser.click("#composer-title");
    browser.sees("#preview", "will replace apple, which Alice has seen");
    browser.click("#client-choice [data-id=bob]");
    browser.sees("#preview", "will replace milk, which Bob has seen. Bob has not seen apple");

    browser.send_keys("#key", &format!("s{ENTER}"));
    browser.sees("#key-state", "No step has used this key");
    browser.press(BACKSPACE);
    browser.click("#value");
    browser.sees("#preview", "will replace milk");
    browser.sees("#key-marks [data-node=n1]", "apple");

    browser.click("#counts [value='2']");
    browser.fill("#key", "shoes");
    browser.click("#get");
    browser.sees("#key-answer", "Last response");
    browser.sees("#last-command", "get shoes");
    browser.sees("#last-command", "r=2 as bob");

    open_lesson(browser, url, "split-brain", 6);
    browser.click("#next");
    browser.click("#composer-title");
    browser.fill("#key", "shoes");
    browser.double_click("#put");
    browser.sees("#key-answer", "committed");
    assert_eq!(browser.count("#log > *"), 1);
    browser.click("#leave-branch");
    browser.sees("#key-marks", "apple | bread");
    assert_eq!(browser.evaluate("key.value"), "cart");

    open_lesson(browser, url, "split-brain", 5);
    browser.double_click("#next");
    browser.sees("#guide-title", "Step 6 of");
    assert_eq!([browser.count("#choices"), browser.count("#verdict")], [1, 0]);
    assert_eq!(browser.errors(), [""; 0]);
}

pub(super) fn warns_exactly_if_the_put_fails(browser: &Browser, url: Url<'_>) {
    browser.open(&url(""));
    for (number, (fault, via, level, warning)) in [
        ("partition n1", "n1", "sloppy", "n1 can reach 1 of the 3 replicas and no other node for hints"),
        ("partition n1,n2 | n3,n4,n5", "n1", "sloppy", ""),
        ("cut n2 <> n1,n3", "n2", "majority", ""),
        ("cut n1 <> n3,n4", "n2", "majority", ""),
        ("partition n1,n2 | n3,n4,n5", "n2", "majority", "n2 forwards the write to n1, which can reach 1"),
        ("cut n2 <> n1,n3,n4", "n2", "sloppy", "n2 is not a replica, and cannot reach any"),
        ("loss 100% n1 <> n3,n4", "n1", "majority", "n1 can reach 1 of the 3 replicas, and needs 2"),
    ]
    .into_iter()
    .enumerate()
    {
        open_file(
            browser,
            &format!("# Case {number}\nkey cart owned by n1,n3,n4\nat 1s get cart\nthen {fault}"),
        );
        browser.click("#marks [data-id='2']");
        browser.click("#composer-title");
        browser.click(&format!("#via [value={via}]"));
        browser.click(&format!("#level [value={level}]"));
        let shown = browser.text("#preview .bad");
        assert!(shown.contains(warning) && shown.is_empty() == warning.is_empty(), "{fault}: {shown}");
        request(browser, "alice", "put", "Last response");
        let answer = browser.text("#key-answer");
        assert_eq!(answer.contains("committed"), warning.is_empty(), "{fault}: {answer}");
    }
}

#[test]
#[ignore = "runs in .ci/full"]
fn form_agrees_with_the_picture() {
    on_a_lab(agrees_with_the_picture);
}

#[test]
#[ignore = "runs in .ci/full"]
fn form_warns_exactly_if_the_put_fails() {
    on_a_lab(warns_exactly_if_the_put_fails);
}

#[test]
#[ignore = "runs in .ci/full"]
fn live_page_keeps_its_level_and_key_and_numbers_writes_like_explain() {
    let Some((lab, browser)) = WebLab::in_browser("2") else { return };
    browser.click("#start-experiment");
    browser.click("#counts [value='2']");
    browser.fill("#key", "hat");
    browser.double_click("#put");
    browser.sees("#key-answer", "committed");
    browser.sees("#last-command", "w=2 as alice");
    assert_eq!(browser.evaluate("[log.children.length, level.value]"), json!([1, "2"]));

    // The page does not see these writes, nor the second run of n1.
    browser.open("about:blank");
    for number in 0..7 {
        lab.run(&format!("put hat v{number} via n2 w=all as carol")).ok();
    }
    for line in ["restart n1", "wait", "restart n1", "wait", "set hat last via n1 w=all"] {
        lab.run(line).ok();
    }
    browser.go("back");
    browser.go("refresh");
    browser.sees("#key-marks [data-node=n2]", "last");
    browser.click("#tabs [data-id=replicas]");
    let (vector, explained) =
        (browser.text("#copies [data-node=n2] .vector"), lab.run("explain hat").ok().out);
    assert!(vector.contains("n1.3: 1") && explained.contains(&vector), "{vector} in {explained}");
    assert!(["n2: 7", "n2: 8"].iter().any(|entry| vector.contains(entry)), "{vector}");
}
