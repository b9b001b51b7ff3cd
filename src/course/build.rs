//! Build script. Embeds the lessons and the scenarios.

use std::path::PathBuf;

fn main() -> std::io::Result<()> {
    embed("lessons")?;
    // A link to `tests/scenarios`, because a package can only contain files below its own directory.
    embed("scenarios")
}

/// Generates `FOLDER.rs`, an array with the name and text of every scenario in the folder, sorted by name.
fn embed(folder: &str) -> std::io::Result<()> {
    println!("cargo::rerun-if-changed={folder}");
    let mut scenarios = Vec::new();
    for entry in std::fs::read_dir(folder)? {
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
    std::fs::write(out.join(format!("{folder}.rs")), format!("{scenarios:?}"))
}
