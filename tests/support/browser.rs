//! A headless Chromium, driven through ChromeDriver (W3C WebDriver).
#![allow(dead_code, reason = "not every test file uses all of it")]

use std::io::{BufRead, BufReader};
use std::os::unix::fs::MetadataExt;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use base64::Engine;
use serde_json::{Value, json};

use crate::program::{PATIENCE, Place, is_installed};

/// WebDriver key codes.
pub(crate) const BACKSPACE: &str = "\u{e003}";
pub(crate) const TAB: &str = "\u{e004}";
pub(crate) const ENTER: &str = "\u{e007}";
pub(crate) const END: &str = "\u{e010}";
pub(crate) const RIGHT: &str = "\u{e014}";
pub(crate) const DOWN: &str = "\u{e015}";
const SELECT_ALL: &str = "\u{e009}a\u{e000}";

/// The JSON field in which WebDriver returns an element reference.
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";

/// A browser with one window, closed on drop.
pub(crate) struct Browser {
    driver: Child,
    agent: ureq::Agent,
    session: String,
    _profile: Place,
}

/// Returns ChromeDriver's process and port, or `None` if it has exited.
fn start_driver() -> Option<(Child, String)> {
    let mut driver = Command::new("chromedriver");
    let mut driver = driver.arg("--port=0").stdout(Stdio::piped()).stderr(Stdio::null()).spawn().unwrap();
    let mut lines = BufReader::new(driver.stdout.take().unwrap()).lines().map_while(Result::ok);
    let Some(port) =
        lines.find_map(|line| Some(line.split_once("successfully on port ")?.1.replace('.', "")))
    else {
        println!("ChromeDriver exited: {:?}", driver.wait());
        return None;
    };
    std::thread::spawn(move || lines.count());
    Some((driver, port))
}

impl Browser {
    /// Returns `None` if ChromeDriver is not installed.
    pub(crate) fn start() -> Option<Browser> {
        Browser::start_with(&["--disable-quic"])
    }

    /// Like `start`, with these Chromium flags.
    pub(crate) fn start_with(flags: &[&str]) -> Option<Browser> {
        if !is_installed(&["chromedriver", "--version"], "apt install chromium chromium-driver") {
            return None;
        }
        // ChromeDriver needs the same port for IPv4 and IPv6, and exits if one of them is taken.
        let (driver, port) = (0..5).find_map(|_| start_driver()).expect("ChromeDriver starts");
        let profile = Place::new();
        let directory = format!("--user-data-dir={}", profile.text("chromium"));
        let mut args = vec![
            "--headless",
            "--disable-gpu",
            "--no-first-run",
            "--disable-background-networking",
            "--disable-component-update",
            "--disable-sync",
            "--disable-dev-shm-usage",
            "--hide-scrollbars",
            "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",
            &directory,
        ];
        args.extend(flags);
        // Chromium's sandbox does not run as root.
        if profile.path("").metadata().unwrap().uid() == 0 {
            args.push("--no-sandbox");
        }
        let wanted =
            json!({"goog:chromeOptions": {"args": args}, "goog:loggingPrefs": {"browser": "SEVERE"}});
        let config = ureq::Agent::config_builder()
            .proxy(None)
            .http_status_as_error(false)
            .timeout_global(Some(PATIENCE));
        let session = format!("http://127.0.0.1:{port}/session");
        let mut browser = Browser { driver, agent: config.build().into(), session, _profile: profile };
        let started = browser.post("", json!({"capabilities": {"alwaysMatch": wanted}})).unwrap();
        browser.session += &format!("/{}", started["sessionId"].as_str().unwrap());
        Some(browser)
    }

    fn post(&self, path: &str, body: Value) -> Result<Value, String> {
        let mut response = self.agent.post(format!("{}{path}", self.session)).send(body.to_string()).unwrap();
        let value = serde_json::from_reader::<_, Value>(BufReader::new(response.body_mut().as_reader()))
            .unwrap()["value"]
            .take();
        if response.status().is_success() { Ok(value) } else { Err(value["message"].to_string()) }
    }

    /// Sends a command of the Chrome DevTools Protocol.
    pub(crate) fn devtools(&self, command: &str, parameters: Value) -> Value {
        self.post("/goog/cdp/execute", json!({"cmd": command, "params": parameters})).unwrap()
    }

    pub(crate) fn open(&self, url: &str) {
        self.post("/url", json!({"url": url})).unwrap();
    }

    /// Presses the browser's `back`, `forward` or `refresh` button.
    pub(crate) fn go(&self, button: &str) {
        self.post(&format!("/{button}"), json!({})).unwrap();
    }

    /// The value of a JavaScript expression.
    pub(crate) fn evaluate(&self, expression: &str) -> Value {
        self.post("/execute/sync", json!({"script": format!("return {expression}"), "args": []})).unwrap()
    }

    /// The visible text of the matching elements, with whitespace collapsed.
    pub(crate) fn text(&self, selector: &str) -> String {
        let all = format!("[...document.querySelectorAll({})]", json!(selector));
        let text = self.evaluate(&format!(
            "{all}.filter(e => e.checkVisibility()).map(e => e.innerText ?? e.textContent).join(' ')"
        ));
        text.as_str().unwrap().split_whitespace().collect::<Vec<_>>().join(" ")
    }

