//! Chooses the features of a shared key, and the next operation on it.

use std::time::Duration;

use bytes::Bytes;
use starling_check::history::Counter;
use starling_check::history::shared_keys::{Replaces, SharedAction, SharedKey};
use starling_core::causality::Condition;
use starling_core::rng::Rng;
use starling_core::time::Moment;
use starling_core::wire::client::{Level, Mutation, ReadAnswer};

use super::CLIENTS;

/// A way to write a key. All keys are also read in every way, and some puts carry the context of a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Feature {
    Put,
    Delete,
    Expiry,
    Increment,
    CompareAndSet,
    Insert,
}

const FEATURES: [Feature; 6] = [
    Feature::Put,
    Feature::Delete,
    Feature::Expiry,
    Feature::Increment,
    Feature::CompareAndSet,
    Feature::Insert,
];

impl Feature {
    /// The features of the key with this index. Consecutive keys go through all pairs.
    pub(super) fn of_key(seed: u64, key: usize, uses_expiry: bool) -> Vec<Feature> {
        let all =
            Vec::from_iter(FEATURES.into_iter().filter(|feature| uses_expiry || *feature != Feature::Expiry));
        let pairs = pairs(&all);
        let pair = pairs[((seed % pairs.len() as u64) as usize + key) % pairs.len()];
        let mut rng = Rng::from_number(seed ^ key as u64);
        all.into_iter().filter(|feature| rng.chance(300) || pair.contains(feature)).collect()
    }
}

fn pairs(features: &[Feature]) -> Vec<[Feature; 2]> {
    let all = features.iter().flat_map(|one| features.iter().map(|other| [*one, *other]));
    all.filter(|[one, other]| one < other).collect()
}

/// A client's last successful read.
pub(super) struct LastRead {
    /// The index of the key in the history, and of the read on the key.
    pub(super) key: usize,
    pub(super) index: usize,
    pub(super) answer: ReadAnswer,
}

/// How a client carries out an operation.
pub(super) enum Call {
    Read {
        r: Level,
        atomic: bool,
    },
    DirectRead,
    Insert(Bytes),
    /// With its TTL.
    Write(Mutation, Option<Duration>),
}

/// Chooses the next operation on a key.
pub(super) fn draw(
    features: &[Feature],
    shared: &SharedKey,
    last_read: Option<&LastRead>,
    now: Moment,
    rng: &mut Rng,
) -> (SharedAction, Call) {
    let index = shared.operations.len();
    let Some(feature) = draw_feature(features, shared, rng) else {
        let atomic = rng.chance(300);
        let is_direct = rng.chance(250);
        let call = if is_direct { Call::DirectRead } else { Call::Read { r: Level::Majority, atomic } };
        return (SharedAction::Read, call);
    };
    let (condition, context, replaces) = match (feature, last_read) {
        (Feature::Increment, _) => {
            return (
                SharedAction::Increment,
                Call::Write(Mutation::Increment { by: Counter::number(index) }, None),
            );
        }
        (Feature::Insert, _) => {
            return (
                SharedAction::Put { replaces: Replaces::IfNew, expires: None },
                Call::Insert(SharedKey::value(index)),
            );
        }
        (Feature::CompareAndSet, _) => {
            let (condition, replaces) = draw_condition(last_read, rng);
            (Some(condition), None, replaces)
        }
        (_, Some(read)) if read.answer.context.is_some() && rng.chance(600) => {
            (None, read.answer.context.clone(), Replaces::Context(read.index))
        }
        (Feature::Put | Feature::Expiry, _) if index % 3 == 1 => {
            (None, None, Replaces::ReadBy(Moment::NEVER))
        }
        (Feature::Delete, _) => (None, None, Replaces::ReadBy(Moment::NEVER)),
        (Feature::Put | Feature::Expiry, _) => (None, None, Replaces::Nothing),
    };
    let mutation = |value| match condition {
        Some(condition) => Mutation::conditional(value, condition),
        None => Mutation::plain(value, context),
    };
    if feature == Feature::Delete || matches!(replaces, Replaces::IfUnchanged(_)) && rng.chance(200) {
        return (SharedAction::Delete(replaces), Call::Write(mutation(None), None));
    }
    let mut ttl = None;
    if feature == Feature::Expiry
        || features.contains(&Feature::Expiry) && feature != Feature::Put && rng.chance(400)
    {
        // Short TTLs expire while the key is in use. Long ones exceed the checker's allowance for clock
        // error.
        let longest_ms = if rng.chance(600) { 1_000 } else { 8_000 };
        ttl = Some(Duration::from_millis(rng.between(50, longest_ms)));
    }
    let action = SharedAction::Put { replaces, expires: ttl.map(|ttl| now + ttl) };
    (action, Call::Write(mutation(Some(SharedKey::value(index))), ttl))
}

