//! The course as a static page, with the simulator in WebAssembly. `STARLING_COURSE` names the directory that
//! `deploy/course/build` has written.

use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use flate2::Compression;
use flate2::write::GzEncoder;

use serde_json::json;

use super::{cause_a_split_brain, claims, form, history, pictures};
use crate::browser::{Browser, ENTER};
use crate::program::{Place, is_available};

const COMPRESSED_BYTES_MAX: usize = 3_000_000;

/// A plain web server for the page, stopped when dropped.
struct Site {
    server: Child,
    url: String,
}

impl Site {
    /// Serves the directory's parent, because the page must also work below the root of a site.
    fn serve(directory: &Path) -> Site {
        let mut server = Command::new("python3");
        server.args(["-u", "-m", "http.server", "0", "--bind", "127.0.0.1", "--directory"]);
        let mut server = server
            .arg(directory.parent().unwrap())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()
            .unwrap();
        let greeting = BufReader::new(server.stdout.as_mut().unwrap()).lines().next().unwrap().unwrap();
        let root = greeting.split(['(', ')']).nth(1).unwrap();
        Site { url: format!("{root}{}/", directory.file_name().unwrap().display()), server }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        let _ = self.server.kill();
        let _ = self.server.wait();
    }
}

/// The size of all files in a directory, each compressed on its own, as a web server would.
fn compressed_bytes(path: &Path) -> usize {
    if path.is_dir() {
        return path.read_dir().unwrap().map(|entry| compressed_bytes(&entry.unwrap().path())).sum();
    }
    let mut gzip = GzEncoder::new(Vec::new(), Compression::default());
    gzip.write_all(&std::fs::read(path).unwrap()).unwrap();
    gzip.finish().unwrap().len()
}

fn built_page() -> Option<PathBuf> {
    let directory = std::env::var_os("STARLING_COURSE");
    let remedy = "run deploy/course/build, and set STARLING_COURSE=target/course";
    is_available(directory.is_some(), "the static page", remedy)
        .then(|| Path::new(&directory.unwrap()).canonicalize().unwrap())
}

#[test]
#[ignore = "runs in .ci/full"]
fn static_page_passes_the_tests_of_the_form_the_claims_and_the_history() {
    let (Some(directory), Some(browser)) = (built_page(), Browser::start()) else { return };
    let site = Site::serve(&directory);
    pictures::use_screen(&browser, pictures::LAPTOP);
    for test in [
        form::agrees_with_the_picture,
        form::warns_exactly_if_the_put_fails,
        claims::are_true,
        history::keeps_every_view,
    ] {
        test(&browser, &|query| format!("{}?{query}", site.url));
    }
}

#[test]
#[ignore = "runs in .ci/full"]
fn static_page_runs_lessons_experiments_and_seeds_like_the_binary() {
    let Some(directory) = built_page() else { return };
    let size = compressed_bytes(&directory);
    assert!(size < COMPRESSED_BYTES_MAX, "{size} bytes");
    let Some(browser) = Browser::start() else { return };
    let site = Site::serve(&directory);
    pictures::use_screen(&browser, pictures::LAPTOP);

    // At 100 kB/s, the simulator takes many seconds to load.
    let throttle = |bytes: i32| {
        browser.devtools("Network.enable", json!({}));
        let conditions =
            json!({"offline": false, "latency": 0, "downloadThroughput": bytes, "uploadThroughput": -1});
        browser.devtools("Network.emulateNetworkConditions", conditions);
    };
    throttle(100_000);
    browser.open(&site.url);
    browser.sees("#loading", "Loading the simulator");
    assert_eq!(
        browser.evaluate("[loading.checkVisibility(), stage.checkVisibility()]"),
        json!([true, false])
    );
    throttle(-1);

    browser.open(&site.url);
    browser.sees("#key-marks", "replica");
    cause_a_split_brain(&browser, || {});
    browser.go("refresh");
    browser.sees("#key-marks", "apple | bread");
    browser.click("#start-over");
    browser.sees("#key-state", "The key has no value");

    browser.open(&format!("{}?lesson=hinted-handoff&step=3", site.url));
    browser.sees("#sequence", "hint apple");
    browser.sees("#key-marks [data-node=n2]", "hintapple");

    // WebAssembly has a 32-bit `usize`, so a cast that truncates would change the course of a run.
    for seed in ["2", "4", "6", "7", "8"] {
        let native = Place::new().run(&["sim", "--seed", seed]).ok().out;
        let hash = native.split_once("trace ").unwrap().1.split_whitespace().next().unwrap().to_owned();
        browser.click("#show-simulator");
        browser.fill("#seed", &format!("{seed}{ENTER}"));
        browser.sees("#guide-title", &format!("--seed {seed}"));
        assert_eq!(browser.text("#trace-hash"), hash, "seed {seed}");
    }
    assert_eq!(browser.errors(), [""; 0]);

    browser.click("#show-simulator");
    browser.fill("#seed", &format!("seven{ENTER}"));
    browser.sees("#problem", "enter a seed, such as 7");
}