    /// The number of matching elements.
    pub(crate) fn count(&self, selector: &str) -> u64 {
        self.evaluate(&format!("document.querySelectorAll({}).length", json!(selector))).as_u64().unwrap()
    }

    /// Repeats an attempt until it succeeds.
    #[track_caller]
    fn retry(&self, attempt: impl Fn() -> Result<(), String>) {
        let deadline = Instant::now() + PATIENCE;
        while let Err(why) = attempt() {
            assert!(
                Instant::now() < deadline,
                "{why}\nerrors: {:?}\npage: {}",
                self.errors(),
                self.text("body")
            );
            std::thread::park_timeout(Duration::from_millis(100));
        }
    }

    /// Waits until the text of the elements that match contains `wanted`.
    #[track_caller]
    pub(crate) fn sees(&self, selector: &str, wanted: &str) {
        self.retry(|| match self.text(selector) {
            text if text.contains(wanted) => Ok(()),
            text => Err(format!("{selector} shows {text:?}, not {wanted:?}")),
        });
    }

    /// Acts on an element as soon as it exists. The page may replace it at any time.
    #[track_caller]
    fn act(&self, selector: &str, action: &str, body: &Value) {
        self.retry(|| {
            let found = self.post("/element", json!({"using": "css selector", "value": selector}))?;
            self.evaluate(&format!(
                "document.querySelector({})?.scrollIntoView({{block: 'nearest'}})",
                json!(selector)
            ));
            self.post(&format!("/element/{}/{action}", found[ELEMENT].as_str().unwrap()), body.clone())
                .map(drop)
        });
    }

    #[track_caller]
    pub(crate) fn click(&self, selector: &str) {
        self.act(selector, "click", &json!({}));
    }

    /// Types into an element, or gives a file chooser a path.
    #[track_caller]
    pub(crate) fn send_keys(&self, selector: &str, keys: &str) {
        self.act(selector, "value", &json!({"text": keys}));
    }

    /// Replaces the text of a field.
    #[track_caller]
    pub(crate) fn fill(&self, selector: &str, text: &str) {
        self.send_keys(selector, &format!("{SELECT_ALL}{text}"));
    }

    /// Presses a key in whichever element has the focus.
    pub(crate) fn press(&self, key: &str) {
        let actions = json!([{"type": "keyDown", "value": key}, {"type": "keyUp", "value": key}]);
        self.post("/actions", json!({"actions": [{"type": "key", "id": "keyboard", "actions": actions}]}))
            .unwrap();
    }

    /// Moves the mouse over an element.
    pub(crate) fn hover(&self, selector: &str) {
        let element = self.post("/element", json!({"using": "css selector", "value": selector})).unwrap();
        let actions = json!([{"type": "pointerMove", "origin": element, "x": 0, "y": 0}]);
        self.post("/actions", json!({"actions": [{"type": "pointer", "id": "mouse", "actions": actions}]}))
            .unwrap();
    }

    /// WebDriver's own clicks would count as separate ones on a busy machine.
    pub(crate) fn double_click(&self, selector: &str) {
        let bounds =
            self.evaluate(&format!("document.querySelector({}).getBoundingClientRect()", json!(selector)));
        let middle =
            |start: &str, size: &str| bounds[start].as_f64().unwrap() + bounds[size].as_f64().unwrap() / 2.0;
        let (x, y) = (middle("x", "width"), middle("y", "height"));
        for (count, event) in
            [(1, "mousePressed"), (1, "mouseReleased"), (2, "mousePressed"), (2, "mouseReleased")]
        {
            let event = json!({"type": event, "x": x, "y": y, "button": "left", "clickCount": count});
            self.devtools("Input.dispatchMouseEvent", event);
        }
    }

    /// Drags a `mouse` or a finger (`touch`) across an element. Points are fractions of its width and height.
    pub(crate) fn drag(&self, pointer: &str, selector: &str, from: (f64, f64), to: (f64, f64)) {
        let bounds = self.evaluate(&format!(
            "scrollTo(0, 0), document.querySelector({}).getBoundingClientRect()",
            json!(selector)
        ));
        let at = |start: &str, size: &str, share: f64| {
            (bounds[start].as_f64().unwrap() + bounds[size].as_f64().unwrap() * share) as i64
        };
        let go = |(x, y)| json!({"type": "pointerMove", "x": at("x", "width", x), "y": at("y", "height", y)});
        let actions = json!([go(from), {"type": "pointerDown", "button": 0}, go(to), {"type": "pointerUp", "button": 0}]);
        let source = json!({"type": "pointer", "id": pointer, "parameters": {"pointerType": pointer}, "actions": actions});
        self.post("/actions", json!({"actions": [source]})).unwrap();
    }

    /// The window as a PNG.
    pub(crate) fn screenshot(&self) -> Vec<u8> {
        let picture = self.devtools("Page.captureScreenshot", json!({}));
        base64::engine::general_purpose::STANDARD.decode(picture["data"].as_str().unwrap()).unwrap()
    }

    /// Exceptions, failed requests and violations of the content security policy since the last call.
    pub(crate) fn errors(&self) -> Vec<String> {
        let entries = self.post("/se/log", json!({"type": "browser"})).unwrap();
        entries.as_array().unwrap().iter().map(|entry| entry["message"].to_string()).collect()
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        let _ = self.agent.delete(&self.session).call();
        let _ = self.driver.kill();
        let _ = self.driver.wait();
    }
}
