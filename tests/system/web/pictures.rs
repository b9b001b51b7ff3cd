//! Screenshots of the page at three screen sizes, written to `target/tmp/web`. `STARLING_BLESS=1` updates
//! those in `docs/pictures`.

use std::path::Path;

use serde_json::json;

use crate::browser::Browser;

/// A name, width, height and colour scheme.
type Screen = (&'static str, u32, u32, &'static str);

pub(crate) const LAPTOP: Screen = ("laptop", 1366, 768, "light");
const TABLET: Screen = ("tablet", 820, 1180, "dark");
pub(crate) const PHONE: Screen = ("phone", 375, 812, "dark");

const DOCUMENTED: [&str; 3] = ["lab-partition-laptop.png", "lab-tour-laptop.png", "lab-seed-phone.png"];

/// Finds elements that overflow their panel or the screen.
const OVERFLOWING: &str =
    "[document.documentElement, ...document.querySelectorAll('section, dialog[open], #beliefs td')]
    .filter(e => e.scrollWidth > e.clientWidth).map(e => e.outerHTML.slice(0, 80))";

pub(crate) fn use_screen(browser: &Browser, (_, width, height, scheme): Screen) {
    let metrics = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
    browser.devtools("Emulation.setDeviceMetricsOverride", metrics);
    browser.devtools(
        "Emulation.setEmulatedMedia",
        json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]}),
    );
}

/// Takes a screenshot at each screen size, and checks that the page fits and follows the colour scheme.
pub(crate) fn take(browser: &Browser, subject: &str) {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("web");
    std::fs::create_dir_all(&folder).unwrap();
    for screen @ (name, _, _, scheme) in [PHONE, TABLET, LAPTOP] {
        use_screen(browser, screen);
        browser.evaluate("void scrollTo(0, 0)");
        let (file, picture) = (format!("lab-{subject}-{name}.png"), browser.screenshot());
        std::fs::write(folder.join(&file), &picture).unwrap();
        let documented = Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/pictures").join(&file);
        if std::env::var_os("STARLING_BLESS").is_some() && DOCUMENTED.contains(&file.as_str()) {
            std::fs::write(documented, &picture).unwrap();
        }
        assert_eq!(browser.evaluate(OVERFLOWING), json!([]), "{file}");
        let is_dark =
            browser.evaluate(r"getComputedStyle(document.body).backgroundColor.match(/\d+/)[0] < 128");
        assert_eq!(is_dark, scheme == "dark", "{file}");
    }
}
