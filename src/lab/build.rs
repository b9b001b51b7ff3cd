//! Build script. Embeds the scenarios for the lab's tours.

use std::path::PathBuf;

/// A link to `tests/scenarios`, because a package can only contain files below its own directory.
const SCENARIOS: &str = "scenarios";

/// Generates an array with the name and text of every scenario.
fn main() -> std::io::Result<()> {
    println!("cargo::rerun-if-changed={SCENARIOS}");
    let mut scenarios = Vec::new();
    for entry in std::fs::read_dir(SCENARIOS)? {
        let entry = entry?;
        if let Some(name) = entry
            .file_name()
            .to_string_lossy()
            .strip_suffix(".scenario")
            .filter(|name| !name.starts_with('.'))
        {
            scenarios
                .push((name.to_owned(), String::from_utf8_lossy(&std::fs::read(entry.path())?).into_owned()));
        }
    }
    scenarios.sort();
    let out = PathBuf::from(std::env::var_os("OUT_DIR").unwrap_or_default());
    std::fs::write(out.join("scenarios.rs"), format!("{scenarios:?}"))
}
