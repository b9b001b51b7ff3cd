//! Enforces the repository's rules that the compiler cannot check.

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

#[test]
fn unsafe_code_is_allowed_only_to_export_symbols() {
    let mut allowed = Vec::new();
    for (path, text) in sources("src") {
        assert!(!code(&text).any(|(_, code)| code.contains("unsafe {")), "{path} has an unsafe block");
        allowed.extend(code(&text).filter(|(_, code)| code.contains("unsafe_code")).map(|_| path.clone()));
    }
    assert_eq!(allowed, ["src/course/wasm.rs", "src/disk/sled/durability.rs"]);
}

#[test]
fn deterministic_modules_use_no_platform_dependent_floats() {
    // The last digits of these functions' results vary between machines, but rings and simulations must be
    // deterministic.
    let banned =
        [".ln()", ".exp()", ".sqrt()", ".powf(", ".powi(", ".log2()", ".log10()", ".sin()", ".cos()"];
    let mut found = Vec::new();
    for folder in ["src/core", "src/protocol", "src/storage", "src/check", "src/sim"] {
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
    let marks = ["todo!(", "unimplemented!(", "FIXME", "XXX"];
    let mut found = Vec::new();
    for folder in ["src", "tests"] {
        for (path, text) in sources(folder) {
            if path == "tests/repository/tidy.rs" {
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
