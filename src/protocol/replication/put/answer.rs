//! Builds the response to a write.

use std::collections::BTreeSet;

use starling_core::causality::{ContextToken, Dot, Record};
use starling_core::wire::client::{Answer, MapEdit, Outcome, Problem, Write};

use super::{Put, State};
use crate::replication::answer::without_copies;
use crate::replication::env::ReplicationEnv;
use crate::replication::operation::Progress;

impl Put {
    /// Responds to the client. The operation may continue afterwards to deliver hints.
    pub(super) fn answer(
        &mut self,
        outcome: Outcome,
        problem: Option<Problem>,
        env: &mut ReplicationEnv<'_>,
    ) -> Progress {
        let mut written = without_copies(outcome, problem);
        if let State::Replicating { record, dot, quorum, .. } = &self.state {
            let record = record.shown_at(env.node.node_time());
            written.dot = Some(*dot);
            written.acks = quorum.accepted().to_vec();
            written.hinted = self.fallbacks.holding();
            (written.siblings, written.context) = match self.write.mutation.as_map_edit() {
                Some(edit) => state_of_field(edit, &record),
                None => self.state_of_key(&record, *dot, env),
            };
        }
        env.answer(self.origin, Answer::Written(written));
        self.is_answered = true;
        self.progress()
    }

    /// The number of values after the write `dot`, and the context for the client's next write.
    fn state_of_key(
        &self,
        record: &Record,
        dot: Dot,
        env: &ReplicationEnv<'_>,
    ) -> (u32, Option<ContextToken>) {
        // Count equal values once, as a get does. The client must not be told of a conflict when a get would
        // return a single value.
        let others = count_other_values(record, dot);
        let siblings = others.map_or_else(|| record.values().len().max(1), |others| others + 1) as u32;
        // Return the record's context only if there is no other value. If there are other values, the context
        // covers them although this client has not read them, and the client's next write would erase them. The
        // response to an increment never includes the record's context, because the client has not seen the sum.
        let is_only_value = others == Some(0) && !self.write.mutation.is_increment();
        planted!(ContextOfSiblings => let is_only_value = true);
        if is_only_value {
            (siblings, Some(env.keyring.sign(record.context(), &self.write.key)))
        } else {
            // The record has the context's marks now.
            (siblings, self.write.mutation.context().map(|token| token.split().0))
        }
    }
}

/// The number of values of the edited field. The only context that an edit returns is the application's own.
fn state_of_field(edit: &MapEdit, record: &Record) -> (u32, Option<ContextToken>) {
    let name = edit.name().map(|name| &name[..]);
    let entries = record.siblings().iter().filter(|sibling| record.field_of(sibling) == name);
    let values = BTreeSet::from_iter(entries.flat_map(|sibling| &sibling.value));
    (values.len() as u32, edit.context.as_ref().filter(|_| edit.is_exact).map(|token| token.split().0))
}

/// Stops an error from suggesting a lower consistency level, if that would not help this write.
pub(super) fn with_right_advice(problem: Problem, write: &Write) -> Problem {
    write.why_it_reads().into_iter().fold(problem, Problem::needing_majority)
}

/// The number of values that a get would return besides the one written with `dot`. Equal values count once,
/// and deletions do not count. Returns `None` if the write is already superseded.
fn count_other_values(record: &Record, dot: Dot) -> Option<usize> {
    let own = record.siblings().iter().find(|sibling| sibling.dot == dot)?;
    if record.siblings().len() == 1 {
        return Some(0);
    }
    Some(record.values().iter().filter(|value| own.value.as_ref() != Some(*value)).count())
}
