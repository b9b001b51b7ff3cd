//! Invariant 32: puts, TTLs, counters, CAS and bulk inserts keep their guarantees when mixed on one key.
//!
//! Every put and increment is visible from its commit until it expires or another write replaces it, and no
//! longer. The rules for which write may replace which are the same for plain keys, counters and registers,
//! so they also hold while a key changes from one kind to another:
//!
//! | write | may replace a put | may replace an increment |
//! | --- | --- | --- |
//! | put without a context, increment, bulk insert, CAS on absence | no | no |
//! | put or delete with a context | if its client had read the put | if its client had read the increment, in a register |
//! | set, or delete without a context | unless the put started after it ended | unless the increment started after it ended |
//! | CAS on a value or version | if its client had read the put | if its client had read the increment |
//!
//! The rules are checked against every *observation*: a read, a successful CAS (which saw the state that its
//! condition names), a bulk insert (which saw no value), and a listing.
//! Each observed value can be decoded into the writes that produced it: the increment with index `i` adds `±4^i`, and a
//! put writes either a multiple of `4^26` or a string.

use std::collections::BTreeSet;

use starling_core::time::Moment;
use starling_core::wire::client::Outcome;

use super::super::exemptions::Exemption;
use super::super::history::shared_keys::{Replaces, SharedAction, SharedKey, SharedOperation};
use super::super::history::{History, Listing};
use super::expiry::{CLOCKS_WITHIN, must_have_expired};
use super::{Invariant, Violation, seconds};

/// Checks each shared key independently.
#[must_use]
pub fn check(history: &History) -> Vec<Violation> {
    if !history.retries_are_exact {
        return Vec::new();
    }
    let violation = |key: &SharedKey| {
        let problem =
            Checker::new(history, key).and_then(|checker| checker.check(&history.listings)).err()?;
        let span = (key.operations.first()?.started, problem.at);
        let evidence = format!("{}; operations on the key: {}", problem.evidence, describe(key));
        Some(Violation::of_key(Invariant::SharedKeys, &key.key, span, evidence))
    };
    history.shared_keys.iter().filter_map(violation).collect()
}

struct Problem {
    at: Moment,
    evidence: String,
}

/// The interval during which the key was observed in some state.
#[derive(Clone, Copy)]
struct Observation {
    started: Moment,
    ended: Moment,
    /// The index of the observing operation, or `None` for a listing.
    by: Option<usize>,
}

impl Observation {
    fn of(index: usize, operation: &SharedOperation) -> Observation {
        Observation { started: operation.started, ended: operation.ended, by: Some(index) }
    }

    fn problem(self, what: String) -> Problem {
        let by = self.by.map_or("a listing".to_owned(), |index| format!("#{index}"));
        let evidence = format!("{by}, between {} and {}, {what}", seconds(self.started), seconds(self.ended));
        Problem { at: self.ended, evidence }
    }
}

struct Checker<'a> {
    history: &'a History,
    key: &'a SharedKey,
    operations: &'a [SharedOperation],
    /// For each read, the puts and increments that it returned.
    returned: Vec<BTreeSet<usize>>,
}

