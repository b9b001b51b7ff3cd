//! Checks single-key histories with the linearizability tester of `stateright`.

use std::collections::BTreeSet;

use starling::check::history::{Action, Basis, Ending, History, WriteId};
use starling::protocol::time::Moment;
use stateright::semantics::{ConsistencyTester, LinearizabilityTester, SequentialSpec};

/// The sequential model of one key with siblings.
#[derive(Clone, Debug, Default)]
struct Register {
    live: BTreeSet<WriteId>,
    /// Values that were superseded, and can never be live again.
    covered: BTreeSet<WriteId>,
}

#[derive(Clone, Debug)]
enum Op {
    Write { id: WriteId, deletes: bool, shown: BTreeSet<WriteId> },
    Read,
}

#[derive(Clone, Debug, PartialEq)]
enum Ret {
    Written,
    Shown(BTreeSet<WriteId>),
}

impl SequentialSpec for Register {
    type Op = Op;
    type Ret = Ret;

    fn invoke(&mut self, op: &Op) -> Ret {
        let Op::Write { id, deletes, shown } = op else { return Ret::Shown(self.live.clone()) };
        self.covered.extend(shown);
        self.live.retain(|id| !shown.contains(id));
        if !deletes && !self.covered.contains(id) {
            self.live.insert(*id);
        }
        Ret::Written
    }
}

/// Whether a single-key history is linearizable. All reads are treated as atomic.
///
/// A write with an unknown outcome is modelled as an operation that never returns, on its own thread: it may
/// take effect at any time after it started, or never. Failed reads, and writes that were not applied, are
/// ignored.
pub(crate) fn is_linearizable(history: &History) -> bool {
    /// At equal times invocations come first: the checker treats equal times as concurrent.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
    enum EventKind {
        Invoke,
        Return,
    }
    let mut events = Vec::new();
    for (index, operation) in history.operations.iter().enumerate() {
        let is_without_return = match (&operation.action, &operation.ending) {
            (Action::Write { .. }, Ending::Unknown | Ending::Open) => true,
            (Action::Write { .. }, Ending::Committed(_)) | (Action::Read { .. }, Ending::Answered(_)) => {
                false
            }
            _ => continue,
        };
        events.push((operation.invoked, EventKind::Invoke, index));
        let returns = if is_without_return { Moment::NEVER } else { operation.ended };
        if returns != Moment::NEVER {
            events.push((returns, EventKind::Return, index));
        }
    }
    events.sort();
    // Each operation gets its own thread, so that only real-time order matters.
    let mut tester = LinearizabilityTester::new(Register::default());
    for (_, side, index) in events {
        let operation = &history.operations[index];
        let accepted = match (side, &operation.action, &operation.ending) {
            (EventKind::Invoke, Action::Write { id, deletes, basis, .. }, _) => {
                let Basis::Shown(shown) = basis else { panic!("a delete without a context") };
                let op = Op::Write { id: *id, deletes: *deletes, shown: shown.clone() };
                tester.on_invoke(index, op).map(drop)
            }
            (EventKind::Invoke, ..) => tester.on_invoke(index, Op::Read).map(drop),
            (EventKind::Return, _, Ending::Answered(seen)) => {
                tester.on_return(index, Ret::Shown(seen.ids())).map(drop)
            }
            (EventKind::Return, ..) => tester.on_return(index, Ret::Written).map(drop),
        };
        accepted.expect("a well-formed history");
    }
    tester.is_consistent()
}
