//! Guards against a vacuous pass of invariant 37: the workload must reach every way in which a transaction can end.

use std::collections::BTreeSet;

use starling_check::history::transactions::Transaction;
use starling_core::wire::client::Outcome::{Committed, NotApplied, Unknown};
use starling_sim::{Options, run};

/// The short seeds with this last digit run transactions, and lose requests and responses.
const FOCUS: u64 = 5;

const ENDINGS: [&str; 7] = [
    "committed",
    "not applied",
    "unknown, and read",
    "unknown, and never read",
    "a repetition",
    "a consistent read",
    "a TTL",
];

fn ending(transaction: &Transaction, group: &[Transaction]) -> Option<&'static str> {
    let Transaction { outcome, reads, writes, ttl, .. } = transaction;
    let is_read = || {
        let mut reads =
            group.iter().filter(|reader| reader.outcome == Committed).flat_map(|reader| &reader.reads);
        reads.any(|(key, value)| value.is_some() && writes.get(key) == Some(value))
    };
    let is_keyed = reads.keys().any(|key| key.starts_with(b"operation"));
    Some(match (outcome, writes.len()) {
        (Committed, 0) if is_keyed && reads.len() == 1 => "a repetition",
        (Committed, 0) if reads.len() > 1 => "a consistent read",
        // A repetition counts as unknown, without any fault.
        _ if is_keyed || writes.len() < 2 => return None,
        (Committed, _) if ttl.is_some() => "a TTL",
        (Committed, _) => "committed",
        (NotApplied, _) => "not applied",
        (Unknown, _) if is_read() => "unknown, and read",
        (Unknown, _) => "unknown, and never read",
    })
}

#[test]
fn transactions_end_in_every_way() {
    let mut missing = BTreeSet::from(ENDINGS);
    for seed in (FOCUS..1_000).step_by(10) {
        let report = run(&Options::short(seed));
        assert!(report.is_ok(), "{report}");
        for group in report.history.key_groups.iter().map(|group| &group.transactions) {
            for found in group.iter().filter_map(|transaction| ending(transaction, group)) {
                missing.remove(found);
            }
        }
        if missing.is_empty() {
            return;
        }
    }
    panic!("no transaction was {missing:?}");
}
