//! Tests for writes whose client or node has the wrong time.

use starling_core::causality::OperationId;

use super::*;

fn expiring() -> Write {
    let write = put("v1");
    Write { mutation: write.mutation.clone().expiring(Some(WALL.plus(Duration::from_secs(30)))), ..write }
}

/// The code with which a node refuses the write, if it does.
fn refusal(mut harness: Harness, write: Write) -> Option<Code> {
    let out = harness.send_request(write);
    let [Output::Respond { answer: Answer::Refused(problem), .. }] = &out[..] else {
        assert_eq!(harness.coordinator.len(), 1, "{out:?}");
        return None;
    };
    assert!(harness.disk_requests.is_empty());
    Some(problem.code)
}

#[test]
fn write_with_a_wrong_estimate_of_node_time_is_refused() {
    let refusals = [-501, -500, 500, 501].map(|error_ms| {
        let sent = Some(WallTime(WALL.0.saturating_add_signed(error_ms)));
        refusal(Harness::new(), Write { sent, ..expiring() })
    });
    assert_eq!(refusals, [Some(Code::OperationExpired), None, None, Some(Code::OperationExpired)]);
}

#[test]
fn operation_from_the_future_is_refused() {
    let operation = OperationId { started: WallTime(WALL.0 + 10_001), nonce: 3 };
    assert_eq!(refusal(Harness::new(), Write { operation, ..put("v1") }), Some(Code::OperationExpired));
}

#[test]
fn only_a_retry_may_have_started_long_ago() {
    let operation = OperationId { started: WallTime(WALL.0 - 11_000), nonce: 3 };
    let refusals = [1, 2].map(|attempt| refusal(Harness::new(), Write { operation, attempt, ..put("v1") }));
    assert_eq!(refusals, [Some(Code::OperationExpired), None]);
}

#[test]
fn node_without_node_time_refuses_only_writes_that_expire() {
    let refusals = [put("v1"), expiring()].map(|write| {
        let mut harness = Harness::new();
        harness.peers.is_time_unknown = true;
        refusal(harness, write)
    });
    assert_eq!(refusals, [None, Some(Code::NotReady)]);
}

#[test]
fn write_without_an_estimate_is_not_committed_after_the_node_has_learned_that_it_lagged() {
    let mut harness = Harness::new();
    let mut write = expiring();
    harness.with_env(|_, env| crate::replication::time::assume_estimate(&mut write, &env.node));
    let verdicts = [1_000, 1].map(|jump_ms| {
        harness.now.wall.0 += jump_ms;
        let mut is_accepted = false;
        harness.with_env(|_, env| {
            is_accepted =
                crate::replication::time::check_estimate(&write, env.node.now.monotonic, &env.node).is_ok();
        });
        is_accepted
    });
    assert_eq!(verdicts, [true, false]);
}
