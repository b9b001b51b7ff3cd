//! Part of invariant 37: a transaction waits only for keys above its primary, so that there is no deadlock.
//!
//! Nodes break a deadlock by aborting its transactions, which clients notice only as a delay. So this checker looks at each
//! request for a lock.

use starling_check::invariants::{Invariant, Violation};
use starling_core::causality::Step;
use starling_core::time::Moment;
use starling_core::wire::client::{KeyRequest, Request};

pub(crate) fn check(request: &Request, now: Moment) -> Option<Violation> {
    let Request::Key(KeyRequest::Write(write)) = request else { return None };
    let Step::Lock { primary: Some(primary), waits: true, .. } = write.mutation.as_step()? else {
        return None;
    };
    (write.key < primary.key).then(|| {
        let evidence =
            format!("a transaction waits for this key while it holds the lock on {:?}", primary.key);
        Violation::of_key(Invariant::Transactions, &write.key, (now, now), evidence)
    })
}
