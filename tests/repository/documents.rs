//! Checks the documentation against the code: the files, tests, scenarios and metrics that it names exist, its
//! links resolve, and its Rust examples are taken from tested files.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    PathBuf::from(env!("CARGO_MANIFEST_DIR"))
}

fn read(path: &str) -> String {
    fs::read_to_string(root().join(path)).unwrap_or_else(|error| panic!("{path}: {error}"))
}

/// The Markdown files under `folder`, as sorted paths relative to the repository root.
fn pages(folder: &str) -> Vec<String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(root().join(folder)).unwrap() {
        let path = entry.unwrap().path();
        let name = format!("{folder}/{}", path.file_name().unwrap().to_str().unwrap());
        if path.is_dir() {
            found.extend(pages(&name));
        } else if name.ends_with(".md") {
            found.push(name);
        }
    }
    found.sort();
    found
}

/// All inline code spans, ignoring fenced blocks.
fn quoted(text: &str) -> Vec<String> {
    let mut fenced = false;
    let mut found = Vec::new();
    for line in text.lines() {
        if line.starts_with("```") {
            fenced = !fenced;
        } else if !fenced {
            found.extend(line.split('`').skip(1).step_by(2).map(str::to_owned));
        }
    }
    found
}

/// Collects the names of the private functions, including tests, in all Rust files under `folder`.
fn functions(folder: &Path, found: &mut BTreeSet<String>) {
    for entry in fs::read_dir(folder).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            functions(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = fs::read_to_string(&path).unwrap();
            found.extend(text.lines().filter_map(|line| {
                let name = line.trim_start().strip_prefix("fn ")?.split(['(', '<']).next()?;
                Some(name.to_owned())
            }));
        }
    }
}

#[test]
fn files_named_in_docs_exist() {
    let mut missing = Vec::new();
    let mut seen = 0;
    let mut documents = pages("docs");
    documents.push("README.md".to_owned());
    for document in &documents {
        for name in quoted(&read(document)) {
            if name.ends_with(".rs") && !name.contains(' ') {
                seen += 1;
                // A path may be relative to the repository root, `src`, `src/core` or `src/protocol`.
                let places = ["", "src", "src/core", "src/protocol"];
                if !places.iter().any(|place| root().join(place).join(&name).exists()) {
                    missing.push(format!("{document}: {name}"));
                }
            }
        }
    }
    assert!(seen > 20, "only {seen} files found: the check would prove nothing");
    assert!(missing.is_empty(), "{missing:#?}");
}

/// The test names in the last column of a document's table.
fn proofs(document: &str) -> Vec<String> {
    let text = read(document);
    let rows = text.lines().filter(|line| line.starts_with("| ")).skip(2);
    let cells = rows.map(|row| row.trim_end_matches('|').rsplit(" | ").next().unwrap());
    // Skip commands and file names.
    let is_function =
        |name: &String| name.chars().all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_');
    cells.flat_map(quoted).filter(is_function).collect()
}

#[test]
fn tests_cited_in_docs_exist() {
    let mut functions_found = BTreeSet::new();
    for folder in ["src", "tests"] {
        functions(&root().join(folder), &mut functions_found);
    }
    let named = proofs("docs/contributing/patterns.md");
    assert!(named.len() > 15, "only {} tests found: the check would prove nothing", named.len());
    let missing: Vec<&String> = named.iter().filter(|name| !functions_found.contains(*name)).collect();
    assert!(missing.is_empty(), "{missing:#?}");
}

/// The names of all files in `tests/scenarios`, without their extension.
fn scenarios() -> BTreeSet<String> {
    let files = fs::read_dir(root().join("tests/scenarios")).unwrap().map(|entry| entry.unwrap().path());
    let scenarios = files.filter(|path| path.extension().is_some_and(|extension| extension == "scenario"));
    scenarios.map(|path| path.file_stem().unwrap().to_str().unwrap().to_owned()).collect()
}

#[test]
fn every_golden_trace_has_a_scenario() {
    let scenarios = scenarios();
    for entry in fs::read_dir(root().join("tests/golden/traces")).unwrap() {
        let path = entry.unwrap().path();
        let name = path.file_stem().unwrap().to_str().unwrap();
        assert!(scenarios.contains(name), "{} has no scenario", path.display());
    }
}

#[test]
fn scenarios_are_commented() {
    for name in scenarios() {
        let text = read(&format!("tests/scenarios/{name}.scenario"));
        let heading = text.lines().take_while(|line| line.starts_with('#')).count();
        assert!(heading >= 4, "{name} needs an explanatory comment at the top");
    }
}

#[test]
fn scenarios_on_the_patterns_page_exist() {
    let text = read("docs/contributing/patterns.md");
    let rows = text.lines().filter(|line| line.starts_with("| ")).skip(2);
    let named: BTreeSet<String> = rows.filter_map(|row| row.rsplit(" | ").nth(1)).flat_map(quoted).collect();
    assert!(named.len() > 10, "only {} scenarios found: the check would prove nothing", named.len());
    let scenarios = scenarios();
    let missing: Vec<&String> = named.difference(&scenarios).collect();
    assert!(missing.is_empty(), "{missing:#?}");
}

