//! Independent cross-checks of the history checker's read invariants (invariant 8).
//!
//! The checker and its own tests could share a mistake. We therefore compare its verdicts with those of the
//! `stateright` crate's linearizability tester and of a brute-force oracle that tries every assignment the
//! definition allows ([`oracle`]), on both generated and simulated histories.
//!
//! **Why not plain linearizability?** An atomic read writes its result back to a majority before returning
//! it, so once it has *finished*, no later read returns less. With siblings, however, two *overlapping* reads
//! may return sets neither of which contains the other. Take replicas a, b and c, and two blind writes that
//! have each reached one replica:
//!
//! ```text
//! put v1 ──▶ a           (the rest is delayed)      put v2 ──▶ c
//! R1 reads a, b: writes v1 back to b, returns {v1};  R2 read b, c before that: writes v2 back to b, returns {v2}
//! ```
//!
//! Both reads are regular, and later reads return {v1, v2}. But a single-machine register with siblings would
//! hold either {v1} or {v2} first, so one of the two reads would have returned both values. No ordering of
//! the operations explains this history ([`overlapping_atomic_reads_may_differ`]).
//!
//! If the writes form a **chain**, in which each writer has read the previous write, then the pasts of any
//! two reads are prefixes of one another. Reads that are regular, and monotonic once finished, can then be
//! ordered. This is Lamport's proposition that a regular register without new-old inversion is atomic. On
//! chains, the checker and the tester must agree.
//!
//! `STARLING_OUTSIDE=20 cargo test --release --test checkers -- --include-ignored` checks twenty times as
//! many histories.

mod oracle;
mod random_histories;
mod registers;
mod tester;
mod transactions;

use std::collections::BTreeMap;
use std::time::Duration;

use oracle::{ReadMode, is_legal, values_with_several_dots};
use random_histories::{HistoryKind, begin_operation, generate_legal, has_valid_contexts, mutate, seen};
use starling::check::history::{Action, Basis, Ending, History, Operation, WriteId};
use starling::check::invariants::{self, Invariant};
use starling::protocol::rng::Rng;
use starling::protocol::time::Moment;
use starling::protocol::wire::client::Level;
use starling::sim::faults::FaultKind;
use starling::sim::{Options, run};
use tester::is_linearizable;

/// The number of histories to check: `plain`, multiplied by `STARLING_OUTSIDE` if that is set.
fn history_count(plain: usize) -> usize {
    std::env::var("STARLING_OUTSIDE").ok().and_then(|times| times.parse().ok()).unwrap_or(1) * plain
}

/// The invariants that follow from the oracle's definition: reads are regular, and monotonic after atomic
/// reads; every returned value was written, was not rejected, and is not resurrected. The checker's other
/// invariants demand more, for example that values persist once read.
const CHECKED_INVARIANTS: [Invariant; 5] = [
    Invariant::OneDotOneValue,
    Invariant::NoResurrection,
    Invariant::RegularReads,
    Invariant::AtomicReads,
    Invariant::Outcomes,
];

/// The invariants that a history violates, according to the checker.
fn violated_invariants(history: &History) -> Vec<Invariant> {
    let found = invariants::check(history).into_iter().map(|violation| violation.invariant);
    found.filter(|invariant| CHECKED_INVARIANTS.contains(invariant)).collect()
}

/// The history as readable lines.
fn format_history(history: &History) -> String {
    let lines = history.operations.iter().map(|operation| {
        let (from, until) = (operation.invoked.0, operation.ended.0);
        format!("c{} {from}..{until}: {:?} -> {:?}", operation.client, operation.action, operation.ending)
    });
    lines.collect::<Vec<_>>().join("\n")
}

/// Counts how often the checker agrees with a reference.
///
/// The checker must never reject a legal history. It may accept one illegal history in a thousand: those in
/// which an atomic read can have missed a value only by observing another write that no read returned.
/// Detecting that takes a search like the oracle's, whereas the checker runs in linear time.
#[derive(Debug, Default)]
struct Agreement {
    both_accept: usize,
    both_reject: usize,
    missed: usize,
}

impl Agreement {
    /// Records the two results for one history, and fails if they differ more often than allowed.
    fn expect(&mut self, violations: &[Invariant], other: bool, who: &str, history: &History) {
        match (violations.is_empty(), other) {
            (true, true) => self.both_accept += 1,
            (false, false) => self.both_reject += 1,
            (true, false) => {
                self.missed += 1;
                let few = 1 + (self.both_accept + self.both_reject) / 1_000;
                assert!(
                    self.missed <= few,
                    "the checker missed violations that the {who} found:\n{}",
                    format_history(history)
                );
            }
            (false, true) => {
                panic!(
                    "the checker reports {violations:?} for a history that the {who} accepts:\n{}",
                    format_history(history)
                )
            }
        }
    }
}

/// Compares the checker with the oracle, with and without the rules for atomic reads.
#[derive(Debug, Default)]
struct Comparison {
    atomic: Agreement,
    regular: Agreement,
}

