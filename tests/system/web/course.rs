//! The lessons.

use serde_json::json;

use super::film::Film;
use super::{WebLab, click_command, legibility, open_panel, pictures, request};
use crate::browser::{Browser, DOWN};
use crate::program::eventually;

/// Checks the picture against the command of the current step.
#[track_caller]
fn picture_matches_command(browser: &Browser) {
    // A lesson hides this line.
    let line = browser.evaluate("command.textContent");
    let (command, response) =
        line.as_str().unwrap().split_once(" → ").unwrap_or((line.as_str().unwrap(), ""));
    match Vec::from_iter(command.split(' '))[..] {
        ["put", _, value, ..] if response.starts_with("committed") => browser.sees("#key-marks", value),
        ["kill", "west"] => assert_eq!(browser.count(".node.down"), 2),
        ["kill", node] => browser.sees(&format!("#nodes [data-id={node}]"), "down"),
        ["clock", node, _] => browser.sees(&format!("#nodes [data-id={node}] .skew"), "+30 s"),
        ["partition", ..] => assert_eq!(browser.count("#sides path"), 2, "{command}"),
        ["cut", ..] => assert_ne!(browser.count(".link.cut"), 0, "{command}"),
        ["heal"] => assert_eq!(browser.count(".link.cut"), 0),
        ["add"] => browser.sees("#moves", "(17 %)"),
        _ => assert!(!command.is_empty(), "{line}"),
    }
}

#[test]
#[ignore = "runs in .ci/full"]
fn each_lesson_asks_answers_concludes_and_leads_to_the_next() {
    let Some((_lab, browser)) = WebLab::in_browser("1") else { return };
    let lessons = browser.count("#welcome-lessons a");
    browser.click("#welcome-lessons a");
    for lesson in 1..=lessons {
        browser.sees("#guide-title", &format!("Lesson {lesson}:"));
        let mut questions = 0;
        for step in 1..browser.count("#marks a") - 1 {
            browser.click("#next");
            if browser.count("#choices") > 0 {
                questions += 1;
                browser.click("#choices button");
                eventually("the step is shown", || browser.count("#verdict, #options") == 1);
            }
            let search = browser.evaluate("location.search");
            assert!(search.as_str().unwrap().ends_with(&format!("&step={step}")), "{search}");
            picture_matches_command(&browser);
            legibility::assert_no_overlaps(&browser);
        }
        assert!(questions > 0, "lesson {lesson}");
        browser.click("#next");
        browser.sees("#caption", "Takeaway:");
        browser.sees("#caption", "book Patterns of Distributed Systems");
        browser.sees("#patterns", "implemented in src/");
        if lesson < lessons {
            browser.click("#next-lesson");
        }
    }
    assert_eq!(browser.count("#course-lessons .finished"), lessons);
    assert_eq!(browser.errors(), [""; 0]);
}

#[test]
#[ignore = "runs in .ci/full"]
fn steps_have_urls_and_even_marks_and_no_state_from_the_live_cluster() {
    let Some((lab, browser)) = WebLab::in_browser("1") else { return };
    browser.click("#start-experiment");
    browser.fill("#key", "live-key");
    browser.fill("#value", "live-value");
    request(&browser, "carol", "put", "committed");
    browser.click("#nodes [data-id=n1]");
    browser.click("#show-course");
    browser.click("#course-lessons [data-id=split-brain]");
    browser.sees("#guide-title", "Lesson 4: Split brain");
    browser.click("#show-all");
    for panel in ["replicas", "timeline", "ring", "commands", "messages"] {
        open_panel(&browser, panel);
        assert!(!browser.text("main").contains("live-"), "{panel}: {}", browser.text("main"));
    }
    assert_eq!(browser.evaluate("[key.value, value.value]"), json!(["cart", "milk"]));
    assert_eq!(browser.count("#nodes [aria-pressed=true], #clients g"), 0);
    let gaps = "[...document.querySelectorAll('#marks a')].map(mark => mark.getBoundingClientRect().x)
        .map((x, index, all) => all[index + 1] - x).slice(0, -1)";
    assert_eq!(browser.evaluate(&format!("Math.max(...{gaps}) - Math.min(...{gaps}) < 1")), true);

    browser.click("#show-all");
    browser.open(&lab.url("lesson=split-brain&step=4"));
    browser.sees("#key-marks [data-node=n1]", "apple");
    browser.click("#next-message");
    browser.sees("#flights", "put apple");
    browser.sees("#key-marks [data-node=n1]", "milk");
    browser.press(DOWN);
    browser.sees("#message-help", "The coordinator sends the new record to another replica. It was lost.");
    browser.sees("#key-marks [data-node=n1]", "apple");
    browser.hover("#caption dfn");
    browser.sees("#tooltip", "The client waits for one replica only");

    browser.open(&lab.url("lesson=replication&step=2"));
    browser.sees("#clients", "Bob");
    browser.open(&lab.url("lesson=split-brain&step=6"));
    browser.sees("#caption", "Your prediction");
    assert_eq!(browser.count("#sides path"), 2, "the answer is not shown yet");
    pictures::take(&browser, "question");
    browser.click("#choices button");
    browser.sees("#verdict", "Not quite. The answer is: Both apple and bread");
    browser.sees("#question", "What is in the cart");
    browser.open(&lab.url("lesson=joining&step=2"));
    browser.click("#choices [data-id=choice-1]");
    browser.sees("#verdict", "Right");
    pictures::take(&browser, "join");
    browser.open(&lab.url("lesson=clocks&step=99"));
    browser.sees("#caption", "Takeaway");
    pictures::take(&browser, "takeaway");
    assert_eq!(browser.errors(), [""; 0]);
}

