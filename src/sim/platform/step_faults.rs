//! Faults in the steps of one client's transactions and consistent reads.

use std::sync::Arc;
use std::time::Duration;

use starling_client::platform::{Platform, RequestSender};
use starling_core::causality::Step;
use starling_core::rng::Rng;
use starling_core::wire::client::{ClientFrame, KeyRequest, Mutation, NodeRequest, Problem, Request};

/// Long enough for a transaction to run between the reads of one pass.
const PEEK_DELAY_MAX_MS: u64 = 120;

#[derive(Default)]
pub(crate) struct StepFaults {
    /// After this many more steps, the others are dropped, as if the client had died.
    pub(crate) steps_left: Option<u32>,
    /// A bit for each of the next locks. If it is set, the lock's first attempt is delayed, so a retry overtakes it.
    pub(crate) delays: u32,
    /// Whether the delayed attempts arrive with the next commit.
    pub(crate) commit_ends_delays: bool,
    /// The patience that locks ask for, like those of a large transaction.
    pub(crate) patience: Option<Duration>,
    /// Draws a delay for each vector of peeks.
    pub(crate) peek_delays: Option<Rng>,
    delayed: Vec<(Arc<dyn RequestSender>, ClientFrame)>,
}

impl StepFaults {
    /// Sends the delayed attempts, and ends all faults.
    pub(crate) fn end(&mut self) {
        std::mem::take(self).send_delayed();
    }

    pub(super) fn send(
        &mut self,
        platform: &dyn Platform,
        link: &Arc<dyn RequestSender>,
        mut frame: ClientFrame,
    ) -> Result<(), Problem> {
        if let Some(rng) = &mut self.peek_delays
            && matches!(&frame.request, Request::Node(NodeRequest::DirectRead(read)) if read.peeks)
        {
            let delay = platform.sleep(Duration::from_millis(rng.below(PEEK_DELAY_MAX_MS)));
            let link = Arc::clone(link);
            platform.spawn(Box::pin(async move {
                delay.await;
                _ = link.send(frame);
            }));
            return Ok(());
        }
        let Request::Key(KeyRequest::Write(write)) = &mut frame.request else { return link.send(frame) };
        let Mutation::Step(step) = &mut write.mutation else { return link.send(frame) };
        if self.steps_left == Some(0) {
            return Ok(());
        }
        match &mut **step {
            Step::Lock { patience, .. } => {
                *patience = self.patience.unwrap_or(*patience);
                if write.attempt == 1 && self.delays_next_lock() {
                    self.delayed.push((Arc::clone(link), frame));
                    return Ok(());
                }
            }
            Step::Commit { .. } if self.commit_ends_delays => self.send_delayed(),
            Step::Commit { .. } | Step::Release { .. } => {}
        }
        self.steps_left = self.steps_left.map(|steps| steps - 1);
        link.send(frame)
    }

    fn delays_next_lock(&mut self) -> bool {
        let is_delayed = self.delays & 1 == 1;
        self.delays >>= 1;
        is_delayed
    }

    fn send_delayed(&mut self) {
        // An attempt is lost if its connection has closed meanwhile.
        self.delayed.drain(..).for_each(|(link, frame)| _ = link.send(frame));
    }
}