impl<'a> Checker<'a> {
    fn new(history: &'a History, key: &'a SharedKey) -> Result<Checker<'a>, Problem> {
        let operations = &key.operations[..];
        let decode = |(index, read)| {
            decode(read, operations).map_err(|what| Observation::of(index, read).problem(what))
        };
        let returned = operations.iter().enumerate().map(decode).collect::<Result<_, _>>()?;
        Ok(Checker { history, key, operations, returned })
    }

    fn check(&self, listings: &[Listing]) -> Result<(), Problem> {
        let nothing = BTreeSet::new();
        let mut swapped = BTreeSet::new();
        for (index, operation) in self.committed() {
            let observation = Observation::of(index, operation);
            match (operation.action, replaces(operation)) {
                (SharedAction::Read, _) => self.check_state(observation, &self.returned[index])?,
                (_, Replaces::IfAbsent | Replaces::IfNew) => self.check_state(observation, &nothing)?,
                (_, Replaces::IfUnchanged(read)) => {
                    self.check_state(observation, &self.returned[read])?;
                    if let Some(write) = self.returned[read].iter().find(|write| !swapped.insert(**write)) {
                        return Err(observation.problem(format!("is the second CAS that replaced #{write}")));
                    }
                }
                _ => {}
            }
        }
        for listing in listings {
            let observation = Observation { started: listing.invoked, ended: listing.ended, by: None };
            let may_exist = || self.writes().any(|write| self.why_invisible(write, observation).is_none());
            match listing.states(&self.key.key) {
                Some(false) => self.check_state(observation, &nothing)?,
                Some(true) if !may_exist() => {
                    return Err(observation.problem("included a key without values".into()));
                }
                Some(true) | None => {}
            }
        }
        Ok(())
    }

    /// Checks an observation that saw exactly the puts and increments in `seen`.
    fn check_state(&self, observation: Observation, seen: &BTreeSet<usize>) -> Result<(), Problem> {
        let problem = |write| match seen.contains(&write) {
            true => self.why_invisible(write, observation).map(|why| format!("saw #{write}, which {why}")),
            false => self
                .must_be_visible(write, observation)
                .then(|| format!("missed #{write}, which nothing had replaced")),
        };
        self.writes().find_map(problem).map_or(Ok(()), |what| Err(observation.problem(what)))
    }

    fn committed(&self) -> impl Iterator<Item = (usize, &'a SharedOperation)> {
        self.operations.iter().enumerate().filter(|(_, operation)| operation.outcome == Outcome::Committed)
    }

    /// The indexes of the puts and increments.
    fn writes(&self) -> impl Iterator<Item = usize> {
        let is_write = |index: &usize| {
            matches!(self.operations[*index].action, SharedAction::Put { .. } | SharedAction::Increment)
        };
        (0..self.operations.len()).filter(is_write)
    }

    fn is_increment(&self, index: usize) -> bool {
        self.operations[index].action == SharedAction::Increment
    }

    fn must_be_visible(&self, write: usize, observation: Observation) -> bool {
        let operation = &self.operations[write];
        // A write must be visible once it is committed, or once a read has returned it, because a
        // majority read writes its result back.
        let proves_it = |(index, by): (usize, &SharedOperation)| {
            by.ended < observation.started && (index == write || self.returned[index].contains(&write))
        };
        self.committed().any(proves_it)
            && expires(operation).is_none_or(|expires| observation.ended + CLOCKS_WITHIN < expires)
            && !self.may_be_replaced(write, observation)
            && !self.may_have_expired_in_a_register(write, observation)
    }

    /// Whether this increment may have been added to the value of a register, which has expired since. That
    /// needs a late increment: one that a majority has committed is in the register's first state.
    fn may_have_expired_in_a_register(&self, write: usize, observation: Observation) -> bool {
        let SharedOperation { started, ended, outcome, .. } = self.operations[write];
        let Some(&first_ballot) = self.history.first_ballots.get(&self.key.key) else { return false };
        let added =
            Observation { started: started.max(first_ballot), ended: ended.min(observation.ended), by: None };
        let has_expired = |put: &usize| {
            expires(&self.operations[*put]).is_some_and(|at| at <= observation.ended + CLOCKS_WITHIN)
        };
        self.is_increment(write)
            && self.history.allows(Exemption::ExpiredLateIncrement)
            && outcome != Outcome::Committed
            && added.started <= added.ended
            && self.writes().filter(has_expired).any(|put| self.why_invisible(put, added).is_none())
    }

    fn may_be_replaced(&self, write: usize, observation: Observation) -> bool {
        let is_increment = self.is_increment(write);
        self.operations.iter().enumerate().any(|(index, by)| {
            let is_later = by.ended < self.operations[write].started;
            let can_reach = match replaces(by) {
                Replaces::Nothing | Replaces::IfAbsent | Replaces::IfNew => false,
                // A register is overwritten without a context.
                Replaces::ReadBy(time)
                    if self.history.first_ballots.get(&self.key.key).is_none_or(|at| time < *at) =>
                {
                    !is_later && (is_increment || self.operations[write].started <= time)
                }
                Replaces::ReadBy(_) => !is_later,
                Replaces::Context(read) | Replaces::IfUnchanged(read) => self.returned[read].contains(&write),
            };
            can_reach
                && by.outcome != Outcome::NotApplied
                && by.started <= observation.ended
                && observation.by != Some(index)
        })
    }

    /// The reason why the observation must not include this write, or `None` if it may.
    fn why_invisible(&self, write: usize, observation: Observation) -> Option<String> {
        let operation = &self.operations[write];
        if operation.started > observation.ended {
            return Some("had not started".into());
        }
        if operation.outcome == Outcome::NotApplied {
            return Some("was not applied".into());
        }
        let span = (observation.started, observation.ended);
        if expires(operation).is_some_and(|at| must_have_expired(self.history, &self.key.key, at, span)) {
            return Some("had expired".into());
        }
        let has_replaced = |(_, by): &(usize, &SharedOperation)| {
            let covers = match replaces(by) {
                Replaces::Nothing | Replaces::IfAbsent | Replaces::IfNew => false,
                Replaces::ReadBy(_) => operation.ended < by.started,
                Replaces::IfUnchanged(read) => {
                    operation.ended < by.started || self.returned[read].contains(&write)
                }
                Replaces::Context(read) => self.returned[read].contains(&write),
            };
            covers && by.ended < observation.started
        };
        self.committed().find(has_replaced).map(|(by, _)| format!("#{by} had replaced"))
    }
}

