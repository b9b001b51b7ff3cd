//! The behaviour of the clients in one run, and the limits of the nodes.

use std::time::Duration;

use super::{
    additions, crowded_slots, direct_reads, expirations, inserts, listings, probe, shared_keys, swaps,
    watches,
};
use crate::protocol::config::{HintConfig, Limits, NodeConfig, ReapConfig};
use crate::protocol::rng::Rng;

/// The behaviour of the clients in one run, and the limits of the nodes, drawn from the seed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::sim) struct Profile {
    pub(in crate::sim) keys: u32,
    /// The longest pause between two operations.
    pub(in crate::sim) think_max: Duration,
    /// How long a client waits for an attempt before it makes another one.
    pub(in crate::sim) attempt: Duration,
    /// How long it waits for an operation in all.
    pub(in crate::sim) patience: Duration,
    /// The most attempts of an operation.
    pub(in crate::sim) attempts_max: u32,
    /// Operations in a thousand with a level other than majority.
    pub(in crate::sim) odd_level_per_mille: u32,
    /// Reads in a thousand that are atomic.
    pub(in crate::sim) atomic_per_mille: u32,
    /// Writes in a thousand for which hints count.
    pub(in crate::sim) sloppy_per_mille: u32,
    /// Weights: read, read-modify-write, blind put, put with a context kept from earlier, delete, delete without a
    /// context, write with a context of another key or a damaged one.
    pub(in crate::sim) weights: [u64; 7],
    /// The size limits of the nodes: under some seeds so low that clients reach them.
    pub(in crate::sim) limits: Limits,
    /// The most requests in progress at a node: under some seeds very few.
    pub(in crate::sim) requests_max: usize,
    /// How long after the last operation on a key its deletion may be forgotten: under some seeds as soon as
    /// retries allow.
    pub(in crate::sim) reap_rest: Duration,
    /// The most bytes of hints at a node: under some seeds hardly any.
    pub(in crate::sim) hint_bytes_max: u64,
    /// The deadline of an operation in the healed core of a cluster, with any number of attempts.
    pub(in crate::sim) core_deadline: Duration,
    /// The most keys that a disk lists at a time, in runs with crowded slots: see
    /// [`crowded_slots`](super::crowded_slots).
    pub(in crate::sim) page_keys: Option<usize>,
    /// The seed of a client that lists keys; `None` if there is none.
    pub(in crate::sim) lister: Option<u64>,
    /// The seed of a client that writes values which expire; `None` if there is none.
    pub(in crate::sim) expirer: Option<u64>,
    /// Whether the clocks of the nodes agree well enough to check when values expire. Otherwise none does.
    pub(in crate::sim) clocks_agree: bool,
    /// The seed of a client that adds to counters; `None` if there is none.
    pub(in crate::sim) adder: Option<u64>,
    /// The seed of clients that write registers on conditions; `None` if there are none.
    pub(in crate::sim) swappers: Option<u64>,
    /// The seed of a client that watches all keys; `None` if there is none.
    pub(in crate::sim) watcher: Option<u64>,
    /// The seed of a client that sends bulk inserts; `None` if there is none.
    pub(in crate::sim) inserter: Option<u64>,
    /// The seed of a client that reads directly from owners; `None` if there is none.
    pub(in crate::sim) direct_reader: Option<u64>,
    /// The seed of clients that use all features on the same keys; `None` if there are none.
    pub(in crate::sim) sharers: Option<u64>,
    /// Whether the run waits until all deletions are forgotten, which takes minutes of virtual time.
    pub(in crate::sim) awaits_reaps: bool,
}

/// Seeds in a thousand that wait until deletions are forgotten.
const REAPS_AWAITED_PER_MILLE: u32 = 100;

/// Separates these random numbers from all others, so that those do not depend on them.
const STREAM: u64 = 0x7265_6170;

