//! Invariant 2 for reads: the result of a read follows from the replicas' replies.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use starling_core::causality::{Dot, OperationId, Record, Sibling, VersionVector};
use starling_core::id::{GcEpoch, NodeId};
use starling_core::wire::client::ReadAnswer;

/// The first reply of each replica to one read.
#[derive(Clone, Debug, Default)]
pub struct Replies {
    /// How many replicas must reply.
    pub needed: usize,
    records: BTreeMap<NodeId, (GcEpoch, Option<Record>)>,
}

impl Replies {
    /// Tracks a read that requires `needed` replies.
    #[must_use]
    pub fn new(needed: usize) -> Replies {
        Replies { needed, records: BTreeMap::new() }
    }

    /// Adds a reply. A second reply from the same node is ignored unless it has a higher GC epoch, which
    /// means that the first one predated a GC round that another replica had completed.
    pub fn add(&mut self, from: NodeId, record: Option<&Record>, raised: GcEpoch) {
        let reply = self.records.entry(from).or_insert_with(|| (raised, record.cloned()));
        if reply.0 < raised {
            *reply = (raised, record.cloned());
        }
    }

    /// Checks the response, whose decoded context is `context`. Returns a description of any violation.
    #[must_use]
    pub fn check(&self, answer: &ReadAnswer, context: Option<&VersionVector>) -> Option<String> {
        let names: BTreeSet<NodeId> = answer.replies.iter().copied().collect();
        if names.len() != answer.replies.len() || names.len() < self.needed {
            return Some(format!("{} replies are needed, but it counted {:?}", self.needed, answer.replies));
        }
        let mut records = Vec::new();
        for name in names {
            match self.records.get(&name) {
                Some((_, record)) => records.extend(record),
                None => return Some(format!("it counted a reply from {name} that never arrived")),
            }
        }
        let found = Merged::of(&records);
        let seen: VersionVector = records.iter().flat_map(|record| record.context().iter()).collect();
        let (most, least) =
            (shown(found.required.iter().chain(&found.optional)), shown(found.required.iter()));
        let is_in_between = || {
            let holds = |all: &[Sibling], some: &[Sibling]| {
                some.iter().all(|s| all.iter().any(|o| o.value == s.value))
            };
            !found.optional.is_empty() && holds(&most, &answer.values) && holds(&answer.values, &least)
        };
        if answer.values != least && !is_in_between() {
            let held: Vec<String> =
                self.records.iter().map(|(node, (_, record))| held(*node, record.as_ref())).collect();
            return Some(format!(
                "it returned {}, but the replies merge to {}: {}",
                list(&answer.values),
                list(&least),
                held.join("; ")
            ));
        }
        let is_deleted = least.is_empty() && !found.required.is_empty();
        if found.optional.is_empty() && answer.deleted != is_deleted {
            return Some(format!(
                "it returned deleted: {}, but the replies merge to {}",
                answer.deleted,
                list(&least)
            ));
        }
        let expected = (!records.is_empty()).then_some(&seen);
        (context != expected)
            .then(|| format!("it returned the context {context:?}, but the replies merge to {expected:?}"))
    }
}

/// The merge of several records, computed with set operations as a reference for the real merge.
struct Merged {
    /// Values that are certainly alive.
    required: Vec<Sibling>,
    /// Values that may be either alive or dead: another attempt of the same operation has been superseded. A
    /// merge normally drops such a value too. But a record remembers only its most recent operations, so the
    /// merge may not have recognised the value as a retry.
    optional: Vec<Sibling>,
}

impl Merged {
    /// A dot is alive if every record whose context covers the dot also holds it as a sibling. If one attempt
    /// of an operation is dead, the operation is dead.
    fn of(records: &[&Record]) -> Merged {
        let Some((first, others)) = records.split_first() else {
            return Merged { required: Vec::new(), optional: Vec::new() };
        };
        // Usually all records are equal.
        if others.iter().all(|other| other == first) {
            return Merged { required: first.siblings().to_vec(), optional: Vec::new() };
        }
        let holds = |record: &Record, dot: Dot| record.siblings().iter().any(|sibling| sibling.dot == dot);
        let is_dead = |dot: Dot| records.iter().any(|r| r.context().covers(dot) && !holds(r, dot));
        let alive: BTreeMap<Dot, Option<Bytes>> = records
            .iter()
            .flat_map(|record| record.siblings())
            .filter(|sibling| !is_dead(sibling.dot))
            .map(|sibling| (sibling.dot, sibling.value.clone()))
            .collect();
        let mut attempts: BTreeMap<OperationId, BTreeSet<Dot>> = BTreeMap::new();
        for mark in records.iter().flat_map(|record| record.operations().iter()) {
            attempts.entry(mark.operation).or_default().insert(mark.dot);
        }
        let buried: BTreeSet<Dot> = attempts
            .values()
            .filter(|dots| dots.iter().any(|dot| !alive.contains_key(dot)))
            .flatten()
            .copied()
            .collect();
        let is_in_window = {
            let newest = attempts.keys().next_back().map_or(0, |operation| operation.started.0);
            let lifetime = starling_core::causality::OPERATION_LIFETIME.as_millis() as u64;
            let all = attempts.len() <= starling_core::causality::OPERATIONS_MAX;
            all && attempts.keys().all(|operation| operation.started.0 + lifetime >= newest)
        };
        let (mut required, mut optional) = (Vec::new(), Vec::new());
        for (dot, value) in alive {
            match buried.contains(&dot) {
                false => required.push(Sibling { dot, value }),
                true if !is_in_window => optional.push(Sibling { dot, value }),
                true => {}
            }
        }
        Merged { required, optional }
    }
}