/// The feature of the next write; `None` for a read.
fn draw_feature(features: &[Feature], shared: &SharedKey, rng: &mut Rng) -> Option<Feature> {
    // A key becomes a register only once. To make other operations race with that change, most CAS keys start
    // as a plain value that all clients read.
    let starts_plain = match shared.operations.first() {
        _ if !features.contains(&Feature::CompareAndSet) => false,
        None => rng.chance(800),
        Some(first) => {
            matches!(first.action, SharedAction::Put { replaces: Replaces::Nothing | Replaces::IfNew, .. })
        }
    };
    // Match on the number of operations per client so far.
    match shared.operations.len() / CLIENTS {
        _ if starts_plain && shared.operations.is_empty() => {
            // An insert can succeed only as the first write.
            [Feature::Expiry, Feature::Insert]
                .into_iter()
                .find(|first| features.contains(first))
                .or(Some(Feature::Put))
        }
        0 | 1 if starts_plain => None,
        2 if starts_plain => rng.pick(features).copied(),
        _ => rng.pick(features).copied().filter(|_| rng.chance(600)),
    }
}

/// A condition on the value that the client has read, or on the key's absence if its last read did not return
/// exactly one value.
fn draw_condition(last_read: Option<&LastRead>, rng: &mut Rng) -> (Condition, Replaces) {
    if let Some(read) = last_read
        && let [only] = &read.answer.values[..]
        && let Some(value) = &only.value
    {
        let condition =
            if rng.chance(300) { Condition::Value(value.clone()) } else { Condition::Version(only.dot.at.0) };
        return (condition, Replaces::IfUnchanged(read.index));
    }
    (Condition::Absent, Replaces::IfAbsent)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use starling_check::history::shared_keys::SharedOperation;
    use starling_core::wire::client::Outcome;

    use super::*;
    use crate::options::Options;
    use crate::workload::Profile;

    fn features_used(operation: &SharedOperation) -> Vec<Feature> {
        let of = |replaces, otherwise| match replaces {
            Replaces::IfAbsent | Replaces::IfUnchanged(_) => Feature::CompareAndSet,
            Replaces::IfNew => Feature::Insert,
            _ => otherwise,
        };
        match operation.action {
            _ if operation.outcome != Outcome::Committed => Vec::new(),
            SharedAction::Read => Vec::new(),
            SharedAction::Increment => vec![Feature::Increment],
            SharedAction::Delete(replaces) => vec![of(replaces, Feature::Delete)],
            SharedAction::Put { replaces, expires: None } => vec![of(replaces, Feature::Put)],
            SharedAction::Put { replaces, .. } => vec![of(replaces, Feature::Expiry), Feature::Expiry],
        }
    }

    #[test]
    #[ignore = "runs in .ci/full"]
    fn every_pair_of_features_commits_writes_on_one_key() {
        let has_sharers =
            |seed| Profile::draw(&mut Rng::from_number(0), None, None, 1).with_own_draws(seed).sharers;
        let mut missing = BTreeSet::from_iter(pairs(&FEATURES));
        for seed in (0..).filter(|seed| has_sharers(*seed)).take(10) {
            let (nodes, clients, rate, faults) = (Some(3), Some(1), Some(1), Some(BTreeSet::new()));
            let report = crate::run(&Options { nodes, clients, rate, faults, ..Options::new(seed) });
            assert_eq!(report.violations, [], "seed {seed}");
            for key in &report.history.shared_keys {
                let used = Vec::from_iter(key.operations.iter().flat_map(features_used));
                missing.retain(|pair| !pair.iter().all(|feature| used.contains(feature)));
            }
            if missing.is_empty() {
                return;
            }
        }
        panic!("features never combined on one key: {missing:?}");
    }
}
