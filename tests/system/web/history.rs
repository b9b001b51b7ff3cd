//! The browser's Reload, Back and Forward buttons.

use super::{Url, click_command, on_a_lab, open_file, open_lesson, open_panel};
use crate::browser::{Browser, ENTER};
use crate::program::eventually;

/// Checks that a view survives a reload, and a visit to another view.
#[track_caller]
fn survives(browser: &Browser, parts: &str) {
    let view = || (browser.text(parts), browser.text("#key-marks"), browser.text("#nodes"));
    let before = view();
    browser.go("refresh");
    eventually("the view is reloaded", || view() == before);
    browser.click("#show-course");
    browser.click("#course-lessons [data-id=replication]");
    browser.sees("#guide-title", "Lesson 1:");
    browser.go("back");
    eventually("the view is back", || view() == before);
}

pub(super) fn keeps_every_view(browser: &Browser, url: Url<'_>) {
    open_lesson(browser, url, "split-brain", 4);
    click_command(browser, &["n3"], "kill n3");
    browser.sees("#guide-title", "Your branch");
    survives(browser, "#guide");
    browser.click("#leave-branch");
    browser.sees("#guide-title", "Step 4 of 8");
    browser.sees("#key-marks [data-node=n3]", "milk");

    open_file(browser, "# My own\nnodes 3\nat 1s put k v w=all\nthen kill n2");
    browser.click("#marks [data-id='2']");
    survives(browser, "#guide");
    browser.open(&url("file=elsewhere.scenario"));
    browser.sees("#problem", "A link cannot hold a file");

    open_lesson(browser, url, "replication", 1);
    browser.open(&url("seed=75277"));
    browser.sees("#guide-title", "--seed 75277");
    (0..5).for_each(|_| browser.click("#next"));
    open_panel(browser, "replicas");
    browser.fill("#follow", &format!("k1{ENTER}"));
    eventually("the URL has the key", || browser.evaluate("location.search.includes('key=k1')") == true);
    survives(browser, "#guide, .pin");
    browser.go("back");
    browser.sees("#guide-title", "Lesson 1:");
    assert_eq!(browser.errors(), [""; 0]);
}

#[test]
#[ignore = "runs in .ci/full"]
fn reload_and_back_keep_every_view() {
    on_a_lab(keeps_every_view);
}