#[test]
#[ignore = "runs in .ci/full"]
fn lessons_reveal_the_page_gradually_and_show_their_subjects() {
    let Some((lab, browser)) = WebLab::in_browser("1") else { return };
    let open = |lesson: &str, step: u32| {
        browser.open(&lab.url(&format!("lesson={lesson}&step={step}")));
        browser.sees("#guide-title", &format!("Step {step} of"));
    };
    let advanced =
        "#tabs, #key-pin .pin, #key-marks .vector, #clients .context, #command, #composer, #faults";
    open("replication", 1);
    assert_eq!(browser.text(advanced), "");
    browser.click("#show-all");
    for part in ["Membership", "cart", "{n1: 1}", "context", "w=all", "Try a request"] {
        browser.sees(advanced, part);
    }
    browser.click("#show-all");
    open("replication", 3);
    assert_eq!([browser.text("#tabs"), browser.text(".pin")], ["Messages Ring", "cart: slot 13304"]);

    open("clocks", 4);
    let time = |node| browser.text(&format!("#key-marks [data-node={node}] .detail"));
    assert!(
        time("n1") > time("n3") && time("n3").len() == "11:06:56".len(),
        "{}",
        browser.text("#key-marks")
    );

    open("choosing-quorums", 5);
    browser.click("#choices [data-id=choice-0]");
    browser.sees("[data-id=option-1-0]", "milk (stale)");
    browser.click("[data-id=option-2-0]");
    browser.sees("[data-id=option-2-0]", "apple");
    browser.sees("[data-client=bob]", "got apple");
    pictures::take(&browser, "quorums");

    open("hash-trees", 5);
    browser.click("#next");
    browser.sees("#hash-tree", "Hashes compared: 83");
    assert_eq!([".range.differs", ".range.equal", "#tree path"].map(|part| browser.count(part)), [4, 77, 81]);
    browser.sees("#tree .record", "n2 apple");
    pictures::take(&browser, "hash-tree");

    open("maps", 6);
    assert_eq!(browser.text("#key-marks [data-node=n3] .tag"), "n1: 1 n3: 1");
    browser.click("#next");
    assert_eq!(browser.text("#map-merge b"), "yes: goes no: stays no: stays");

    open("compare-and-set", 8);
    browser.sees("[data-client=alice]", "put alice if free");
    assert_eq!([".message", ".flight .heading"].map(|part| browser.count(part)), [3, 1]);
    assert_eq!(browser.text("#key-marks [data-node=n2] .detail"), "accepted #1 promised #2");
    browser.sees("#key-state", "Only n1 has accepted ballot #2");

    open("quorums", 8);
    browser.click("#next");
    browser.sees("#sequence", "retries) unavailable ×");
    assert_eq!(browser.count(".message"), 2);

    open("split-brain", 4);
    click_command(&browser, &["n1"], "wipe n1");
    browser.sees("#key-state", "Data loss: apple was committed, but its last copy was on n1");
    browser.click("#leave-branch");
    click_command(&browser, &["n3"], "wipe n3");
    assert!(!browser.text("#key-state").contains("loss"), "n4 still has milk");
    assert_eq!(browser.errors(), [""; 0]);
}

#[test]
#[ignore = "runs in .ci/full"]
fn speed_scales_the_animation_and_survives_a_reload() {
    let Some((lab, browser)) = WebLab::in_browser("1") else { return };
    let played_in_half_a_second = || {
        browser.open(&lab.url("lesson=replication"));
        browser.sees("#next", "Start");
        Film::start(&browser);
        browser.click("#next");
        browser.evaluate("window.filmMs += 500, new Promise(requestAnimationFrame)");
        browser.evaluate("played.value").as_f64().unwrap()
    };
    let normal = played_in_half_a_second();
    browser.click("#speed [value='2']");
    let ratio = played_in_half_a_second() / normal;
    assert!((ratio - 2.0).abs() < 0.01, "{ratio}");
}

/// With `STARLING_BLESS=1`, this test also makes the README's animation.
#[test]
#[ignore = "runs in .ci/full"]
fn split_brain_lesson_is_animated() {
    let Some((_lab, browser)) = WebLab::in_browser("1") else { return };
    let mut film = Film::start(&browser);
    browser.click("#start");
    browser.sees("#guide-title", "Step 1 of 8");
    // The replicas get the value only when the message arrives.
    film.play_until("#flights", "replicate milk");
    assert_eq!(browser.text("#key-marks [data-node=n3]"), "replicaempty");
    browser.sees("#key-state", "The write is on its way to n3 and n4");
    assert_eq!(browser.evaluate("preview.textContent"), "Alice is waiting for the response.");
    browser.click("#pause");
    browser.evaluate("window.filmMs += 10000, new Promise(requestAnimationFrame)");
    browser.sees("#flights", "replicate milk");
    browser.click("#pause");
    film.play_until("#key-marks [data-node=n3]", "milk");
    for (selector, text) in [
        ("[data-client=bob]", "got milk"),
        ("#caption", "The network splits"),
        ("#flights", "replicate apple"),
        ("#flights", "replicate bread"),
    ] {
        film.finish_step();
        browser.click("#next");
        film.play_until(selector, text);
    }
    film.finish_step();
    assert_eq!(browser.count(".flight.dead"), 1);
    browser.click("#next");
    film.finish_step();
    browser.click("#choices :last-child");
    film.play_until("#flights", "anti-entropy");
    film.finish_step();
    browser.sees("#key-state", "The replicas agree on 2 siblings");
    film.save("split-brain.gif");
}