const SCENARIO_LIST: &str = "\
# List of scenarios

<!-- Generated from tests/scenarios by `STARLING_BLESS=1 cargo test --test repository documents::`. -->

Run a [scenario](../lab/scenarios.md) with `starling sim --scenario tests/scenarios/NAME.scenario`. Those marked *sim*
do not run on real processes.
";

#[test]
fn list_of_scenarios_is_current() {
    let mut topics: BTreeMap<String, String> = BTreeMap::new();
    for name in scenarios() {
        let path = format!("tests/scenarios/{name}.scenario");
        let text = read(&path);
        let after = |start: &str| text.lines().find_map(|line| line.strip_prefix(start));
        let [title, topic, rule] =
            ["# ", "# Topic: ", "# Rule: docs/"].map(|start| after(start).expect(&path));
        let mark = if after("only in sim").is_some() { " *sim*" } else { "" };
        let row = format!("| [`{name}`](../../{path}){mark} | {title} | [design](../{rule}) |\n");
        topics.entry(topic.to_owned()).or_default().push_str(&row);
    }
    let mut page = SCENARIO_LIST.to_owned();
    for (topic, rows) in topics {
        page += &format!("\n## {topic}\n\n| scenario | shows | rule |\n| --- | --- | --- |\n{rows}");
    }
    let path = "docs/reference/scenarios.md";
    if std::env::var_os("STARLING_BLESS").is_some() {
        fs::write(root().join(path), &page).unwrap();
    }
    assert!(read(path) == page, "STARLING_BLESS=1 regenerates {path}");
}

/// The text of all comments in the Rust files under `folder`.
fn comments(folder: &Path) -> String {
    let text_of = |path: PathBuf| match path.extension() {
        _ if path.is_dir() => comments(&path),
        Some(extension) if extension == "rs" => {
            let source = fs::read_to_string(&path).unwrap();
            let lines = source.lines().filter_map(|line| line.trim_start().strip_prefix("//"));
            lines.flat_map(|line| [line.trim_start_matches(['/', '!']), "\n"]).collect()
        }
        _ => String::new(),
    };
    fs::read_dir(folder).unwrap().map(|entry| text_of(entry.unwrap().path())).collect()
}

/// The scenarios that a text cites. A citation is a parenthesis that contains only names: (`one`) or (`one`,
/// `another`).
fn scenarios_in_parentheses(text: &str) -> BTreeSet<String> {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    let in_parentheses = text.split('(').skip(1).filter_map(|rest| rest.split(')').next());
    let is_name = |word: &&str| {
        let name = word.strip_prefix('`').and_then(|word| word.strip_suffix('`'));
        name.is_some_and(|name| name.chars().all(|c| c.is_ascii_lowercase() || c == '_'))
    };
    let groups = in_parentheses.map(|words| words.split(", ").collect::<Vec<_>>());
    let names = groups.filter(|words| words.iter().all(is_name)).flatten();
    names.map(|name| name.trim_matches('`').to_owned()).collect()
}