impl Comparison {
    fn expect(&mut self, history: &History) {
        let mut violations = violated_invariants(history);
        if !values_with_several_dots(history).is_empty() {
            // A read from all replicas merges every attempt of a write, which the oracle does not model.
            violations.retain(|found| *found != Invariant::NoResurrection);
        }
        let regular: Vec<_> =
            violations.iter().copied().filter(|found| *found != Invariant::AtomicReads).collect();
        self.atomic.expect(&violations, is_legal(history, ReadMode::Atomic), "oracle", history);
        self.regular.expect(&regular, is_legal(history, ReadMode::Regular), "oracle", history);
    }
}

#[test]
#[ignore = "runs in .ci/full"]
fn checker_agrees_with_tester_and_oracle_on_write_chains() {
    let mut rng = Rng::from_number(8);
    let (mut tester, mut oracle) = (Agreement::default(), Comparison::default());
    let mut invalid = 0;
    let count = history_count(6_000);
    for _ in 0..count {
        let operations = rng.between(3, 8) as usize;
        let history = generate_legal(HistoryKind::Chain, operations, &mut rng);
        assert!(has_valid_contexts(&history), "{}", format_history(&history));
        let mutants: Vec<History> = (0..3).filter_map(|_| mutate(&history, &mut rng)).collect();
        for history in [history].into_iter().chain(mutants) {
            if !has_valid_contexts(&history) {
                invalid += 1;
                continue;
            }
            oracle.expect(&history);
            tester.expect(&violated_invariants(&history), is_linearizable(&history), "tester", &history);
        }
    }
    println!("chains: tester {tester:?}; {oracle:?}; {invalid} mutants that no client could produce");
    assert!(tester.both_accept > count && tester.both_reject > count / 2, "{tester:?}");
}

#[test]
fn overlapping_atomic_reads_may_differ() {
    let mut history = History { replicas: 3, retries_are_exact: true, ..History::default() };
    let blind = |id| Action::Write {
        id: WriteId(id),
        deletes: false,
        basis: Basis::Shown(Default::default()),
        w: Level::Majority,
        sloppy: false,
    };
    let read = Action::Read { r: Level::Majority, atomic: true };
    let showed = |ids: &[u64]| Ending::Answered(seen(&ids.iter().map(|id| WriteId(*id)).collect()));
    for (client, action, span, ending) in [
        (0, blind(1), 1..90, Ending::Unknown),
        (1, blind(2), 2..91, Ending::Unknown),
        (2, read.clone(), 10..30, showed(&[1])),
        (3, read.clone(), 20..40, showed(&[2])),
        (4, read.clone(), 50..60, showed(&[1, 2])),
    ] {
        let begun = begin_operation(client, action, span.start);
        history.operations.push(Operation { ended: Moment(span.end), ending, ..begun });
    }
    assert_eq!(violated_invariants(&history), []);
    assert!(is_legal(&history, ReadMode::Atomic) && !is_linearizable(&history));
    // Had the first read finished earlier, the second would have had to include its result.
    history.operations[2].ended = Moment(15);
    assert_eq!(violated_invariants(&history), [Invariant::AtomicReads]);
    assert!(!is_legal(&history, ReadMode::Atomic) && !is_linearizable(&history));
}

#[test]
fn checker_agrees_with_oracle_on_histories_with_siblings() {
    let mut rng = Rng::from_number(9);
    let mut comparison = Comparison::default();
    let count = history_count(6_000);
    for _ in 0..count {
        let operations = rng.between(3, 8) as usize;
        let history = generate_legal(HistoryKind::Siblings, operations, &mut rng);
        assert!(is_legal(&history, ReadMode::Atomic), "{}", format_history(&history));
        let mutants: Vec<History> = (0..3).filter_map(|_| mutate(&history, &mut rng)).collect();
        for history in [history].into_iter().chain(mutants).filter(has_valid_contexts) {
            comparison.expect(&history);
        }
    }
    println!("siblings: {comparison:?}");
    for agreement in [&comparison.atomic, &comparison.regular] {
        assert!(agreement.both_accept > count && agreement.both_reject > count / 2, "{agreement:?}");
    }
}

/// Single-key histories from small simulations with faults, truncated to what the oracle can handle.
fn simulated_histories(worlds: usize) -> Vec<History> {
    let mut found = Vec::new();
    for seed in 0..worlds as u64 {
        let options = Options {
            nodes: Some(3),
            clients: Some(2 + (seed % 3) as u32),
            keys: Some(1 + (seed % 2) as u32),
            duration: Duration::from_millis(1_000 + 500 * (seed % 5)),
            ..Options::new(seed)
        };
        let mut report = run(&options);
        // The oracle assumes a fixed set of replicas.
        if report.swarm.kinds.remove(&FaultKind::Ring) {
            report = run(&Options { faults: Some(report.swarm.kinds), ..options });
        }
        // Only the history is used here; `tests/simulator/campaign.rs` checks the rest.
        found.extend(split_by_key(&report.history));
    }
    found
}

