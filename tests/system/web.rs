//! The lab's web page, in a real browser and with real nodes.

mod claims;
mod course;
mod film;
mod form;
mod history;
mod legibility;
mod live;
mod pictures;
mod replays;
mod server;
mod static_page;

use std::io::{BufRead, BufReader};
use std::process::{Child, Stdio};

use crate::browser::Browser;
use crate::program::{Place, Ran, eventually};

/// A lab that serves its page, and is stopped when dropped.
struct WebLab {
    child: Child,
    /// The page's address, as printed at startup.
    address: String,
    place: Place,
}

impl WebLab {
    fn start(nodes: &str) -> WebLab {
        let place = Place::new();
        // This lab keeps running when its standard input closes, so `timeout` cleans it up if the test is
        // killed. macOS has no such command.
        let mut command = if cfg!(target_os = "linux") {
            place.command_of("timeout".as_ref(), &["15m", env!("CARGO_BIN_EXE_starling")])
        } else {
            place.command(&[])
        };
        command.args(["lab", "--web", "--nodes", nodes, "--dir", &place.text("lab")]);
        let mut child = command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
        let mut lines = BufReader::new(child.stderr.take().unwrap())
            .lines()
            .map_while(Result::ok)
            .inspect(|line| println!("{line}"));
        let address =
            lines.find_map(|line| Some(line.strip_prefix("in a browser:")?.trim().to_owned())).unwrap();
        std::thread::spawn(move || lines.count());
        WebLab { child, address, place }
    }

    /// Starts a lab and opens its page in a laptop-sized window.
    fn in_browser(nodes: &str) -> Option<(WebLab, Browser)> {
        let (browser, lab) = (Browser::start()?, WebLab::start(nodes));
        pictures::use_screen(&browser, pictures::LAPTOP);
        browser.open(&lab.address);
        browser.sees("#key-marks", "replica");
        Some((lab, browser))
    }

    /// The page's address with this query.
    fn url(&self, query: &str) -> String {
        self.address.replace('#', &format!("?{query}#"))
    }

    /// Sends the lab a command from the command line.
    fn run(&self, line: &str) -> Ran {
        self.place.run(&["lab", "--dir", &self.place.text("lab"), line])
    }
}

impl Drop for WebLab {
    fn drop(&mut self) {
        self.run("stop");
        let _ = self.child.wait();
    }
}

/// Returns the page's address with a query. Tests that take one run on both the lab's page and the static page.
type Url<'a> = &'a dyn Fn(&str) -> String;

/// Runs such a test on the lab's page.
fn on_a_lab(test: fn(&Browser, Url<'_>)) {
    let Some((lab, browser)) = WebLab::in_browser("1") else { return };
    test(&browser, &|query| lab.url(query));
}

#[track_caller]
fn open_lesson(browser: &Browser, url: Url<'_>, lesson: &str, step: u32) {
    browser.open(&url(&format!("lesson={lesson}&step={step}")));
    browser.sees("#guide-title", &format!("Step {step} of"));
}

/// Opens a scenario as a file. Its first line must be its title.
#[track_caller]
fn open_file(browser: &Browser, text: &str) {
    let place = Place::new();
    browser.click("#show-simulator");
    browser.send_keys("#scenario-file", &place.write("own.scenario", text.as_bytes()));
    browser.sees("#guide-title", text.lines().next().unwrap().trim_start_matches("# "));
}

/// Selects these nodes, clicks a command's button, and waits for the command to succeed.
#[track_caller]
fn click_command(browser: &Browser, nodes: &[&str], command: &str) {
    nodes.iter().for_each(|node| browser.click(&format!("#nodes [data-id={node}]")));
    browser.click(&format!("#actions [data-id='{command}']"));
    sees_success(browser, command);
}

/// Waits until `command` is the last entry in the log and has succeeded.
#[track_caller]
fn sees_success(browser: &Browser, command: &str) {
    browser.sees("#last-command", command);
    let reply = "document.querySelector('#log > :last-child pre')";
    eventually("the command finishes", || browser.evaluate(&format!("{reply}.textContent")) != "running…");
    assert_eq!(
        browser.evaluate(&format!("{reply}.matches('.bad') && {reply}.textContent")),
        false,
        "{command}"
    );
}

#[track_caller]
fn open_panel(browser: &Browser, panel: &str) {
    browser.click(&format!("#tabs [data-id={panel}]"));
}

/// Clicks Put, Get or Delete for a client, and waits for this answer.
#[track_caller]
fn request(browser: &Browser, client: &str, verb: &str, answer: &str) {
    browser.click(&format!("#client-choice [data-id={client}]"));
    browser.click(&format!("#{verb}"));
    browser.sees("#key-answer", answer);
}

/// Draws a line halfway between Alice's node and Bob's.
#[track_caller]
fn separate_alice_from_bob(browser: &Browser) {
    let [alice, bob] = ["alice", "bob"].map(|client| {
        browser.click(&format!("#client-choice [data-id={client}]"));
        let centre = browser.evaluate(
            "((node, all) => [(node.x + node.width / 2 - all.x) / all.width, (node.y + node.height / 2 - all.y) / all.height,
                all.width / all.height])(
                document.querySelector(`#nodes [data-id=${via.value}] .body`).getBoundingClientRect(),
                cluster.getBoundingClientRect())",
        );
        [0, 1, 2].map(|index| centre[index].as_f64().unwrap())
    });
    // The line is off centre, because a node may lie exactly halfway.
    let middle = [0, 1].map(|axis| 0.6 * alice[axis] + 0.4 * bob[axis]);
    let across = [(bob[1] - alice[1]) / alice[2] / 3.0, (alice[0] - bob[0]) * alice[2] / 3.0];
    let end = |side: f64| (middle[0] + side * across[0], middle[1] + side * across[1]);
    browser.drag("mouse", "#cluster", end(-1.0), end(1.0));
    sees_success(browser, "partition");
}

/// The experiment that a newcomer tries first, with every setting left at its default. It ends with siblings.
fn cause_a_split_brain(browser: &Browser, while_split: impl FnOnce()) {
    browser.click("#start-experiment");
    browser.sees("#preview", "The next put will replace nothing");
    request(browser, "alice", "put", "committed");
    browser.sees("#key-state", "The replicas agree");
    browser.click("[data-client=bob]");
    browser.sees("#preview", "Bob has not seen milk, so the put will add a sibling");
    request(browser, "bob", "get", "milk");
    browser.sees("#preview", "The next put will replace milk, which Bob has seen");

    separate_alice_from_bob(browser);
    request(browser, "alice", "put", "committed");
    browser.sees("[data-client=alice]", "put apple");
    request(browser, "bob", "put", "committed");
    browser.sees("#key-state", "are concurrent");
    assert!(browser.count("#key-marks .ahead") >= 2);
    while_split();

    click_command(browser, &[], "heal");
    browser.sees("#key-state", "The replicas agree on 2 siblings");
    browser.sees("#key-marks", "apple | bread");
}
