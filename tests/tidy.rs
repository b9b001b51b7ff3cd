//! Enforces the repository's rules that the compiler cannot check: module layering, where third-party crates
//! may be used, the contents of the root directory, and no unfinished work.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

/// All Rust files under `folder`, as (path relative to the root, contents).
fn sources(folder: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    let mut open = vec![root().join(folder)];
    while let Some(folder) = open.pop() {
        for entry in fs::read_dir(&folder).unwrap_or_else(|e| panic!("{}: {e}", folder.display())) {
            let path = entry.expect("a readable directory").path();
            if path.is_dir() {
                open.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let name = path.strip_prefix(root()).expect("below the root").to_string_lossy().into_owned();
                found.push((name, fs::read_to_string(&path).expect("readable text")));
            }
        }
    }
    found.sort();
    assert!(!found.is_empty(), "no sources below {folder}: the check would prove nothing");
    found
}

/// The numbered lines of `text`, with comments removed.
fn code(text: &str) -> impl Iterator<Item = (usize, &str)> {
    text.lines()
        .enumerate()
        .map(|(at, line)| (at + 1, line.split("//").next().unwrap_or("")))
        .filter(|(_, l)| !l.is_empty())
}

fn complain(found: &[String]) {
    assert!(found.is_empty(), "{} findings:\n{}", found.len(), found.join("\n"));
}

/// The layers of `protocol`, each with the modules that it may depend on.
const LAYERS: &[(&str, &[&str])] = &[
    (
        "src/protocol/causality",
        &["causality", "consensus", "codec", "config", "id", "planted", "rng", "time", "ring"],
    ),
    ("src/protocol/ring", &["ring", "codec", "id", "rng", "time"]),
    ("src/protocol/consensus", &["consensus", "id", "planted", "rng", "time"]),
    (
        "src/protocol/storage",
        &["storage", "ring", "causality", "codec", "config", "id", "planted", "rng", "time"],
    ),
    ("src/protocol/slots", &["slots", "ring", "storage", "codec", "id", "time"]),
    (
        "src/protocol/wire",
        &[
            "wire",
            "consensus",
            "ring",
            "slots",
            "storage",
            "causality",
            "codec",
            "config",
            "id",
            "rng",
            "time",
        ],
    ),
    (
        "src/protocol/ring_change",
        &["ring_change", "consensus", "wire", "ring", "storage", "codec", "id", "planted", "rng", "time"],
    ),
    (
        "src/protocol/membership",
        &[
            "membership",
            "output",
            "wire",
            "ring",
            "storage",
            "causality",
            "codec",
            "config",
            "id",
            "rng",
            "time",
            "input",
        ],
    ),
    (
        "src/protocol/reaper",
        &[
            "reaper",
            "peers",
            "wire",
            "ring",
            "slots",
            "storage",
            "causality",
            "config",
            "id",
            "planted",
            "rng",
            "time",
        ],
    ),
    (
        "src/protocol/recovery",
        &[
            "recovery",
            "membership",
            "slots",
            "output",
            "ring",
            "storage",
            "config",
            "id",
            "planted",
            "rng",
            "time",
        ],
    ),
    (
        "src/protocol/antientropy",
        &[
            "antientropy",
            "repair_budget",
            "peers",
            "slots",
            "wire",
            "ring",
            "storage",
            "causality",
            "codec",
            "config",
            "id",
            "planted",
            "rng",
            "time",
        ],
    ),
    (
        "src/protocol/hints",
        &[
            "hints",
            "local_node",
            "repair_budget",
            "disk_tracker",
            "slots",
            "wire",
            "ring",
            "storage",
            "causality",
            "codec",
            "config",
            "id",
            "planted",
            "time",
        ],
    ),
    (
        "src/protocol/replication",
        &[
            "replication",
            "hints",
            "local_node",
            "repair_budget",
            "disk_tracker",
            "peers",
            "slots",
            "output",
            "wire",
            "ring",
            "storage",
            "causality",
            "consensus",
            "codec",
            "config",
            "id",
            "planted",
            "rng",
            "time",
            "input",
        ],
    ),
];

#[test]
fn protocol_modules_depend_only_on_lower_layers() {
    let mut found = Vec::new();
    for (folder, allowed) in LAYERS {
        let allowed: BTreeSet<&str> = allowed.iter().copied().collect();
        for (path, text) in sources(folder) {
            for (line, code) in code(&text) {
                for named in code.split("crate::protocol::").skip(1) {
                    let layer: String =
                        named.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
                    if !layer.is_empty() && !allowed.contains(layer.as_str()) {
                        found.push(format!("{path}:{line}: {folder} must not depend on protocol::{layer}"));
                    }
                }
            }
        }
    }
    complain(&found);
}

/// The top-level modules ("worlds"), each with the others that it may depend on.
const WORLDS: &[(&str, &[&str])] = &[
    ("src/protocol", &["protocol"]),
    ("src/check", &["protocol", "check"]),
    ("src/sim", &["protocol", "check", "sim"]),
    ("src/transport", &["protocol", "transport"]),
    ("src/server", &["protocol", "transport", "server"]),
    ("src/client", &["protocol", "transport", "client"]),
    ("src/http", &["protocol", "transport", "server", "client", "http"]),
    ("src/lab", &["protocol", "transport", "client", "check", "lab"]),
];

