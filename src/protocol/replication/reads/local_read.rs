//! Reads a key from this node only. Unlike `explain`, it also sees hints and never waits for another node.

use bytes::Bytes;
use starling_core::codec;
use starling_core::id::RequestId;
use starling_core::time::Moment;
use starling_core::wire::client::{Answer, Code, LocalRecord, Problem};

use super::explain::RECORDS_BYTES_MAX;
use crate::replication::env::{Origin, ReplicationEnv};
use crate::replication::operation::{Event, Operation, Progress};

/// Reads the local disk, even if this node is not a replica of the key or does not count towards read quorums
/// for its slot.
#[derive(Debug)]
pub(crate) struct LocalRead {
    origin: Origin,
    deadline: Moment,
}

impl LocalRead {
    /// Submits the read to the disk.
    pub(crate) fn start(
        request: RequestId,
        origin: Origin,
        key: &Bytes,
        deadline: Moment,
        env: &mut ReplicationEnv<'_>,
    ) -> LocalRead {
        env.node.read_for_operation(request, key);
        LocalRead { origin, deadline }
    }
}

impl Operation for LocalRead {
    fn handle(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> Progress {
        let refused = |code, message: &str| Answer::Refused(Problem::new(code, message));
        let answer = match event {
            Event::Fetched { reply, .. } => {
                match reply.record.map(|record| record.shown_at(env.node.node_time())) {
                    Some(record) if record.encoded_len() > RECORDS_BYTES_MAX => {
                        refused(Code::RecordTooLarge, "its record is too large for a response")
                    }
                    record => Answer::LocalRecord(LocalRecord {
                        actor: env.writes.dots.actor(),
                        record: record.map(|record| codec::encode(&record).into()),
                    }),
                }
            }
            Event::Refused { .. } => refused(Code::RecordLost, "its record is corrupt"),
            Event::RingChanged { .. } => refused(Code::RingChanged, "the ring has changed"),
            Event::Deadline if env.node.now.monotonic >= self.deadline => {
                refused(Code::Timeout, "timed out waiting for its disk")
            }
            _ => return Progress::Pending,
        };
        env.answer(self.origin, answer);
        Progress::Done
    }

    fn due(&self) -> Moment {
        self.deadline
    }
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::output::Output;
    use crate::replication::harness::{B, C, Harness, OWN, TIMEOUT, key};

    #[test]
    fn replicas_and_non_replicas_respond_without_contacting_other_nodes() {
        for members in [&[OWN, B, C][..], &[B, C]] {
            let mut harness = Harness::with_members(members);
            let origin = harness.next_client_request();
            let mut outputs = harness
                .with_env(|coordinator, env| coordinator.start_local_read(origin, &key(), TIMEOUT, env));
            outputs.extend(harness.run_disk());
            outputs.retain(|output| !matches!(output, Output::Disk { .. }));
            let [Output::Respond { answer: Answer::LocalRecord(local), .. }] = &outputs[..] else {
                panic!("{outputs:?}")
            };
            assert_eq!(local.record, None);
        }
    }
}
