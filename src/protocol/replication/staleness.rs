//! Measures how often single-replica reads are stale. A sample of them is repeated as majority reads after
//! the response has been sent.

use bytes::Bytes;
use starling_core::causality::Record;
use starling_core::id::RequestId;
use starling_core::time::{Moment, WallTime};
use starling_core::wire::client::Level;

use super::coordinator::{Event, Operation, Progress};
use super::env::ReplicationEnv;
use super::quorum::QuorumStatus;
use super::quorum_read::QuorumRead;

/// Counts of sampled reads since the node started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Staleness {
    /// Reads that were compared with a majority.
    pub compared: u64,
    /// The compared reads that were stale: they missed a write that had started before the read did.
    pub stale: u64,
    /// Sampled reads for which no majority replied. These are the most likely to be stale.
    pub unanswered: u64,
    /// Accumulates the sampling rate, in thousandths. A read is sampled each time it reaches 1,000.
    due: u32,
}

/// Compares one response with a majority read. It does no read repair, which would distort the measurement.
#[derive(Debug)]
pub(super) struct StalenessCheck {
    read: QuorumRead,
    /// The record that the response was built from.
    shown: Record,
    /// When the client's read started, in node time.
    started: WallTime,
    deadline: Moment,
}

impl StalenessCheck {
    /// Starts a check if this read is sampled.
    pub(super) fn sample(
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
                let is_stale =
                    self.read.finish(env).record.is_some_and(|record| self.missed_write_in(&record));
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
