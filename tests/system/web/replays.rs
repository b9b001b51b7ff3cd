//! Guided tours and simulator replays.

use serde_json::json;

use super::{WebLab, click_command, open_panel, pictures, sees_success};
use crate::browser::{END, ENTER, RIGHT};
use crate::program::eventually;

#[test]
#[ignore = "runs in .ci/full"]
fn tours_play_and_branch_and_seed_replays_can_be_navigated() {
    let Some((lab, browser)) = WebLab::in_browser("1") else { return };
    browser.click("#show-scenarios");
    browser.sees("#scenario-list", "Partitions");
    browser.fill("#scenario-filter", "SLOPPY SUCCEED");
    pictures::take(&browser, "scenarios");
    browser.send_keys("#scenario-filter", ENTER);
    browser.sees("#guide-title", "Sloppy");
    browser.click("#next");
    for step in 2..=4 {
        browser.press(RIGHT);
        browser.sees("#guide-title", &format!("Step {step} of 9"));
    }
    browser.sees("#caption", "committed once 1 replica had it, with a hint at n4, n5");
    open_panel(&browser, "replicas");
    browser.sees("#copies [data-node=n4]", "hint for n2, n3 apple");
    pictures::take(&browser, "hints");

    // Branch off the tour here to show that the hints alone deliver the write.
    click_command(&browser, &["n1"], "kill n1");
    click_command(&browser, &[], "heal");
    browser.sees("#copies [data-node=n2]", "apple");
    browser.sees("#nodes [data-id=n1]", "down");
    browser.click("#composer-title");
    browser.click("#via [value=n2]");
    browser.click("#get");
    sees_success(&browser, "sim> get cart via n2 r=one as alice");
    browser.sees("#key-answer", "apple");
    open_panel(&browser, "commands");
    browser.fill("#line", &format!("kill n1{ENTER}"));
    browser.sees("#log .bad", "n1 is not running");
    browser.devtools(
        "Browser.setDownloadBehavior",
        json!({"behavior": "allow", "downloadPath": lab.place.text("")}),
    );
    browser.click("#save");
    let saved = lab.place.text("experiment.scenario");
    eventually("the branch is saved", || {
        lab.place.run(&["sim", "--scenario", &saved]).out.contains("kill n1")
    });
    browser.click("#leave-branch");
    browser.sees("#guide-title", "Step 4 of 9");
    browser.click("#marks li:last-child a");
    browser.sees("#caption", "The checkers found no violation");
    browser.sees("#patterns", "Majority Quorum, implemented in src/protocol/");

    // Two writes start at the same moment here. The first one's step must show its value.
    browser.open(&lab.url("scenario=split_brain&step=4"));
    browser.sees("#caption", "n1 replaces milk with apple");
    browser.sees("#key-marks [data-node=n1]", "apple");

    browser.click("#show-simulator");
    browser.click("#run-seed");
    browser.sees("#guide-title", "starling sim --seed 75277");
    // The first example has five nodes and a few faults, in plain words.
    assert_eq!(browser.count(".node"), 5);
    let events = browser.evaluate("steps.textContent");
    let events = events.as_str().unwrap();
    assert!(
        events.contains("partition for") && events.contains("crashes") && browser.count("#steps li") < 60,
        "{events}"
    );
    assert!(!events.contains(char::is_uppercase) && !events.contains(['{', '_']), "{events}");
    eventually("the replay is well into the faults", || {
        browser.press(RIGHT);
        browser.evaluate("time.valueAsNumber > 30000") == true
    });
    open_panel(&browser, "membership");
    eventually("a fault makes the membership views differ", || {
        browser.click("#previous");
        browser.text("#agreement").contains("different views")
    });
    open_panel(&browser, "timeline");
    assert!(browser.count("#timeline .operation") > 0 && browser.count("#timeline .fault") > 0);
    pictures::take(&browser, "seed");
    open_panel(&browser, "membership");
    browser.send_keys("#time", END);
    browser.sees("#agreement", "All agree");
    assert_eq!(browser.errors(), [""; 0]);

    let utf16: Vec<u8> =
        "\u{feff}# <b>Größe\r\nat 1s put k v\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (file, selector, shown) in
        [(&utf16[..], "#guide-title", "<b>Größe"), (b"at 1s fly", "#problem", "line 1, column 7")]
    {
        browser.click("#show-simulator");
        browser.send_keys("#scenario-file", &lab.place.write("own.scenario", file));
        browser.sees(selector, shown);
    }
    browser.click("#show-simulator");
    let crowd = b"nodes 20\nat 1s partition n1,n2,n3,n4,n5,n6,n7\nat 25s put k v sloppy via n1";
    browser.send_keys("#scenario-file", &lab.place.write("crowd.scenario", crowd));
    browser.sees("#nodes", "n20");
    open_panel(&browser, "steps");
    browser.click("#steps [data-id='1']");
    open_panel(&browser, "membership");
    browser.sees("#beliefs [data-node=n1]", &format!("n1 –{}{}", " •".repeat(6), " ×".repeat(13)));
    pictures::take(&browser, "crowd");

    browser.click("#show-experiment");
    browser.sees("#origin", "Real nodes");
    open_panel(&browser, "membership");
    browser.sees("#members", "n1 running 16,384 0");
}

#[test]
#[ignore = "runs in .ci/full"]
fn zones_are_drawn_and_can_be_selected() {
    let Some((lab, browser)) = WebLab::in_browser("1") else { return };
    browser.open(&lab.url("scenario=lost_site&step=4"));
    browser.sees("#round-trips", "east–north 40 ms");
    assert_eq!((browser.count(".zone"), browser.count(".link.impaired")), (3, 0));
    browser.click(".zone-name");
    eventually("both nodes of the zone are selected", || browser.count(".node[aria-pressed=true]") == 2);
    assert_eq!(browser.errors(), [""; 0]);
}
