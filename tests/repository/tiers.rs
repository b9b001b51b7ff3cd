//! Checks that every test belongs to a tier: `cargo test`, `.ci/run` or `.ci/full`.
//!
//! A test's target decides its tier, unless `#[ignore]` moves it to the last one. `docs/contributing/development.md` describes
//! the tiers.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use syn::{Attribute, Expr, ExprLit, Item, Lit, Meta};

const TIERS: [&str; 3] = ["cargo test", ".ci/run", ".ci/full"];

/// The conditions that hold in every tier, and the features that each tier enables. A test behind another `cfg` might
/// never be compiled.
const CONDITIONS: [&str; 8] =
    ["test", "unix", "linux", "cli", "server", "system", "planted-bugs", "test-support"];

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
}

/// Whether a command in a tier's script has this flag and value. A value may end in `*`.
fn script_selects(tier: usize, flag: &str, name: &str) -> bool {
    let script = fs::read_to_string(root().join(TIERS[tier])).unwrap().replace("\\\n", " ");
    let commands =
        script.lines().filter(|line| !line.trim_start().starts_with('#') && line.contains("cargo test"));
    let words = Vec::from_iter(commands.flat_map(str::split_whitespace).map(|word| word.trim_matches('\'')));
    let matches =
        |value: &str| value == name || value.strip_suffix('*').is_some_and(|start| name.starts_with(start));
    words.windows(2).any(|pair| pair[0] == flag && matches(pair[1]))
}

/// The root file of every target in the workspace, and the first tier that runs the target's tests.
fn targets() -> Vec<(PathBuf, Option<usize>)> {
    let arguments = ["metadata", "--no-deps", "--offline", "--format-version", "1"];
    let ran = Command::new(env!("CARGO")).args(arguments).current_dir(root()).output().unwrap();
    assert!(ran.status.success(), "{ran:?}");
    let metadata: Value = serde_json::from_slice(&ran.stdout).unwrap();
    let text = |value: &Value| value.as_str().unwrap().to_owned();
    let mut targets = Vec::new();
    for package in metadata["packages"].as_array().unwrap() {
        let is_default = metadata["workspace_default_members"].as_array().unwrap().contains(&package["id"]);
        for target in package["targets"].as_array().unwrap() {
            let tier = match (is_default, target["test"] == true) {
                (true, true) => Some(0),
                (false, true) => (1..3).find(|tier| script_selects(*tier, "-p", &text(&package["name"]))),
                (_, false) if target["kind"][0] == "test" => {
                    (1..3).find(|tier| script_selects(*tier, "--test", &text(&target["name"])))
                }
                (_, false) => None,
            };
            targets.push((text(&target["src_path"]).into(), tier));
        }
    }
    targets
}

/// The value of `#[NAME = "VALUE"]`, which is empty for a bare `#[NAME]`.
fn value_of(attributes: &[Attribute], name: &str) -> Option<String> {
    match &attributes.iter().find(|attribute| attribute.path().is_ident(name))?.meta {
        Meta::NameValue(pair) if let Expr::Lit(ExprLit { lit: Lit::Str(text), .. }) = &pair.value => {
            Some(text.value())
        }
        _ => Some(String::new()),
    }
}

fn is_always_compiled(attributes: &[Attribute]) -> bool {
    let is_known =
        |word: &str| CONDITIONS.contains(&word) || ["", "all", "any", "feature", "target_os"].contains(&word);
    attributes.iter().filter(|attribute| attribute.path().is_ident("cfg")).all(|condition| {
        let text = condition.meta.require_list().unwrap().tokens.to_string();
        text.split(|c: char| " (),=\"".contains(c)).all(is_known)
    })
}

/// Follows the `mod` declarations of targets.
#[derive(Default)]
struct Walk {
    files: BTreeSet<PathBuf>,
    tests: usize,
    findings: Vec<String>,
}

impl Walk {
    /// `folder` holds the files of this file's submodules.
    fn file(&mut self, file: &Path, folder: &Path, tier: Option<usize>) {
        self.files.insert(file.canonicalize().unwrap());
        let items = syn::parse_file(&fs::read_to_string(file).unwrap()).unwrap().items;
        self.items(&items, file, folder, tier);
    }

    fn items(&mut self, items: &[Item], file: &Path, folder: &Path, tier: Option<usize>) {
        for item in items {
            match item {
                Item::Mod(module) => {
                    let tier = tier.filter(|_| is_always_compiled(&module.attrs));
                    let inner = folder.join(module.ident.to_string());
                    match (&module.content, value_of(&module.attrs, "path")) {
                        (Some((_, items)), _) => self.items(items, file, &inner, tier),
                        (None, Some(path)) => self.file(&file.with_file_name(path), &inner, tier),
                        (None, None) => self.file(&inner.with_extension("rs"), &inner, tier),
                    }
                }
                Item::Fn(test) if value_of(&test.attrs, "test").is_some() => {
                    self.tests += 1;
                    let finding = check(&test.attrs, tier);
                    self.findings
                        .extend(finding.map(|what| format!("{}: {} {what}", file.display(), test.sig.ident)));
                }
                _ => {}
            }
        }
    }

    /// Finds the files under `folder` that have tests, but are part of no target.
    fn orphans(&mut self, folder: &Path) {
        for entry in fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() && !path.ends_with("target") {
                self.orphans(&path);
            } else if path.extension().is_some_and(|extension| extension == "rs")
                && !self.files.contains(&path.canonicalize().unwrap())
                && fs::read_to_string(&path).unwrap().contains("#[test]")
            {
                self.findings.push(format!("{}: no target includes this file", path.display()));
            }
        }
    }
}

/// What is wrong with a test whose target runs in this tier.
fn check(attributes: &[Attribute], tier: Option<usize>) -> Option<&'static str> {
    let Some(tier) = tier.filter(|_| is_always_compiled(attributes)) else {
        return Some("is in a target that no tier runs, or behind a `cfg` that may not hold");
    };
    let reason = value_of(attributes, "ignore")?;
    match TIERS[tier] {
        ".ci/full" => Some("is ignored, although its target runs only in .ci/full"),
        _ => (reason != "runs in .ci/full").then_some("needs #[ignore = \"runs in .ci/full\"]"),
    }
}

#[test]
fn every_test_belongs_to_a_tier() {
    let mut walk = Walk::default();
    for (file, tier) in targets() {
        walk.file(&file, file.parent().unwrap(), tier);
    }
    ["src", "tests"].into_iter().for_each(|folder| walk.orphans(&root().join(folder)));
    assert!(walk.tests > 1_000, "only {} tests found: the check would prove nothing", walk.tests);
    assert!(walk.findings.is_empty(), "{:#?}", walk.findings);
}
