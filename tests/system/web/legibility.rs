//! The picture stays readable when it is full, and usable on a phone.

use serde_json::json;

use super::{WebLab, pictures};
use crate::browser::Browser;
use crate::program::eventually;

/// Six nodes in three zones, a partition, a wrong clock, siblings, a hint and three clients.
const CROWDED: &str = "\
nodes 6
zones east,west,north
key cart owned by n1,n2,n3
at 0s  rtt 40ms
at 0s  clock n5 +1h
at 3s  put cart apple via n1 w=all as alice
then   put cart bread via n2 w=all as bob
then   partition north
at 12s put cart cheese via n3 w=one as carol
then   put cart mango via n1 sloppy as alice
then   get cart via n1 as bob
then   get cart via n1 as carol
";

#[track_caller]
pub(super) fn assert_no_overlaps(browser: &Browser) {
    let found = browser.evaluate(&format!("({})()", include_str!("overlaps.js").replacen("export", "", 1)));
    assert_eq!(found, json!([]), "{}", browser.text("#guide-title"));
}

#[test]
#[ignore = "runs in .ci/full"]
fn nothing_overlaps_with_zones_a_partition_and_siblings() {
    let Some((lab, browser)) = WebLab::in_browser("1") else { return };
    browser.click("#show-simulator");
    browser.send_keys("#scenario-file", &lab.place.write("crowded.scenario", CROWDED.as_bytes()));
    browser.sees("#nodes", "n6");
    for _ in 0..9 {
        browser.click("#next");
        for screen in [pictures::PHONE, pictures::LAPTOP] {
            pictures::use_screen(&browser, screen);
            browser.evaluate("new Promise(requestAnimationFrame)");
            assert_no_overlaps(&browser);
        }
    }
    browser.sees("#key-marks", "mango | bread");
    assert_eq!([".zone-name", ".side", ".client"].map(|part| browser.count(part)), [3, 2, 3]);
    pictures::take(&browser, "zones");
    assert_eq!(browser.errors(), [""; 0]);
}

#[test]
#[ignore = "runs in .ci/full"]
fn phone_shows_a_step_with_its_subject() {
    let Some((lab, browser)) = WebLab::in_browser("1") else { return };
    pictures::use_screen(&browser, pictures::PHONE);
    for (lesson, step, subject) in
        [("maps", 6, "cluster"), ("hash-trees", 5, "tree"), ("joining", 2, "details")]
    {
        browser.open(&lab.url(&format!("lesson={lesson}&step={step}")));
        browser.sees("#next", "Skip");
        browser.click("#next");
        let in_view = format!(
            "[guide, {subject}].map(part => part.getBoundingClientRect())
                .every(box => box.height > 0 && box.top > -1 && box.bottom <= innerHeight)"
        );
        eventually("the guide and its subject are in view", || browser.evaluate(&in_view) == true);
    }
}

#[test]
fn phone_shows_put_with_the_picture_and_errors_in_full() {
    let Some((lab, browser)) = WebLab::in_browser("3") else { return };
    pictures::use_screen(&browser, pictures::PHONE);
    browser.click("#start-experiment");
    browser.sees("#preview", "The next put");
    let span = browser.evaluate("put.getBoundingClientRect().bottom - cluster.getBoundingClientRect().top");
    assert!(span.as_f64().unwrap() < 600.0, "the picture and Put span {span} pixels");

    lab.run("kill n2,n3").ok();
    browser.sees("#key-state", "1 of 3 replicas is up");
    browser.click("#via [value=n1]");
    browser.click("#level [value=majority]");
    browser.click("#get");
    browser.sees("#key-answer .bad", "unavailable");
    assert_eq!(
        browser.evaluate(
            "(answer => answer.scrollHeight - answer.clientHeight)(document.querySelector('#key-answer'))"
        ),
        0
    );
}

#[test]
#[ignore = "runs in .ci/full"]
fn no_value_covers_the_only_cut_link_and_the_form_takes_numeric_levels() {
    let Some((lab, browser)) = WebLab::in_browser("5") else { return };
    browser.click("#start-experiment");
    browser.click("#counts [value='3']");
    browser.click("#put");
    browser.sees("#key-answer", "committed");
    browser.sees("body", "w=3 as alice");
    for (one, other) in (1..=5).flat_map(|one| (one + 1..=5).map(move |other| (one, other))) {
        lab.run("heal").ok();
        lab.run(&format!("cut n{one} <> n{other}")).ok();
        let link = format!(".link.cut[data-select='n{one} n{other}']");
        eventually("the cut is shown", || browser.count(&link) == 1 && browser.count(".link.cut") == 1);
        assert_no_overlaps(&browser);
    }
}