#[test]
fn top_level_modules_use_only_allowed_dependencies() {
    let mut found = Vec::new();
    for (folder, allowed) in WORLDS {
        if !root().join(folder).exists() {
            found.push(format!("{folder} does not exist; update this list"));
            continue;
        }
        for (path, text) in sources(folder) {
            for (line, code) in code(&text) {
                for named in code.split("crate::").skip(1) {
                    let world: String =
                        named.chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect();
                    let is_world = WORLDS.iter().any(|(folder, _)| folder.ends_with(&format!("/{world}")))
                        || world == "cli";
                    if is_world && !allowed.contains(&world.as_str()) {
                        found.push(format!("{path}:{line}: {folder} must not depend on {world}"));
                    }
                }
            }
        }
    }
    complain(&found);
}

#[test]
fn third_party_crates_are_confined_to_their_modules() {
    // Each crate, and the only paths that may use it.
    let rules: &[(&str, &[&str])] = &[
        ("bincode", &["src/protocol/codec.rs"]),
        ("rmp_serde", &["src/protocol/codec.rs"]),
        ("sled", &["src/server/disk/sled.rs", "src/server/disk/sled/"]),
        (
            "async_std",
            &[
                "src/server/",
                "src/transport/",
                "src/client/",
                "src/cli/",
                "src/lab/",
                "src/http/",
                "src/main.rs",
            ],
        ),
        ("quinn", &["src/transport/"]),
        ("rustls", &["src/transport/"]),
        ("rcgen", &["src/transport/"]),
        ("rand_chacha", &["src/protocol/rng.rs"]),
        ("blake3", &["src/protocol/causality/context.rs", "src/transport/closed_connections.rs"]),
    ];
    let mut found = Vec::new();
    for (path, text) in sources("src") {
        for (line, code) in code(&text) {
            for (library, places) in rules {
                let names = code.match_indices(&format!("{library}::")).any(|(at, _)| {
                    !code[..at].ends_with(|c: char| c.is_alphanumeric() || c == '_' || c == ':')
                });
                if names && !places.iter().any(|place| path.starts_with(place)) {
                    found.push(format!("{path}:{line}: {library} may only be used in {places:?}"));
                }
            }
        }
    }
    complain(&found);
}

#[test]
fn unsafe_code_is_allowed_in_one_place() {
    let mut allowed = Vec::new();
    for (path, text) in sources("src") {
        allowed.extend(code(&text).filter(|(_, code)| code.contains("unsafe_code")).map(|_| path.clone()));
    }
    assert_eq!(allowed, ["src/server/disk/sled/durability.rs"]);
}

#[test]
fn deterministic_modules_use_no_platform_dependent_floats() {
    // The last digits of these functions' results vary between machines, but rings and simulations must be
    // deterministic.
    let banned =
        [".ln()", ".exp()", ".sqrt()", ".powf(", ".powi(", ".log2()", ".log10()", ".sin()", ".cos()"];
    let mut found = Vec::new();
    for folder in ["src/protocol", "src/check", "src/sim"] {
        for (path, text) in sources(folder) {
            for (line, code) in code(&text) {
                if let Some(name) = banned.iter().find(|name| code.contains(**name)) {
                    found.push(format!("{path}:{line}: {name}"));
                }
            }
        }
    }
    complain(&found);
}

#[test]
fn nothing_is_left_unfinished() {
    let marks = ["todo!(", "unimplemented!(", "FIXME", "XXX", "#[ignore"];
    let mut found = Vec::new();
    for folder in ["src", "tests"] {
        for (path, text) in sources(folder) {
            if path == "tests/tidy.rs" {
                continue;
            }
            for (at, line) in text.lines().enumerate() {
                if let Some(mark) = marks.iter().find(|mark| line.contains(**mark)) {
                    found.push(format!("{path}:{}: {mark}", at + 1));
                }
            }
        }
    }
    complain(&found);
}

#[test]
fn repository_root_has_only_expected_entries() {
    let allowed = [
        "Cargo.toml",
        "Cargo.lock",
        "src",
        "tests",
        "deploy",
        "docs",
        "README.md",
        "LICENSE-MIT",
        "LICENSE-APACHE",
        "target",
    ];
    let mut found = Vec::new();
    for entry in fs::read_dir(root()).expect("the root is readable") {
        let name = entry.expect("a readable entry").file_name().to_string_lossy().into_owned();
        if !name.starts_with('.') && !allowed.contains(&name.as_str()) {
            found.push(format!("{name} does not belong at the top level"));
        }
    }
    complain(&found);
}

#[test]
fn links_between_documents_resolve() {
    let mut open = vec![root().join("docs"), root().join("README.md")];
    let mut found = Vec::new();
    let mut seen = 0;
    while let Some(path) = open.pop() {
        if path.is_dir() {
            open.extend(fs::read_dir(&path).expect("readable").map(|entry| entry.expect("readable").path()));
            continue;
        }
        if path.extension().is_none_or(|extension| extension != "md") {
            continue;
        }
        seen += 1;
        let text = fs::read_to_string(&path).expect("readable text");
        let folder = path.parent().unwrap_or(Path::new("."));
        for target in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            let target = target.split('#').next().unwrap_or("");
            if !target.is_empty() && !target.contains("://") && !folder.join(target).exists() {
                found.push(format!("{}: {target}", path.strip_prefix(root()).expect("below").display()));
            }
        }
    }
    assert!(seen > 3, "only {seen} documents found");
    complain(&found);
}
