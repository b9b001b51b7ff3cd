//! Rate limits for membership's warnings to operators.

use std::collections::BTreeMap;
use std::time::Duration;

use starling_core::time::Moment;

/// Time before the same warning is repeated.
const WARN_AGAIN_AFTER: Duration = Duration::from_secs(60);

/// The maximum number of distinct warnings within [`WARN_AGAIN_AFTER`].
const WARNINGS_MAX: usize = 64;

/// If other nodes send this many conflicting entries for this node's id within [`IDENTITY_CONFLICT_WINDOW`],
/// the entries cannot be leftovers from an earlier run: another process is running with the same id.
const IDENTITY_CONFLICTS_MAX: usize = 3;
const IDENTITY_CONFLICT_WINDOW: Duration = Duration::from_secs(60);

/// Decides which warnings are worth logging.
#[derive(Debug, Default)]
pub(super) struct Warnings {
    /// Recent warnings, and when each was last logged.
    logged_at: BTreeMap<String, Moment>,
    /// When this node received entries for its own id and incarnation that it did not write.
    identity_conflicts: Vec<Moment>,
}

impl Warnings {
    /// Whether to log this warning now. The same text is logged at most once a minute.
    pub(super) fn admit(&mut self, now: Moment, text: &str) -> bool {
        self.logged_at.retain(|_, logged| now.since(*logged) < WARN_AGAIN_AFTER);
        let is_new = self.logged_at.len() < WARNINGS_MAX && !self.logged_at.contains_key(text);
        if is_new {
            self.logged_at.insert(text.to_owned(), now);
        }
        is_new
    }

    pub(super) fn on_identity_conflict(&mut self, now: Moment) {
        self.identity_conflicts.push(now);
    }

    /// Whether identity conflicts are frequent enough to prove that a second process has this node's id.
    pub(super) fn has_second_process(&mut self, now: Moment) -> bool {
        self.identity_conflicts.retain(|at| now.since(*at) < IDENTITY_CONFLICT_WINDOW);
        self.identity_conflicts.len() >= IDENTITY_CONFLICTS_MAX
    }
}
