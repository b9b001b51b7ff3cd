//! A scenario's atomic updates, each of which takes one or more requests.

use std::time::Duration;

use starling_check::scenario::script::{AtomicChange, AtomicUpdates};
use starling_core::atomic::Updater;
use starling_core::causality::{Session, number_in};
use starling_core::time::Moment;
use starling_core::wire::client::{Code, Problem, Replace, Written};

/// One client's remaining updates of a key.
pub(super) struct Updates {
    pub(super) session: Session,
    /// The idempotency key.
    pub(super) once: Option<String>,
    /// The deadline of the current update.
    pub(super) until: Moment,
    time_limit: Duration,
    change: AtomicChange,
    left: u32,
    updater: Updater,
}

impl Updates {
    pub(super) fn new(
        AtomicUpdates { change, times, once }: AtomicUpdates,
        now: Moment,
        time_limit: Duration,
    ) -> Updates {
        let (session, updater) = Default::default();
        Updates { session, once, until: now + time_limit, time_limit, change, left: times, updater }
    }

    /// Handles the final response to `request`. Returns the next request, or `None` after the last update.
    pub(super) fn next(
        &mut self,
        request: Replace,
        response: &Written,
        now: Moment,
    ) -> Result<Option<Replace>, Problem> {
        if self.updater.on_response(request, response) {
            self.left -= 1;
            self.until = now + self.time_limit;
        }
        let Some(snapshot) = self.updater.snapshot().filter(|_| self.left > 0) else { return Ok(None) };
        let by = match &self.change {
            AtomicChange::Add(by) => *by,
            AtomicChange::Overwrite(value) => {
                return Ok(Some(Replace::overwrite(Some(value.clone().into()), None)));
            }
        };
        let number = snapshot.value.as_ref().map_or(Some(0), number_in);
        let sum = number.and_then(|number| number.checked_add(by));
        let sum = sum.ok_or_else(|| Problem::new(Code::BadRequest, "the sum is not a 64-bit integer"))?;
        let request = self.updater.replace(Some(sum.to_string().into()), snapshot.expires);
        Ok(Some(if self.once.is_some() { request.repeatable() } else { request }))
    }
}
