//! A key that is rewritten while its coordinators are killed and restarted two thousand times.

use starling_core::causality::ContextToken;
use starling_core::wire::client::{Answer, Level, Mutation, Outcome as Written};

use starling_scenario::target::TargetOperation;

use super::*;

/// How often a coordinator is killed; the nodes take turns.
const RESTARTS: usize = 2_000;

/// The maximum context size: 64 actors with operations in the last minute, 11 more that can accumulate before
/// a GC round starts to compact the context, and 10 that are added before that round completes.
const ENTRIES_MAX: usize = 64 + 11 + 10;

/// Three nodes that are all replicas of the key.
fn target() -> SimTarget {
    let scenario = Scenario::parse("nodes 3\nat 1s get cart\n").unwrap();
    let mut target = SimTarget::new(&scenario, &options(&scenario, 1, Recording::Nothing));
    target.bootstrap().unwrap();
    target
}

impl SimTarget {
    fn answer(&mut self, number: usize, via: &str, request: TargetOperation) -> Answer {
        let target_request = TargetRequest {
            via: Some(via.to_owned()),
            deadline: Duration::from_secs(5),
            repeat: None,
            operation: request,
        };
        self.send(number, target_request);
        self.next_reply(None).unwrap().1.answer().unwrap().clone()
    }

    /// Reads the key and writes it with the context of the read.
    fn rewrite(&mut self, number: usize, via: &str) -> Answer {
        let key = Bytes::from_static(b"cart");
        let context: Option<ContextToken> = match self.answer(
            2 * number,
            via,
            TargetOperation::Read { key: key.clone(), r: Level::Majority, atomic: None },
        ) {
            Answer::Read(read) => read.context,
            other => panic!("restart {number}: {other:?}"),
        };
        let value = Some(Bytes::from(format!("v{number}")));
        self.answer(
            2 * number + 1,
            via,
            TargetOperation::Write {
                key,
                mutation: Mutation::plain(value, context),
                ttl: None,
                w: Level::Majority,
                sloppy: false,
            },
        )
    }

    /// The number of actors in the longest context of the key.
    fn entries(&mut self) -> usize {
        let key = Bytes::from_static(b"cart");
        let looks = self.world.cluster.hosts.iter_mut().map(|host| host.disk.look(Slot::of_key(&key), &key));
        let entries = looks.map(|look| match look {
            Some(Stored::Present(record)) => record.context().len(),
            _ => 0,
        });
        entries.max().unwrap_or_default()
    }
}

#[test]
#[ignore = "runs in .ci/full"]
fn context_stays_short_through_two_thousand_restarts() {
    let mut target = target();
    for number in 0..RESTARTS {
        let name = host::name(number % 3);
        target.command(&Command::Kill(vec![name.clone()])).unwrap();
        target.command(&Command::Restart(vec![name.clone()])).unwrap();
        match target.rewrite(number, &name) {
            Answer::Written(written) if written.outcome == Written::Committed => {}
            other => panic!("restart {number}: {other:?}"),
        }
        let entries = target.entries();
        assert!(entries <= ENTRIES_MAX, "{entries} entries after {number} restarts");
        target.world.run_for(Duration::from_secs(1));
    }
    // Once the retry window has passed, the context shrinks.
    target.rewrite(RESTARTS, "n1");
    target.world.run_for(Duration::from_secs(180));
    assert!(target.entries() <= 11, "{} entries at the end", target.entries());
    assert_eq!(target.world.cluster.checkers.violations, []);
}
