//! The lab's web page, in a real browser and with real nodes.

mod live;
mod pictures;
mod replays;
mod server;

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
        browser.sees("#agreement", "all agree");
        Some((lab, browser))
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
    browser.sees("#log > :last-child code", command);
    eventually("the command finishes", || browser.text("#log > :last-child pre") != "running…");
    assert_eq!(browser.text("#log > :last-child .bad"), "", "{command}");
}
