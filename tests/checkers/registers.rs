//! Compares the CAS checker (invariant 29) with `stateright`'s linearizability tester, on simulated histories
//! and mutants of them.

use std::time::Duration;

use starling::check::history::{History, Register, RegisterAction, RegisterOperation, RegisterResult};
use starling::check::invariants::registers;
use starling::client::Bytes;
use starling::protocol::rng::Rng;
use starling::protocol::time::Moment;
use starling::sim::{Options, run};
use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};

use super::history_count;

/// The maximum history length. The tester tries every ordering.
const OPERATIONS_MAX: usize = 12;

/// The sequential model of a CAS key.
#[derive(Clone, Debug, Default)]
struct Value(Option<Bytes>);

impl SequentialSpec for Value {
    type Op = RegisterAction;
    /// Whether the write succeeded and, if not, the current value.
    type Ret = (bool, Option<Bytes>);

    fn invoke(&mut self, op: &RegisterAction) -> Self::Ret {
        match op {
            RegisterAction::Write { expects, value, .. }
                if expects.as_ref().is_none_or(|old| *old == self.0) =>
            {
                self.0.clone_from(value);
                (true, None)
            }
            _ => (false, self.0.clone()),
        }
    }

    fn is_valid_step(&mut self, op: &RegisterAction, ret: &Self::Ret) -> bool {
        let returned = self.invoke(op);
        // The retry of a rejected write reports the key's value at the time of the retry.
        let is_late = matches!(op, RegisterAction::Write { expects: Some(old), .. } if *old == ret.1);
        returned == *ret || (is_late && !returned.0 && !ret.0)
    }
}

/// Whether the tester finds a valid sequential order for the operations.
fn is_linearizable(operations: &[RegisterOperation]) -> bool {
    let mut events = Vec::new();
    for (index, operation) in operations.iter().enumerate() {
        let ret = match &operation.result {
            RegisterResult::NotApplied => continue,
            RegisterResult::Unknown if operation.action == RegisterAction::Read => continue,
            RegisterResult::Unknown => None,
            RegisterResult::Done(_) => Some((true, None)),
            RegisterResult::Shown(values) => Some((false, values.first().map(|(value, _)| value.clone()))),
        };
        events.push((operation.started, 0, index, None));
        events.extend(ret.map(|ret| (operation.ended, 1, index, Some(ret))));
    }
    events.sort_by_key(|(at, side, index, _)| (*at, *side, *index));
    let mut tester = LinearizabilityTester::new(Value::default());
    for (_, _, index, ret) in events {
        let accepted = match ret {
            None => tester.on_invoke(index, operations[index].action.clone()).map(drop),
            Some(ret) => tester.on_return(index, ret).map(drop),
        };
        accepted.expect("a well-formed history");
    }
    tester.is_consistent()
}

fn is_accepted(operations: &[RegisterOperation]) -> bool {
    let registers = vec![Register { key: "k".into(), operations: operations.to_vec() }];
    registers::check(&History { registers, retries_are_exact: true, ..History::default() }).is_empty()
}

/// The longest prefix that is small enough for the tester and had finished when the next operation started.
fn beginning(operations: &[RegisterOperation]) -> &[RegisterOperation] {
    let is_over = |end: &usize| {
        let next = operations.get(*end).map_or(Moment::NEVER, |next| next.started);
        let is_certain = |operation: &&RegisterOperation| operation.ended != Moment::NEVER;
        operations[..*end].iter().filter(is_certain).all(|operation| operation.ended < next)
    };
    let end = (0..=operations.len().min(OPERATIONS_MAX)).rev().find(is_over).unwrap_or_default();
    &operations[..end]
}

/// Replaces one operation's result with that of another.
fn mutate(operations: &[RegisterOperation], rng: &mut Rng) -> Vec<RegisterOperation> {
    let mut mutant = operations.to_vec();
    let values = |operation: &RegisterOperation| match &operation.result {
        RegisterResult::Shown(values) => Some(values.clone()),
        _ => None,
    };
    let shown: Vec<_> = operations.iter().filter_map(values).collect();
    let (at, value) = (rng.index(mutant.len()), rng.pick(&shown).cloned().unwrap_or_default());
    mutant[at].result = match &mutant[at].result {
        RegisterResult::Done(_) => RegisterResult::Shown(value),
        RegisterResult::Shown(_) if mutant[at].action != RegisterAction::Read && rng.chance(500) => {
            // Higher than any real version. The tester ignores versions.
            RegisterResult::Done(u64::MAX)
        }
        RegisterResult::Shown(_) => RegisterResult::Shown(value),
        unchanged => unchanged.clone(),
    };
    mutant
}

#[test]
#[ignore = "runs in .ci/full"]
fn checker_agrees_with_the_tester_on_registers() {
    let mut rng = Rng::from_number(11);
    let (mut histories, mut accepted, mut rejected) = (0, 0, 0);
    let wanted = history_count(30);
    for seed in 0.. {
        let report = run(&Options { nodes: Some(3), duration: Duration::from_secs(8), ..Options::new(seed) });
        for register in &report.history.registers {
            let operations = beginning(&register.operations);
            // The tester does not model expiry.
            let expires = |operation: &RegisterOperation| {
                matches!(operation.action, RegisterAction::Write { expires: Some(_), .. })
            };
            if operations.len() < 4 || operations.iter().any(expires) {
                continue;
            }
            histories += 1;
            assert!(is_linearizable(operations), "{operations:#?}");
            for mutant in (0..20).map(|_| mutate(operations, &mut rng)) {
                let is_legal = is_linearizable(&mutant);
                // The checker is stricter: it also requires versions to increase.
                assert!(
                    is_legal || !is_accepted(&mutant),
                    "the checker missed a violation that the tester found: {mutant:#?}"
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
    assert!(rejected > 3 * histories);
}
