//! Shrinks a failing run by searching for the fewest nodes, clients, keys, faults and seconds that still
//! violate the same invariant.
//!
//! ```text
//!            ┌──────────────── until nothing helps, or the limit of runs is reached ─────────────────┐
//! failing ─▶ neighbouring seeds ─▶ shorter ─▶ kinds of faults ─▶ nodes ─▶ clients ─▶ keys ─▶ single faults ─▶ other seeds
//! ```
//!
//! Each candidate is a complete run with all checkers. It is kept only if it is smaller and violates the same
//! invariant, so the search terminates. The search is deterministic. Individual faults are removed by *delta
//! debugging* (Zeller and Hildebrandt, *Simplifying and Isolating Failure-Inducing Input*, 2002), which works
//! because removing one fault does not change the others.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::ControlFlow;
use std::time::Duration;

use starling_check::invariants::Invariant;

use super::faults::FaultKind;
use super::options::{Options, Recording};
use super::report::{Report, counted};

/// The default limit on the number of runs.
pub const RUNS_MAX: u32 = 300;

/// How many seeds after the failing one are tried at each of the [`SMALL`] sizes.
const NEIGHBOURS: u64 = 12;

/// How many seeds are tried when looking for one that fails with fewer faults.
const CALMER: u64 = 60;

/// Run sizes that are easy to follow, as (nodes, clients, keys, seconds), smallest first.
const SMALL: [(u16, u32, u32, u64); 4] = [(3, 1, 1, 10), (3, 2, 1, 10), (3, 3, 2, 20), (4, 6, 1, 20)];

/// The result of shrinking.
#[derive(Clone, Debug)]
pub struct Shrunk {
    /// The size of the original run.
    pub before: Size,
    /// The size of the reduced run.
    pub after: Size,
    /// The number of runs that the search took.
    pub runs: u32,
    /// The report of the reduced run.
    pub report: Report,
}

/// The size of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Size {
    /// The number of nodes.
    pub nodes: usize,
    /// The number of clients in the safety phase.
    pub clients: u32,
    /// The number of keys.
    pub keys: u32,
    /// The number of enabled kinds of fault.
    pub kinds: usize,
    /// The number of injected single faults.
    pub faults: usize,
    /// The length of the safety phase.
    pub duration: Duration,
}

/// The progress of a search.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// Runs so far.
    pub runs: u32,
    /// The limit on runs.
    pub runs_max: u32,
    /// The smallest failing run so far.
    pub size: Size,
}

impl Size {
    /// The size of a run, from its report.
    #[must_use]
    pub fn of(report: &Report) -> Size {
        Size {
            nodes: report.nodes,
            clients: report.clients,
            keys: report.keys,
            kinds: report.swarm.kinds.len(),
            faults: report.injected.len(),
            duration: report.options.duration,
        }
    }

    /// The size as one number. One node counts for as much as two faults or two seconds.
    #[must_use]
    pub fn weight(&self) -> u64 {
        let things = 8 * self.nodes as u64
            + 6 * u64::from(self.clients)
            + 3 * u64::from(self.keys)
            + 2 * self.kinds as u64
            + 4 * self.faults as u64;
        things * 250 + u64::try_from(self.duration.as_millis()).unwrap_or(u64::MAX / 2)
    }
}

impl fmt::Display for Size {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}, {}, {}, {} of {}, {:?} of faults",
            counted(self.nodes as u64, "node"),
            counted(u64::from(self.clients), "client"),
            counted(u64::from(self.keys), "key"),
            counted(self.faults as u64, "fault"),
            counted(self.kinds as u64, "kind"),
            self.duration,
        )
    }
}

/// Shrinks a run, using at most `runs_max` runs. `watch` is called after each one and may stop the search,
/// which then returns its best result so far. Returns `None` if the run violates no invariant.
#[must_use]
pub fn shrink(
    options: &Options,
    runs_max: u32,
    watch: &mut dyn FnMut(Progress) -> ControlFlow<()>,
) -> Option<Shrunk> {
    let options = Options { recording: Recording::Nothing, ..options.clone() };
    let first = super::run_checked(&options);
    let invariant = first.violations.first()?.invariant;
    let before = Size::of(&first);
    let mut search = Search { invariant, best: first, runs: 1, runs_max, watch, is_over: false };
    // Name the fault kinds explicitly. This does not change the run, and lets us drop them one by one.
    search.best.options.faults = Some(search.best.swarm.kinds.clone());
    search.best.options.twice = invariant == Invariant::Determinism;
    let seed = search.best.options.seed;
    search.neighbours(seed);
    search.descend();
    // Other seeds may show the violation with fewer faults at this size.
    while search.find_calmer() {
        search.descend();
    }
    // If the run is still large, spend the remaining budget on later seeds.
    let mut farther = seed;
    while !search.is_over && !search.is_small() {
        farther = farther.saturating_add(NEIGHBOURS + 1);
        if search.neighbours(farther) {
            search.descend();
        }
    }
    search.tidy();
    let Search { best, runs, .. } = search;
    Some(Shrunk { before, after: Size::of(&best), runs, report: super::with_failure_trace(best) })
}

