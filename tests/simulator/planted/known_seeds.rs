//! For each planted bug, a seed that is known to expose it. The default search starts there.
//!
//! A protocol change alters the course of most seeds, and a search then continues to the next seed that exposes
//! its bug. The tests still pass, but take longer with every change. `STARLING_BLESS=1` records the new seeds.

use std::collections::BTreeMap;
use std::sync::Mutex;

use starling_sim::planted::Planted;
use starling_sim::planted::catalog::all;

const FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../golden/planted-seeds.txt");

/// The searches run in parallel, and share the file.
static FILE_LOCK: Mutex<()> = Mutex::new(());

fn read() -> BTreeMap<Planted, u64> {
    let text = std::fs::read_to_string(FILE).unwrap();
    let seeds: BTreeMap<&str, &str> = text.lines().map(|line| line.split_once(' ').unwrap()).collect();
    let seed_of =
        |bug: Planted| seeds.get(format!("{bug:?}").as_str()).map_or(0, |seed| seed.parse().unwrap());
    all().map(|entry| (entry.bug, seed_of(entry.bug))).collect()
}

/// The known seed of a bug, or 0 for a new bug.
pub(super) fn get(bug: Planted) -> u64 {
    let _lock = FILE_LOCK.lock().unwrap();
    read()[&bug]
}

pub(super) fn set(bug: Planted, seed: u64) {
    let _lock = FILE_LOCK.lock().unwrap();
    let mut seeds = read();
    seeds.insert(bug, seed);
    let text: String = seeds.iter().map(|(bug, seed)| format!("{bug:?} {seed}\n")).collect();
    std::fs::write(FILE, text).unwrap();
}