/// Siblings as clients see them: oldest first, without deletions or duplicate values.
fn shown<'a>(siblings: impl Iterator<Item = &'a Sibling>) -> Vec<Sibling> {
    let mut sorted: Vec<&Sibling> = siblings.filter(|sibling| sibling.value.is_some()).collect();
    sorted.sort_by_key(|sibling| (sibling.dot.at, sibling.dot.actor));
    let mut met = BTreeSet::new();
    sorted.into_iter().filter(|sibling| met.insert(&sibling.value)).cloned().collect()
}

fn held(node: NodeId, record: Option<&Record>) -> String {
    let Some(record) = record else { return format!("{node} nothing") };
    let seen: Vec<String> = record.context().iter().map(|dot| dot.to_string()).collect();
    format!("{node} {} with context {}", list(record.siblings()), seen.join(" "))
}

fn list(siblings: &[Sibling]) -> String {
    let name = |sibling: &Sibling| match &sibling.value {
        Some(value) => format!("{}={}", sibling.dot, String::from_utf8_lossy(value)),
        None => format!("{} deleted", sibling.dot),
    };
    format!("[{}]", siblings.iter().map(name).collect::<Vec<_>>().join(", "))
}

#[cfg(test)]
mod tests {
    use starling_check::invariants::fixture::{put, record, record_of, written};

    use super::*;

    /// The response and context that the real merge produces for these replies.
    fn answered(records: &[Option<Record>]) -> (Replies, ReadAnswer, Option<VersionVector>) {
        let mut replies = Replies::new(records.len());
        let mut merged: Option<Record> = None;
        for (node, record) in (1_u64..).zip(records) {
            replies.add(NodeId(node), record.as_ref(), GcEpoch::default());
            if let Some(record) = record {
                merged = Some(merged.map_or(record.clone(), |merged| merged.merged(record)));
            }
        }
        let answer = ReadAnswer {
            available: true,
            values: merged.as_ref().map(|record| shown(record.siblings().iter())).unwrap_or_default(),
            deleted: merged.as_ref().is_some_and(Record::is_tombstone),
            replies: (1..=records.len() as u64).map(NodeId).collect(),
            ..ReadAnswer::default()
        };
        (replies, answer, merged.map(|record| record.context().clone()))
    }

    #[test]
    fn accepts_responses_that_match_the_merged_replies() {
        let old = record(&[(1, 1)]);
        let overwritten = written(&old, &put(2, Some(2), 2, &[1]));
        let deleted = written(&old, &put(3, None, 3, &[1]));
        let twins = [record_of(&[(1, 1, 7)]), record_of(&[(102, 1, 7)])];
        let buried = written(&twins[0], &put(203, Some(5), 9, &[1]));
        for records in [
            vec![None, None],
            vec![Some(old.clone()), None],
            vec![Some(old.clone()), Some(overwritten)],
            vec![Some(deleted), Some(old)],
            twins.clone().map(Some).to_vec(),
            vec![Some(twins[1].clone()), Some(buried)],
        ] {
            let (replies, answer, context) = answered(&records);
            assert_eq!(replies.check(&answer, context.as_ref()), None, "{records:?}");
        }
    }

    #[test]
    fn reports_responses_that_differ_from_the_merged_replies() {
        let old = record(&[(1, 1)]);
        let new = written(&old, &put(2, Some(2), 2, &[1]));
        let (replies, right, context) = answered(&[Some(old.clone()), Some(new.clone())]);
        let wrong = |spoil: &dyn Fn(&mut ReadAnswer)| {
            let mut answer = right.clone();
            spoil(&mut answer);
            replies.check(&answer, context.as_ref()).unwrap_or_default()
        };
        assert!(wrong(&|answer| answer.values.clear()).contains("returned []"));
        assert!(wrong(&|answer| answer.values.extend(old.siblings().to_vec())).contains("=v1"));
        assert!(wrong(&|answer| answer.values = old.siblings().to_vec()).contains("=v1"));
        assert!(wrong(&|answer| answer.deleted = true).contains("deleted: true"));
        assert!(wrong(&|answer| answer.replies = vec![NodeId(1)]).contains("2 replies are needed"));
        assert!(wrong(&|answer| answer.replies[0] = NodeId(9)).contains("never arrived"));
        assert!(wrong(&|answer| answer.replies[0] = answer.replies[1]).contains("2 replies are needed"));
    }

    #[test]
    fn reports_context_that_differs_from_the_replies() {
        let (replies, answer, context) = answered(&[Some(record(&[(1, 1)])), Some(record(&[(1, 1)]))]);
        assert_eq!(replies.check(&answer, context.as_ref()), None);
        assert!(replies.check(&answer, None).is_some());
        let more: VersionVector = record(&[(5, 5)]).context().clone();
        assert!(replies.check(&answer, Some(&more)).is_some());
    }

    #[test]
    fn naive_merge_agrees_with_the_real_one() {
        // The check accepts the result of the real merge, and rejects it if the replies do not hold its
        // values.
        let both = record(&[(1, 1), (2, 2)]);
        let (mut replies, answer, context) = answered(&[Some(both.clone()), Some(both)]);
        assert_eq!(replies.check(&answer, context.as_ref()), None);
        replies = Replies::new(2);
        replies.add(NodeId(1), Some(&record(&[(1, 1)])), GcEpoch::default());
        replies.add(NodeId(2), Some(&record(&[(1, 1)])), GcEpoch::default());
        assert!(replies.check(&answer, context.as_ref()).is_some());
        replies.add(NodeId(2), None, GcEpoch::default());
        assert!(replies.check(&answer, context.as_ref()).is_some(), "only the first reply counts");
    }
}