/// Each scenario's header has a line `# Rule: docs/design/PAGE.md#SECTION`, and that `##` section or a
/// comment in the source cites the scenario. Conversely, every scenario that a section cites exists.
#[test]
fn scenarios_and_the_design_pages_name_each_other() {
    // Maps `docs/design/PAGE.md#SECTION` to the scenarios that the section cites.
    let mut sections: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
    for page in pages("docs/design") {
        let text = read(&page);
        for section in text.split("\n## ").skip(1) {
            let heading = format!("## {}", section.lines().next().unwrap());
            let anchor = anchors(&heading).pop_first().unwrap();
            sections.insert(format!("{page}#{anchor}"), scenarios_in_parentheses(section));
        }
    }
    let mut wrong = Vec::new();
    let scenarios = scenarios();
    let in_source = scenarios_in_parentheses(&comments(&root().join("src")));
    for name in &scenarios {
        let text = read(&format!("tests/scenarios/{name}.scenario"));
        let comment = text.lines().take_while(|line| line.starts_with('#'));
        let rules: Vec<&str> = comment.filter_map(|line| line.strip_prefix("# Rule: ")).collect();
        let is_named = |rule: &&str| {
            sections.get(*rule).is_some_and(|named| named.contains(name) || in_source.contains(name))
        };
        if rules.is_empty() || !rules.iter().all(is_named) {
            wrong.push(format!("{name}.scenario: {rules:?}"));
        }
    }
    for (section, named) in &sections {
        wrong.extend(named.difference(&scenarios).map(|name| format!("{section}: {name}")));
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

/// The tree in `docs/contributing/architecture.md` lists every directory in `src`, `src/core` and `src/protocol`.
#[test]
fn the_architecture_lists_all_modules() {
    let text = read("docs/contributing/architecture.md");
    let tree = text.split("```text").nth(1).unwrap().split("```").next().unwrap();
    let listed: BTreeSet<&str> =
        tree.lines().filter_map(|line| line.split_once("── ")?.1.split(['/', ' ']).next()).collect();
    let mut missing = Vec::new();
    for folder in ["src", "src/core", "src/protocol"] {
        let entries = fs::read_dir(root().join(folder)).unwrap().map(|entry| entry.unwrap().path());
        let modules = entries.filter(|path| path.is_dir());
        missing.extend(modules.filter(|path| !listed.contains(path.file_name().unwrap().to_str().unwrap())));
    }
    assert!(missing.is_empty(), "{missing:#?}");
}

#[test]
fn the_reading_order_is_short() {
    let text = read("docs/contributing/architecture.md");
    let section = text.split("\n## ").find(|section| section.starts_with("Reading order")).unwrap();
    // The files for Dynamo, and those that go beyond it.
    let (dynamo, beyond) = section.split_once("Starling goes beyond the paper").unwrap();
    for (part, files_allowed, lines_max) in [(dynamo, 7..=14, 2_550), (beyond, 2..=6, 1_500)] {
        let files = Vec::from_iter(part.split("](../../").skip(1).filter_map(|link| link.split(')').next()));
        let lines: usize = files.iter().map(|file| read(file).lines().count()).sum();
        assert!(files_allowed.contains(&files.len()) && lines <= lines_max, "{lines} lines in {files:#?}");
    }
}

/// Every Rust example on these pages is an excerpt of a file that the tests compile or run.
#[test]
fn rust_examples_in_docs_are_excerpts_of_tested_files() {
    let source = read("tests/examples/read_modify_write.rs")
        + &read("tests/client/manual.rs")
        + &read("tests/examples/embedded/src/main.rs");
    let source: Vec<&str> = source.lines().map(str::trim).collect();
    for page in [
        "README.md",
        "docs/applications/client.md",
        "docs/applications/client-coordination.md",
        "docs/applications/maps.md",
        "docs/applications/transactions.md",
        "docs/operations/peers.md",
    ] {
        let text = read(page);
        let programs: Vec<&str> =
            text.split("```rust\n").skip(1).map(|rest| rest.split("\n```").next().unwrap()).collect();
        assert!(!programs.is_empty(), "{page}");
        for program in programs {
            let lines: Vec<&str> = program.lines().map(str::trim).collect();
            assert!(source.windows(lines.len()).any(|window| window == lines), "{page}:\n{program}");
        }
    }
}

/// The names of all fields in a JSON value, at any depth.
fn fields(value: &serde_json::Value, found: &mut BTreeSet<String>) {
    if let serde_json::Value::Object(object) = value {
        for (name, value) in object {
            // `counts` is only a container for the metrics.
            if name != "counts" {
                found.insert(name.clone());
            }
            fields(value, found);
        }
    }
}

#[test]
fn manual_lists_all_status_fields() {
    let text = read("docs/operations/status-fields.md") + &read("docs/reference/metrics.md");
    let first_cells = text.lines().filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    let listed: BTreeSet<String> = first_cells.flat_map(quoted).collect();

    let place = crate::program::Place::new();
    let (_node, address) = place.lone_node();
    let mut reported = BTreeSet::new();
    for object in place.run(&["status", "--json", "--connect", &address]).ok().json_lines() {
        fields(&object, &mut reported);
    }
    assert!(reported.len() > 50, "only {} fields found: the check would prove nothing", reported.len());
    let difference: Vec<&String> = reported.symmetric_difference(&listed).collect();
    assert!(difference.is_empty(), "fields that are only documented or only reported: {difference:#?}");
}

/// The anchors of a document's headings, as GitHub generates them.
fn anchors(text: &str) -> BTreeSet<String> {
    let mut fenced = false;
    let headings = text.lines().filter(|line| {
        fenced ^= line.starts_with("```");
        !fenced && line.starts_with('#')
    });
    let kept = |c: &char| c.is_alphanumeric() || matches!(c, ' ' | '-' | '_');
    let anchor = |line: &str| {
        let words = line.trim_start_matches('#').trim().to_lowercase();
        words.chars().filter(kept).collect::<String>().replace(' ', "-")
    };
    headings.map(anchor).collect()
}

/// `tests/repository/tidy.rs` checks the links that have no anchor.
#[test]
fn links_to_headings_resolve() {
    let mut documents = vec!["README.md".to_owned()];
    documents.extend(pages("docs"));
    let (mut seen, mut broken) = (0, Vec::new());
    for document in &documents {
        let path = root().join(document);
        let text = read(document);
        for link in text.split("](").skip(1).filter_map(|rest| rest.split(')').next()) {
            let Some((file, anchor)) = link.split_once('#').filter(|_| !link.contains("://")) else {
                continue;
            };
            let target = if file.is_empty() { path.clone() } else { path.parent().unwrap().join(file) };
            seen += 1;
            if !fs::read_to_string(&target).is_ok_and(|text| anchors(&text).contains(anchor)) {
                broken.push(format!("{document}: {link}"));
            }
        }
    }
    assert!(seen > 10, "only {seen} links to headings found: the check would prove nothing");
    assert!(broken.is_empty(), "{broken:#?}");
}
