//! Compares the checker of transactions (invariant 37) with `stateright`'s linearizability tester, on simulated histories
//! and mutants of them. Transactions are strictly serializable if they are linearizable as operations on the whole store.

use starling::check::history::History;
use starling::check::history::transactions::{KeyGroup, Transaction, Values};
use starling::check::invariants::transactions;
use starling::client::Outcome;
use starling::protocol::rng::Rng;
use starling::protocol::time::Moment;
use starling::sim::{Options, run};
use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};

use super::history_count;

/// The maximum history length. The tester tries every ordering.
const TRANSACTIONS_MAX: usize = 10;

/// The sequential model of the store.
#[derive(Clone, Debug, Default)]
struct Store(Values);

impl SequentialSpec for Store {
    /// The expected values, and the writes.
    type Op = (Values, Values);
    /// Whether the store had those values.
    type Ret = bool;

    fn invoke(&mut self, (reads, writes): &Self::Op) -> bool {
        let holds = reads.iter().all(|(key, value)| self.0.get(key).unwrap_or(&None) == value);
        if holds {
            self.0.extend(writes.clone());
        }
        holds
    }
}

/// An unknown transaction never returns, so the tester may leave it out.
fn is_serializable(transactions: &[Transaction]) -> bool {
    let mut events = Vec::new();
    for (index, transaction) in transactions.iter().enumerate() {
        events.extend((transaction.outcome != Outcome::NotApplied).then_some((
            transaction.started,
            false,
            index,
        )));
        events.extend((transaction.outcome == Outcome::Committed).then_some((
            transaction.ended,
            true,
            index,
        )));
    }
    events.sort_unstable();
    let mut tester = LinearizabilityTester::new(Store::default());
    for (_, returns, index) in events {
        let Transaction { reads, writes, .. } = transactions[index].clone();
        let accepted =
            if returns { tester.on_return(index, true) } else { tester.on_invoke(index, (reads, writes)) };
        accepted.expect("a well-formed history");
    }
    tester.is_consistent()
}

fn is_accepted(transactions: &[Transaction]) -> bool {
    let key_groups = vec![KeyGroup { transactions: transactions.to_vec() }];
    transactions::check(&History { key_groups, ..History::default() }).is_empty()
}

/// The longest prefix that is small enough for the tester, and had ended when the next transaction started. The tester
/// does not model expiry.
fn beginning(group: &KeyGroup) -> Vec<Transaction> {
    let mut all = group.transactions.clone();
    all.sort_by_key(|transaction| transaction.started);
    let is_over = |end: &usize| {
        let next = all.get(*end).map_or(Moment::NEVER, |next| next.started);
        all[..*end].iter().all(|transaction| transaction.ended < next && transaction.ttl.is_none())
    };
    all.truncate((0..=all.len().min(TRANSACTIONS_MAX)).rev().find(is_over).unwrap_or_default());
    all
}

/// Changes one transaction's outcome, its time, or a value that it has read.
fn mutate(transactions: &[Transaction], rng: &mut Rng) -> Vec<Transaction> {
    let (mut mutant, other) = (transactions.to_vec(), &transactions[rng.index(transactions.len())]);
    let changed = &mut mutant[rng.index(transactions.len())];
    let place = rng.index(changed.reads.len().max(1));
    match (rng.index(4), changed.reads.iter_mut().nth(place)) {
        (0, _) => changed.outcome = [Outcome::Committed, Outcome::Unknown, Outcome::NotApplied][rng.index(3)],
        (2.., Some((key, value))) => {
            *value = other.writes.get(key).or(other.reads.get(key)).cloned().flatten()
        }
        _ => (changed.started, changed.ended) = (other.started, other.ended),
    }
    mutant
}

#[test]
#[ignore = "runs in .ci/full"]
fn checker_agrees_with_the_tester_on_transactions() {
    let mut rng = Rng::from_number(12);
    let (mut histories, mut accepted, mut rejected) = (0, 0, 0);
    let wanted = history_count(30);
    // These short seeds run transactions, and lose requests and responses.
    for seed in (5..).step_by(10) {
        let report = run(&Options::short(seed));
        for transactions in report.history.key_groups.iter().map(beginning).filter(|all| all.len() >= 4) {
            histories += 1;
            assert!(is_serializable(&transactions), "{transactions:#?}");
            for mutant in (0..40).map(|_| mutate(&transactions, &mut rng)) {
                let is_legal = is_serializable(&mutant);
                assert_eq!(
                    is_accepted(&mutant),
                    is_legal,
                    "the checker and the tester disagree: {mutant:#?}"
                );
                accepted += usize::from(is_legal);
                rejected += usize::from(!is_legal);
            }
        }
        if histories >= wanted {
            break;
        }
    }
    println!("{histories} histories; of their mutants {accepted} are legal and {rejected} are not");
    assert!(accepted > 3 * histories && rejected > 3 * histories);
}