/// Decodes the puts and increments that a read returned, or says what is wrong with its values.
fn decode(read: &SharedOperation, operations: &[SharedOperation]) -> Result<BTreeSet<usize>, String> {
    let mut returned = BTreeSet::new();
    for (value, is_expiring) in &read.values {
        let invented = || format!("returned {value:?}, which no operations produce");
        let (put, increments) = SharedKey::decode(value).ok_or_else(invented)?;
        let action = |index: usize| operations.get(index).map(|operation| operation.action);
        if increments.iter().any(|index| action(*index) != Some(SharedAction::Increment)) {
            return Err(invented());
        }
        if let Some(pair) = increments.windows(2).find(|pair| pair[0] == pair[1]) {
            return Err(format!("counted #{} more than once", pair[0]));
        }
        match put.map(action) {
            None if !increments.is_empty() => {}
            Some(Some(SharedAction::Put { expires, .. })) => {
                if *is_expiring != expires.is_some() {
                    return Err(format!("returned {value:?} with the wrong expiry"));
                }
            }
            _ => return Err(invented()),
        }
        returned.extend(put.into_iter().chain(increments));
    }
    Ok(returned)
}

fn replaces(operation: &SharedOperation) -> Replaces {
    match operation.action {
        SharedAction::Put { replaces, .. } | SharedAction::Delete(replaces) => replaces,
        SharedAction::Read | SharedAction::Increment => Replaces::Nothing,
    }
}

fn expires(operation: &SharedOperation) -> Option<Moment> {
    match operation.action {
        SharedAction::Put { expires, .. } => expires,
        _ => None,
    }
}

fn describe(key: &SharedKey) -> String {
    let line = |(index, operation): (usize, &SharedOperation)| {
        let SharedOperation { started, ended, action, outcome, values } = operation;
        let values = values.iter().filter_map(|(value, _)| SharedKey::decode(value));
        let values: String = values
            .map(|(put, increments)| format!(" {:?}", Vec::from_iter(put.into_iter().chain(increments))))
            .collect();
        format!("#{index} {} to {} {action:?} {outcome:?}{values}", seconds(*started), seconds(*ended))
    };
    key.operations.iter().enumerate().map(line).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests;
