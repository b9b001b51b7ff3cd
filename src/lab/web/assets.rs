//! The page's static files, embedded in the binary.

use bytes::Bytes;

macro_rules! files {
    ($($name:literal),* $(,)?) => { &[$(($name, include_str!(concat!("page/", $name)))),*] };
}

const FILES: &[(&str, &str)] = files![
    "api.js",
    "clients.js",
    "conditions.js",
    "copies.js",
    "dom.js",
    "guide/catalog.js",
    "guide/guide.css",
    "guide/map-merge.js",
    "guide/outcomes.js",
    "guide/subject.js",
    "guide/tour-card.js",
    "guide/welcome.js",
    "hash-walk.js",
    "icon.svg",
    "index.html",
    "losses.js",
    "main.js",
    "message-text.js",
    "network.js",
    "panels/beliefs.js",
    "panels/composer.js",
    "panels/console.js",
    "panels/hash-tree.js",
    "panels/members.js",
    "panels/panels.css",
    "panels/replicas.js",
    "panels/ring.js",
    "panels/sequence.js",
    "panels/steps.js",
    "panels/tabs.js",
    "panels/timeline.js",
    "panels/traffic.js",
    "parts.js",
    "picture/actions.js",
    "picture/arrangement.js",
    "picture/client-cards.js",
    "picture/cluster.js",
    "picture/controls.js",
    "picture/copy-text.js",
    "picture/flights.js",
    "picture/geometry.js",
    "picture/gestures.js",
    "picture/hash-tree.js",
    "picture/key-marks.js",
    "picture/key-state.js",
    "picture/labels.js",
    "picture/layout.js",
    "picture/picture.css",
    "picture/ring.js",
    "picture/zones.js",
    "placement.js",
    "playback.js",
    "preferences.js",
    "prose.js",
    "reach.js",
    "repeats.js",
    "routes.js",
    "schedule.js",
    "sources/live.js",
    "sources/seed.js",
    "sources/simulation.js",
    "sources/tour.js",
    "store.js",
    "style.css",
    "tooltip.js",
    "vectors.js",
    "worker.js",
];

/// The content type and body of the file at this path.
pub(super) fn find(path: &str) -> Option<(&'static str, Bytes)> {
    let wanted = if path == "/" { "index.html" } else { path.strip_prefix('/')? };
    let (name, content) = FILES.iter().find(|(name, _)| *name == wanted)?;
    let content_type = match name.rsplit_once('.')?.1 {
        "html" => "text/html; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "svg" => "image/svg+xml",
        _ => "text/javascript; charset=utf-8",
    };
    Some((content_type, Bytes::from_static(content.as_bytes())))
}
