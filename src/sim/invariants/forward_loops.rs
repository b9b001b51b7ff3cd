//! Part of invariant 0: a replica executes a forwarded request itself, and never forwards it again.
//!
//! If replicas did forward such requests, two nodes that each prefer the other as coordinator would pass a
//! write back and forth for ever.

use std::collections::BTreeMap;

use starling_check::invariants::{Invariant, Violation};
use starling_core::causality::OperationId;
use starling_core::wire::client::Write;

/// The limit on forwards of one attempt. It is generous, because an attempt may be forwarded to each replica,
/// and resent to replicas that do not respond. If the network duplicates the client's request, other nodes
/// may forward it too.
const TIMES_MAX: u32 = 100;

/// How often each attempt of each write was forwarded.
#[derive(Clone, Debug, Default)]
pub struct ForwardCounts {
    times: BTreeMap<(OperationId, u32), u32>,
}

impl ForwardCounts {
    /// Records that a client sent this attempt. It may repeat an attempt's number after a refusal.
    pub fn requested(&mut self, write: &Write) {
        self.times.remove(&(write.operation, write.attempt));
    }

    /// Records that a node forwarded this attempt.
    pub fn forwarded(&mut self, write: &Write) -> Option<Violation> {
        let times = self.times.entry((write.operation, write.attempt)).or_default();
        *times += 1;
        (*times == TIMES_MAX).then(|| {
            let evidence = format!("attempt {} of a write was forwarded {times} times", write.attempt);
            Violation {
                key: Some(write.key.clone()),
                ..Violation::general(Invariant::NoMalfunction, evidence)
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use starling_core::time::WallTime;
    use starling_core::wire::client::Level;

    use super::*;

    #[test]
    fn reports_forward_loop_once() {
        let write = |attempt| Write {
            key: Bytes::from_static(b"k"),
            mutation: starling_core::wire::client::Mutation::Delete { context: None },
            operation: OperationId { started: WallTime(1), nonce: 1 },
            attempt,
            w: Level::Majority,
            sloppy: false,
            sent: None,
        };
        let mut forward_counts = ForwardCounts::default();
        // Neither many attempts nor a few repeats count as a loop.
        assert_eq!((1..1_000).find_map(|attempt| forward_counts.forwarded(&write(attempt))), None);
        let reports = (0..300).filter_map(|_| forward_counts.forwarded(&write(1)));
        assert_eq!(reports.count(), 1);
    }
}
