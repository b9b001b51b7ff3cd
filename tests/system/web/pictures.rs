//! Screenshots of the page at three screen sizes, in light and dark, written to `target/tmp/web`.
//! `STARLING_BLESS=1` updates those in `docs/pictures`.

use std::path::{Path, PathBuf};

use serde_json::json;

use crate::browser::Browser;

/// A name, width and height.
type Screen = (&'static str, u32, u32);

pub(crate) const LAPTOP: Screen = ("laptop", 1366, 768);
const TABLET: Screen = ("tablet", 820, 1180);
pub(crate) const PHONE: Screen = ("phone", 375, 812);

const DOCUMENTED: [&str; 3] =
    ["lab-partition-laptop-light.png", "lab-question-laptop-light.png", "lab-seed-laptop-dark.png"];

/// Finds elements that overflow their panel or the screen.
const OVERFLOWING: &str =
    "[document.documentElement, ...document.querySelectorAll('section, dialog[open], [role=tabpanel], #beliefs td')]
    .filter(e => e.scrollWidth > e.clientWidth).map(e => e.outerHTML.slice(0, 80))";

pub(crate) fn use_screen(browser: &Browser, (_, width, height): Screen) {
    let metrics = json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
    browser.devtools("Emulation.setDeviceMetricsOverride", metrics);
    use_media(browser, "light", "reduce");
}

/// With reduced motion, the page shows the end of each animation at once.
pub(crate) fn use_media(browser: &Browser, scheme: &str, motion: &str) {
    let features = json!([
        {"name": "prefers-color-scheme", "value": scheme},
        {"name": "prefers-reduced-motion", "value": motion},
    ]);
    browser.devtools("Emulation.setEmulatedMedia", json!({"features": features}));
}

/// The folder of the documentation's pictures, if they are to be updated.
pub(crate) fn documented() -> Option<PathBuf> {
    std::env::var_os("STARLING_BLESS").map(|_| Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/pictures"))
}

/// Takes a screenshot at each screen size, and checks that the page fits and follows the colour scheme.
pub(crate) fn take(browser: &Browser, subject: &str) {
    let folder = Path::new(env!("CARGO_TARGET_TMPDIR")).join("web");
    std::fs::create_dir_all(&folder).unwrap();
    browser.hover("#theme");
    for screen @ (name, ..) in [PHONE, TABLET, LAPTOP] {
        use_screen(browser, screen);
        for scheme in ["dark", "light"] {
            use_media(browser, scheme, "reduce");
            browser.evaluate("void scrollTo(0, 0)");
            let (file, picture) = (format!("lab-{subject}-{name}-{scheme}.png"), browser.screenshot());
            std::fs::write(folder.join(&file), &picture).unwrap();
            if let Some(docs) = documented().filter(|_| DOCUMENTED.contains(&file.as_str())) {
                std::fs::write(docs.join(&file), &picture).unwrap();
            }
            assert_eq!(browser.evaluate(OVERFLOWING), json!([]), "{file}");
            let is_dark =
                browser.evaluate(r"getComputedStyle(document.body).backgroundColor.match(/\d+/)[0] < 128");
            assert_eq!(is_dark, scheme == "dark", "{file}");
        }
    }
}
