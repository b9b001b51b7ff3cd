//! The page's static files, embedded in the binary.

use bytes::Bytes;

macro_rules! files {
    ($($name:literal),* $(,)?) => { &[$(($name, include_str!(concat!("page/", $name)))),*] };
}

const FILES: &[(&str, &str)] = files![
    "index.html",
    "icon.svg",
    "style.css",
    "actions.js",
    "api.js",
    "beliefs.js",
    "cluster.js",
    "console.js",
    "copies.js",
    "dom.js",
    "geometry.js",
    "key.js",
    "live.js",
    "main.js",
    "members.js",
    "placement.js",
    "player.js",
    "replay.js",
    "slots.js",
    "store.js",
    "tours.js",
    "traffic.js"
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
