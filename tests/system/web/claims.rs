//! The page reports what has happened in a run, and nothing else.

use super::{Url, on_a_lab, open_file, open_lesson};
use crate::browser::Browser;

pub(super) fn are_true(browser: &Browser, url: Url<'_>) {
    browser.open(&url("scenario=corruption_after_a_lost_commit&step=6"));
    for step in 7..=9 {
        browser.sees("#guide-title", &format!("Step {} of", step - 1));
        browser.click("#next");
        assert!(!browser.text("#key-state").contains("Data loss"), "step {step}");
    }

    open_lesson(browser, url, "joining", 3);
    assert_eq!([".copy", ".copy[data-node=n4]"].map(|part| browser.count(part)), [3, 0]);

    open_lesson(browser, url, "deletes", 5);
    browser.sees("[data-client=bob]", "got a tombstone");
    browser.click("#marks [data-id='7']");
    browser.sees("[data-client=bob]", "got no value");

    open_lesson(browser, url, "compare-and-set", 1);
    browser.sees("[data-select='n1 n2']", "delay 10 ms");
    browser.click("#marks [data-id='6']");
    browser.sees("[data-select='n1 n2']", "delay 70 ms");

    open_file(browser, "# Wrong\nnodes 3\nat 1s put k v\nthen get k\nexpect values w\nthen remove n3");
    browser.click("#next");
    assert_eq!(browser.count(".failure"), 0);
    for failure in ["line 5: expect values w, but got: v", "line 6: remove n3: n3 is running"] {
        browser.click("#next");
        browser.sees(".failure", failure);
    }
    browser.click("#next");
    browser.sees("#caption", "All faults are healed");
    assert!(!browser.text("#caption").contains("invariant"), "{}", browser.text("#caption"));
    assert_eq!(browser.errors(), [""; 0]);
}

#[test]
#[ignore = "runs in .ci/full"]
fn claims_are_true() {
    on_a_lab(are_true);
}
