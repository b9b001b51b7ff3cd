//! Guided tours and simulator replays.

use serde_json::json;

use super::{WebLab, click_command, pictures, sees_success};
use crate::browser::{END, ENTER, RIGHT};
use crate::program::eventually;

#[test]
fn tours_play_and_branch_and_seed_replays_can_be_navigated() {
    let Some((lab, browser)) = WebLab::in_browser("1") else { return };
    browser.click("#show-tours");
    browser.sees("#tour-list", "Split brain");
    pictures::take(&browser, "tours");
    browser.fill("#tour-filter", &format!("SLOPPY{ENTER}"));
    browser.sees("#about", "Majority Quorum Patterns of Distributed Systems src/protocol/");
    for step in 1..=4 {
        browser.press(RIGHT);
        browser.sees("#caption", &format!("Step {step} of 9"));
    }
    browser.sees("#caption", "committed by 1, with a hint at n4, n5");
    browser.sees("#copies [data-node=n4]", "hint for n2, n3 apple");
    pictures::take(&browser, "tour");

    // Branch off the tour here to show that the hints alone deliver the write.
    click_command(&browser, &["n1"], "kill n1");
    click_command(&browser, &[], "heal");
    browser.sees("#copies [data-node=n2]", "apple");
    browser.sees("#beliefs [data-node=n1]", "is down");
    browser.click("#get");
    sees_success(&browser, "sim> get cart as you");
    browser.sees("#key-answer", "apple");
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
    browser.click("#back-to-tour");
    browser.sees("#caption", "Step 4 of 9");
    browser.send_keys("#time", END);
    browser.sees("#caption", "The checkers found no violation");

    browser.click("#show-simulator");
    browser.click("#run-seed");
    browser.sees("#about", "starling sim --seed 7");
    eventually("the replay is well into the faults", || {
        browser.press(RIGHT);
        browser.text("#clock").trim_end_matches(" s").parse::<f64>().unwrap() > 30.0
    });
    eventually("a fault makes the membership views differ", || {
        browser.click("#previous");
        browser.text("#agreement").contains("different views")
    });
    pictures::take(&browser, "seed");
    browser.send_keys("#time", END);
    browser.sees("#agreement", "all agree");
    assert_eq!(browser.errors(), [""; 0]);

    let utf16: Vec<u8> =
        "\u{feff}# <b>Größe\r\nat 1s put k v\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (file, selector, shown) in
        [(&utf16[..], "#caption", "<b>Größe"), (b"at 1s fly", "#problem", "line 1, column 7")]
    {
        browser.click("#show-simulator");
        browser.send_keys("#scenario-file", &lab.place.write("own.scenario", file));
        browser.sees(selector, shown);
    }
    browser.click("#show-simulator");
    let crowd = b"nodes 20\nat 1s partition n1,n2,n3,n4,n5,n6,n7\nat 25s put k v sloppy via n1";
    browser.send_keys("#scenario-file", &lab.place.write("crowd.scenario", crowd));
    browser.click("#steps [data-id='1']");
    browser.sees("#beliefs [data-node=n1]", &format!("n1 –{}{}", " •".repeat(6), " ×".repeat(13)));
    pictures::take(&browser, "crowd");

    browser.click("#show-live");
    browser.sees("#members", "n1 running 16,384 0");
}
