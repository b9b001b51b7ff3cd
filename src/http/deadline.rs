//! The time limit of a request, which covers all its steps.

use std::time::{Duration, Instant};

use starling_core::units::{self, Bare};

use super::error::HttpError;
use super::limits::DEADLINE_MAX;
use super::query::Query;

/// How long a request without an explicit deadline waits for unreachable replicas.
const WAIT_FOR_REPLICAS: Duration = Duration::from_secs(1);

#[derive(Clone, Copy)]
pub(super) struct Deadline {
    started: Instant,
    limit: Duration,
    pub(super) wait_for_owners: Duration,
}

impl Deadline {
    /// Starts the `deadline` that the query asks for, or else `default`.
    pub(super) fn start(query: &Query, default: Duration) -> Result<Deadline, HttpError> {
        let asked = query.parsed("deadline", |text| match units::span(text, Bare::Refused)? {
            span if span.is_zero() || span > DEADLINE_MAX => {
                Err(format!("must be between 1ms and {}s", DEADLINE_MAX.as_secs()))
            }
            span => Ok(span),
        })?;
        let (limit, wait_for_owners) = (asked.unwrap_or(default), asked.unwrap_or(WAIT_FOR_REPLICAS));
        Ok(Deadline { started: Instant::now(), limit, wait_for_owners })
    }

    /// Starts again, because the time that a client takes to send its body does not count.
    pub(super) fn restart(self) -> Deadline {
        Deadline { started: Instant::now(), ..self }
    }

    pub(super) fn left(self) -> Duration {
        self.limit.saturating_sub(self.started.elapsed())
    }

    pub(super) fn is_half_used(self) -> bool {
        self.left() < self.limit / 2
    }
}