/// Splits a history by key, keeping the longest prefix of each that the oracle can handle.
///
/// Later writes can be dropped only if they started after every remaining read had finished. Replica
/// comparisons do not count as reads. The oracle does not support deletes without a context.
fn split_by_key(history: &History) -> Vec<History> {
    let keys = history.by_key().into_values();
    keys.filter_map(|places| {
        let mut operations: Vec<_> = places.iter().map(|&at| history.operations[at].clone()).collect();
        operations.retain(|operation| !matches!(operation.action, Action::Compare));
        let mut part = History { final_reads: BTreeMap::new(), operations, ..history.clone() };
        let end = (0..part.operations.len()).rev().map(|at| at + 1).find(|&end| is_small(&part, end))?;
        part.operations.truncate(end);
        part.operations.iter_mut().for_each(|operation| operation.must_succeed_by = None);
        Some(part)
    })
    .collect()
}

/// Whether the first `end` operations are few enough for the oracle, and form a complete history.
fn is_small(history: &History, end: usize) -> bool {
    let (kept, rest) = history.operations.split_at(end);
    let writes = kept.iter().filter_map(|operation| operation.as_write(0));
    let later = rest.iter().filter(|operation| operation.as_write(0).is_some());
    let later = later.map(|operation| operation.invoked).min().unwrap_or(Moment::NEVER);
    let mut read = kept.iter().filter(|operation| operation.as_answered().is_some());
    writes.clone().count() <= 8
        && kept.len() - writes.clone().count() <= 10
        && !writes.clone().any(|write| matches!(write.basis, Basis::CurrentValues | Basis::Nothing))
        && read.all(|operation| operation.ended < later)
}

/// Whether each write has the previous one as its context, all quorums are majorities, and all reads are
/// atomic.
fn is_chain(history: &History) -> bool {
    let mut newest = None;
    history.operations.iter().all(|operation| match (&operation.action, operation.as_write(0)) {
        (_, Some(write)) => {
            let follows = match (write.basis, newest.replace(write.id)) {
                (Basis::Shown(shown), Some(before)) => shown.iter().eq([&before]),
                (Basis::Shown(shown), None) => shown.is_empty(),
                (Basis::CurrentValues | Basis::Nothing, _) => false,
            };
            follows && !write.deletes && 2 * write.w.of(history.replicas) > history.replicas
        }
        (Action::Read { r, atomic }, _) => *atomic && 2 * r.of(history.replicas) > history.replicas,
        (Action::Compare, _) => true,
        (Action::Write { .. }, None) => false,
    })
}

#[test]
#[ignore = "runs in .ci/full"]
fn simulated_histories_are_legal_and_their_mutants_are_rejected() {
    let mut rng = Rng::from_number(10);
    let histories = simulated_histories(history_count(150));
    let (mut chains, mut mutants, mut undetected) = (Agreement::default(), Comparison::default(), 0);
    let mut detected: BTreeMap<Invariant, usize> = BTreeMap::new();
    let mut operations = 0;
    for history in &histories {
        operations += history.operations.len();
        assert_eq!(violated_invariants(history), [], "{}", format_history(history));
        assert!(is_legal(history, ReadMode::Atomic), "{}", format_history(history));
        for mutant in (0..6).filter_map(|_| mutate(history, &mut rng)) {
            mutants.expect(&mutant);
            let violations = violated_invariants(&mutant);
            undetected += usize::from(violations.is_empty());
            for judge in violations {
                *detected.entry(judge).or_default() += 1;
            }
        }
        // The longest prefix that is a chain, without the plain reads.
        let mut chain = history.clone();
        chain
            .operations
            .retain(|operation| operation.as_answered().is_none() || operation.as_atomic().is_some());
        let ends = (1..=chain.operations.len()).rev();
        let prefix = |end: usize| History { operations: chain.operations[..end].to_vec(), ..chain.clone() };
        let Some(chain) =
            ends.map(prefix).find(|prefix| is_chain(prefix) && is_small(&chain, prefix.operations.len()))
        else {
            continue;
        };
        let of_chain: Vec<History> = (0..6).filter_map(|_| mutate(&chain, &mut rng)).collect();
        for mutant in of_chain.into_iter().filter(has_valid_contexts).chain([chain]) {
            if values_with_several_dots(&mutant).is_empty() {
                chains.expect(&violated_invariants(&mutant), is_linearizable(&mutant), "tester", &mutant);
            }
        }
    }
    println!("{} real histories of {operations} operations; chains {chains:?}", histories.len());
    println!("mutants {mutants:?}; killed {detected:?}, alive and legal {undetected}");
    assert!(operations > 5 * histories.len() && mutants.atomic.both_reject > histories.len(), "{mutants:?}");
    assert!(
        detected.contains_key(&Invariant::RegularReads) && detected.contains_key(&Invariant::AtomicReads)
    );
}