impl Profile {
    /// Draws the behaviour of `clients` that together begin `rate` operations a second. Arguments that are `None`
    /// are drawn.
    pub(in crate::sim) fn draw(rng: &mut Rng, keys: Option<u32>, rate: Option<u32>, clients: u32) -> Profile {
        let attempt = rng.between(200, 1_000);
        // Few keys cause conflicts; with many keys the records of a cluster differ in many places.
        let most = *rng.pick(&[3, 40, 40, 1_000]).unwrap_or(&40);
        let drawn_keys = rng.between(1, most) as u32;
        let drawn_rate = *rng.pick(&[10, 30, 60, 150]).unwrap_or(&30);
        let rate = u64::from(rate.unwrap_or(drawn_rate).max(1));
        let mut profile = Profile {
            keys: keys.unwrap_or(drawn_keys).max(1),
            // Pauses are uniform, so the mean is half of the longest.
            think_max: Duration::from_micros((2_000_000 * u64::from(clients) / rate).max(2_000)),
            attempt: Duration::from_millis(attempt),
            patience: Duration::from_millis(attempt * rng.between(1, 5)),
            attempts_max: rng.between(1, 4) as u32,
            odd_level_per_mille: [0, 100, 400][rng.index(3)],
            atomic_per_mille: [0, 200, 700][rng.index(3)],
            sloppy_per_mille: 0,
            weights: [
                40,
                rng.between(10, 40),
                rng.between(2, 30),
                rng.between(0, 10),
                rng.between(0, 10),
                if rng.chance(300) { 3 } else { 0 },
                if rng.chance(300) { 3 } else { 0 },
            ],
            limits: Limits::default(),
            requests_max: NODE_REQUESTS_MAX,
            reap_rest: Duration::from_secs([10, 10, 62][rng.index(3)]),
            hint_bytes_max: HintConfig::default().bytes_max,
            core_deadline: CORE_DEADLINE,
            page_keys: None,
            lister: None,
            expirer: None,
            clocks_agree: false,
            adder: None,
            swappers: None,
            watcher: None,
            inserter: None,
            direct_reader: None,
            sharers: None,
            awaits_reaps: false,
        };
        if rng.chance(150) {
            profile.limits.siblings_max = rng.between(2, 6) as usize;
        }
        if rng.chance(50) {
            profile.limits.record_bytes_max = rng.between(600, 1_500);
        }
        if rng.chance(100) {
            profile.requests_max = rng.between(2, 6) as usize;
        }
        profile.sloppy_per_mille = [0, 100, 500][rng.index(3)];
        if rng.chance(100) {
            profile.hint_bytes_max = rng.between(500, 5_000);
        }
        profile
    }

    /// Adds what a seed draws from random numbers of its own, so that everything else stays the same without it.
    pub(in crate::sim) fn with_own_draws(self, seed: u64) -> Profile {
        let awaits_reaps = Rng::from_number(seed ^ STREAM).chance(REAPS_AWAITED_PER_MILLE);
        Profile {
            page_keys: crowded_slots::draw(seed),
            lister: probe::draw(seed, listings::STREAM),
            expirer: probe::draw(seed, expirations::STREAM),
            adder: probe::draw(seed, additions::STREAM),
            swappers: probe::draw(seed, swaps::STREAM),
            watcher: probe::draw(seed, watches::STREAM),
            inserter: probe::draw(seed, inserts::STREAM),
            direct_reader: probe::draw(seed, direct_reads::STREAM),
            sharers: probe::draw(seed, shared_keys::STREAM),
            awaits_reaps,
            ..self
        }
    }

    /// Uses the default limits of the nodes.
    pub(in crate::sim) fn with_default_bounds(self) -> Profile {
        Profile {
            limits: Limits::default(),
            requests_max: NODE_REQUESTS_MAX,
            reap_rest: ReapConfig::default().rest,
            hint_bytes_max: HintConfig::default().bytes_max,
            ..self
        }
    }

    /// Writes the limits into the configuration of a node.
    pub(in crate::sim) fn bound(&self, config: &mut NodeConfig) {
        config.limits = self.limits;
        config.replication.requests_max = self.requests_max;
        config.reap = ReapConfig { sweep: Duration::from_secs(120), rest: self.reap_rest };
        config.hints.bytes_max = self.hint_bytes_max;
        config.hints.bytes_per_target_max = self.hint_bytes_max / 2;
    }
}

/// The default deadline of an operation in the healed core.
const CORE_DEADLINE: Duration = Duration::from_secs(5);

/// The default limit of a node.
const NODE_REQUESTS_MAX: usize = 4_096;