/// A search in progress.
struct Search<'a> {
    invariant: Invariant,
    best: Report,
    runs: u32,
    runs_max: u32,
    watch: &'a mut dyn FnMut(Progress) -> ControlFlow<()>,
    is_over: bool,
}

impl Search<'_> {
    /// Runs a candidate and keeps it if it violates the same invariant and is smaller.
    fn attempt(&mut self, change: impl FnOnce(&mut Options)) -> bool {
        let mut options = self.best.options.clone();
        change(&mut options);
        if options == self.best.options {
            return false;
        }
        let Some(report) = self.run(&options) else { return false };
        let fails = report.violations.iter().any(|violation| violation.invariant == self.invariant);
        let is_kept = fails && Size::of(&report).weight() < Size::of(&self.best).weight();
        if is_kept {
            self.best = report;
        }
        let progress = Progress { runs: self.runs, runs_max: self.runs_max, size: Size::of(&self.best) };
        self.is_over |= (self.watch)(progress).is_break();
        is_kept
    }

    /// Runs a candidate, unless the search is over.
    fn run(&mut self, options: &Options) -> Option<Report> {
        self.is_over |= self.runs >= self.runs_max;
        if self.is_over {
            return None;
        }
        self.runs += 1;
        Some(super::run_checked(options))
    }

    /// Tries every kind of reduction until none helps.
    fn descend(&mut self) {
        loop {
            let weight = Size::of(&self.best).weight();
            self.shorten();
            self.drop_kinds();
            self.lessen();
            self.drop_faults();
            if self.is_over || Size::of(&self.best).weight() == weight {
                return;
            }
        }
    }

    /// Tries later seeds at the same size, with one fault fewer.
    fn find_calmer(&mut self) -> bool {
        let faults = self.best.injected.len() as u32;
        let seed = self.best.options.seed;
        (1..=CALMER).filter(|_| faults > 0).any(|step| {
            self.attempt(|options| {
                options.seed = seed.saturating_add(step);
                options.only_faults = Some((1..faults).collect());
            })
        })
    }

    /// Tries small runs of `seed` and the following seeds. They often hit the same violation, and make the
    /// rest of the search faster.
    fn neighbours(&mut self, seed: u64) -> bool {
        for (nodes, clients, keys, seconds) in SMALL {
            for seed in seed..=seed.saturating_add(NEIGHBOURS) {
                let found = self.attempt(|options| {
                    options.seed = seed;
                    options.nodes = Some(nodes);
                    options.clients = Some(clients);
                    options.keys = Some(keys);
                    options.duration = options.duration.min(Duration::from_secs(seconds));
                    options.only_faults = None;
                });
                if found {
                    return true;
                }
            }
        }
        false
    }

    /// Whether the best run is at most as large as one of the [`SMALL`] sizes.
    fn is_small(&self) -> bool {
        let Size { nodes, clients, .. } = Size::of(&self.best);
        SMALL.iter().any(|small| nodes <= usize::from(small.0) && clients <= small.1)
    }

    /// Shortens the safety phase: first to just after the violation, then in decreasing steps.
    fn shorten(&mut self) {
        let until =
            self.best.violations.iter().filter_map(|violation| violation.span).map(|(_, until)| until);
        if let Some(until) = until.min() {
            let needed = whole_millis(until.since(self.best.begun)) + Duration::from_millis(1);
            if needed < self.best.options.duration {
                self.attempt(|options| options.duration = needed);
            }
        }
        for eighths in [1, 2, 4, 6, 7] {
            let shorter = whole_millis(self.best.options.duration * eighths / 8);
            // Repeats the same reduction as long as it works.
            if self.attempt(|options| options.duration = shorter) {
                while self.attempt(|options| options.duration = whole_millis(options.duration * eighths / 8))
                {
                }
                return;
            }
        }
    }

    /// Tries disabling all faults, then all conditions, then each kind in turn.
    fn drop_kinds(&mut self) {
        if self.attempt(|options| options.faults = Some(BTreeSet::new())) {
            return;
        }
        let is_on =
            |kind: &FaultKind, options: &Options| options.faults.as_ref().is_some_and(|on| on.contains(kind));
        let kinds = self.best.swarm.kinds.clone();
        let single_kinds = |options: &mut Options| {
            options.faults.iter_mut().for_each(|on| on.retain(|kind| !kind.is_condition()));
        };
        self.attempt(single_kinds);
        for kind in kinds {
            if is_on(&kind, &self.best.options) {
                self.attempt(|options| {
                    options.faults.iter_mut().for_each(|on| on.retain(|other| *other != kind));
                });
            }
        }
    }

    /// Tries fewer nodes, clients and keys, starting from one.
    fn lessen(&mut self) {
        let Size { nodes, clients, keys, .. } = Size::of(&self.best);
        let nodes = u16::try_from(nodes).unwrap_or(u16::MAX);
        let _ = (1..nodes.min(8)).any(|fewer| self.attempt(|options| options.nodes = Some(fewer)));
        let _ = (1..clients.min(8)).any(|fewer| self.attempt(|options| options.clients = Some(fewer)));
        let _ = (1..keys.min(8)).any(|fewer| self.attempt(|options| options.keys = Some(fewer)));
    }

    /// Removes individual faults.
    fn drop_faults(&mut self) {
        let injected: Vec<u32> = self.best.injected.iter().map(|fault| fault.number).collect();
        minimize(injected, &mut |numbers: &[u32]| {
            let only = numbers.iter().copied().collect();
            self.attempt(|options| options.only_faults = Some(only))
        });
    }

    /// Removes options that make no difference to the run.
    fn tidy(&mut self) {
        let changes: [fn(&mut Options); 5] = [
            |options| options.faults = None,
            |options| options.only_faults = None,
            |options| options.nodes = None,
            |options| options.clients = None,
            |options| options.keys = None,
        ];
        self.is_over = false;
        self.runs_max = self.runs + changes.len() as u32;
        for change in changes {
            let mut options = self.best.options.clone();
            change(&mut options);
            if let Some(report) = self.run(&options)
                && report.trace_hash == self.best.trace_hash
            {
                self.best = report;
            }
        }
    }
}

