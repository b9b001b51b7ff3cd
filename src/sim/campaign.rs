//! Totals of a campaign (a run of many seeds).
//!
//! Threads, wall-clock time and progress reporting are left to the caller, so this code is as deterministic
//! as a single run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use starling_check::exemptions::{EXEMPTIONS, Exemption};

use super::check_counts::CheckCounts;
use super::coverage::Cell;
use super::fault_filter::is_single;
use super::faults::FaultKind;
use super::report::{Counts, Report};

/// The totals of a campaign.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Totals {
    /// The number of seeds that ran.
    pub seeds: u64,
    /// The seeds that violated an invariant.
    pub failed: Vec<u64>,
    /// Sums of the counts of all runs.
    pub counts: Counts,
    /// Total virtual time.
    pub simulated: Duration,
    /// The number of injected faults of each kind.
    pub injected: BTreeMap<FaultKind, u64>,
    /// For each condition, the number of seeds that enabled it.
    pub conditions: BTreeMap<FaultKind, u64>,
    /// How many items each checker examined; see [`check_counts`](super::check_counts).
    pub checked: CheckCounts,
    /// How many seeds reached each combination of operation and fragile state.
    pub coverage: BTreeMap<Cell, u64>,
    /// How many seeds reached each [rare branch](crate::probes).
    pub probes: BTreeMap<&'static str, u64>,
    /// The seeds that needed each exemption, if the runs have counted them.
    pub exemptions: Option<BTreeMap<Exemption, BTreeSet<u64>>>,
}

impl Totals {
    /// For each exemption, its name, the number of seeds that needed it, and the first of them. Empty unless the runs
    /// have counted exemptions.
    pub fn exemption_counts(&self) -> impl Iterator<Item = (&'static str, u64, Option<u64>)> {
        EXEMPTIONS.into_iter().filter_map(|(exemption, name)| {
            let seeds = self.exemptions.as_ref()?.get(&exemption);
            Some((
                name,
                seeds.map_or(0, |seeds| seeds.len() as u64),
                seeds.and_then(BTreeSet::first).copied(),
            ))
        })
    }

    /// Adds the report of a run.
    pub fn add(&mut self, report: &Report) {
        self.seeds += 1;
        if !report.is_ok() {
            self.failed.push(report.options.seed);
        }
        self.counts.add(&report.counts);
        self.simulated += report.simulated;
        for fault in &report.injected {
            *self.injected.entry(fault.kind).or_default() += 1;
        }
        for kind in report.swarm.kinds.iter().filter(|kind| !is_single(**kind)) {
            *self.conditions.entry(*kind).or_default() += 1;
        }
        for cell in &report.coverage {
            *self.coverage.entry(*cell).or_default() += 1;
        }
        for probe in &report.probes {
            *self.probes.entry(probe).or_default() += 1;
        }
        if let Some(needed) = &report.exemptions {
            let seeds = self.exemptions.get_or_insert_default();
            needed
                .keys()
                .for_each(|exemption| _ = seeds.entry(*exemption).or_default().insert(report.options.seed));
        }
        for (invariant, count) in &report.checked {
            *self.checked.entry(*invariant).or_default() += count;
        }
    }
}

/// Puts results from several threads back into seed order, so that a campaign's output does not depend on the
/// number of threads.
#[derive(Clone, Debug)]
pub struct SeedOrder<T> {
    next: u64,
    waiting: BTreeMap<u64, T>,
}

impl<T> SeedOrder<T> {
    /// Expects `seed` first.
    #[must_use]
    pub fn from(seed: u64) -> SeedOrder<T> {
        SeedOrder { next: seed, waiting: BTreeMap::new() }
    }

    /// Adds the result of a seed.
    pub fn put(&mut self, seed: u64, item: T) {
        self.waiting.insert(seed, item);
    }

    /// The result of the next seed, if it has arrived.
    pub fn take(&mut self) -> Option<T> {
        let item = self.waiting.remove(&self.next)?;
        self.next += 1;
        Some(item)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn out_of_order_results_are_buffered() {
        let mut order = SeedOrder::from(5);
        order.put(6, "six");
        assert_eq!(order.take(), None);
        order.put(5, "five");
        assert_eq!((order.take(), order.take(), order.take()), (Some("five"), Some("six"), None));
    }
}
