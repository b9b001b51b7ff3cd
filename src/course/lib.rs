//! Everything that the lab's web page gets from the simulator: lessons, guided tours and replays of seeds.
//!
//! ```text
//!              ┌─ HTTP ────────▶ starling_lab::web ─┐
//! the web page ┤                                    ├─▶ call ─▶ catalog, simulation ─▶ JSON
//!              └─ Web Worker ──▶ wasm ──────────────┘
//! ```
//!
//! A *tour* is a scenario whose comments explain its steps. A *lesson* is a tour in `lessons/`, which also
//! asks questions and ends with a takeaway. This crate does no I/O, so it also compiles to WebAssembly.

mod catalog;
#[cfg(test)]
mod lesson_tests;
#[cfg(test)]
mod picture_tests;
mod simulation;
mod tour;
pub mod wasm;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use starling_sim::Options;
use starling_sim::replay::ReplayOptions;
use starling_text::to_line;

/// Handles a call from the page, and returns JSON. A `name` that ends in `+gossip` also records heartbeats and
/// gossip.
///
/// | name | text | result |
/// | --- | --- | --- |
/// | `catalog` | | the lessons and scenarios |
/// | `scenario` | a scenario | its run |
/// | `branch` | a scenario whose last step the user added | its run, which continues for a while |
/// | `seed` | the input of `parse_seed`, and optionally a second line with the key to follow | its run |
pub fn call(
    name: &str,
    text: &str,
    parse_seed: impl FnOnce(&str) -> Result<Options, String>,
    is_cancelled: Arc<AtomicBool>,
) -> Result<String, String> {
    let kind = name.strip_suffix("+gossip");
    let options = ReplayOptions { is_cancelled, follows_gossip: kind.is_some() };
    let run = match kind.unwrap_or(name) {
        "catalog" => return Ok(to_line(&catalog::catalog())),
        "scenario" => simulation::scenario(text, options),
        "branch" => simulation::branch(text, options),
        "seed" => {
            let (line, key) = text.split_once('\n').unwrap_or((text, ""));
            simulation::seed(&parse_seed(line)?, key, options)
        }
        _ => Err(format!("unknown API call {name:?}")),
    };
    Ok(to_line(&run?))
}
