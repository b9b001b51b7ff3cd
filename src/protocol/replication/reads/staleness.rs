//! Measures how often single-replica reads are stale. A sample of them is repeated as majority reads after
//! the response has been sent.

use bytes::Bytes;
use starling_core::causality::Record;
use starling_core::id::RequestId;
use starling_core::time::{Moment, WallTime};
use starling_core::wire::client::Level;

use super::quorum_read::QuorumRead;
use crate::replication::env::ReplicationEnv;
use crate::replication::operation::{Event, Operation, Progress};
use crate::replication::quorum::QuorumStatus;

/// Compares one response with a majority read. It does no read repair, which would distort the measurement.
#[derive(Debug)]
pub(crate) struct StalenessCheck {
    read: QuorumRead,
    /// The record that the response was built from.
    shown: Record,
    /// When the client's read started, in node time.
    started: WallTime,
    deadline: Moment,
}

impl StalenessCheck {
    /// Starts a check if this read is sampled.
    pub(crate) fn sample(
        request: RequestId,
        key: &Bytes,
        shown: Option<&Record>,
        started: WallTime,
        env: &mut ReplicationEnv<'_>,
    ) -> Option<StalenessCheck> {
        env.reads.staleness.due += env.config.staleness_sample_per_mille;
        env.reads.staleness.due = env.reads.staleness.due.checked_sub(1_000)?;
        let read = QuorumRead::start(request, key, Level::Majority, env);
        let read = read.inspect_err(|_| env.reads.staleness.unanswered += 1).ok()?;
        let shown = shown.cloned().unwrap_or_default();
        let deadline = env.node.now.monotonic + env.config.resend_after.saturating_mul(4);
        Some(StalenessCheck { read, shown, started, deadline })
    }

    fn missed_write_in(&self, record: &Record) -> bool {
        // Check the dots in the record's list of recent operations too. The context has only each actor's
        // newest write, and if that write started after the read, it hides earlier writes that the read
        // missed.
        let mut dots = record.context().iter().chain(record.operations().iter().map(|mark| mark.dot));
        dots.any(|dot| dot.at.millis() < self.started && !self.shown.context().covers(dot))
            && self.shown.values() != record.values()
    }
}

impl Operation for StalenessCheck {
    fn handle(&mut self, event: Event, env: &mut ReplicationEnv<'_>) -> Progress {
        let is_over = matches!(event, Event::RingChanged { .. }) || env.node.now.monotonic >= self.deadline;
        match if is_over { QuorumStatus::Impossible } else { self.read.on_event(event, env) } {
            QuorumStatus::Pending => return Progress::Pending,
            QuorumStatus::Impossible => env.reads.staleness.unanswered += 1,
            QuorumStatus::Reached => {
                let is_stale = self.read.finish().record.is_some_and(|record| self.missed_write_in(&record));
                env.reads.staleness.compared += 1;
                env.reads.staleness.stale += u64::from(is_stale);
            }
        }
        Progress::Done
    }

    fn due(&self) -> Moment {
        self.read.due().min(self.deadline)
    }
}