fn whole_millis(span: Duration) -> Duration {
    Duration::from_millis(u64::try_from(span.as_millis()).unwrap_or(u64::MAX).max(1))
}

/// The *ddmin* algorithm: removes ever smaller parts of `items` as long as `fails` returns true for the rest.
fn minimize<T: Clone>(mut items: Vec<T>, fails: &mut dyn FnMut(&[T]) -> bool) -> Vec<T> {
    if items.is_empty() || fails(&[]) {
        return Vec::new();
    }
    let mut parts = 2;
    while items.len() > 1 {
        let size = items.len().div_ceil(parts);
        let chunks: Vec<Vec<T>> = items.chunks(size).map(<[T]>::to_vec).collect();
        let one = chunks.iter().find(|chunk| fails(chunk)).cloned();
        if let Some(chunk) = one {
            (items, parts) = (chunk, 2);
            continue;
        }
        let without = |index: usize| -> Vec<T> {
            let others = chunks.iter().enumerate().filter(|(other, _)| *other != index);
            others.flat_map(|(_, chunk)| chunk.iter().cloned()).collect()
        };
        // With only two parts, removing one leaves the other, which has already been tried on its own.
        let rest = (0..chunks.len()).filter(|_| chunks.len() > 2).map(without).find(|rest| fails(rest));
        match rest {
            Some(rest) => (items, parts) = (rest, (parts - 1).max(2)),
            None if parts >= items.len() => break,
            None => parts = (2 * parts).min(items.len()),
        }
    }
    items
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delta_debugging_finds_the_necessary_items() {
        for wanted in [vec![], vec![5], vec![0, 99], vec![3, 4, 50], vec![1, 20, 40, 60, 80]] {
            let mut asked = 0;
            let found = minimize((0..100).collect(), &mut |rest: &[i32]| {
                asked += 1;
                wanted.iter().all(|item| rest.contains(item))
            });
            assert_eq!(found, wanted);
            assert!(asked < 400, "{asked} tests for {wanted:?}");
        }
    }
}
